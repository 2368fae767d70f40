//! The items of a bucket as a backup has them: its baseline, overridden by its changes.

use super::sorter::{SortedEntries, Sorter};
use crate::error::BackupError;
use crate::limits::DOWNLOADS_MAX;
use crate::record::Record;
use crate::repository::Repository;
use crate::repository::names::{Baseline, Name, ObjectId};
use futures_util::future::try_join_all;
use std::collections::VecDeque;
use troupe_base::ids::{BucketId, PartitionKey};

/// The partitions that a restore covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PartitionFilter {
    All,
    /// This one.
    One(PartitionKey),
    /// Those whose keys begin with this.
    Prefix(PartitionKey),
}

/// Records, ascending by key.
pub(super) struct Records<'a> {
    repository: &'a Repository,
    filter: &'a PartitionFilter,
    chunks: VecDeque<ObjectId>,
    baseline: VecDeque<Record>,
    overlay: SortedEntries<'a>,
}

impl PartitionFilter {
    /// All keys that it admits begin with this.
    pub(super) fn prefix(&self) -> &str {
        match self {
            PartitionFilter::All => "",
            PartitionFilter::One(key) | PartitionFilter::Prefix(key) => key.as_str(),
        }
    }

    pub(super) fn admits(&self, partition: &PartitionKey) -> bool {
        match self {
            PartitionFilter::One(key) => partition == key,
            PartitionFilter::All | PartitionFilter::Prefix(_) => {
                partition.as_str().starts_with(self.prefix())
            }
        }
    }

    /// The chunks of a baseline that may hold its partitions, and the number of all chunks.
    /// Baselines hold no keys, so this is a binary search that downloads chunks.
    pub(super) async fn chunks(
        &self,
        repository: &Repository,
        baseline: ObjectId,
    ) -> Result<(Vec<ObjectId>, usize), BackupError> {
        let Baseline { chunks, .. } = repository.get(Name::Items(baseline)).await?;
        let mut start = 0;
        let mut end = chunks.len();
        if *self != PartitionFilter::All {
            let is_before = |record: &Record| record.partition.as_str() < self.prefix();
            start = partition_point(repository, &chunks, |records| {
                records.last().is_some_and(is_before)
            })
            .await?;

            let is_reached = |record: &Record| is_before(record) || self.admits(&record.partition);
            end = start
                + partition_point(repository, &chunks[start..], |records| {
                    records.first().is_some_and(is_reached)
                })
                .await?;
        }
        Ok((chunks[start..end].to_vec(), chunks.len()))
    }
}

/// Like [`slice::partition_point`]. A damaged chunk is stepped around, and fails the search only
/// next to its result.
async fn partition_point(
    repository: &Repository,
    chunks: &[ObjectId],
    holds: impl Fn(&[Record]) -> bool,
) -> Result<usize, BackupError> {
    let mut low = 0;
    let mut high = chunks.len();
    'search: while low < high {
        let middle = low.midpoint(high);
        for at in (middle..high).chain(low..middle) {
            if let Some(records) = repository
                .get_if_intact::<Vec<Record>>(Name::Items(chunks[at]))
                .await?
            {
                (low, high) = if holds(&records) {
                    (at + 1, high)
                } else {
                    (low, at)
                };
                continue 'search;
            }
        }

        // All remaining chunks were damaged. Reading one again gives the error.
        repository
            .get::<Vec<Record>>(Name::Items(chunks[middle]))
            .await?;
    }
    Ok(low)
}

impl<'a> Records<'a> {
    pub(super) fn new(
        repository: &'a Repository,
        filter: &'a PartitionFilter,
        chunks: &[ObjectId],
        sorter: &'a Sorter,
        bucket: BucketId,
    ) -> Result<Records<'a>, BackupError> {
        let overlay = sorter.entries(bucket).map_err(BackupError::TemporaryFile)?;
        Ok(Records {
            repository,
            filter,
            chunks: chunks.iter().copied().collect(),
            baseline: VecDeque::new(),
            overlay,
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<Record>, BackupError> {
        while self.baseline.is_empty() && !self.chunks.is_empty() {
            let next = self.chunks.drain(..DOWNLOADS_MAX.min(self.chunks.len()));
            let chunks: Vec<Vec<Record>> =
                try_join_all(next.map(|id| self.repository.get(Name::Items(id)))).await?;
            self.baseline.extend(
                chunks
                    .into_iter()
                    .flatten()
                    .filter(|record| self.filter.admits(&record.partition)),
            );
        }

        // A record of the baseline stands as it is if the overlay has nothing up to its key.
        let is_first = |baseline: &mut Record| {
            self.overlay
                .peek()
                .is_none_or(|other| baseline.key() < other.key())
        };
        if let Some(record) = self.baseline.pop_front_if(is_first) {
            return Ok(Some(record));
        }

        let Some(entry) = self.overlay.pop().map_err(BackupError::TemporaryFile)? else {
            return Ok(None);
        };
        let baseline = self
            .baseline
            .pop_front_if(|baseline| baseline.key() == entry.record.key());
        Ok(Some(
            baseline
                .filter(|_| !entry.overrides_baseline)
                .unwrap_or(entry.record),
        ))
    }
}
