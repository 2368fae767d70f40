//! An external merge sort that keeps only the last entry of each key. Its temporary file is
//! unnamed, so a crash cannot leave the file behind.

use crate::limits::SORT_BYTES_MAX;
use crate::record::{Record, decode, encode};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) record: Record,
    /// The position of the entry's change object among the bucket's change objects. `None` if the
    /// entry does not come from the backup, but deletes a key that exists in the cluster. Such a
    /// deletion takes effect only if the backup lacks the key.
    pub(super) change_position: Option<usize>,
}

#[derive(Default)]
pub(super) struct Sorter {
    pending: BTreeMap<BucketId, BTreeMap<(PartitionKey, SortKey), Entry>>,
    pending_bytes: usize,
    file: Option<File>,
    /// For each bucket, the file offsets at which its sorted runs begin, oldest run first.
    runs: BTreeMap<BucketId, Vec<u64>>,
}

type SortedRun<'s> = Box<dyn Iterator<Item = io::Result<Entry>> + 's>;

/// Merges the sorted runs of one bucket, and yields the newest entry of each key in ascending key
/// order.
pub(super) struct SortedEntries<'s> {
    runs: Vec<SortedRun<'s>>,
    /// The next entry of each sorted run, ordered by key. For equal keys, the entry from the newest
    /// run comes first.
    heads: BTreeMap<(PartitionKey, SortKey, Reverse<usize>), Entry>,
}

/// A reader with its own offset, so that several readers can share one file.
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

        // The entries that are still in memory form the newest run.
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

    /// Moves the in-memory entries to the temporary file, as one sorted run per bucket. Each entry
    /// is prefixed with its length, and a length of zero ends a run.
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
    pub(super) fn peek(&self) -> Option<&Record> {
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
