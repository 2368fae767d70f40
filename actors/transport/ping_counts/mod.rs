//! Detects that this process was *reverted*: it was resumed from a memory snapshot (such as a VM
//! snapshot), although the original process kept running after the snapshot was taken. This module
//! does no I/O.
//!
//! ```text
//! peer                         node
//!   ── Ping ─────────────▶       counts it
//!   ◀── Pong, count ──────       the peer records the count
//!   ── Hello, counts ────▶       on every new connection: reverted if its own count is lower
//! ```
//!
//! A process's count of answered pings never decreases. A count lower than the peer's record
//! therefore proves a revert, however old the record is. A reverted process cannot hide by catching
//! up, because it needs a link to that same peer to receive a ping, and the check happens before
//! the link is established. The check uses no random numbers, because a snapshot also contains the
//! state of every random number generator.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::ids::NodeId;
use troupe_base::limits::{MEMBERS_MAX, PEER_PROCESSES_REMEMBERED_MAX};

/// The number of a node's pings that one process of a peer has answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PingCount {
    /// The random id of the process that answered the pings.
    pub run: u64,
    /// The highest count that the process has reported in a pong.
    pub pings: u64,
}

/// Counts of answered pings, used to detect a process that was resumed from a memory snapshot.
/// Contains both this process's own counts and the counts that peers have reported.
#[derive(Clone, Debug)]
pub(crate) struct PingCounts {
    run: u64,
    /// The number of pings that this process has answered, by peer. An entry is never reduced or
    /// deleted, even for a removed node, because the node may be readmitted.
    own: BTreeMap<NodeId, u64>,
    /// The counts reported by the most recent processes of each peer, oldest first. Several
    /// processes are kept because a snapshot may resume a process that has since exited.
    recorded: BTreeMap<NodeId, Vec<PingCount>>,
}

impl PingCounts {
    /// Creates the counts for the process with the id `run`. `saved` contains the peers' counts
    /// that an earlier process saved from [`PingCounts::records`].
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

    /// Counts a ping from `peer`, and returns the new total to send in the pong.
    pub(crate) fn count_ping(&mut self, peer: NodeId) -> u64 {
        let pings = self.own.entry(peer).or_default();
        *pings += 1;
        *pings
    }

    /// Records the count that `peer` reported in a pong. If the count is from a new process and too
    /// many are remembered, forgets the peer's oldest process.
    pub(crate) fn record(&mut self, peer: NodeId, count: PingCount) {
        if self.recorded.len() >= MEMBERS_MAX && !self.recorded.contains_key(&peer) {
            return;
        }
        let counts = self.recorded.entry(peer).or_default();
        if let Some(known) = counts.iter_mut().rfind(|known| known.run == count.run) {
            // Pongs on the two links may arrive out of order.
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

    /// Returns the counts recorded for the processes of `peer`, to be included in a hello to that
    /// peer.
    pub(crate) fn of(&self, peer: NodeId) -> Vec<PingCount> {
        self.recorded.get(&peer).cloned().unwrap_or_default()
    }

    /// Returns whether this process was resumed from an older memory snapshot. That is the case if
    /// the `counts` in a hello from `peer` show that this process has answered more pings than it
    /// remembers.
    pub(crate) fn is_reverted(&self, peer: NodeId, counts: &[PingCount]) -> bool {
        let own = self.own.get(&peer).copied().unwrap_or(0);
        counts
            .iter()
            .any(|count| count.run == self.run && count.pings > own)
    }

    /// Returns the recorded counts of all peers, so that they can be saved to disk.
    pub(crate) fn records(&self) -> Vec<(NodeId, PingCount)> {
        self.recorded
            .iter()
            .flat_map(|(peer, counts)| counts.iter().map(|count| (*peer, *count)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
