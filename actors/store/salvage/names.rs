//! Recovers the name (the bucket and the partition key) of each partition of a damaged store.
//!
//! An item's row contains only the hash of its partition. The name is stored twice, in different
//! trees: under the hash in `names`, and as a key in the partition index or in `unlisted`. The id
//! of a bucket is also stored twice: in `buckets`, and in the keys of the summary.

use super::Gap;
use crate::StoreError;
use crate::keys::buckets::{self, TAG_BYTES};
use crate::keys::{items, names, partitions, summary};
use crate::memtable::Memtable;
use crate::rows::{Keyspace, RowView};
use crate::segments::SummaryChange;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use troupe_base::ids::{BucketId, Partition, PartitionHash, PartitionKey};

pub(super) struct PartitionNames {
    /// The ids of all buckets, keyed by bucket tag (the 8-byte short form of the id that is used in
    /// row keys).
    buckets: BTreeMap<Vec<u8>, BucketId>,
    /// The partitions whose rows in `names` are lost or damaged, and whose names were recovered
    /// from the partition index or from `unlisted`.
    recovered: BTreeMap<PartitionHash, Partition>,
}

impl PartitionNames {
    /// Reads all bucket ids, and checks all rows of the keyspace `names`. If any of those rows are
    /// lost or damaged, scans the partition index and `unlisted` to recover the affected partition
    /// names. `journalled` contains the summary changes from the journal.
    pub(super) fn recover(
        view: &impl RowView,
        gaps: &[Gap],
        journalled: &SummaryChange,
    ) -> Result<PartitionNames, StoreError> {
        let mut found = PartitionNames {
            buckets: read_buckets(view, journalled)?,
            recovered: BTreeMap::new(),
        };

        let mut lost: Vec<Gap> = gaps.to_vec();
        lost.retain(|gap| gap.keyspace == Keyspace::Names);
        let all = || (Bound::Unbounded, Bound::Unbounded);
        for row in view.range(Keyspace::Names, all(), false)? {
            let (key, row) = row?;
            if names::hash_of(key).is_none_or(|hash| found.decode(hash, row).is_none()) {
                lost.push(Gap::of_row(Keyspace::Names, key));
            }
        }
        if lost.is_empty() {
            return Ok(found);
        }

        let is_lost = |hash: PartitionHash| {
            lost.iter()
                .any(|gap| gap.contains(Keyspace::Names, &hash.0))
        };
        for keyspace in [Keyspace::Partitions, Keyspace::Unlisted] {
            for row in view.range(keyspace, all(), false)? {
                let partition = found.partition_in_index(row?.0);
                if let Some(partition) = partition.filter(|partition| is_lost(partition.hash)) {
                    found.recovered.insert(partition.hash, partition);
                }
            }
        }
        Ok(found)
    }

    /// Returns the partition with this hash, or `None` if both copies of its name are lost.
    pub(super) fn get(
        &self,
        view: &impl RowView,
        hash: PartitionHash,
    ) -> Result<Option<Partition>, StoreError> {
        if let Some(partition) = self.recovered.get(&hash) {
            return Ok(Some(partition.clone()));
        }
        let row = view.row(Keyspace::Names, &hash.0)?;
        Ok(row.and_then(|row| self.decode(hash, row)))
    }

    /// Returns the partitions whose names are known and whose hashes lie between `first` and
    /// `last`, inclusive, keyed by hash.
    pub(super) fn between(
        &self,
        view: &impl RowView,
        first: PartitionHash,
        last: PartitionHash,
    ) -> Result<BTreeMap<PartitionHash, Partition>, StoreError> {
        let recovered = self.recovered.range(first..=last);
        let mut found: BTreeMap<_, _> = recovered.map(|(hash, it)| (*hash, it.clone())).collect();

        let bounds = (
            Bound::Included(first.0.to_vec()),
            Bound::Included(last.0.to_vec()),
        );
        for row in view.range(Keyspace::Names, bounds, false)? {
            let (key, row) = row?;
            let partition = names::hash_of(key).and_then(|hash| self.decode(hash, row));
            found.extend(partition.map(|partition| (partition.hash, partition)));
        }
        Ok(found)
    }

    fn decode(&self, hash: PartitionHash, row: &[u8]) -> Option<Partition> {
        let (tag, _, key) = names::split(hash, row)?;
        let bucket = *self.buckets.get(tag)?;
        Some(Partition { bucket, key, hash })
    }

    fn partition_in_index(&self, key: &[u8]) -> Option<Partition> {
        let name = PartitionKey::new(partitions::partition_key(key)?).ok()?;
        Some(Partition::new(*self.buckets.get(&key[..TAG_BYTES])?, name))
    }
}

/// Returns a gap in `names` for each partition that has items in the journal but no name in `tree`,
/// because a lost record may have created the partition.
pub(super) fn gaps_of_lost_records(
    tree: &impl RowView,
    journalled: &Memtable,
) -> Result<Vec<Gap>, StoreError> {
    let hashes_in = |keyspace| -> BTreeSet<PartitionHash> {
        let rows = journalled.after(None);
        let rows = rows.filter(|row| row.keyspace == keyspace);
        rows.filter_map(|row| items::hash_of(row.key)).collect()
    };
    let mut gaps = Vec::new();
    for hash in hashes_in(Keyspace::Items).difference(&hashes_in(Keyspace::Names)) {
        if tree.row(Keyspace::Names, &hash.0)?.is_none() {
            gaps.push(Gap::of_row(Keyspace::Names, &hash.0));
        }
    }
    Ok(gaps)
}

fn read_buckets(
    view: &impl RowView,
    journalled: &SummaryChange,
) -> Result<BTreeMap<Vec<u8>, BucketId>, StoreError> {
    let mut ids: Vec<BucketId> = journalled.totals.keys().map(|(id, _)| *id).collect();
    let all = (Bound::Unbounded, Bound::Unbounded);
    for row in view.range(Keyspace::Buckets, all, false)? {
        let (tag, row) = row?;
        ids.extend(buckets::decode(tag, row));
    }
    for row in view.range(
        Keyspace::Environment,
        summary::bounds(summary::TOTALS),
        false,
    )? {
        let (key, row) = row?;
        let id = summary::decode_total(key, row).map(|(id, _)| id);
        // The rows with a bucket's totals are adjacent, so comparing with the last id skips the
        // duplicates.
        ids.extend(id.filter(|id| ids.last() != Some(id)));
    }
    let with_tag = |id: BucketId| (buckets::tag(&id).to_vec(), id);
    Ok(ids.into_iter().map(with_tag).collect())
}
