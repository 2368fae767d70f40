//! Opening and closing the store of one lane on disk.

use super::marks;
use super::{Durability, JournalledStore, NodeStore};
use crate::store::journal::disk::{self, DiskFile};
use crate::store::journal::{JournalError, JournalHeader};
use crate::store::lmdb::{LmdbOptions, LmdbStore, OpenError};
use std::path::Path;

/// Options for a store's journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalOptions {
    /// The size of a new journal, in bytes. A small disk gets a smaller one.
    pub bytes_max: u64,
    /// When a commit returns.
    pub durability: Durability,
}

impl NodeStore {
    /// Opens or creates the store in `dir`. A tree without a journal, such as a backup, gets a new one.
    ///
    /// # Errors
    /// [`OpenError`]; stored data is unchanged.
    pub fn open(dir: &Path, options: &LmdbOptions, journal: JournalOptions) -> Result<NodeStore, OpenError> {
        let tree = LmdbStore::open_tree(dir, options)?;
        let failed = |source| OpenError::Journal { path: dir.join(disk::NAME), source };
        let (file, header) = open_file(dir, &tree, options, journal.bytes_max).map_err(failed)?;
        JournalledStore::new(tree, file, header, journal.durability).map_err(failed)
    }

    /// Checkpoints and marks the store as closed cleanly, so that the next opening resumes the epoch. All writers must
    /// have stopped.
    ///
    /// # Errors
    /// The store is not marked, and the next opening begins a new epoch. No data is lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        if let Err(error) = self.checkpoint() {
            log::warn!("the journal keeps what the tree cannot take: {error}");
            return Ok(());
        }
        self.tree.close_clean()
    }
}

/// Opens the tree's journal. If the tree has no record of one, any existing file is replaced.
fn open_file(
    dir: &Path,
    tree: &LmdbStore,
    options: &LmdbOptions,
    journal_bytes_max: u64,
) -> Result<(DiskFile, JournalHeader), JournalError> {
    if let Some(header) = marks::journal_of(tree)? {
        let file = DiskFile::open(dir)?;
        if JournalHeader::read(&file)? != Some(header) {
            return Err(JournalError::Foreign);
        }
        return Ok((file, header));
    }
    let capacity = disk::capacity_for(dir, options.lane.lanes, journal_bytes_max)?;
    // All lanes of a node start with the same epoch, but their journals must not be interchangeable.
    let environment = options.fresh_epoch.0.wrapping_add(u64::from(options.lane.lane));
    let header = JournalHeader { environment, capacity };
    Ok((DiskFile::create(dir, header)?, header))
}
