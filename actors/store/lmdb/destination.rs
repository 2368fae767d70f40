//! The environment that a snapshot or a compaction writes. Its map grows with its data: on a small
//! machine a second map of the store's size does not fit into the address space.

use super::OpenError;
use super::data_file::{DataFile, PageUse};
use super::databases::{Databases, open_environment};
use crate::platform;
use crate::rows::{Keyspace, RowChange};
use heed::{Env, MdbError, PutFlags, RwTxn, WithoutTls};
use std::path::{Path, PathBuf};
use troupe_base::limits::{COPY_MAP_GROWTH_PARTS, COPY_MAP_STEP_BYTES};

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
                txn.commit()?;
                platform::flush_root(&self.env)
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
