//! Detects that this process was *reverted*: it continues from a snapshot of its memory, and its
//! original ran on after that snapshot. It does no I/O.
//!
//! ```text
//! peer                         node
//!   ── Ping ─────────────▶       counts it
//!   ◀── Pong, count ──────       the peer records the count
//!   ── Hello, counts ────▶       on every new connection: reverted if its own count is lower
//! ```
//!
//! A process's count never falls, so a lower one is proof, however old the record is. A reverted
//! process cannot catch up by itself: it needs a link with that very peer to receive a ping, and
//! the check precedes the link. No random number is involved, as a snapshot also holds the state of
//! every generator.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::ids::NodeId;
use troupe_base::limits::{MEMBERS_MAX, PEER_PROCESSES_REMEMBERED_MAX};

/// How many of a node's pings one process of a peer has answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PingCount {
    /// The random id of the process.
    pub run: u64,
    /// The highest count in its pongs.
    pub pings: u64,
}

/// The pings that this process has answered, and those that its peers have answered.
#[derive(Clone, Debug)]
pub(crate) struct PingCounts {
    run: u64,
    /// Never reduced, also not for a node that was removed: it may be readmitted.
    own: BTreeMap<NodeId, u64>,
    /// The latest processes of each peer, the oldest first. A snapshot may be of a process that has
    /// ended since.
    recorded: BTreeMap<NodeId, Vec<PingCount>>,
}

impl PingCounts {
    /// The counts of process `run`, with the [`PingCounts::records`] that an earlier process has
    /// `saved`.
    pub(crate) fn new(run: u64, saved: Vec<(NodeId, PingCount)>) -> PingCounts {
        let mut counts = PingCounts {
            run,
            own: BTreeMap::new(),
            recorded: BTreeMap::new(),
        };
        saved
            .into_iter()
            .for_each(|(peer, count)| counts.record(peer, count));
        counts
    }

    /// Counts a ping from `peer`, and returns the count for the pong.
    pub(crate) fn count_ping(&mut self, peer: NodeId) -> u64 {
        let pings = self.own.entry(peer).or_default();
        *pings += 1;
        *pings
    }

    /// Records the count in a pong from `peer`.
    pub(crate) fn record(&mut self, peer: NodeId, count: PingCount) {
        if self.recorded.len() >= MEMBERS_MAX && !self.recorded.contains_key(&peer) {
            return;
        }
        let counts = self.recorded.entry(peer).or_default();
        if let Some(known) = counts.iter_mut().rfind(|known| known.run == count.run) {
            // The pongs of two links may overtake each other.
            known.pings = known.pings.max(count.pings);
            return;
        }
        if counts.len() >= PEER_PROCESSES_REMEMBERED_MAX {
            counts.remove(0);
        }
        counts.push(count);
        debug_assert!(
            counts.len() <= PEER_PROCESSES_REMEMBERED_MAX,
            "the counts of a peer fit into a hello"
        );
    }

    /// The counts for a hello to `peer`.
    pub(crate) fn of(&self, peer: NodeId) -> Vec<PingCount> {
        self.recorded.get(&peer).cloned().unwrap_or_default()
    }

    /// Whether the `counts` in a hello from `peer` prove that this process was reverted.
    pub(crate) fn is_reverted(&self, peer: NodeId, counts: &[PingCount]) -> bool {
        let own = self.own.get(&peer).copied().unwrap_or(0);
        counts
            .iter()
            .any(|count| count.run == self.run && count.pings > own)
    }

    /// The counts of all peers, to be saved.
    pub(crate) fn records(&self) -> Vec<(NodeId, PingCount)> {
        self.recorded
            .iter()
            .flat_map(|(peer, counts)| counts.iter().map(|count| (*peer, *count)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
