//! Methods that take snapshots of a shard, and tell whether its replica counts towards a quorum.
//! These methods never wait for the shard's actor.

use super::Shards;
use crate::published::View;
use crate::sync_state::ReplicaStatus;
use troupe_base::change_signal::ChangeListener;
use troupe_base::ids::ShardIndex;
use troupe_causality::Context;
use troupe_store::{StoreError, StoreSnapshot};

impl Shards {
    /// Returns a snapshot of a shard together with the matching shard clock. Another node needs
    /// this clock to restore the full contexts of the rows.
    ///
    /// # Errors
    /// [`StoreError`] if no snapshot can be taken.
    pub fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        let store = self.store();
        self.published(shard).view(|| store.snapshot())
    }

    /// Returns the current shard clock of `shard`. If the clock covers a value that is in no row,
    /// this replica considers the value overwritten or deleted. To read rows together with a
    /// matching clock, use [`Shards::view`].
    pub fn clock(&self, shard: ShardIndex) -> Context {
        self.published(shard).clock()
    }

    /// Returns whether this node's replica counts towards the quorum of a client's read. In
    /// consistency modes that allow stale reads, this can be true even if [`Shards::may_vote`] is
    /// false.
    pub fn may_read(&self, shard: ShardIndex) -> bool {
        (self.inner.may_read)(shard) && self.status(shard).may_vote()
    }

    /// Returns whether this node's replica is in sync, that is, known to have every write that it
    /// has ever acknowledged.
    pub fn may_vote(&self, shard: ShardIndex) -> bool {
        !self.is_held_back(shard) && self.status(shard).may_vote()
    }

    /// Returns whether the replica is excluded from quorums because the node's data is not verified
    /// yet or was lost, regardless of the shard's own status.
    pub fn is_held_back(&self, shard: ShardIndex) -> bool {
        !(self.inner.may_vote)(shard)
    }

    /// Returns the sync status that the shard has last published. Reads must use
    /// [`Shards::may_read`] instead, which also checks the state of the node.
    pub fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        self.published(shard).status()
    }

    /// Returns a listener that is notified whenever the sync status of any shard changes.
    pub fn status_changes(&self) -> ChangeListener {
        self.inner.status_changed.subscribe()
    }
}
