//! Atomic replacement of small files, which also works on a full disk.
//!
//! ```text
//! NAME        the current version
//! NAME.new    the previous version; the next one is written into its blocks
//! ```

use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Durably replaces the file `name` in `folder`. After a crash the file has either the old or the new content. The call
/// needs free space only if the content is longer than both previous versions.
///
/// # Errors
/// An I/O error. The file then has its old or its new content.
pub fn replace(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = folder.join(name);
    let new = folder.join(format!("{name}.new"));
    let folder = File::open(folder)?;
    // If the last call did not get its swap to the disk, a crash would make the file that is overwritten now the current one.
    folder.sync_all()?;
    write(&new, bytes)?;
    // Swap the two files, so that the older one keeps its blocks.
    if renameat_with(CWD, &new, CWD, &path, RenameFlags::EXCHANGE).is_err() {
        fs::rename(&new, &path)?;
        // If the disk is full now, the next version has to allocate its own blocks.
        let _ = write(&new, bytes);
    }
    folder.sync_all()
}

/// Creates `folder` unless it exists. It creates no parent, because that may be on a disk that is not mounted.
///
/// # Errors
/// An I/O error.
pub fn create_dir(folder: &Path) -> io::Result<()> {
    match fs::create_dir(folder) {
        Err(_) if folder.is_dir() => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(io::Error::other("its parent folder is missing: mount its disk, or create that folder"))
        }
        outcome => outcome,
    }
}

/// Makes new and removed names in a folder durable.
///
/// # Errors
/// An I/O error.
pub fn sync_dir(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Overwrites the file in place, which keeps its blocks allocated.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_is_read_whatever_its_length() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["first", "a longer one", "", "short"] {
            replace(folder.path(), "file", text.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(folder.path().join("file")).unwrap(), text);
        }
    }

    #[test]
    fn the_blocks_of_the_previous_version_are_kept_for_the_next_one() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["1", "2"] {
            replace(folder.path(), "file", text.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(folder.path().join("file.new")).unwrap(), "1");
    }
}
