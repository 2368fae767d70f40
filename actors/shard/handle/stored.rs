//! Read-only access to the shards for background tasks. It is a trait, so that those tasks can be
//! tested without actors.

use super::Shards;
use crate::clock::Moment;
use crate::published::View;
use crate::register::Register;
use crate::sync_state::ReplicaStatus;
use std::collections::BTreeSet;
use troupe_base::ids::{ShardIndex, WriterId};
use troupe_store::{Store, StoreError, StoreSnapshot};

/// Read-only access to a node's store and to the published state of its shards.
pub trait StoredShards {
    fn store(&self) -> &dyn Store;

    /// Returns a snapshot of a shard together with the matching shard clock.
    ///
    /// # Errors
    /// [`StoreError`] if no snapshot can be taken.
    fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError>;

    /// Returns the current logical time of the shard's clock. An anti-entropy repair that starts
    /// now uses it as [`crate::RepairEnd::began`].
    fn moment(&self, shard: ShardIndex) -> Moment;

    /// Returns whether this node's replica of the shard is in sync, and therefore counts towards
    /// read quorums.
    fn may_vote(&self, shard: ShardIndex) -> bool;

    /// Returns the sync status that the shard has last published.
    fn status(&self, shard: ShardIndex) -> ReplicaStatus;

    /// Returns the writer ids that have values in flight to or from this replica. Anti-entropy
    /// cannot see these values yet.
    fn in_progress(&self, shard: ShardIndex) -> BTreeSet<WriterId>;

    /// Returns the shard's Paxos register, which includes every promise and acceptance that the
    /// replica has reported to a leader.
    fn register(&self, shard: ShardIndex) -> Register;

    /// Returns a time up to which all conditional writes of the shard are known to be finished
    /// (chosen and stored at a majority).
    fn finished(&self, shard: ShardIndex) -> u64;
}

impl StoredShards for Shards {
    fn store(&self) -> &dyn Store {
        &**Shards::store(self)
    }

    fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        Shards::view(self, shard)
    }

    fn moment(&self, shard: ShardIndex) -> Moment {
        self.published(shard).moment()
    }

    fn may_vote(&self, shard: ShardIndex) -> bool {
        Shards::may_vote(self, shard)
    }

    fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        Shards::status(self, shard)
    }

    fn in_progress(&self, shard: ShardIndex) -> BTreeSet<WriterId> {
        self.published(shard).in_progress()
    }

    fn register(&self, shard: ShardIndex) -> Register {
        Shards::register(self, shard)
    }

    fn finished(&self, shard: ShardIndex) -> u64 {
        self.published(shard).finished()
    }
}
