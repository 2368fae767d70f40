//! Detects a node's first start on a copy of its store, by means of the file `store-identity` in
//! `metadata_dir`.
//!
//! The copy may come from a harmless move or from a restore. The node therefore checks whether it
//! has every revocation, and catches up with its peers unless the original was stopped cleanly. The
//! detection of rollbacks for subscribers does not depend on this file.
//!
//! ```text
//! 1798761600123456789     the creation time of the directory `store` in nanoseconds, or else its inode
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use troupe_base::whole_file;
pub use troupe_membership::incarnation::StoreOrigin;

pub const FILE: &str = "store-identity";

/// Returns whether `metadata_dir` contains a store. Must be called before the store is opened,
/// because opening creates a missing store.
pub fn has_store(metadata_dir: &Path) -> bool {
    identity(metadata_dir).is_some()
}

/// Returns where the store came from. The store is a copy if the identity of its directory differs
/// from the identity saved by the last [`record`].
///
/// Must be called before the store is opened, because opening removes the evidence of a clean stop.
/// If opening then creates the store, the caller must call [`record`].
pub fn origin(metadata_dir: &Path) -> StoreOrigin {
    let saved = whole_file::read_text(&metadata_dir.join(FILE)).unwrap_or_default();
    if identity(metadata_dir).is_none_or(|identity| saved.trim().parse() == Ok(identity)) {
        StoreOrigin::Own
    } else if troupe_store::integrity::was_closed_cleanly(metadata_dir) {
        StoreOrigin::CleanCopy
    } else {
        StoreOrigin::CrashImage
    }
}

/// Saves the identity of the current store directory, so that later starts do not treat it as a
/// copy. Logs a warning if the file cannot be written.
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
