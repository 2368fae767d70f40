//! What background jobs read of the shards. It is a trait, so that their tests need no actors.

use super::Shards;
use crate::clock::Moment;
use crate::published::View;
use crate::register::Register;
use crate::sync_state::ReplicaStatus;
use std::collections::BTreeSet;
use troupe_base::ids::{ShardIndex, WriterId};
use troupe_store::{Store, StoreError, StoreSnapshot};

/// A node's shards and their stores.
pub trait StoredShards {
    fn store(&self) -> &dyn Store;

    /// A snapshot of a shard with the clock that belongs to it.
    ///
    /// # Errors
    /// [`StoreError`] if no snapshot can be taken.
    fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError>;

    /// The [`crate::RepairEnd::began`] of a round that begins now.
    fn moment(&self, shard: ShardIndex) -> Moment;

    /// Whether the shard's answers count towards a read's quorum.
    fn may_vote(&self, shard: ShardIndex) -> bool;

    /// The status that the shard has published.
    fn status(&self, shard: ShardIndex) -> ReplicaStatus;

    /// The writer ids with values in flight to or from this replica.
    fn in_progress(&self, shard: ShardIndex) -> BTreeSet<WriterId>;

    /// The shard's register, with everything that it has promised or accepted.
    fn register(&self, shard: ShardIndex) -> Register;

    /// A time up to which all conditional writes are known to be finished.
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
