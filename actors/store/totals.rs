//! The totals of each bucket in a store, kept in memory so that no request has to scan the
//! partitions.
//!
//! Totals are kept for each shard in which the bucket has rows (about 80 bytes each). Nodes store
//! different shards, so the total of a cluster can only be summed shard by shard.

use super::partition::{PartitionCounters, PartitionDelta, SIBLING_BYTES, schedule_bytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use troupe_base::ids::{BucketId, Partition, ShardIndex};
use troupe_base::limits::QUOTA_ITEM_BYTES;

/// A bucket's totals in one or more shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BucketTotal {
    /// The number of partitions that `ReadIndex` lists, which are the partitions with at least one
    /// value.
    pub partitions: u64,
    /// The sums of the counters of the bucket's partitions.
    pub counters: PartitionCounters,
    /// The number of items, including deleted items whose tombstones are not collected yet.
    pub stored_items: u64,
    /// The bytes of keys, values and overhead of the items that have a value.
    pub stored_bytes: u64,
    /// The bytes of keys and overhead of the items that have no value.
    pub tombstone_bytes: u64,
}

/// A change of the bucket totals that quotas limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Growth {
    /// The change in the number of items that have a value.
    pub items: i64,
    /// Change of [`BucketTotal::stored_bytes`].
    pub bytes: i64,
    /// Change of [`BucketTotal::tombstone_bytes`].
    pub tombstone_bytes: i64,
}

impl Growth {
    /// Returns the change in quota usage that a partition's `delta` causes. Each item is also
    /// charged for the partition key and a fixed overhead.
    pub fn of(partition: &Partition, delta: PartitionDelta) -> Growth {
        let per_item = QUOTA_ITEM_BYTES + partition.key.as_str().len() as i64;
        let charge = |items: i64, bytes| items.saturating_mul(per_item).saturating_add(bytes);
        let items = delta.counters.entries;
        Growth {
            items,
            bytes: charge(
                items,
                delta.stored_bytes.saturating_sub(delta.tombstone_bytes),
            ),
            tombstone_bytes: charge(delta.rows.saturating_sub(items), delta.tombstone_bytes),
        }
    }

    /// Returns an upper bound for the quota usage of writing one value: a new item with that value,
    /// plus the tombstone that deleting the item may leave.
    pub fn of_new_item(
        partition: &Partition,
        sort_key_bytes: usize,
        value_bytes: usize,
        expires: bool,
    ) -> Growth {
        let schedule = if expires {
            schedule_bytes(sort_key_bytes)
        } else {
            0
        };
        let keys = partition.key.as_str().len() + sort_key_bytes;
        let tombstone_bytes = QUOTA_ITEM_BYTES + (keys + SIBLING_BYTES) as i64;
        Growth {
            items: 1,
            bytes: tombstone_bytes + (value_bytes + schedule) as i64,
            tombstone_bytes,
        }
    }

    /// Returns the saturating sum of two changes.
    pub fn and(self, other: Growth) -> Growth {
        self.combine(other, i64::saturating_add)
    }

    /// Returns the result of applying `f` to each field.
    pub fn map(self, f: impl Fn(i64) -> i64) -> Growth {
        self.combine(self, |amount, _| f(amount))
    }

    /// Returns the result of applying `f` to each pair of corresponding fields of `self` and
    /// `other`.
    pub fn combine(self, other: Growth, f: impl Fn(i64, i64) -> i64) -> Growth {
        Growth {
            items: f(self.items, other.items),
            bytes: f(self.bytes, other.bytes),
            tombstone_bytes: f(self.tombstone_bytes, other.tombstone_bytes),
        }
    }
}

impl From<BucketTotal> for Growth {
    fn from(total: BucketTotal) -> Growth {
        Growth {
            items: total.counters.entries.cast_signed(),
            bytes: total.stored_bytes.cast_signed(),
            tombstone_bytes: total.tombstone_bytes.cast_signed(),
        }
    }
}

#[derive(Debug, Default)]
struct BucketEntry {
    sum: BucketTotal,
    shards: BTreeMap<ShardIndex, BucketTotal>,
}

/// The totals of each bucket, and the number of stored items in each shard.
#[derive(Debug, Default)]
struct TotalsByBucket(BTreeMap<BucketId, BucketEntry>, BTreeMap<ShardIndex, u64>);

/// Whether a commit adds a partition to the index or removes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IndexChange {
    Begins,
    Stays,
    Ends,
}

/// The totals of all buckets in a store, as of the last commit. An expired value counts until it is
/// deleted, so that a quota limits the actual disk usage.
#[derive(Debug, Default)]
pub struct BucketTotals {
    stored: RwLock<TotalsByBucket>,
}

impl BucketTotals {
    pub fn of(&self, bucket: BucketId) -> BucketTotal {
        self.read()
            .0
            .get(&bucket)
            .map_or_default(|of_bucket| of_bucket.sum)
    }

    /// Returns a bucket's total in the shards that `is_asked` selects, and its total in all shards.
    /// Both totals are as of the same commit.
    pub fn of_shards(
        &self,
        bucket: BucketId,
        is_asked: impl Fn(ShardIndex) -> bool,
    ) -> (BucketTotal, BucketTotal) {
        let totals = self.read();
        let Some(of_bucket) = totals.0.get(&bucket) else {
            return Default::default();
        };

        let selected = of_bucket
            .shards
            .iter()
            .filter(|(shard, _)| is_asked(**shard))
            .fold(BucketTotal::default(), |sum, (_, total)| sum.and(*total));
        (selected, of_bucket.sum)
    }

    /// Returns the number of items that a shard stores in all buckets, including tombstones.
    pub fn items_of(&self, shard: ShardIndex) -> u64 {
        self.read().1.get(&shard).copied().unwrap_or(0)
    }

    /// Returns the total of each bucket, summed over all shards of this store.
    pub fn all(&self) -> Vec<(BucketId, BucketTotal)> {
        self.read()
            .0
            .iter()
            .map(|(bucket, of_bucket)| (*bucket, of_bucket.sum))
            .collect()
    }

    /// Returns whether a shard has any item without a value.
    pub fn has_tombstones(&self, shard: ShardIndex) -> bool {
        self.in_shard(shard)
            .iter()
            .any(|(_, total)| total.stored_items > total.counters.entries)
    }

    /// Returns whether the store has any item of `bucket`, including tombstones.
    pub(super) fn has(&self, bucket: BucketId) -> bool {
        self.read().0.contains_key(&bucket)
    }

    /// Returns a bucket's total in one shard.
    pub(super) fn stored(&self, bucket: BucketId, shard: ShardIndex) -> BucketTotal {
        self.read()
            .0
            .get(&bucket)
            .and_then(|of_bucket| of_bucket.shards.get(&shard).copied())
            .unwrap_or_default()
    }

    /// Returns the total in `shard` of each bucket that has items there.
    pub(super) fn in_shard(&self, shard: ShardIndex) -> Vec<(BucketId, BucketTotal)> {
        self.read()
            .0
            .iter()
            .filter_map(|(bucket, of)| Some((*bucket, *of.shards.get(&shard)?)))
            .collect()
    }

    /// Calls `visit` with the total of each bucket in each shard.
    pub(super) fn visit(&self, mut visit: impl FnMut(ShardIndex, &BucketTotal)) {
        self.read()
            .0
            .values()
            .flat_map(|of| &of.shards)
            .for_each(|(shard, total)| visit(*shard, total));
    }

    /// Replaces the total of each bucket and shard in `changed`, and updates the per-bucket and
    /// per-shard sums.
    pub(super) fn set(&self, changed: &BTreeMap<(BucketId, ShardIndex), BucketTotal>) {
        let mut totals = self.write();
        for (&(bucket, shard), &total) in changed {
            let of_bucket = totals.0.entry(bucket).or_default();
            let old = match total == BucketTotal::default() {
                true => of_bucket.shards.remove(&shard),
                false => of_bucket.shards.insert(shard, total),
            };
            of_bucket.sum = of_bucket.sum.without(old.unwrap_or_default()).and(total);
            if of_bucket.shards.is_empty() {
                totals.0.remove(&bucket);
            }
            let items = totals.1.entry(shard).or_default();
            *items = items
                .saturating_sub(old.unwrap_or_default().stored_items)
                .saturating_add(total.stored_items);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, TotalsByBucket> {
        self.stored.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, TotalsByBucket> {
        self.stored.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BucketTotal {
    /// Returns the saturating sum of two totals.
    #[must_use]
    pub fn and(self, other: BucketTotal) -> BucketTotal {
        BucketTotal {
            partitions: self.partitions.saturating_add(other.partitions),
            counters: self.counters.and(other.counters),
            stored_items: self.stored_items.saturating_add(other.stored_items),
            stored_bytes: self.stored_bytes.saturating_add(other.stored_bytes),
            tombstone_bytes: self.tombstone_bytes.saturating_add(other.tombstone_bytes),
        }
    }

    /// Adds the change of one of the bucket's partitions to this total.
    pub(super) fn add(
        &mut self,
        partition: &Partition,
        delta: PartitionDelta,
        listing: IndexChange,
    ) {
        let growth = Growth::of(partition, delta);
        // The commit checked each partition's counters, so their sum cannot become negative.
        self.counters = self
            .counters
            .checked_add(delta.counters)
            .unwrap_or_default();
        self.stored_items = self.stored_items.saturating_add_signed(delta.rows);
        self.stored_bytes = self.stored_bytes.saturating_add_signed(growth.bytes);
        self.tombstone_bytes = self
            .tombstone_bytes
            .saturating_add_signed(growth.tombstone_bytes);
        self.partitions = match listing {
            IndexChange::Begins => self.partitions + 1,
            IndexChange::Stays => self.partitions,
            IndexChange::Ends => self.partitions.saturating_sub(1),
        };
    }

    /// Returns this total minus `part`, which must have been added to it before.
    fn without(self, part: BucketTotal) -> BucketTotal {
        BucketTotal {
            partitions: self.partitions.saturating_sub(part.partitions),
            counters: self
                .counters
                .checked_add(part.counters.to(PartitionCounters::default()))
                .unwrap_or_default(),
            stored_items: self.stored_items.saturating_sub(part.stored_items),
            stored_bytes: self.stored_bytes.saturating_sub(part.stored_bytes),
            tombstone_bytes: self.tombstone_bytes.saturating_sub(part.tombstone_bytes),
        }
    }
}

impl IndexChange {
    pub(super) fn between(was_listed: bool, is_listed: bool) -> IndexChange {
        match (was_listed, is_listed) {
            (false, true) => IndexChange::Begins,
            (true, false) => IndexChange::Ends,
            (true, true) | (false, false) => IndexChange::Stays,
        }
    }
}
