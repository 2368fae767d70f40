//! The store of a node: its place in the node's folder, and its opening.

use super::{Durability, JournalledStore, NodeStats, marks};
use crate::integrity::{lost_files, shutdown_marker};
use crate::journal::disk::{self, DiskFile};
use crate::journal::{JournalError, JournalHeader};
use crate::lmdb::{CopyError, LmdbOptions, LmdbTree, OpenError, check_stored_format, copy_rows};
use crate::rows::{Keyspace, RowView};
use crate::tree::Tree;
use crate::{Epoch, StoreError, salvage};
use std::fs;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use troupe_base::whole_file::{self, sync_dir};

/// Options for opening the store of a node.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The size limit of the tree, in bytes.
    pub map_size: usize,
    /// When a commit returns.
    pub durability: Durability,
    /// The size of a new journal, in bytes.
    pub journal_bytes_max: u64,
    /// A random number, new for each call.
    pub fresh_epoch: Epoch,
    /// Whether a clean close lets the epoch go on. False for a node with peers: see
    /// [`crate::epoch`].
    pub may_resume_epoch: bool,
}

/// The folder of the store, inside the node's folder.
const FOLDER: &str = "store";

/// The folder of the store's files, inside [`FOLDER`].
const FILES: &str = "db";

/// A file next to [`FOLDER`], written once the store exists. With it a missing store is lost;
/// without it the store was never finished.
const MADE: &str = "has-store";

const MADE_TEXT: &str =
    "This node keeps what it stores in the folder `store`. If that is missing, restore it.\n";

impl NodeStore {
    /// Opens or creates the store of the node whose folder is `home`. A damaged store is
    /// [salvaged](crate::salvage) first, which takes about as long as writing all of its items.
    ///
    /// # Errors
    /// [`OpenError`]; no stored row is lost.
    pub fn open_in(home: &Path, options: &StoreOptions) -> Result<NodeStore, OpenError> {
        let dir = &store_folder(home);
        let was_made = fs::exists(home.join(MADE)).map_err(|source| OpenError::io(home, source))?;
        fs::create_dir_all(dir).map_err(|source| OpenError::io(dir, source))?;
        let _store_lock = salvage::lock_store(home)?;
        salvage::finish_interrupted(home)?;

        let files = files_folder(home);
        lost_files::check(home, &files, was_made)?;
        check_stored_format(&files)?;
        if !options.may_resume_epoch {
            shutdown_marker::remove(&files).map_err(|source| OpenError::io(&files, source))?;
        }

        let tree = LmdbOptions {
            map_size: options.map_size,
            fresh_epoch: options.fresh_epoch,
        };
        let journal = JournalOptions {
            bytes_max: options.journal_bytes_max,
            durability: options.durability,
        };
        let store = match NodeStore::open(&files, &tree, journal) {
            Err(OpenError::Damaged { damage, .. }) => {
                salvage::salvage(home, options, &damage)?;
                NodeStore::open(&files, &tree, journal)?
            }
            opened => opened?,
        };

        if !was_made {
            // Syncing the parent makes the new folders survive a crash.
            sync_dir(dir).map_err(|source| OpenError::io(dir, source))?;
            mark_made(home).map_err(|source| OpenError::io(home, source))?;
        }
        Ok(store)
    }

    /// Replaces the store of the stopped node in `home` with an empty one. The old files move to a
    /// folder `damaged-N`, with `reason` as their [report](salvage::reports). To its peers, the node
    /// then looks as if it had a new disk.
    ///
    /// Call it only after [`OpenError::Unusable`], and only if other replicas have all the data.
    ///
    /// # Errors
    /// [`OpenError`]; the old store is then still in place.
    pub fn replace_with_empty(
        home: &Path,
        options: &StoreOptions,
        reason: &str,
    ) -> Result<(), OpenError> {
        let _store_lock = salvage::lock_store(home)?;
        salvage::finish_interrupted(home)?;
        salvage::replace_with_empty(home, options, reason)
    }

    /// Copies the current content of the store into `home`, a new folder that a node can start
    /// from. The copy blocks no writer, but keeps replaced pages from being reused while it runs.
    ///
    /// `on_progress` receives the bytes copied after each transaction. It may sleep, or cancel the
    /// copy.
    ///
    /// An unfinished copy cannot be opened. A finished one opens with a new epoch and journal, so
    /// other nodes recognise it as another store.
    ///
    /// # Errors
    /// [`CopyError`]; the partial copy is left in place.
    pub fn copy_to(
        &self,
        home: &Path,
        on_progress: &mut dyn FnMut(usize) -> ControlFlow<()>,
    ) -> Result<(), CopyError> {
        let dir = home.join(FOLDER);
        let failed = |source| CopyError::from(OpenError::io(home, source));
        fs::create_dir_all(&dir).map_err(failed)?;
        // Written first, so that a missing store counts as lost and is not created empty.
        mark_made(home).map_err(failed)?;
        copy_rows(&self.snapshot()?, &dir.join(FILES), on_progress)?;
        sync_dir(&dir).map_err(failed)
    }
}

/// The folder of the store of the node in `home`.
pub(crate) fn store_folder(home: &Path) -> PathBuf {
    home.join(FOLDER)
}

/// The folder of the files of that store.
pub(crate) fn files_folder(home: &Path) -> PathBuf {
    store_folder(home).join(FILES)
}

fn mark_made(home: &Path) -> io::Result<()> {
    whole_file::write(&home.join(MADE), MADE_TEXT.as_bytes())?;
    sync_dir(home)
}

/// The store of a node: a journal file in front of LMDB.
pub type NodeStore = JournalledStore<LmdbTree, DiskFile>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalOptions {
    /// The size of a new journal, in bytes. A small disk gets a smaller one.
    pub bytes_max: u64,
    /// When a commit returns.
    pub durability: Durability,
}

impl NodeStore {
    /// Opens or creates the store in `dir`. A tree without a journal, such as a backup, gets a new
    /// one.
    ///
    /// # Errors
    /// [`OpenError`]; stored data is unchanged.
    pub fn open(
        dir: &Path,
        options: &LmdbOptions,
        journal: JournalOptions,
    ) -> Result<NodeStore, OpenError> {
        let tree = LmdbTree::open(dir, options)?;
        let failed = |source| OpenError::journal(dir, source);
        verify_rows_of_start(&tree).map_err(|error| failed(error.into()))?;
        let (file, header) = open_file(dir, &tree, options, journal.bytes_max).map_err(failed)?;
        JournalledStore::recover(tree, file, header, journal.durability).map_err(failed)
    }

    /// Checkpoints and marks the store as closed cleanly, so that the next opening resumes the
    /// epoch. All writers must have stopped. A finished compaction takes effect now, and erases the
    /// journal.
    ///
    /// # Errors
    /// The store is not marked, and the next opening begins a new epoch. No data is lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        if let Err(error) = self.checkpoint() {
            log::warn!("the last checkpoint failed, so its rows stay in the journal: {error}");
            self.tree().restore_checksum_file();
            return Ok(());
        }

        // The journal's old records hold deleted values too. They go first, so that none is left
        // once the compacted file is in place. A full disk needs that file even if this fails.
        if self.tree().is_compacted()
            && let Err(error) = self.erase_journal()
        {
            log::warn!("the journal could not be erased, and may hold deleted values: {error}");
        }
        self.tree().close_clean()
    }

    /// Collects statistics. Looks up each memtable row in the tree, so the cost grows with the
    /// checkpoint lag, and the call may wait for the disk.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn stats(&self) -> Result<NodeStats, StoreError> {
        let snapshot = self.snapshot()?;
        let mut tree = self.tree().stats();
        tree.items = snapshot.rows(Keyspace::Items)?;
        tree.partitions = snapshot.rows(Keyspace::Partitions)?;
        Ok(NodeStats {
            tree,
            journal: self.journal_stats(),
        })
    }
}

/// Verifies the rows that the engine reads when it starts, so that damage there leads to a salvage
/// and not to a failed start.
fn verify_rows_of_start(tree: &LmdbTree) -> Result<(), StoreError> {
    let view = tree.view()?;
    for keyspace in [Keyspace::Shards, Keyspace::Control] {
        let mut rows = view.range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)?;
        rows.try_for_each(|row| row.map(drop))?;
    }
    Ok(())
}

/// Opens the tree's journal. If the tree has no record of one, any existing file is replaced.
fn open_file(
    dir: &Path,
    tree: &LmdbTree,
    options: &LmdbOptions,
    journal_bytes_max: u64,
) -> Result<(DiskFile, JournalHeader), JournalError> {
    if let Some(header) = marks::journal_of(&tree.view()?)? {
        return Ok((DiskFile::open_with(dir, header)?, header));
    }
    let capacity = disk::capacity_for(dir, journal_bytes_max)?;
    let header = JournalHeader {
        environment: options.fresh_epoch.0,
        capacity,
    };
    Ok((DiskFile::create(dir, header)?, header))
}
