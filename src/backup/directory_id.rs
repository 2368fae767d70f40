//! Lets a node recognise the leases that its own earlier processes have left in a repository.
//!
//! A lease names its node, but a clone has the same node id as its original. So the upper half of a
//! continuous backup's run id is a [`DirectoryId`]. A node locks its `metadata_dir`, so the process
//! behind another lease with the node's own directory id has certainly ended.

use crate::platform::boot_id;
use crate::repository::names::RunId;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Identifies a node's `metadata_dir` on one machine, until that machine restarts. A copy of the
/// directory has another id, and so has the same directory in a clone of the machine's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirectoryId(u64);

impl DirectoryId {
    /// Returns the id of `metadata_dir`. If the directory cannot be examined, returns a random id,
    /// with which the node takes no earlier lease for its own.
    pub fn of(metadata_dir: &Path) -> DirectoryId {
        let run = match metadata_dir.metadata() {
            Ok(directory) => RunId::of(&(boot_id(), directory.dev(), directory.ino())),
            Err(_) => RunId(rand::random()),
        };
        DirectoryId::of_run(run)
    }

    pub(crate) fn of_run(run: RunId) -> DirectoryId {
        DirectoryId(run.0 >> 32)
    }

    /// Returns a new id for a run of the node in this directory.
    pub(crate) fn new_run(self) -> RunId {
        RunId((self.0 << 32) | u64::from(rand::random::<u32>()))
    }
}
