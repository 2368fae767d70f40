//! Segments, the parts of a shard that replicas compare, and their digests.

use super::partition::PartitionDelta;
use super::rows::RowBounds;
use super::totals::{BucketTotal, BucketTotals};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use troupe_base::ids::{BucketId, PartitionHash, ShardIndex};
use troupe_base::limits::{SHARD_COUNT, SHARD_SEGMENTS};

/// One of the [`SHARD_SEGMENTS`] parts of a shard. It consists of the partitions whose hashes have
/// the same eight bits after the bits that select the shard. A segment's rows are contiguous in the
/// `items` and `names` keyspaces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Segment {
    pub shard: ShardIndex,
    /// The segment's position within the shard, in hash order.
    pub index: u8,
}

impl Segment {
    /// Returns the segment that contains `partition`.
    pub fn of(partition: PartitionHash) -> Segment {
        let [_, second, third, ..] = partition.0;
        Segment {
            shard: partition.shard(),
            index: (second & 0x3f) << 2 | third >> 6,
        }
    }

    /// Returns all segments of a shard, in order.
    pub fn all_of(shard: ShardIndex) -> impl Iterator<Item = Segment> {
        (0..=u8::MAX).map(move |index| Segment { shard, index })
    }

    /// Returns the smallest partition hash in the segment.
    pub fn first(self) -> PartitionHash {
        let shard = (self.shard.index() as u16) << 6 | u16::from(self.index >> 2);
        let [first, second] = shard.to_be_bytes();
        let mut hash = [0; 16];
        hash[0] = first;
        hash[1] = second;
        hash[2] = self.index << 6;
        PartitionHash(hash)
    }

    /// Returns the first partition hash after the segment, or `None` for the last segment of the
    /// last shard.
    pub fn end(self) -> Option<PartitionHash> {
        match self.index.checked_add(1) {
            Some(index) => Some(Segment { index, ..self }.first()),
            None => {
                let shard = ShardIndex::new(self.shard.index() + 1)?;
                Some(Segment { shard, index: 0 }.first())
            }
        }
    }

    /// Returns the upper key bound of the segment's rows, for keyspaces whose keys begin with the
    /// partition hash.
    pub(super) fn high(self) -> Bound<Vec<u8>> {
        self.end()
            .map_or(Bound::Unbounded, |end| Bound::Excluded(end.0.to_vec()))
    }

    /// Returns the key bounds of the rows in a shard's segments `indexes`, for keyspaces whose keys
    /// begin with the partition hash.
    pub(super) fn bounds(shard: ShardIndex, indexes: RangeInclusive<u8>) -> RowBounds {
        let low = Segment {
            shard,
            index: *indexes.start(),
        }
        .first();
        (
            Bound::Included(low.0.to_vec()),
            Segment {
                shard,
                index: *indexes.end(),
            }
            .high(),
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SegmentSum {
    /// The number of item rows in the segment, modulo 2^32. An item with neither values nor
    /// tombstones is counted here, although it does not affect the digest.
    pub(crate) rows: u32,
    /// The XOR of the digests of the segment's items.
    #[serde(with = "postcard::fixint::le")]
    pub(crate) digest: u64,
}

impl SegmentSum {
    pub(super) fn add(&mut self, delta: PartitionDelta) {
        self.rows = self.rows.wrapping_add_signed(delta.rows as i32);
        self.digest ^= delta.digest;
    }
}

/// The row count and digest of each segment of a shard, in order.
pub(crate) type ShardSegments = [SegmentSum; SHARD_SEGMENTS];

const EMPTY: ShardSegments = [SegmentSum { rows: 0, digest: 0 }; SHARD_SEGMENTS];

/// An update of the store's summary: the new absolute values of the segment sums and bucket totals
/// that changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SummaryChange {
    pub(crate) segments: BTreeMap<Segment, SegmentSum>,
    pub(crate) totals: BTreeMap<(BucketId, ShardIndex), BucketTotal>,
}

impl SummaryChange {
    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.totals.is_empty()
    }
}

/// The segment sums of each shard, indexed by shard. The entry is `None` for a shard that has had
/// no rows since the store was opened.
type SegmentsByShard = Vec<Option<Box<ShardSegments>>>;

/// The digests of a store's segments and the totals of its buckets, as of the last commit. Any
/// thread may read them; they may be slightly behind or ahead of a snapshot.
#[derive(Debug)]
pub struct SegmentDigests {
    shards: RwLock<SegmentsByShard>,
    buckets: BucketTotals,
}

impl Default for SegmentDigests {
    fn default() -> SegmentDigests {
        let shards = RwLock::new(vec![None; SHARD_COUNT]);
        SegmentDigests {
            shards,
            buckets: BucketTotals::default(),
        }
    }
}

impl SegmentDigests {
    /// Returns the digests of a shard's segments, in order.
    pub fn segments(&self, shard: ShardIndex) -> [u64; SHARD_SEGMENTS] {
        self.sums(shard).map(|sum| sum.digest)
    }

    /// Returns whether the shard has had any row since the store was opened.
    pub fn holds_any(&self, shard: ShardIndex) -> bool {
        self.read()[shard.index()].is_some()
    }

    /// Returns a shard's digest, which is the XOR of the digests of its items.
    pub fn shard(&self, shard: ShardIndex) -> u64 {
        let shards = self.read();
        shards[shard.index()]
            .as_ref()
            .map_or(0, |sums| sums.iter().fold(0, |all, sum| all ^ sum.digest))
    }

    pub fn buckets(&self) -> &BucketTotals {
        &self.buckets
    }

    pub(super) fn sum(&self, segment: Segment) -> SegmentSum {
        self.read()[segment.shard.index()]
            .as_deref()
            .unwrap_or(&EMPTY)[usize::from(segment.index)]
    }

    /// Returns the number of item rows in a shard, modulo 2^32.
    pub(super) fn rows(&self, shard: ShardIndex) -> u32 {
        let shards = self.read();
        let add = |rows: u32, sum: &SegmentSum| rows.wrapping_add(sum.rows);
        shards[shard.index()]
            .as_ref()
            .map_or(0, |sums| sums.iter().fold(0, add))
    }

    /// Calls `show_rows` to make a commit's rows visible and, if that succeeds, applies `change` to
    /// the digests and totals.
    pub(super) fn commit<E>(
        &self,
        change: &SummaryChange,
        show_rows: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        show_rows()?;
        if !change.is_empty() {
            self.apply(change);
        }
        Ok(())
    }

    pub(super) fn apply(&self, change: &SummaryChange) {
        let mut shards = self.write();
        for (segment, sum) in &change.segments {
            let sums = shards[segment.shard.index()].get_or_insert_with(|| Box::new(EMPTY));
            sums[usize::from(segment.index)] = *sum;
        }
        drop(shards);
        self.buckets.set(&change.totals);
    }

    pub(super) fn set_shard(&self, shard: ShardIndex, sums: ShardSegments) {
        self.write()[shard.index()] = Some(Box::new(sums));
    }

    pub(crate) fn sums(&self, shard: ShardIndex) -> ShardSegments {
        *self.read()[shard.index()].as_deref().unwrap_or(&EMPTY)
    }

    fn read(&self) -> RwLockReadGuard<'_, SegmentsByShard> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, SegmentsByShard> {
        self.shards.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn segments_cover_the_ring_in_order_and_without_gaps() {
        let segments: Vec<_> = ShardIndex::all().flat_map(Segment::all_of).collect();
        assert_eq!(segments[0].first(), PartitionHash([0; 16]));
        assert!(
            segments
                .windows(2)
                .all(|pair| pair[0].end() == Some(pair[1].first()))
        );
        assert_eq!(segments.last().unwrap().end(), None);
    }

    proptest! {
        #[test]
        fn a_partition_lies_between_the_bounds_of_its_segment(hash: [u8; 16]) {
            let segment = Segment::of(PartitionHash(hash));
            let hash = PartitionHash(hash);
            prop_assert_eq!(segment.shard, hash.shard());
            prop_assert!(segment.first() <= hash && segment.end().is_none_or(|end| hash < end));
        }
    }
}
