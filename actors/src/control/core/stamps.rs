//! Stamps follow the cluster's time, and there is always room above them.
//!
//! The *cluster's time* is the latest time that the clocks of a majority of the voters have reached. Three rules use it:
//!
//! 1. A node whose clock is far from it stamps by the cluster's time.
//! 2. Voters refuse a proposal that is stamped far ahead of it.
//! 3. No node takes a stamp above a ceiling that rises with it. This ceiling is beyond every clock: rows that were decided
//!    while most clocks were wrong must still reach every node.

use super::ControlCore;
use crate::clock::WallMs;
use crate::control::decree::Decree;
use crate::control::merge::Stamp;
use crate::control::state::ControlState;
use crate::ids::NodeId;
use crate::limits::{CLOCK_OFF_MS, CLOCK_PULL_MAX_MS, STAMP_AHEAD_MS_MAX, STAMP_CEILING_MS, WALL_MS_MAX};
use crate::mutation::{Mutation, is_on};

impl ControlCore {
    /// A stamp above those seen so far, as long as that is near the cluster's time (a hybrid logical clock). A register that is
    /// further ahead is overwritten all the same ([`Latest::after`](crate::control::Latest::after)).
    pub(super) fn next_stamp(&mut self, now: WallMs) -> Stamp {
        let time_ms = self.time_ms(now);
        self.clock_ms = self.clock_ms.saturating_add(1).clamp(time_ms, time_ms + CLOCK_PULL_MAX_MS);
        Stamp { time_ms: self.clock_ms, node: self.node }
    }

    /// Whether `proposer` stamped a decree too far ahead. A decree that another node stamped may have been chosen already, so
    /// it must not be refused.
    pub(super) fn is_stamped_ahead(&self, now: WallMs, proposer: NodeId, decree: &Decree) -> bool {
        let state = ControlState::from_peer(&decree.rows);
        let own = state.stamps().filter(|stamp| stamp.node == proposer);
        let earliest_ms =
            own.map(|stamp| stamp.time_ms.saturating_sub(STAMP_AHEAD_MS_MAX)).max().unwrap_or(0);
        earliest_ms > now.0.max(self.time_ms(now)) && earliest_ms > self.state.newest_ms()
    }

    /// Whether later changes can be stamped above everything in `state`.
    pub(super) fn can_overwrite(&self, now: WallMs, state: &ControlState) -> bool {
        let newest_ms = state.newest_ms();
        newest_ms <= STAMP_CEILING_MS
            || newest_ms <= STAMP_CEILING_MS + self.time_ms(now)
            || is_on(Mutation::EveryStampTaken)
    }

    /// This node's clock, or the cluster's time if that is known and far from it. At most [`WALL_MS_MAX`].
    fn time_ms(&self, now: WallMs) -> u64 {
        let voters = self.state.voters();
        let clock =
            |voter: &NodeId| if *voter == self.node { Some(&now.0) } else { self.peer_clocks_ms.get(voter) };
        let mut clocks_ms: Vec<u64> = voters.iter().filter_map(clock).copied().collect();
        clocks_ms.sort_unstable();
        let cluster_ms = clocks_ms.into_iter().nth_back(voters.len() / 2);
        cluster_ms
            .filter(|cluster_ms| cluster_ms.abs_diff(now.0) > CLOCK_OFF_MS)
            .unwrap_or(now.0)
            .min(WALL_MS_MAX)
    }
}
