//! The marker file `reverted` in `metadata_dir`. It prevents a node from starting on the data of a
//! *reverted* process, which is a process that was resumed from an older memory snapshot.
//!
//! Until its first handshake, such a process accepts writes under writer ids for which it has
//! forgotten having issued later dots (write identifiers). Its rows and shard clocks then claim to
//! cover those dots. Starting a new epoch does not undo this, and anti-entropy would delete the
//! acknowledged values from the other replicas.

use super::NodeError;
use std::fs::File;
use std::path::Path;
use troupe_base::whole_file::sync_dir;

/// The name of the marker file. The file is empty, so that it can be created even on a full disk.
pub(super) const FILE: &str = "reverted";

/// Creates the marker file `reverted` in `dir`, so that the node cannot start on this data again.
/// Returns the error with which the process must exit.
pub(super) fn mark(dir: &Path) -> NodeError {
    if let Err(error) = File::create(dir.join(FILE)).and_then(|_| sync_dir(dir)) {
        log::error!(
            "cannot create the file `{FILE}`, so nothing prevents a start on this data: {error}"
        );
    }
    NodeError::Reverted(dir.to_owned())
}

/// Fails if the marker file `reverted` exists in `dir`, in which case the node must not start.
pub(super) fn check(dir: &Path) -> Result<(), NodeError> {
    match dir.join(FILE).try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(NodeError::Reverted(dir.to_owned())),
        Err(source) => Err(NodeError::MetadataDir {
            path: dir.to_owned(),
            source,
        }),
    }
}
