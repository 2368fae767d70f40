//! The store on disk: opening, closing and statistics.

use super::marks;
use super::{Durability, JournalledStore, NodeStats};
use crate::StoreError;
use crate::journal::disk::{self, DiskFile};
use crate::journal::{JournalError, JournalHeader};
use crate::lmdb::{LmdbOptions, LmdbTree, OpenError};
use crate::rows::Keyspace;
use std::path::Path;

/// The store of a node: a journal file in front of LMDB.
pub type NodeStore = JournalledStore<LmdbTree, DiskFile>;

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
        let tree = LmdbTree::open(dir, options)?;
        let failed = |source| OpenError::Journal { path: dir.join(disk::NAME), source };
        let (file, header) = open_file(dir, &tree, options, journal.bytes_max).map_err(failed)?;
        JournalledStore::recover(tree, file, header, journal.durability).map_err(failed)
    }

    /// Checkpoints and marks the store as closed cleanly, so that the next opening resumes the epoch. All writers must
    /// have stopped.
    ///
    /// # Errors
    /// The store is not marked, and the next opening begins a new epoch. No data is lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        if let Err(error) = self.checkpoint() {
            log::warn!("the last checkpoint failed, so its rows stay in the journal: {error}");
            return Ok(());
        }
        self.tree().close_clean()
    }

    /// Collects statistics. Looks up each memtable row in the tree, so the cost grows with the checkpoint lag, and
    /// the call may wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn stats(&self) -> Result<NodeStats, StoreError> {
        let snapshot = self.snapshot()?;
        let mut tree = self.tree().stats()?;
        tree.items = snapshot.rows(Keyspace::Items)?;
        tree.partitions = snapshot.rows(Keyspace::Partitions)?;
        Ok(NodeStats { tree, journal: self.journal_stats() })
    }
}

/// Opens the tree's journal. If the tree has no record of one, any existing file is replaced.
fn open_file(
    dir: &Path,
    tree: &LmdbTree,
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
    let capacity = disk::capacity_for(dir, journal_bytes_max)?;
    let header = JournalHeader { environment: options.fresh_epoch.0, capacity };
    Ok((DiskFile::create(dir, header)?, header))
}
