//! Whether a replica has everything that it ever acknowledged, on this disk or an earlier one.
//!
//! A replica that lost data, or is new to the shard, stores and acknowledges writes. But it counts towards no read
//! quorum until it has been compared with every other replica, because a write may have been acknowledged by it and any
//! one of them. Anti-entropy runs these comparisons and decides when they are enough. The shard stores the state in its
//! row, so that it survives a restart.

use crate::mutation::{Mutation, is_on};
use crate::store::ShardState;

/// The completeness of one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Completeness {
    state: ShardState,
    is_dirty: bool,
}

impl Completeness {
    pub(super) fn new(state: ShardState) -> Completeness {
        Completeness { state, is_dirty: false }
    }

    pub(super) fn may_vote(&self) -> bool {
        match self.state {
            ShardState::Live => true,
            ShardState::Recovering | ShardState::Clockless => is_on(Mutation::RecoveringReplicaVotes),
            ShardState::Receiving | ShardState::Dropping => false,
        }
    }

    /// Whether it lost data and waits to be compared with the others.
    pub(super) fn is_recovering(&self) -> bool {
        matches!(self.state, ShardState::Recovering | ShardState::Clockless)
    }

    /// Whether it also lost its clock, and with it the record of what its rows had overwritten.
    pub(super) fn is_clockless(&self) -> bool {
        self.state == ShardState::Clockless
    }

    /// Whether the other replicas are still handing the shard over.
    pub(super) fn is_receiving(&self) -> bool {
        self.state == ShardState::Receiving
    }

    /// Whether its rows are being removed. Anything added now would be removed with them.
    pub(super) fn is_dropping(&self) -> bool {
        self.state == ShardState::Dropping
    }

    /// A data loss does not change the state of a replica that is receiving or dropping the shard: a receiving one is
    /// compared with the others anyway. A replica that lost its clock stays clockless.
    pub(super) fn set(&mut self, state: ShardState) {
        let takes_precedence =
            matches!(self.state, ShardState::Receiving | ShardState::Dropping | ShardState::Clockless);
        let state = if takes_precedence && state == ShardState::Recovering { self.state } else { state };
        self.is_dirty |= state != self.state;
        self.state = state;
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub(super) fn for_row(&mut self) -> ShardState {
        self.is_dirty = false;
        self.state
    }

    pub(super) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }
}
