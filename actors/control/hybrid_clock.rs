//! A hybrid logical clock that stays close to the cluster time, so that a later change can always
//! overwrite an earlier change.
//!
//! The *cluster time* is the [`majority_time`] of the voters' clocks, as reported in their
//! messages. It is used in three rules:
//!
//! 1. A node whose clock is far from the cluster time takes its timestamps from the cluster time.
//! 2. Voters ignore a proposal whose timestamps are far ahead of the cluster time.
//! 3. No node accepts a timestamp above a ceiling that rises with the cluster time. The ceiling is
//!    higher than any clock reading, because rows that were decided while most clocks were wrong
//!    must still reach every node.

use super::decree::Decree;
use super::merge::Timestamp;
use super::state::ControlState;
use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClusterTime, majority_time};
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    CLOCK_PULL_MAX_MS, CLOCK_SKEW_MS, TIMESTAMP_AHEAD_MS_MAX, TIMESTAMP_CEILING_MS, WALL_MS_MAX,
};

/// The hybrid logical clock that generates this node's timestamps. The `state` parameter of its
/// methods is the node's durable state, which determines the voters whose clocks count.
#[derive(Debug)]
pub(super) struct HybridClock {
    node: NodeId,
    /// The node's wall clock at the current step.
    wall: WallMs,
    is_time_known: bool,
    /// The time of the newest timestamp that this node has generated or stored, in milliseconds
    /// since 1970.
    clock_ms: u64,
    /// The time from which the attempt number of the last Paxos proposal was derived. Unlike
    /// `clock_ms`, it never moves backwards while the node runs.
    attempt_ms: u64,
    /// The wall-clock time that each connected, trusted peer last reported, in milliseconds
    /// since 1970.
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

    /// Returns whether the current time is considered reliable. If it is not, timestamps generated
    /// now may be far too early.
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

    /// Generates a new timestamp. It is greater than all timestamps seen so far, but at most
    /// `CLOCK_PULL_MAX_MS` ahead of the current time. A register with an even later timestamp can
    /// still be overwritten: see [`Latest::after`](super::Latest::after).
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

    /// Returns the attempt number that distinguishes a new Paxos proposal from this node's earlier
    /// proposals. It is the low 32 bits of a strictly increasing time in milliseconds, so it
    /// repeats after seven weeks.
    pub(super) fn next_attempt(&mut self, state: &ControlState) -> u32 {
        self.attempt_ms = self
            .attempt_ms
            .wrapping_add(1)
            .max(self.next_timestamp(state).time_ms);
        (self.attempt_ms & u64::from(u32::MAX)) as u32
    }

    /// Returns whether `decree` contains a timestamp from `proposer` that is more than
    /// `TIMESTAMP_AHEAD_MS_MAX` ahead of the local clock, the cluster time and all stored
    /// timestamps.
    ///
    /// Timestamps from other nodes are ignored. A decree that the proposer adopted from another
    /// node may already be chosen, so it must not be rejected.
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

    /// Returns whether all timestamps in `offered` are below the accepted ceiling, so that later
    /// changes can still get greater timestamps and overwrite them.
    pub(super) fn can_overwrite(&self, state: &ControlState, offered: &ControlState) -> bool {
        let newest_ms = offered.newest_ms();
        newest_ms <= TIMESTAMP_CEILING_MS || newest_ms <= TIMESTAMP_CEILING_MS + self.time_ms(state)
    }

    /// Returns the time to base timestamps on, capped at [`WALL_MS_MAX`]. This is the local wall
    /// clock, unless the time of a majority of the voters is known and differs from it by more than
    /// `CLOCK_SKEW_MS`.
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
        .filter(|cluster_ms| cluster_ms.abs_diff(self.wall.0) > CLOCK_SKEW_MS)
        .unwrap_or(self.wall.0)
        .min(WALL_MS_MAX)
    }
}
