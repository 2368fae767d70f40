//! The file `store-identity` in `metadata_dir`, by which a node notices its first start on a copy
//! of its store. The copy may be a move or a restore, so this only makes the node doubt that it has
//! every revocation. Subscribers do not depend on it.
//!
//! ```text
//! 1798761600123456789     when the folder `store` was created, in nanoseconds, or else its inode
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use troupe_base::whole_file;

pub const FILE: &str = "store-identity";

/// Whether a store exists. Call it before the store is opened.
pub fn has_store(metadata_dir: &Path) -> bool {
    identity(metadata_dir).is_some()
}

/// Whether the store is another folder than at the last [`record`]. A store that this start has
/// created is none, and is recorded.
pub fn is_copy(metadata_dir: &Path, had_store: bool) -> bool {
    if !had_store {
        record(metadata_dir);
        return false;
    }

    let saved = std::fs::read_to_string(metadata_dir.join(FILE)).unwrap_or_default();
    saved.trim().parse().ok() != identity(metadata_dir)
}

/// Makes the present folder the known one.
pub fn record(metadata_dir: &Path) {
    let line = format!("{}\n", identity(metadata_dir).unwrap_or_default());
    if let Err(error) = whole_file::replace(metadata_dir, FILE, line.as_bytes()) {
        log::warn!("cannot write the file `{FILE}`: {error}. The next start may sign users out");
    }
}

fn identity(metadata_dir: &Path) -> Option<u128> {
    let metadata = std::fs::metadata(metadata_dir.join("store")).ok()?;
    let created = metadata.created().ok();
    let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some(created.map_or(u128::from(metadata.ino()), |time| time.as_nanos()))
}
