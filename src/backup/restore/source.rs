//! The items of a bucket as a backup has them: its base, overridden by its changes.

use crate::error::BackupError;
use crate::limits::{DOWNLOADS_MAX, SORT_BYTES_MAX};
use crate::record::{Record, decode, encode};
use crate::repository::Repository;
use crate::repository::names::{Base, Name, ObjectId};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};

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
    base: VecDeque<Record>,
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

    /// The chunks of a base that may hold its partitions, and the number of all chunks. Bases hold
    /// no keys, so this is a binary search that downloads chunks.
    pub(super) async fn chunks(
        &self,
        repository: &Repository,
        base: ObjectId,
    ) -> Result<(Vec<ObjectId>, usize), BackupError> {
        let Base { chunks, .. } = repository.get(Name::Items(base)).await?;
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
            base: VecDeque::new(),
            overlay,
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<Record>, BackupError> {
        while self.base.is_empty() && !self.chunks.is_empty() {
            let next = self.chunks.drain(..DOWNLOADS_MAX.min(self.chunks.len()));
            let chunks: Vec<Vec<Record>> =
                try_join_all(next.map(|id| self.repository.get(Name::Items(id)))).await?;
            self.base.extend(
                chunks
                    .into_iter()
                    .flatten()
                    .filter(|record| self.filter.admits(&record.partition)),
            );
        }
        let is_first = |base: &mut Record| {
            self.overlay
                .peek()
                .is_none_or(|other| base.key() < other.key())
        };
        if let Some(record) = self.base.pop_front_if(is_first) {
            return Ok(Some(record));
        }
        let Some(entry) = self.overlay.pop().map_err(BackupError::TemporaryFile)? else {
            return Ok(None);
        };
        let base = self
            .base
            .pop_front_if(|base| base.key() == entry.record.key());
        Ok(Some(
            base.filter(|_| !entry.overrides_base)
                .unwrap_or(entry.record),
        ))
    }
}

// An external merge sort that keeps the last entry of each key. Its temporary file has no name, so
// no crash leaves it.

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) record: Record,
    /// True for a change. False for the deletion of a key of the cluster, which stands only if the
    /// base lacks the key.
    pub(super) overrides_base: bool,
}

#[derive(Default)]
pub(super) struct Sorter {
    pending: BTreeMap<BucketId, BTreeMap<(PartitionKey, SortKey), Entry>>,
    pending_bytes: usize,
    file: Option<File>,
    /// Where the sorted runs of each bucket begin in the file, the oldest first.
    runs: BTreeMap<BucketId, Vec<u64>>,
}

type SortedRun<'s> = Box<dyn Iterator<Item = io::Result<Entry>> + 's>;

/// The entries of one bucket, ascending.
pub(super) struct SortedEntries<'s> {
    runs: Vec<SortedRun<'s>>,
    /// The next entry of each run. Of equal keys, the newest run comes first.
    heads: BTreeMap<(PartitionKey, SortKey, Reverse<usize>), Entry>,
}

/// A file with a position of its own.
struct FileCursor<'f>(&'f File, u64);

impl Sorter {
    pub(super) fn push(&mut self, bucket: BucketId, entry: Entry) -> io::Result<()> {
        let key = (
            entry.record.partition.clone(),
            entry.record.sort_key.clone(),
        );
        self.pending_bytes += entry.record.weight();
        let replaced = self.pending.entry(bucket).or_default().insert(key, entry);
        self.pending_bytes -= replaced.map_or(0, |replaced| replaced.record.weight());
        if self.pending_bytes > SORT_BYTES_MAX {
            self.spill()
        } else {
            Ok(())
        }
    }

    pub(super) fn entries(&self, bucket: BucketId) -> io::Result<SortedEntries<'_>> {
        let mut runs: Vec<SortedRun<'_>> = Vec::new();
        if let Some((file, starts)) = self.file.as_ref().zip(self.runs.get(&bucket)) {
            for start in starts {
                let mut reader = BufReader::new(FileCursor(file, *start));
                runs.push(Box::new(std::iter::from_fn(move || {
                    read_entry(&mut reader).transpose()
                })));
            }
        }
        runs.push(Box::new(
            self.pending
                .get(&bucket)
                .into_iter()
                .flat_map(BTreeMap::values)
                .cloned()
                .map(Ok),
        ));
        let mut entries = SortedEntries {
            runs,
            heads: BTreeMap::new(),
        };
        (0..entries.runs.len()).try_for_each(|run| entries.advance(run))?;
        Ok(entries)
    }

    /// Each entry follows its length, and a run ends with the length zero.
    fn spill(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        let mut out = BufWriter::new(self.file.insert(file));
        for (bucket, entries) in std::mem::take(&mut self.pending) {
            let start = out.stream_position()?;
            for bytes in entries.values().map(encode).chain([Vec::new()]) {
                out.write_all(&bytes.len().to_le_bytes())?;
                out.write_all(&bytes)?;
            }
            self.runs.entry(bucket).or_default().push(start);
        }
        self.pending_bytes = 0;
        out.flush()
    }
}

impl SortedEntries<'_> {
    fn peek(&self) -> Option<&Record> {
        self.heads.values().next().map(|entry| &entry.record)
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Entry>> {
        let mut newest: Option<Entry> = None;
        while let Some(head) = self.heads.first_entry()
            && newest
                .as_ref()
                .is_none_or(|newest| newest.record.key() == head.get().record.key())
        {
            let ((_, _, Reverse(run)), entry) = head.remove_entry();
            newest.get_or_insert(entry);
            self.advance(run)?;
        }
        Ok(newest)
    }

    fn advance(&mut self, run: usize) -> io::Result<()> {
        if let Some(entry) = self.runs[run].next().transpose()? {
            self.heads.insert(
                (
                    entry.record.partition.clone(),
                    entry.record.sort_key.clone(),
                    Reverse(run),
                ),
                entry,
            );
        }
        Ok(())
    }
}

fn read_entry(reader: &mut impl Read) -> io::Result<Option<Entry>> {
    let mut length = [0; size_of::<usize>()];
    reader.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from_le_bytes(length)];
    reader.read_exact(&mut bytes)?;
    (!bytes.is_empty())
        .then(|| decode(&bytes).ok_or(io::ErrorKind::InvalidData.into()))
        .transpose()
}

impl Read for FileCursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.read_at(buffer, self.1)?;
        self.1 += bytes as u64;
        Ok(bytes)
    }
}
