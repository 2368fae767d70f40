//! The clean-shutdown marker: a file that proves that the store was closed cleanly (see
//! `store/epoch.rs`).
//!
//! ```text
//! closed-cleanly:  nonce u64 BE ‖ inode u64 BE ‖ change time in ns i128 BE
//! ```

use crate::epoch::{CleanShutdownMarker, FileIdentity};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use troupe_base::whole_file::{self, sync_dir};

pub(super) const NAME: &str = "closed-cleanly";

/// Durably writes the clean-shutdown marker, with `nonce` and the current inode and change time of
/// `dir/data.mdb`.
pub(crate) fn write(dir: &Path, nonce: u64) -> io::Result<()> {
    whole_file::write(
        &dir.join(NAME),
        &encode(CleanShutdownMarker {
            nonce,
            file: file_identity(dir)?,
        }),
    )?;
    sync_dir(dir)
}

/// Reads the clean-shutdown marker. Returns `None` if the file is missing, unreadable or malformed.
pub(crate) fn read(dir: &Path) -> Option<CleanShutdownMarker> {
    decode(&whole_file::read(&dir.join(NAME)).ok()?)
}

/// Durably removes the clean-shutdown marker, if it exists.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(NAME)) {
        Ok(()) => sync_dir(dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the current inode and change time of `dir/data.mdb`.
pub(crate) fn file_identity(dir: &Path) -> io::Result<FileIdentity> {
    let metadata = fs::metadata(dir.join("data.mdb"))?;
    let changed_ns =
        i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec());
    Ok(FileIdentity {
        inode: metadata.ino(),
        changed_ns,
    })
}

fn encode(shutdown_marker: CleanShutdownMarker) -> Vec<u8> {
    let FileIdentity { inode, changed_ns } = shutdown_marker.file;
    [
        &shutdown_marker.nonce.to_be_bytes()[..],
        &inode.to_be_bytes(),
        &changed_ns.to_be_bytes(),
    ]
    .concat()
}

fn decode(bytes: &[u8]) -> Option<CleanShutdownMarker> {
    let (nonce, rest) = bytes.split_first_chunk()?;
    let (inode, rest) = rest.split_first_chunk()?;
    let file = FileIdentity {
        inode: u64::from_be_bytes(*inode),
        changed_ns: i128::from_be_bytes(rest.try_into().ok()?),
    };
    Some(CleanShutdownMarker {
        nonce: u64::from_be_bytes(*nonce),
        file,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_shutdown_marker_never_change() {
        let shutdown_marker = CleanShutdownMarker {
            nonce: 1,
            file: FileIdentity {
                inode: 2,
                changed_ns: 3,
            },
        };
        let bytes = hex::decode("0000000000000001000000000000000200000000000000000000000000000003");
        assert_eq!(encode(shutdown_marker), bytes.unwrap_or_default());
        assert_eq!(decode(&encode(shutdown_marker)), Some(shutdown_marker));
        assert_eq!(decode(&encode(shutdown_marker)[1..]), None);
    }
}
