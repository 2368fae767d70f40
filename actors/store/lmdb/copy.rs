//! Copies a snapshot row by row into a new environment.
//!
//! LMDB's own copy does not report which transaction it captured, so the journal's rows could not
//! be added to it. Copying in key order also fills pages completely and omits free ones.

use super::OpenError;
use super::data_file::{DataFile, PageUse};
use super::databases::{Databases, lock, open_environment};
use crate::StoreError;
use crate::keys::environment::{self, FORMAT_KEY};
use crate::rows::{Keyspace, RowChange, RowView};
use heed::{Env, MdbError, PutFlags, RwTxn, WithoutTls};
use std::fs;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use troupe_base::format::FormatVersion;
use troupe_base::limits::{CHECKPOINT_STEP_BYTES_MAX, COPY_MAP_GROWTH_PARTS, COPY_MAP_STEP_BYTES};
use troupe_base::whole_file::sync_dir;

/// The format number of an unfinished copy. Every version refuses it.
const UNFINISHED: FormatVersion = FormatVersion(0);

/// A copy or compaction failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("it was cancelled")]
    Cancelled,
    #[error("the disk has too little free space: it takes up to {needed} bytes")]
    NoSpace {
        /// Its size plus the space that must stay free.
        needed: u64,
    },
    /// The original cannot be read.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// The copy cannot be written.
    #[error(transparent)]
    Unwritten(#[from] OpenError),
}

/// Writes the rows of `view` into a new environment in `dir`. The store's own metadata is omitted,
/// so the copy opens with a new epoch and a new journal.
pub(crate) fn copy_rows(
    view: &impl RowView,
    dir: &Path,
    on_progress: &mut dyn FnMut(usize) -> ControlFlow<()>,
) -> Result<(), CopyError> {
    let io = |source| OpenError::io(dir, source);
    fs::create_dir_all(dir).map_err(io)?;
    let in_use = lock(dir)?;
    let mut copy = Destination::create(dir)?.apply(&[environment_row(
        FORMAT_KEY,
        &environment::encode_format(UNFINISHED),
    )])?;

    let mut rows = Vec::new();
    let mut bytes = 0;
    for keyspace in Keyspace::ALL
        .into_iter()
        .filter(|keyspace| *keyspace != Keyspace::Environment)
    {
        for row in view.range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)? {
            let (key, value) = row?;
            rows.push((keyspace, key, value));
            bytes += key.len() + value.len();
            if bytes >= CHECKPOINT_STEP_BYTES_MAX {
                copy = copy.append(&rows)?;
                rows.clear();
                if on_progress(std::mem::take(&mut bytes)).is_break() {
                    return Err(CopyError::Cancelled);
                }
            }
        }
    }
    let format = environment::encode_format(environment::read_format(view)?);
    copy.append(&rows)?
        .apply(&[environment_row(FORMAT_KEY, &format)])?
        .close()?;
    // The lock files belong to this process. Opening the copy creates new ones.
    drop(in_use);
    ["lock.mdb", "in-use"]
        .iter()
        .try_for_each(|name| fs::remove_file(dir.join(name)))
        .map_err(io)?;
    sync_dir(dir).map_err(io)?;
    Ok(())
}

fn environment_row<'r>(key: &'r [u8], value: &'r [u8]) -> RowChange<'r> {
    RowChange {
        keyspace: Keyspace::Environment,
        key,
        value: Some(value),
    }
}

// The environment that a snapshot or a compaction writes. Its map grows with its data: on a small
// machine a second map of the store's size does not fit into the address space.

/// An environment without readers. A write that fails closes it and leaves its files.
#[derive(Debug)]
pub(super) struct Destination {
    env: Env<WithoutTls>,
    tables: Databases,
    dir: PathBuf,
    map_size: usize,
}

impl Destination {
    /// Creates empty tables in `dir`, which no other process may use.
    pub(super) fn create(dir: &Path) -> Result<Destination, OpenError> {
        Destination::open(dir.to_path_buf(), COPY_MAP_STEP_BYTES)
    }

    /// Adds rows that sort after all earlier ones, in one transaction. Such rows fill their pages.
    pub(super) fn append(
        self,
        rows: &[(Keyspace, &[u8], &[u8])],
    ) -> Result<Destination, OpenError> {
        self.commit(|tables, txn| {
            rows.iter().try_for_each(|(keyspace, key, value)| {
                tables
                    .of(*keyspace)
                    .put_with_flags(txn, PutFlags::APPEND, key, value)
            })
        })
    }

    /// Changes any rows, in one transaction.
    pub(super) fn apply(self, rows: &[RowChange<'_>]) -> Result<Destination, OpenError> {
        self.commit(|tables, txn| rows.iter().try_for_each(|row| tables.apply(txn, row)))
    }

    /// Closes the file at the length that its root page states.
    pub(super) fn close(self) -> Result<(), OpenError> {
        let covered = DataFile::open(&self.dir)
            .and_then(|file| file.extend_to(PageUse::of(&self.env).file_bytes));
        self.env.prepare_for_closing().wait();
        covered.map_err(|error| OpenError::io(&self.dir, error))
    }

    fn open(dir: PathBuf, map_size: usize) -> Result<Destination, OpenError> {
        let env = open_environment(&dir, map_size).map_err(|abort| abort.at(&dir))?;
        let tables = Databases::open(&env, |_, _| Ok(())).map_err(|abort| abort.at(&dir))?;
        Ok(Destination {
            env,
            tables,
            dir,
            map_size,
        })
    }

    /// Repeats the transaction in a larger map until it fits, or the address space is used up.
    fn commit(
        mut self,
        write: impl Fn(&Databases, &mut RwTxn<'_>) -> heed::Result<()>,
    ) -> Result<Destination, OpenError> {
        loop {
            let committed = self.env.write_txn().and_then(|mut txn| {
                write(&self.tables, &mut txn)?;
                txn.commit()
            });
            match committed {
                Ok(()) => return Ok(self),
                Err(heed::Error::Mdb(MdbError::MapFull)) => {
                    let step = COPY_MAP_STEP_BYTES.max(self.map_size / COPY_MAP_GROWTH_PARTS);
                    self.env.prepare_for_closing().wait();
                    self = Destination::open(self.dir, self.map_size.saturating_add(step))?;
                }
                Err(error) => return Err(OpenError::lmdb(&self.dir, error)),
            }
        }
    }
}
