//! Whether a replica lacks something that it, or the disk that it had before, ever acknowledged.
//!
//! A replica that lost its memory, or is given the shard for the first time, stores and acknowledges what comes, but its
//! reads count towards no quorum until it was compared with every other replica: a write may have been acknowledged by it
//! and any one of them. Anti-entropy makes these comparisons and says when they are enough (`antientropy/catch_up/core.rs`); the shard
//! stores it with its row, so that a restart does not forget what is missing.

use crate::mutation::{Mutation, is_on};
use crate::store::ShardState;

/// How far a replica is from lacking nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Completeness {
    state: ShardState,
    has_more_to_store: bool,
}

impl Completeness {
    pub(super) fn new(state: ShardState) -> Completeness {
        Completeness { state, has_more_to_store: false }
    }

    pub(super) fn may_vote(&self) -> bool {
        match self.state {
            ShardState::Live => true,
            ShardState::Recovering | ShardState::Clockless => is_on(Mutation::RecoveringReplicaVotes),
            ShardState::Receiving | ShardState::Dropping => false,
        }
    }

    /// Whether it waits for comparisons after a loss.
    pub(super) fn is_amnesiac(&self) -> bool {
        matches!(self.state, ShardState::Recovering | ShardState::Clockless)
    }

    /// Whether its rows do not say what they had overwritten.
    pub(super) fn is_clockless(&self) -> bool {
        self.state == ShardState::Clockless
    }

    /// Whether the other replicas are still bringing it here.
    pub(super) fn is_receiving(&self) -> bool {
        self.state == ShardState::Receiving
    }

    /// Whether its rows are on their way out: what would be added now would go with them.
    pub(super) fn is_dropping(&self) -> bool {
        self.state == ShardState::Dropping
    }

    /// A replica that is on its way here, or on its way out, does not become one that was complete: what it lost it is compared
    /// for in any case. One that lost its clock, too, is still without it.
    pub(super) fn set(&mut self, state: ShardState) {
        let says_more =
            matches!(self.state, ShardState::Receiving | ShardState::Dropping | ShardState::Clockless);
        let state = if says_more && state == ShardState::Recovering { self.state } else { state };
        self.has_more_to_store |= state != self.state;
        self.state = state;
    }

    pub(super) fn has_more_to_store(&self) -> bool {
        self.has_more_to_store
    }

    pub(super) fn for_row(&mut self) -> ShardState {
        self.has_more_to_store = false;
        self.state
    }

    pub(super) fn was_refused(&mut self) {
        self.has_more_to_store = true;
    }
}
