//! Segments, the slices of a shard that replicas compare, and their digests.

use super::StoreError;
use super::group::Group;
use super::integrity::metadata_sums::MetadataSums;
use super::keys::{names, partitions};
use super::rows::{Keyspace, RowView};
use super::totals::{BucketTotals, IndexChange, TotalsByBucket};
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use troupe_base::ids::{PartitionHash, ShardIndex};
use troupe_base::limits::{SHARD_COUNT, SHARD_SEGMENTS};
use troupe_base::mutation::{Mutation, is_on};

/// One of the [`SHARD_SEGMENTS`] slices of a shard: the partitions whose hashes share the eight bits after the shard's.
/// It is one contiguous run of rows of items and of names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Segment {
    /// Which shard.
    pub shard: ShardIndex,
    /// Which of its slices, in the order of hashes.
    pub index: u8,
}

impl Segment {
    /// The segment that a partition lies in.
    pub fn of(partition: PartitionHash) -> Segment {
        let [_, second, third, ..] = partition.0;
        Segment { shard: partition.shard(), index: (second & 0x3f) << 2 | third >> 6 }
    }

    /// The segments of a shard, in order.
    pub fn all_of(shard: ShardIndex) -> impl Iterator<Item = Segment> {
        (0..=u8::MAX).map(move |index| Segment { shard, index })
    }

    /// The smallest hash in it.
    pub fn first(self) -> PartitionHash {
        let shard = (self.shard.index() as u16) << 6 | u16::from(self.index >> 2);
        let [first, second] = shard.to_be_bytes();
        let mut hash = [0; 16];
        (hash[0], hash[1], hash[2]) = (first, second, self.index << 6);
        PartitionHash(hash)
    }

    /// The first hash after the segment; `None` for the last segment of the ring.
    pub fn end(self) -> Option<PartitionHash> {
        match self.index.checked_add(1) {
            Some(index) => Some(Segment { index, ..self }.first()),
            None => {
                let shard = ShardIndex::new(self.shard.index() + 1)?;
                Some(Segment { shard, index: 0 }.first())
            }
        }
    }

    /// The upper bound of its rows, in keyspaces whose keys begin with the hash.
    pub(super) fn high(self) -> Bound<Vec<u8>> {
        self.end().map_or(Bound::Unbounded, |end| Bound::Excluded(end.0.to_vec()))
    }
}

/// The result of scanning a store's metadata rows.
#[derive(Default)]
pub(super) struct MetadataScan {
    pub(super) sums: MetadataSums,
    /// The error for one of the damaged rows, if there are any.
    pub(super) unreadable: Option<StoreError>,
}

/// By shard: the digests of its segments, if it has held rows.
#[derive(Debug)]
struct DigestsByShard(Vec<Option<Box<[u64; SHARD_SEGMENTS]>>>);

impl Default for DigestsByShard {
    fn default() -> DigestsByShard {
        DigestsByShard(vec![None; SHARD_COUNT])
    }
}

impl DigestsByShard {
    fn get(&self, shard: ShardIndex) -> Option<&[u64; SHARD_SEGMENTS]> {
        self.0[shard.index()].as_deref()
    }

    fn change(&mut self, partition: PartitionHash, digest: u64) {
        let Segment { shard, index } = Segment::of(partition);
        let segments = self.0[shard.index()].get_or_insert_with(|| Box::new([0; SHARD_SEGMENTS]));
        segments[usize::from(index)] ^= digest;
    }
}

/// The digests of a store's segments and the totals of its buckets, as of the last commit. Any thread may read them;
/// they may be slightly behind or ahead of a snapshot.
#[derive(Debug, Default)]
pub struct SegmentDigests {
    shards: RwLock<DigestsByShard>,
    buckets: BucketTotals,
}

impl SegmentDigests {
    /// The XOR of the digests of a segment's items.
    pub fn segment(&self, segment: Segment) -> u64 {
        self.read().get(segment.shard).map_or(0, |shard| shard[usize::from(segment.index)])
    }

    /// The digests of a shard's segments, in order.
    pub fn segments(&self, shard: ShardIndex) -> [u64; SHARD_SEGMENTS] {
        self.read().get(shard).map_or([0; SHARD_SEGMENTS], |segments| *segments)
    }

    /// Whether the shard has held any row since the store was opened.
    pub fn holds_any(&self, shard: ShardIndex) -> bool {
        self.read().get(shard).is_some()
    }

    /// The XOR of the digests of a shard's items.
    pub fn shard(&self, shard: ShardIndex) -> u64 {
        self.read().get(shard).map_or(0, |segments| segments.iter().fold(0, |sum, digest| sum ^ digest))
    }

    /// The totals of each bucket.
    pub fn buckets(&self) -> &BucketTotals {
        &self.buckets
    }

    /// Rebuilds the digests and totals from `view`, and computes the metadata checksums. Damaged rows are skipped.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub(super) fn rebuild_from(&self, view: &impl RowView) -> Result<MetadataScan, StoreError> {
        let mut scan = MetadataScan::default();
        let (mut shards, mut buckets) = (DigestsByShard::default(), TotalsByBucket::default());
        let everything = || (Bound::Unbounded, Bound::Unbounded);
        // A listed partition has its digest in its index row, whose key determines its hash.
        for row in view.range(Keyspace::Partitions, everything(), false)? {
            let (key, row) = row?;
            scan.sums.toggle(Keyspace::Partitions, key, row);
            let Some((partition, state)) = partitions::partition_of(key).zip(partitions::decode(row)) else {
                scan.unreadable = Some(StoreError::corrupt(partitions::NAME, key));
                continue;
            };
            shards.change(partition.hash, state.digest);
            buckets.add(&partition, state);
        }
        for row in view.range(Keyspace::Names, everything(), false)? {
            let (key, row) = row?;
            scan.sums.toggle(Keyspace::Names, key, row);
            let Some(named) = names::hash_of(key).and_then(|hash| names::decode(hash, row)) else {
                scan.unreadable = Some(StoreError::corrupt(names::NAME, key));
                continue;
            };
            if let Some(state) = named.unlisted {
                shards.change(named.partition.hash, state.digest);
                buckets.add(&named.partition, state);
            }
        }
        for row in view.range(Keyspace::Shards, everything(), false)? {
            let (key, row) = row?;
            scan.sums.toggle(Keyspace::Shards, key, row);
        }
        *self.write() = shards;
        self.buckets.replace(buckets);
        Ok(scan)
    }

    /// Applies a committed group. `listings` has one entry for each of its partitions.
    pub(super) fn committed(&self, group: &Group<'_>, listings: &[IndexChange]) {
        if group.partitions.is_empty() || is_on(Mutation::DigestsBehindTheCommits) {
            return;
        }
        let mut shards = self.write();
        for (partition, delta) in &group.partitions {
            shards.change(partition.hash, delta.digest);
        }
        drop(shards);
        let changes = group.partitions.iter().zip(listings);
        self.buckets.committed(changes.map(|((partition, delta), listing)| (*partition, *delta, *listing)));
    }

    fn read(&self) -> RwLockReadGuard<'_, DigestsByShard> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, DigestsByShard> {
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
        assert!(segments.windows(2).all(|pair| pair[0].end() == Some(pair[1].first())));
        assert_eq!(segments.last().unwrap().end(), None);
    }

    proptest! {
        #[test]
        fn a_partition_lies_between_the_bounds_of_its_segment(hash: [u8; 16]) {
            let (hash, segment) = (PartitionHash(hash), Segment::of(PartitionHash(hash)));
            prop_assert_eq!(segment.shard, hash.shard());
            prop_assert!(segment.first() <= hash && segment.end().is_none_or(|end| hash < end));
        }
    }
}
