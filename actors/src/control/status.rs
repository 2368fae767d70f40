//! Whether a node may serve requests, and the problems that it sees with its peers.

use crate::ids::NodeId;
use crate::limits::CUT_OFF_AFTER_MS;
use std::collections::{BTreeMap, BTreeSet};

/// Whether a node serves requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// The node has not caught up with the cluster yet, or has no role.
    Joining,
    /// The node agreed with enough voters at this uptime in milliseconds, and serves for [`CUT_OFF_AFTER_MS`] from
    /// then.
    AgreedAt(u64),
    /// The node needs no agreement, because nothing can be decided without it.
    Alone,
}

impl Readiness {
    /// Whether requests are served at this time of the node's uptime.
    pub fn serves(self, uptime_ms: u64) -> bool {
        match self {
            Readiness::Joining => false,
            Readiness::AgreedAt(at_ms) => uptime_ms.saturating_sub(at_ms) < CUT_OFF_AFTER_MS,
            Readiness::Alone => true,
        }
    }
}

/// A node's readiness, and the problems that it sees with its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlStatus {
    /// Whether it serves.
    pub readiness: Readiness,
    /// Peers whose wall clock is more than [`CLOCK_OFF_MS`](crate::limits::CLOCK_OFF_MS) off, and by how many milliseconds it is ahead.
    pub clocks_off: BTreeMap<NodeId, i64>,
    /// Peers of another cluster, whose messages are ignored.
    pub foreign: BTreeSet<NodeId>,
    /// Whether the node lost its promises, and votes on no decree until it has recovered them from the other voters.
    pub is_recovering_promises: bool,
}
