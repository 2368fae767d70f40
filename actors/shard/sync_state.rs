//! Tracks whether a replica is *in sync*, and therefore counts towards read quorums.
//!
//! ```text
//!  Gained ──▶ Receiving ── CaughtUp ──▶ Live ── DataLost ──▶ Recovering ──┬── CaughtUp or LossAccepted ──▶ Live
//!                 ▲                        rows are missing ─▶ Clockless ─┘
//!                 └── no row is left ── Dropping ◀── Dropped
//! ```
//!
//! Other actors report events as a [`Transition`], but only the shard changes the state. The shard
//! stores the state in its metadata row, and publishes it as a [`ReplicaStatus`]. See
//! `actors/shard/design/in-sync-replicas.md`.

use troupe_store::ShardState;

/// The number of times that a shard has lost data since it was opened. It lets the shard ignore a
/// sync that began before the latest loss. It is not persisted, because no sync survives a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LossCount(pub u64);

/// The sync status of a replica, as published by its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaStatus {
    /// The current state, which may not be stored in the shard's metadata row yet.
    pub state: ShardState,
    /// The number of data losses since the shard was opened. A sync in progress must start over
    /// when this number changes.
    pub losses: LossCount,
}

/// An event that may change the sync state of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transition {
    /// The layout assigned the shard to this node, which has yet to fetch it.
    Gained,
    /// No live layout version assigns the shard to this node any more, so its rows are to be
    /// removed.
    Dropped,
    /// The node has lost data. Ignored unless the replica is `Live`, because in any other state it
    /// is already being synced or removed.
    DataLost,
    /// Anti-entropy has finished syncing the replica. The argument is the loss count from when the
    /// sync began. The transition is ignored if the shard has lost data again since then.
    CaughtUp(LossCount),
    /// An operator has accepted the data loss, so a recovering replica becomes `Live`. Ignored if
    /// the replica is not recovering.
    LossAccepted,
}

impl ReplicaStatus {
    /// Returns whether the replica is in sync (`Live`), and may therefore count towards quorums.
    pub fn may_vote(self) -> bool {
        self.state == ShardState::Live
    }

    /// Returns whether the replica has lost data, and is waiting to be repaired from the other
    /// replicas.
    pub fn is_recovering(self) -> bool {
        matches!(self.state, ShardState::Recovering | ShardState::Clockless)
    }

    /// Returns whether the replica has lost rows and reset its shard clock. It then no longer knows
    /// which values its remaining rows have overwritten.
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
    /// Creates the state machine from the `state` in the shard's stored metadata row.
    pub fn new(state: ShardState) -> SyncState {
        SyncState {
            status: ReplicaStatus {
                state,
                losses: LossCount(0),
            },
            is_dirty: false,
        }
    }

    /// Returns the current state and the number of data losses.
    pub fn status(&self) -> ReplicaStatus {
        self.status
    }

    /// Returns whether the shard's rows are being removed from this node. Anything written now
    /// would be removed too.
    pub(super) fn is_dropping(&self) -> bool {
        self.status.state == ShardState::Dropping
    }

    /// Applies `transition`, or ignores it if it is not valid in the current state.
    pub fn apply(&mut self, transition: Transition) {
        match transition {
            // A shard leaves `Dropping` only through `removed`.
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

    /// Records that rows are missing or damaged, and that the shard has reset its clock. Sets the
    /// state to `Clockless` and counts a loss, unless the shard is being removed.
    pub fn lose_clock(&mut self) {
        if !self.is_dropping() {
            self.lose(ShardState::Clockless);
        }
    }

    /// Records that the last row of a dropped shard has been removed, and sets the state to
    /// `Receiving`. This state is persisted, because a shard without a metadata row would be opened
    /// as `Live`.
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
