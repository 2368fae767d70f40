//! A node's shards as anti-entropy and tombstone collection read them.

use crate::disk::DiskStore;
use crate::keyspace::SHARDS;
use std::collections::BTreeSet;
use troupe_base::ids::{ShardIndex, WriterId};
use troupe_shard::StoredShards;
use troupe_shard::{Moment, Register, ReplicaStatus, ShardCore, View};
use troupe_store::{Store, StoreError, StoreSnapshot};

/// The store and the shard cores of one node.
pub(crate) struct LocalShards<'n> {
    pub(crate) store: &'n DiskStore,
    pub(crate) shards: &'n [ShardCore],
    /// For each shard, whether the node's data loss check lets it vote.
    pub(crate) votes: &'n [bool],
}

impl LocalShards<'_> {
    fn core(&self, shard: ShardIndex) -> &ShardCore {
        &self.shards[number_of(shard)]
    }
}

impl StoredShards for LocalShards<'_> {
    fn store(&self) -> &dyn Store {
        self.store
    }

    fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        let clock = self.core(shard).clock();
        let writer = clock.writer();
        let committed = clock.committed();
        Ok(View {
            snapshot: Store::snapshot(self.store)?,
            clock: clock.advertised(),
            writer,
            committed,
        })
    }

    fn moment(&self, shard: ShardIndex) -> Moment {
        self.core(shard).clock().moment()
    }

    fn may_vote(&self, shard: ShardIndex) -> bool {
        self.votes.get(number_of(shard)) != Some(&false) && self.core(shard).status().may_vote()
    }

    fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        self.core(shard).status()
    }

    fn register(&self, shard: ShardIndex) -> Register {
        self.core(shard).register().clone()
    }

    fn finished(&self, shard: ShardIndex) -> u64 {
        self.core(shard).clock().finished()
    }

    fn under_way(&self, shard: ShardIndex) -> BTreeSet<WriterId> {
        self.core(shard).under_way().collect()
    }
}

pub(crate) fn number_of(shard: ShardIndex) -> usize {
    SHARDS
        .iter()
        .position(|known| *known == shard)
        .expect("a shard of this world")
}
