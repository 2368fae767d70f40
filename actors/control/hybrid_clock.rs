//! A hybrid logical clock that follows the cluster time, so that every timestamp can be exceeded by
//! a later one.
//!
//! The cluster time is the [`majority_time`] of the voters' clocks, as their messages report them.
//! Three rules use it:
//!
//! 1. A node whose clock is far from it takes its timestamps from the cluster time.
//! 2. Voters refuse a proposal that is timestamped far ahead of it.
//! 3. No node accepts a timestamp above a ceiling that rises with it. The ceiling is beyond every
//!    clock, because rows that were decided while most clocks were wrong must still reach every
//!    node.

use super::decree::Decree;
use super::merge::Timestamp;
use super::state::ControlState;
use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClusterTime, majority_time};
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    CLOCK_OFF_MS, CLOCK_PULL_MAX_MS, TIMESTAMP_AHEAD_MS_MAX, TIMESTAMP_CEILING_MS, WALL_MS_MAX,
};

/// One node's source of timestamps. In every method `state` is the node's durable state, which
/// names the voters.
#[derive(Debug)]
pub(super) struct HybridClock {
    node: NodeId,
    /// The node's wall clock at the current step.
    wall: WallMs,
    is_time_known: bool,
    /// The time of the newest timestamp that was made or seen.
    clock_ms: u64,
    /// The time in the last proposal's ballot. Unlike `clock_ms`, it never steps back while the
    /// node runs.
    attempt_ms: u64,
    /// The last reading of each trusted peer's wall clock, while the peer is linked.
    peer_clocks_ms: BTreeMap<NodeId, u64>,
}

impl HybridClock {
    /// A clock that continues after the newest persisted timestamp.
    pub(super) fn new(node: NodeId, newest_ms: u64) -> HybridClock {
        HybridClock {
            node,
            wall: WallMs(0),
            is_time_known: false,
            clock_ms: newest_ms,
            attempt_ms: newest_ms,
            peer_clocks_ms: BTreeMap::new(),
        }
    }

    pub(super) fn set_time(&mut self, now: &ClusterTime) {
        self.wall = now.estimate;
        self.is_time_known = now.current().is_ok();
    }

    /// If not, the timestamps of this step may be far too early.
    pub(super) fn is_time_known(&self) -> bool {
        self.is_time_known
    }

    pub(super) fn wall(&self) -> WallMs {
        self.wall
    }

    /// Advances the clock to the time of a timestamp that became durable.
    pub(super) fn observe(&mut self, time_ms: u64) {
        self.clock_ms = self.clock_ms.max(time_ms);
    }

    pub(super) fn set_peer_clock(&mut self, peer: NodeId, wall_ms: u64) {
        self.peer_clocks_ms.insert(peer, wall_ms);
    }

    pub(super) fn remove_peer(&mut self, peer: NodeId) {
        self.peer_clocks_ms.remove(&peer);
    }

    /// A timestamp above those seen so far, as long as that is near the cluster time. A register
    /// that is further ahead is still overwritten: see [`Latest::after`](super::Latest::after).
    pub(super) fn next_timestamp(&mut self, state: &ControlState) -> Timestamp {
        let time_ms = self.time_ms(state);
        self.clock_ms = self
            .clock_ms
            .saturating_add(1)
            .clamp(time_ms, time_ms + CLOCK_PULL_MAX_MS);
        Timestamp {
            time_ms: self.clock_ms,
            node: self.node,
        }
    }

    /// The attempt number for a new proposer: the low 32 bits of an ascending time, which repeat
    /// after seven weeks.
    pub(super) fn next_attempt(&mut self, state: &ControlState) -> u32 {
        self.attempt_ms = self
            .attempt_ms
            .wrapping_add(1)
            .max(self.next_timestamp(state).time_ms);
        (self.attempt_ms & u64::from(u32::MAX)) as u32
    }

    /// Whether `proposer` timestamped a decree too far ahead. A decree that another node
    /// timestamped may have been chosen already, so it must not be refused.
    pub(super) fn is_timestamped_ahead(
        &self,
        state: &ControlState,
        proposer: NodeId,
        decree: &Decree,
    ) -> bool {
        let proposed = ControlState::from_peer(&decree.rows);
        let own = proposed
            .timestamps()
            .filter(|timestamp| timestamp.node == proposer);
        let earliest_ms = own
            .map(|timestamp| timestamp.time_ms.saturating_sub(TIMESTAMP_AHEAD_MS_MAX))
            .max()
            .unwrap_or(0);
        earliest_ms > self.wall.0.max(self.time_ms(state)) && earliest_ms > state.newest_ms()
    }

    /// Whether later changes can be timestamped above everything in `offered`.
    pub(super) fn can_overwrite(&self, state: &ControlState, offered: &ControlState) -> bool {
        let newest_ms = offered.newest_ms();
        newest_ms <= TIMESTAMP_CEILING_MS || newest_ms <= TIMESTAMP_CEILING_MS + self.time_ms(state)
    }

    /// This node's clock, or the cluster time if that is known and far from it. At most
    /// [`WALL_MS_MAX`].
    fn time_ms(&self, state: &ControlState) -> u64 {
        let voters = state.voters();
        let peers = voters.iter().filter(|voter| **voter != self.node);
        let mut peers_ms: Vec<u64> = peers
            .filter_map(|peer| self.peer_clocks_ms.get(peer))
            .copied()
            .collect();
        peers_ms.sort_unstable();
        majority_time(
            voters.len(),
            &peers_ms,
            voters.contains(&self.node).then_some(self.wall.0),
        )
        .filter(|cluster_ms| cluster_ms.abs_diff(self.wall.0) > CLOCK_OFF_MS)
        .unwrap_or(self.wall.0)
        .min(WALL_MS_MAX)
    }
}
