//! Opening the store of a node, and the location of its files in the node's directory.

use super::{Durability, JournalledStore, NodeStats, marks};
use crate::integrity::{lost_files, shutdown_marker};
use crate::journal::disk::{self, DiskFile};
use crate::journal::{JournalError, JournalHeader};
use crate::lmdb::{
    CopyError, LmdbOptions, LmdbTree, OpenError, Unusable, check_stored_format, copy_rows,
};
use crate::rows::{Keyspace, RowView};
use crate::tree::Tree;
use crate::{Damage, Epoch, StoreError, migration, salvage};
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
    /// Whether a commit waits for the journal to be synced.
    pub durability: Durability,
    /// The size of a newly created journal, in bytes. A small disk gets a smaller journal.
    pub journal_bytes_max: u64,
    /// The epoch to use if the previous epoch cannot be resumed. It must be a new random number
    /// each time a store is opened.
    pub fresh_epoch: Epoch,
    /// Whether the previous epoch is resumed after a clean shutdown. Must be false for a node with
    /// peers, because a rollback of the whole disk is undetectable: see [`crate::epoch`]. Only a
    /// node without peers [salvages](crate::salvage) a store whose journal has lost records.
    pub may_resume_epoch: bool,
}

/// The name of the store's directory, inside the node's directory.
const FOLDER: &str = "store";

/// The name of the directory with the store's files, inside [`FOLDER`].
const FILES: &str = "db";

/// The name of a marker file next to [`FOLDER`], which is written once the store has been created.
/// If the marker exists, a missing store has been lost. Otherwise the store's creation never
/// finished.
const MADE: &str = "has-store";

const MADE_TEXT: &str = "This node stores its data in the directory `store`. If that directory is missing, restore \
     it.\n";

impl NodeStore {
    /// Opens or creates the store in the node directory `home`. A damaged store is
    /// [salvaged](crate::salvage) first, which takes about as long as writing all of its items. A
    /// store of any earlier release is migrated.
    ///
    /// # Errors
    /// [`OpenError`]. No stored row is lost.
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
        let opened =
            migration::prepare(&files).and_then(|()| NodeStore::open(&files, &tree, journal));
        let store = match opened {
            Err(OpenError::Damaged { damage, .. }) => {
                salvage::salvage(home, options, &damage)?;
                NodeStore::open(&files, &tree, journal)?
            }
            Err(OpenError::Unusable {
                cause: Unusable::Journal(JournalError::Gap(_)),
                ..
            }) if options.may_resume_epoch => {
                salvage::salvage(home, options, &Damage::new("its journal has lost records"))?;
                NodeStore::open(&files, &tree, journal)?
            }
            opened => opened?,
        };

        if !was_made {
            // Sync the parent directory, so that the new directories survive a crash.
            sync_dir(dir).map_err(|source| OpenError::io(dir, source))?;
            mark_made(home).map_err(|source| OpenError::io(home, source))?;
        }
        Ok(store)
    }

    /// Checks that this build can open the format version of the store in `home`, without changing
    /// any file. A missing or damaged store passes the check.
    ///
    /// # Errors
    /// The error with which [`NodeStore::open_in`] would reject the format version.
    pub fn check_format_in(home: &Path) -> Result<(), OpenError> {
        check_stored_format(&files_folder(home))
    }

    /// Replaces the store of the stopped node in `home` with an empty store. The old files move to
    /// a directory `damaged-N`, with `reason` as their [report](salvage::reports). They are deleted
    /// if the disk has no room for both stores. To its peers, the node then looks as if it had a
    /// new disk.
    ///
    /// Call this only if the store cannot be salvaged, and other replicas have all the data.
    ///
    /// # Errors
    /// [`OpenError`]. The old store is then still in place.
    pub fn replace_with_empty(
        home: &Path,
        options: &StoreOptions,
        reason: &str,
    ) -> Result<(), OpenError> {
        let _store_lock = salvage::lock_store(home)?;
        salvage::finish_interrupted(home)?;
        salvage::replace_with_empty(home, options, reason)
    }

    /// Copies the current content of the store into `home`, a new directory from which a node can
    /// start. Copying blocks no writer, but prevents the reuse of replaced pages while it runs.
    ///
    /// `on_progress` receives the number of bytes copied after each LMDB transaction. It may sleep,
    /// or cancel the copy.
    ///
    /// An unfinished copy cannot be opened. A finished copy opens with a new epoch and a new
    /// journal, so other nodes recognise it as a different store.
    ///
    /// # Errors
    /// [`CopyError`]. The partial copy is left in place.
    pub fn copy_to(
        &self,
        home: &Path,
        on_progress: &mut dyn FnMut(usize) -> ControlFlow<()>,
    ) -> Result<(), CopyError> {
        let dir = home.join(FOLDER);
        let failed = |source| CopyError::from(OpenError::io(home, source));
        fs::create_dir_all(&dir).map_err(failed)?;
        // Write the marker first, so that opening an unfinished copy reports a lost store instead
        // of creating an empty store.
        mark_made(home).map_err(failed)?;
        copy_rows(&self.snapshot()?, &dir.join(FILES), on_progress)?;
        sync_dir(&dir).map_err(failed)
    }
}

/// Returns the store's directory inside the node directory `home`.
pub(crate) fn store_folder(home: &Path) -> PathBuf {
    home.join(FOLDER)
}

/// Returns the directory that contains the store's LMDB and journal files, inside the node
/// directory `home`.
pub fn files_folder(home: &Path) -> PathBuf {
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
    /// The size of a newly created journal, in bytes. A small disk gets a smaller journal.
    pub bytes_max: u64,
    /// Whether a commit waits for the journal to be synced.
    pub durability: Durability,
}

impl NodeStore {
    /// Opens or creates the store in `dir`, and replays its journal. If the tree has never had a
    /// journal, as in a copy of a store, a new journal is created.
    ///
    /// # Errors
    /// [`OpenError`]. The stored data is unchanged.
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

    /// Runs a final checkpoint and marks the store as shut down cleanly, so that the epoch can be
    /// resumed when the store is next opened. All writers must have stopped. If a compaction has
    /// finished, also erases the journal and switches to the compacted file.
    ///
    /// If the checkpoint fails, logs a warning and returns `Ok` without marking the store.
    ///
    /// # Errors
    /// The store could not be marked, so a new epoch begins when it is next opened. No data is
    /// lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        if let Err(error) = self.checkpoint() {
            log::warn!("the last checkpoint failed, so its rows stay in the journal: {error}");
            self.tree().restore_checksum_file();
            return Ok(());
        }

        // The journal's old records contain deleted values too. Erase them first, so that no
        // deleted value remains once the compacted file is in place. Continue if that fails,
        // because a full disk needs the compacted file anyway.
        if self.tree().is_compacted()
            && let Err(error) = self.erase_journal()
        {
            log::warn!("the journal could not be erased, and may hold deleted values: {error}");
        }
        self.close_journal();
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

/// Reads the shard and control-plane rows, which the engine needs at startup, to verify their
/// pages. Damage there then leads to a salvage instead of a failed start.
fn verify_rows_of_start(tree: &LmdbTree) -> Result<(), StoreError> {
    let view = tree.view()?;
    for keyspace in [Keyspace::Shards, Keyspace::Control] {
        let mut rows = view.range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)?;
        rows.try_for_each(|row| row.map(drop))?;
    }
    Ok(())
}

/// Opens the journal file that belongs to `tree`. If the tree has never had a journal, creates a
/// new journal and replaces any existing file.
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
