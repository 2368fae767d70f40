//! Snapshots of a shard, and whether they count towards a quorum. Reads never wait for its actor.

use super::Shards;
use crate::published::View;
use crate::sync_state::ReplicaStatus;
use troupe_base::change_signal::ChangeListener;
use troupe_base::ids::ShardIndex;
use troupe_causality::Context;
use troupe_store::{StoreError, StoreSnapshot};

impl Shards {
    /// A snapshot of a shard, with the clock that fills its states when they are sent to another
    /// node.
    ///
    /// # Errors
    /// [`StoreError`] if no snapshot can be taken.
    pub fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        let store = self.store();
        self.published(shard).view(|| store.snapshot())
    }

    /// The clock of a shard. A value that it covers and no row holds is dead here. To read rows
    /// with it, use [`Shards::view`].
    pub fn clock(&self, shard: ShardIndex) -> Context {
        self.published(shard).clock()
    }

    /// Whether this node's replica counts towards the quorum of a client's read. In the modes whose
    /// reads may miss writes, it can do so without [`Shards::may_vote`].
    pub fn may_read(&self, shard: ShardIndex) -> bool {
        (self.inner.may_read)(shard) && self.status(shard).may_vote()
    }

    /// Whether this node's replica is known to have everything that it ever acknowledged.
    pub fn may_vote(&self, shard: ShardIndex) -> bool {
        !self.is_held_back(shard) && self.status(shard).may_vote()
    }

    /// Whether the node keeps this replica from voting, because its disk is unverified or has lost
    /// data.
    pub fn is_held_back(&self, shard: ShardIndex) -> bool {
        !(self.inner.may_vote)(shard)
    }

    /// The status that the shard has published. Reads must use [`Shards::may_read`], which also
    /// asks the node.
    pub fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        self.published(shard).status()
    }

    /// Signals whenever any shard publishes a new status.
    pub fn status_changes(&self) -> ChangeListener {
        self.inner.status_changed.subscribe()
    }
}
