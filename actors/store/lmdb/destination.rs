//! The new LMDB environment that an on-disk snapshot or a compaction writes to. Its memory map
//! starts small and grows with the data, because on a small machine a second map of the store's
//! full size does not fit into the address space.

use super::OpenError;
use super::environment::Environment;
use super::error::WriteError;
use super::guarded_txn::GuardedTxn;
use super::stored_files::{StoredFiles, Verification};
use crate::StoreError;
use crate::rows::{Keyspace, RowChange, RowView};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use troupe_base::limits::{CHECKPOINT_STEP_BYTES_MAX, COPY_MAP_GROWTH_PARTS, COPY_MAP_STEP_BYTES};

/// An LMDB environment that is being filled with rows and has no readers. Dropping the value closes
/// the environment. A failed write also closes the environment, but does not remove its files.
#[derive(Debug)]
pub(super) struct Destination {
    env: Environment,
    dir: PathBuf,
    map_size: usize,
}

/// A batch of consecutive rows that were read from a store, ordered by keyspace and key.
///
/// The rows are copied out of the memory map as soon as they are verified. If they were borrowed
/// instead, the kernel could evict their page and read it back damaged, and the damage would get a
/// valid checksum in the destination.
pub(super) struct RowBatch {
    rows: Vec<(Keyspace, Vec<u8>, Vec<u8>)>,
    /// The total size of the keys and values in the batch, in bytes.
    pub(super) bytes: usize,
    /// Whether the batch ends with the last row of the store.
    pub(super) is_last: bool,
}

/// The keyspace and the key of the last row that was copied.
pub(super) type CopyPosition = (Keyspace, Vec<u8>);

impl Destination {
    /// Creates an empty environment in `dir`, which no other process may use. The page size is
    /// `page_bytes`, or the system's page size if that is `None`.
    pub(super) fn create(dir: &Path, page_bytes: Option<usize>) -> Result<Destination, OpenError> {
        Ok(Destination {
            env: Environment::create(dir, COPY_MAP_STEP_BYTES, page_bytes)?,
            dir: dir.to_path_buf(),
            map_size: COPY_MAP_STEP_BYTES,
        })
    }

    /// Appends the rows of `batch` in one transaction, which fills the pages completely. The rows
    /// must sort after all existing rows of their keyspace.
    pub(super) fn append(self, batch: &RowBatch) -> Result<Destination, OpenError> {
        let rows = batch.rows.iter();
        let changes = rows.clone().map(|(keyspace, key, value)| RowChange {
            keyspace: *keyspace,
            key,
            value: Some(value),
        });
        self.commit(&changes.collect::<Vec<_>>(), |txn| {
            rows.clone()
                .try_for_each(|(keyspace, key, value)| txn.append(*keyspace, key, value))
        })
    }

    /// Writes or deletes the given rows in one transaction. The keys may be in any order.
    pub(super) fn apply(self, rows: &[RowChange<'_>]) -> Result<Destination, OpenError> {
        self.commit(rows, |txn| rows.iter().try_for_each(|row| txn.apply(row)))
    }

    /// Commits one transaction, in which `write` applies `changes`. If the memory map is full,
    /// reopens the environment with a larger map and retries, until the transaction fits or the
    /// address space is exhausted.
    fn commit(
        mut self,
        changes: &[RowChange<'_>],
        write: impl Fn(&mut GuardedTxn<'_, '_>) -> Result<(), WriteError>,
    ) -> Result<Destination, OpenError> {
        loop {
            match self.env.commit(changes, &write) {
                Ok(()) => return Ok(self),
                Err(WriteError::MapFull) => {
                    let step = COPY_MAP_STEP_BYTES.max(self.map_size / COPY_MAP_GROWTH_PARTS);
                    self.map_size = self.map_size.saturating_add(step);
                    drop(self.env);
                    let files = StoredFiles::read(&self.dir, Verification::Roots)?;
                    self.env = Environment::open(&self.dir, files, self.map_size)?;
                }
                Err(error) => return Err(error.at(&self.dir)),
            }
        }
    }
}

impl RowBatch {
    /// Reads the next batch of about [`CHECKPOINT_STEP_BYTES_MAX`] bytes of rows from `keyspaces`,
    /// starting after the position `after`, or at the first row if that is `None`. `keyspaces` must
    /// be in ascending order.
    pub(super) fn read(
        view: &impl RowView,
        keyspaces: impl IntoIterator<Item = Keyspace>,
        after: Option<&CopyPosition>,
    ) -> Result<RowBatch, StoreError> {
        let mut batch = RowBatch {
            rows: Vec::new(),
            bytes: 0,
            is_last: false,
        };
        for keyspace in keyspaces {
            let low = match after {
                Some((last, _)) if keyspace < *last => continue,
                Some((last, key)) if keyspace == *last => Bound::Excluded(key.clone()),
                Some(_) | None => Bound::Unbounded,
            };
            for row in view.range(keyspace, (low, Bound::Unbounded), false)? {
                if batch.bytes >= CHECKPOINT_STEP_BYTES_MAX {
                    return Ok(batch);
                }
                let (key, value) = row?;
                batch.rows.push((keyspace, key.to_vec(), value.to_vec()));
                batch.bytes += key.len() + value.len();
            }
        }
        batch.is_last = true;
        Ok(batch)
    }

    /// Returns the position of the last row, or `None` if the batch is empty.
    pub(super) fn end(&self) -> Option<CopyPosition> {
        let (keyspace, key, _) = self.rows.last()?;
        Some((*keyspace, key.clone()))
    }
}
