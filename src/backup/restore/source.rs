//! Reads the items of a bucket from a backup, by merging the scanned items (the baseline) with the
//! later changes that override them.

use super::damage::{KeyBound, KeyGap};
use super::sorter::SortedEntries;
use crate::error::BackupError;
use crate::limits::DOWNLOADS_MAX;
use crate::record::Record;
use crate::repository::names::{Baseline, Name, ObjectId};
use crate::repository::{Repository, intact};
use futures_util::future::try_join_all;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use troupe_base::ids::{PartitionKey, SortKey};

/// Selects the partitions that a restore includes, or some items of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PartitionFilter {
    All,
    /// Only the partition with this key.
    One(PartitionKey),
    /// The partitions whose keys begin with this prefix.
    Prefix(PartitionKey),
    /// Only the items with these sort keys in this partition.
    Items(PartitionKey, BTreeSet<SortKey>),
}

/// The repository objects from which one bucket is restored, and which of them are skipped because
/// of damage.
#[derive(Default)]
pub(super) struct BucketObjects {
    /// The chunks that may contain the selected partitions, in key order.
    pub(super) chunks: Vec<ObjectId>,
    /// The entries of `chunks` that the plan has found to be damaged or missing.
    pub(super) skipped_chunks: BTreeSet<ObjectId>,
    /// The change objects that are damaged or missing, oldest first.
    pub(super) skipped_changes: Vec<Name>,
    /// The position of the newest skipped change object, or `usize::MAX` if writes after all change
    /// objects are missing. The scanned items and all earlier changes are then possibly stale.
    /// `None` if no changes are missing.
    pub(super) last_unknown_changes: Option<usize>,
}

/// The state of an item according to the readable objects of a backup.
pub(super) enum ItemState {
    /// The item's exact state at the time of the backup.
    Certain(Record),
    /// A state of the item that a write in a skipped object may have superseded.
    PossiblyStale(Record),
}

/// A series of consecutive chunks that were skipped because of damage, and the key range that they
/// may have contained.
pub(super) struct SkippedChunks {
    pub(super) ids: Vec<ObjectId>,
    /// The damaged or missing object of each chunk, which for a delta can be one of its bases.
    pub(super) objects: Vec<Name>,
    pub(super) gap: KeyGap,
}

/// Reads the backed-up items of one bucket in ascending key order, merging the scanned chunks with
/// the sorted changes.
pub(super) struct Records<'a> {
    repository: &'a Repository,
    filter: &'a PartitionFilter,
    objects: &'a BucketObjects,
    /// Whether to skip a damaged chunk that is not yet among [`BucketObjects::skipped_chunks`].
    may_skip: bool,
    chunks: VecDeque<ObjectId>,
    baseline: VecDeque<Record>,
    overlay: SortedEntries<'a>,
    /// The last key of the last chunk that was read, even if the partition filter excludes that
    /// key.
    last_key: Option<KeyBound>,
    /// The chunks that have been skipped so far, in key order.
    pub(super) skipped: Vec<SkippedChunks>,
}

impl BucketObjects {
    /// Returns the objects of a bucket whose `baseline` (the list of its scanned chunks) is damaged
    /// or missing. The baseline is treated as a single skipped chunk that covers all keys.
    pub(super) fn without_baseline(baseline: ObjectId) -> BucketObjects {
        BucketObjects {
            chunks: vec![baseline],
            skipped_chunks: BTreeSet::from([baseline]),
            ..BucketObjects::default()
        }
    }

    /// Returns whether the bucket can be restored completely, with no skipped chunk and no missing
    /// changes.
    pub(super) fn is_complete(&self) -> bool {
        self.skipped_chunks.is_empty() && self.last_unknown_changes.is_none()
    }
}

impl PartitionFilter {
    /// Returns the prefix that all partition keys selected by the filter have in common.
    pub(super) fn prefix(&self) -> &str {
        match self {
            PartitionFilter::All => "",
            PartitionFilter::One(key)
            | PartitionFilter::Prefix(key)
            | PartitionFilter::Items(key, _) => key.as_str(),
        }
    }

    pub(super) fn admits(&self, partition: &PartitionKey) -> bool {
        match self {
            PartitionFilter::One(key) | PartitionFilter::Items(key, _) => partition == key,
            PartitionFilter::All | PartitionFilter::Prefix(_) => {
                partition.as_str().starts_with(self.prefix())
            }
        }
    }

    pub(super) fn selects(&self, record: &Record) -> bool {
        self.admits(&record.partition)
            && self
                .sort_keys()
                .is_none_or(|keys| keys.contains(&record.sort_key))
    }

    fn sort_keys(&self) -> Option<&BTreeSet<SortKey>> {
        match self {
            PartitionFilter::Items(_, keys) => Some(keys),
            _ => None,
        }
    }

    /// Returns whether `gap` may contain an item that the filter selects.
    pub(super) fn overlaps(&self, gap: &KeyGap) -> bool {
        let ends_before = |before: &KeyBound| self.is_before(before.key());
        let begins_after = |after: &KeyBound| self.is_after(after.key());
        !gap.before.as_ref().is_some_and(ends_before)
            && !gap.after.as_ref().is_some_and(begins_after)
    }

    /// Returns whether an item sorts before all items that the filter selects.
    fn is_before(&self, (partition, sort_key): (&PartitionKey, &SortKey)) -> bool {
        if !self.admits(partition) {
            return partition.as_str() < self.prefix();
        }
        let first = self.sort_keys().and_then(BTreeSet::first);
        first.is_some_and(|first| sort_key < first)
    }

    /// Returns whether an item sorts after all items that the filter selects.
    fn is_after(&self, (partition, sort_key): (&PartitionKey, &SortKey)) -> bool {
        if !self.admits(partition) {
            return partition.as_str() > self.prefix();
        }
        let last = self.sort_keys().and_then(BTreeSet::last);
        last.is_some_and(|last| sort_key > last)
    }

    /// Returns the chunks of `baseline` that may contain partitions selected by the filter, and the
    /// total number of chunks in the baseline.
    ///
    /// A baseline stores no keys, so this is a binary search that downloads chunks. The result
    /// includes any unreadable chunks at both ends of the range.
    pub(crate) async fn chunks(
        &self,
        repository: &Repository,
        baseline: ObjectId,
    ) -> Result<(Vec<ObjectId>, usize), BackupError> {
        let Baseline { chunks, .. } = repository.get(Name::Items(baseline)).await?;
        let mut start = 0;
        let mut end = chunks.len();
        if *self != PartitionFilter::All {
            let is_before = |record: &Record| self.is_before(record.key());
            start = partition_point(repository, &chunks, |records| {
                records.last().is_some_and(is_before)
            })
            .await?
            .start;

            let is_reached = |record: &Record| !self.is_after(record.key());
            end = start
                + partition_point(repository, &chunks[start..], |records| {
                    records.first().is_some_and(is_reached)
                })
                .await?
                .end;
        }
        Ok((chunks[start..end].to_vec(), chunks.len()))
    }
}

/// Finds the first chunk for which `holds` is false, like [`slice::partition_point`], but tolerates
/// unreadable chunks. Returns an empty range at that index, or the range of unreadable chunks that
/// prevent finding the exact index.
async fn partition_point(
    repository: &Repository,
    chunks: &[ObjectId],
    holds: impl Fn(&[Record]) -> bool,
) -> Result<Range<usize>, BackupError> {
    let mut low = 0;
    let mut high = chunks.len();
    'search: while low < high {
        let middle = low.midpoint(high);
        for at in (middle..high).chain(low..middle) {
            if let Some(records) = intact(repository.chunk(chunks[at]).await)? {
                (low, high) = if holds(&records) {
                    (at + 1, high)
                } else {
                    (low, at)
                };
                continue 'search;
            }
        }

        // All remaining chunks are unreadable.
        break;
    }
    Ok(low..high)
}

impl<'a> Records<'a> {
    pub(super) fn new(
        repository: &'a Repository,
        filter: &'a PartitionFilter,
        objects: &'a BucketObjects,
        overlay: SortedEntries<'a>,
        may_skip: bool,
    ) -> Records<'a> {
        Records {
            repository,
            filter,
            objects,
            may_skip,
            chunks: objects.chunks.iter().copied().collect(),
            baseline: VecDeque::new(),
            overlay,
            last_key: None,
            skipped: Vec::new(),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<ItemState>, BackupError> {
        while self.baseline.is_empty() && !self.chunks.is_empty() {
            self.read_chunks().await?;
        }

        // Return the next baseline record unchanged if the overlay has no entry at or before its
        // key.
        let is_first = |baseline: &mut Record| {
            self.overlay
                .peek()
                .is_none_or(|other| baseline.key() < other.key())
        };
        if let Some(record) = self.baseline.pop_front_if(is_first) {
            return Ok(Some(self.state_of(record, None)));
        }

        let Some(entry) = self.overlay.pop().map_err(BackupError::TemporaryFile)? else {
            return Ok(None);
        };
        let baseline = self
            .baseline
            .pop_front_if(|baseline| baseline.key() == entry.record.key());
        Ok(Some(match (entry.change_position, baseline) {
            (None, Some(record)) => self.state_of(record, None),
            // The key exists in the cluster and seems to be absent from the baseline, but a skipped
            // chunk may contain it.
            (None, None) if self.is_in_gap(&entry.record) => ItemState::PossiblyStale(entry.record),
            (position, _) => self.state_of(entry.record, position),
        }))
    }

    /// Downloads the next chunks into `baseline`, and records those that are skipped.
    async fn read_chunks(&mut self) -> Result<(), BackupError> {
        let count = DOWNLOADS_MAX.min(self.chunks.len());
        let ids: Vec<ObjectId> = self.chunks.drain(..count).collect();
        // The inner error is the object because of which the chunk is skipped.
        let download = async |id: &ObjectId| {
            if self.objects.skipped_chunks.contains(id) {
                return Ok(Err(Name::Items(*id)));
            }
            match self.repository.chunk(*id).await {
                Err(error) if self.may_skip && error.is_damage() => {
                    error.object().and_then(Name::parse).map(Err).ok_or(error)
                }
                read => read.map(Ok),
            }
        };
        let chunks = try_join_all(ids.iter().map(download)).await?;

        for (id, chunk) in ids.into_iter().zip(chunks) {
            let open = self
                .skipped
                .last_mut()
                .filter(|skipped| skipped.gap.before.is_none());
            match (chunk, open) {
                (Err(object), Some(open)) => {
                    open.ids.push(id);
                    open.objects.push(object);
                }
                (Err(object), None) => self.skipped.push(SkippedChunks {
                    ids: vec![id],
                    objects: vec![object],
                    gap: KeyGap {
                        after: self.last_key.clone(),
                        before: None,
                    },
                }),
                (Ok(mut records), open) => {
                    if let Some(open) = open {
                        open.gap.before = records.first().map(KeyBound::of);
                    }
                    self.last_key = records.last().map(KeyBound::of);
                    records.retain(|record| self.filter.selects(record));
                    self.baseline.extend(records);
                }
            }
        }
        Ok(())
    }

    /// Classifies `record` as certain or possibly stale. `position` is the position of the change
    /// object that the record comes from, or `None` if it comes from the scan. The record is
    /// certain if no later changes are missing.
    fn state_of(&self, record: Record, position: Option<usize>) -> ItemState {
        let is_certain = self
            .objects
            .last_unknown_changes
            .is_none_or(|unknown| position.is_some_and(|position| position > unknown));
        if is_certain {
            ItemState::Certain(record)
        } else {
            ItemState::PossiblyStale(record)
        }
    }

    /// Returns whether a skipped chunk may contain the key of `record`. The chunks must have been
    /// read up to that key.
    fn is_in_gap(&self, record: &Record) -> bool {
        let key = record.key();
        let ended = self.skipped.partition_point(|SkippedChunks { gap, .. }| {
            gap.before.as_ref().is_some_and(|end| end.key() <= key)
        });
        self.skipped
            .get(ended)
            .is_some_and(|next| next.gap.after.as_ref().is_none_or(|it| it.key() < key))
    }
}
