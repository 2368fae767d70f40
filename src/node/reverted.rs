//! The file `reverted` in `metadata_dir`, which keeps a node from starting on the data of a
//! reverted process.
//!
//! Until its first handshake, such a process accepts writes under writer ids whose later dots it
//! has forgotten. Its rows and shard clocks then cover those dots. A new epoch does not undo that:
//! anti-entropy would delete the acknowledged values from the other replicas.

use super::NodeError;
use std::fs::File;
use std::path::Path;
use troupe_base::whole_file::sync_dir;

/// The file's name. The file is empty, so that a full disk takes it.
pub(super) const FILE: &str = "reverted";

/// Creates the file, and returns the error with which the process ends.
pub(super) fn mark(dir: &Path) -> NodeError {
    if let Err(error) = File::create(dir.join(FILE)).and_then(|_| sync_dir(dir)) {
        log::error!(
            "cannot create the file `{FILE}`, so nothing prevents a start on this data: {error}"
        );
    }
    NodeError::Reverted(dir.to_owned())
}

/// Refuses to start a node that has the file.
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
