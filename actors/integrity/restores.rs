//! The file `last-restore` in `metadata_dir`. With it, a node tells a restore from a crash, which the store's content
//! cannot: followers carry on after a crash, and must start over after a restore.
//!
//! ```text
//! 1798761600123456789 0     which folder `store` is, and when it replaced another one, in milliseconds (0: never)
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use troupe_base::clock::wall_now;
use troupe_base::whole_file;

const FILE: &str = "last-restore";

/// Whether a store exists. Call it before the store is opened.
pub fn has_store(metadata_dir: &Path) -> bool {
    folder_identity(metadata_dir).is_some()
}

/// When the node first started on this copy of its store; 0 if it created the store itself. In doubt that is now.
pub fn last_restore_ms(metadata_dir: &Path, had_store: bool) -> u64 {
    let folder = folder_identity(metadata_dir).unwrap_or_default().to_string();
    let saved = std::fs::read_to_string(metadata_dir.join(FILE)).unwrap_or_default();
    let saved = saved.trim().split_once(' ').filter(|(saved, _)| *saved == folder);
    if let Some(time) = saved.and_then(|(_, time)| time.parse().ok()) {
        return time;
    }
    let time = if had_store { wall_now().0 } else { 0 };
    if let Err(error) = whole_file::replace(metadata_dir, FILE, format!("{folder} {time}\n").as_bytes()) {
        log::warn!("cannot write the file `{FILE}`: {error}. Followers will start over after the next start");
    }
    time
}

/// What no copy of the folder has: its time of creation, or its inode if the file system keeps none.
fn folder_identity(metadata_dir: &Path) -> Option<u128> {
    let metadata = std::fs::metadata(metadata_dir.join("store")).ok()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some(created.map_or(u128::from(metadata.ino()), |time| time.as_nanos()))
}
