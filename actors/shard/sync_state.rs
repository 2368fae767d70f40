//! Decides whether a replica is complete: whether it counts towards a read quorum.
//!
//! ```text
//!  Gained ──▶ Receiving ── CaughtUp ──▶ Live ── DataLost ──▶ Recovering ──┬── CaughtUp or LossAccepted ──▶ Live
//!                 ▲                        rows are missing ─▶ Clockless ─┘
//!                 └── no row is left ── Dropping ◀── Dropped
//! ```
//!
//! Other actors report what happened as a [`Transition`]. Only the shard changes the state. It
//! stores the state in its row and publishes it as a [`ReplicaStatus`]. See
//! `docs/design/replica-completeness.md`.

use troupe_store::ShardState;

/// How often a shard has lost data since it was opened. It is not stored, because no comparison
/// outlives the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LossCount(pub u64);

/// What a shard publishes about its completeness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaStatus {
    /// The state, which the shard's row has or is about to have.
    pub state: ShardState,
    /// Comparisons must start over when this changes.
    pub losses: LossCount,
}

/// A report to a shard that may change its state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transition {
    /// The layout assigned the shard to this node, which has yet to fetch it.
    Gained,
    /// No live layout version assigns the shard to this node.
    Dropped,
    /// The node lost data. No effect on a replica that is not live: it is being compared or removed
    /// anyway.
    DataLost,
    /// Anti-entropy has finished the comparisons that it began after this many losses. Refused
    /// after a further loss.
    CaughtUp(LossCount),
    /// An operator accepted the loss. No effect on a replica that is not recovering.
    LossAccepted,
}

impl ReplicaStatus {
    /// Whether the replica is complete.
    pub fn may_vote(self) -> bool {
        self.state == ShardState::Live
    }

    /// Whether it lost data and waits to be compared with the others.
    pub fn is_recovering(self) -> bool {
        matches!(self.state, ShardState::Recovering | ShardState::Clockless)
    }

    /// Whether it also lost its clock, and with it the record of what its rows had overwritten.
    pub fn is_clockless(self) -> bool {
        self.state == ShardState::Clockless
    }
}

/// The state machine behind a [`ReplicaStatus`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyncState {
    status: ReplicaStatus,
    is_dirty: bool,
}

impl SyncState {
    /// A replica whose stored state is `state`.
    pub fn new(state: ShardState) -> SyncState {
        SyncState {
            status: ReplicaStatus {
                state,
                losses: LossCount(0),
            },
            is_dirty: false,
        }
    }

    /// The state, with the count of losses.
    pub fn status(&self) -> ReplicaStatus {
        self.status
    }

    /// Whether its rows are being removed. Anything added now would be removed with them.
    pub(super) fn is_dropping(&self) -> bool {
        self.status.state == ShardState::Dropping
    }

    /// Changes the state, unless the transition does not apply to it.
    pub fn apply(&mut self, transition: Transition) {
        match transition {
            // Only `removed` ends a removal.
            _ if self.is_dropping() => {}
            Transition::Gained => self.set(ShardState::Receiving),
            Transition::Dropped => self.set(ShardState::Dropping),
            Transition::DataLost if self.status.state == ShardState::Live => {
                self.lose(ShardState::Recovering);
            }
            Transition::CaughtUp(losses) if losses == self.status.losses => {
                self.set(ShardState::Live);
            }
            Transition::LossAccepted if self.status.is_recovering() => self.set(ShardState::Live),
            Transition::DataLost | Transition::CaughtUp(_) | Transition::LossAccepted => {}
        }
    }

    /// Rows are missing or damaged, and the shard has cleared its clock.
    pub fn lose_clock(&mut self) {
        if !self.is_dropping() {
            self.lose(ShardState::Clockless);
        }
    }

    /// No row is left. The state is stored, because a shard without a row would count as live.
    pub fn removed(&mut self) {
        self.set(ShardState::Receiving);
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub(super) fn for_row(&mut self) -> ShardState {
        self.is_dirty = false;
        self.status.state
    }

    pub(super) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    fn lose(&mut self, state: ShardState) {
        debug_assert!(!self.is_dropping(), "a loss does not end a removal");
        self.status.losses.0 += 1;
        self.set(state);
    }

    fn set(&mut self, state: ShardState) {
        debug_assert!(
            !self.is_dropping() || state == ShardState::Receiving,
            "a removed shard is received again before it votes"
        );
        debug_assert!(
            !self.status.is_clockless() || state != ShardState::Recovering,
            "a further loss does not hide that the clock was lost"
        );
        self.is_dirty |= state != self.status.state;
        self.status.state = state;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the end of earlier comparisons made a replica vote that had lost rows in the
    /// meantime.
    #[test]
    fn comparisons_from_before_a_loss_do_not_complete_a_replica() {
        let mut replica = SyncState::new(ShardState::Receiving);
        let late = Transition::CaughtUp(replica.status().losses);
        replica.lose_clock();
        replica.apply(late);
        assert!(replica.status().is_clockless());
        replica.apply(Transition::CaughtUp(replica.status().losses));
        assert!(replica.status().may_vote());
    }

    /// Regression: a shard that lost rows during its removal refused to remove any further
    /// row.
    #[test]
    fn nothing_interrupts_a_removal() {
        let mut replica = SyncState::new(ShardState::Dropping);
        replica.lose_clock();
        let caught_up = Transition::CaughtUp(replica.status().losses);
        for transition in [
            Transition::Gained,
            Transition::DataLost,
            caught_up,
            Transition::LossAccepted,
        ] {
            replica.apply(transition);
            assert!(replica.is_dropping(), "{transition:?}");
        }
    }

    #[test]
    fn accepting_a_loss_does_not_complete_a_replica_that_is_being_received() {
        let mut replica = SyncState::new(ShardState::Receiving);
        replica.apply(Transition::DataLost);
        replica.apply(Transition::LossAccepted);
        assert_eq!(replica.status().state, ShardState::Receiving);
    }

    #[test]
    fn accepting_a_loss_completes_a_replica_that_is_recovering() {
        let mut replica = SyncState::new(ShardState::Recovering);
        replica.apply(Transition::LossAccepted);
        assert!(replica.status().may_vote());
    }
}
