//! The health that a node reports to its peers with each ping.

use serde::{Deserialize, Serialize};
use troupe_base::ids::NodeId;
use troupe_base::limits::{DUPLICATES_REPORTED_MAX, LOCATION_BYTES_MAX};

/// Whether a node's disk accepts writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum DiskState {
    /// It does, as far as the node knows.
    #[default]
    Writable,
    /// The disk is full: growing writes are refused, deletions and reads continue.
    Full,
    /// It has answered no write for seconds.
    Stuck,
}

/// Two running processes with the same node key, for example after its folder was copied.
#[derive(thiserror::Error, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[error(
    "node {node} runs twice, at {older} and at {newer}: one of them is a copy. The later one, at {newer}, ends"
)]
pub struct Duplicate {
    /// The node that both claim to be.
    pub node: NodeId,
    /// The location of the process that has run longer. It keeps running.
    pub older: String,
    /// The location of the other process. It exits.
    pub newer: String,
}

/// The health that a node reports to its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeCondition {
    /// Its disk.
    pub disk: DiskState,
    /// The duplicate nodes that tried to connect to it in the last minutes.
    pub duplicates: Vec<Duplicate>,
}

impl NodeCondition {
    /// Drops entries that exceed the limits, which a correct node never sends.
    pub(crate) fn truncate(&mut self) {
        self.duplicates.retain(|duplicate| {
            duplicate.older.len() <= LOCATION_BYTES_MAX && duplicate.newer.len() <= LOCATION_BYTES_MAX
        });
        self.duplicates.truncate(DUPLICATES_REPORTED_MAX);
    }
}
