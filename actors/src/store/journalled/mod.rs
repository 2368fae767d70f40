//! The store of a lane: a journal and a memtable in front of a tree.
//!
//! ```text
//!              ┌── append, one sync ──▶ journal      what a writer waits for
//!  a group ────┤                                     ┌────────┐   ┌────────┐   ┌──────┐
//!              └── then its rows ──▶                 │ active │──▶│ frozen │──▶│ tree │
//!                                                    └────────┘   └────────┘   └──────┘
//!                                             freeze ─────┘            │           │
//!                             checkpoint: sorted, in bounded transactions ─────────┘
//! ```
//!
//! A group of writes becomes one record in the journal. Once the record is synced, its rows are inserted into the
//! *active* memtable. A *checkpoint* freezes that memtable, writes it to the tree, and frees its records' space in the
//! journal. A reader sees the newest state among the active memtable, the frozen one and the tree.
//!
//! A checkpoint writes rows in key order and in bounded transactions, so that rows share pages and no transaction
//! occupies the disk for long. The tree's `applied` row advances in the last one. After a crash in between, recovery
//! finds all of the records in the journal and applies them again.
//!
//! Invariants:
//!
//! * **Durable before visible.** A row enters a memtable only after its record is synced (with relaxed durability:
//!   appended).
//! * **The tree is never ahead of the journal.** A frozen memtable's records are synced before its first row reaches
//!   the tree. The tree records the last sequence of which it may hold rows, and a journal that ends earlier is
//!   refused.
//! * **Journal space is freed last**, after the transaction with the last row and the `applied` row is durable.
//! * **A snapshot's memtables match its tree view** (`snapshot.rs`). Otherwise an old memtable could hide a newer row,
//!   or a row could be in neither.

mod background;
mod checkpoint;
mod commit;
mod durability;
mod folders;
mod marks;
mod memtables;
mod merge;
mod open;
mod pace;
mod snapshot;
mod stats;
mod stock;

pub use checkpoint::CheckpointStep;
pub use durability::Durability;
pub use folders::LanesOptions;
pub use open::JournalOptions;
pub use snapshot::JournalledSnapshot;
pub use stats::{Commits, JournalStats, NodeStats};

use super::integrity::metadata_sums::MetadataSums;
use super::journal::disk::DiskFile;
use super::journal::log::Journal;
use super::journal::{JournalError, JournalFile, JournalHeader, RecordStamp};
use super::lmdb::LmdbStore;
use super::memtable::Memtable;
use super::segments::SegmentDigests;
use super::tree::Tree;
use super::{CommitError, Epoch, Store, StoreError, Write};
use crate::clock::monotonic_now;
use crate::mutation::{Mutation, is_on};
use crate::store::StoreSnapshot;
use arc_swap::ArcSwap;
use checkpoint::Checkpoint;
use memtables::Memtables;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The store of a node: a journal file in front of LMDB.
pub type NodeStore = JournalledStore<LmdbStore, DiskFile>;

/// A journal and memtables in front of a tree.
#[derive(Debug)]
pub struct JournalledStore<T, F> {
    tree: T,
    durability: Durability,
    /// The memtables as published to readers.
    tables: ArcSwap<Memtables>,
    digests: SegmentDigests,
    writer: Mutex<WriteState<F>>,
    /// The checksums of the tree's metadata rows; `None` if they are not maintained.
    sums: Mutex<Option<MetadataSums>>,
    /// Held during a commit, so that groups become durable in order.
    committing: Mutex<()>,
    /// The checkpoint in progress. Lock it before `writer`, never after.
    checkpoint: Mutex<Option<Checkpoint>>,
    /// Wakes the checkpoint thread.
    to_checkpointer: Condvar,
    /// Wakes a writer that waits for journal space.
    to_writer: Condvar,
    /// Wakes sleeping background threads when they must stop.
    to_background: Condvar,
}

/// The state shared by commits and checkpoints.
#[derive(Debug)]
struct WriteState<F> {
    journal: Journal<F>,
    active: Memtable,
    /// The record up to which the tree holds everything.
    applied: RecordStamp,
    /// When the oldest row of the active memtable was inserted.
    active_since: Option<Instant>,
    /// Whether a writer waits for journal space.
    is_urgent: bool,
    /// Whether a thread runs checkpoints.
    has_checkpointer: bool,
    /// Set while the tree is full.
    stalled: Option<CommitError>,
    /// Set after a fatal error.
    broken: Option<CommitError>,
    last_checkpoint: Duration,
    /// Statistics since the store was opened.
    commits: Commits,
    /// Whether background threads must return.
    is_stopping: bool,
}

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Opens the journal in `file`, whose header is `header`, in front of `tree`. Records that the tree lacks are
    /// replayed into the active memtable. A tree without a journal adopts this one.
    ///
    /// # Errors
    /// [`JournalError`]; the stored items are unchanged.
    pub fn new(
        tree: T,
        file: F,
        header: JournalHeader,
        durability: Durability,
    ) -> Result<JournalledStore<T, F>, JournalError> {
        let known = marks::read(&tree, header)?;
        let mut active = Memtable::default();
        let journal = Journal::replay(file, header, known, |record, _| active.insert(&record))?;
        marks::write_opening(&tree, header, journal.last().opening)?;
        let is_empty = active.is_empty();
        let writer = WriteState {
            journal,
            active: active.clone(),
            applied: known.applied,
            active_since: (!is_empty).then(monotonic_now),
            is_urgent: false,
            has_checkpointer: false,
            stalled: None,
            broken: None,
            last_checkpoint: Duration::ZERO,
            commits: Commits::default(),
            is_stopping: false,
        };
        let store = JournalledStore {
            tree,
            durability,
            tables: ArcSwap::from_pointee(Memtables { active, frozen: None, generation: 0 }),
            digests: SegmentDigests::default(),
            writer: Mutex::new(writer),
            sums: Mutex::new(None),
            committing: Mutex::new(()),
            checkpoint: Mutex::new(None),
            to_checkpointer: Condvar::new(),
            to_writer: Condvar::new(),
            to_background: Condvar::new(),
        };
        store.load_metadata()?;
        Ok(store)
    }

    /// The tree behind the journal.
    pub fn tree(&self) -> &T {
        &self.tree
    }

    /// The random number that identifies this store and its journal.
    pub fn environment_number(&self) -> u64 {
        self.writer().journal.environment()
    }

    /// The newest group that may have been acknowledged. A group whose sync failed is excluded: a peer that learned of
    /// it would conclude after the next start that this node lost data.
    pub fn last_commit(&self) -> RecordStamp {
        let writer = self.writer();
        match self.durability {
            Durability::Commit => writer.journal.last_durable(),
            Durability::Relaxed => writer.journal.last(),
        }
    }

    fn writer(&self) -> MutexGuard<'_, WriteState<F>> {
        // A panic in a lane or a checkpoint ends the process.
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// [`Store::snapshot`] with its concrete type.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn snapshot(&self) -> Result<JournalledSnapshot<T::View<'_>>, StoreError> {
        JournalledSnapshot::take(&self.tables, &self.tree)
    }
}

impl<T: Tree, F: JournalFile> Store for JournalledStore<T, F> {
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError> {
        Ok(Box::new(JournalledStore::snapshot(self)?))
    }

    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        if is_on(Mutation::BatchSplitOverTransactions) {
            let writes: Vec<&Write> = writes.collect();
            let (first, rest) = writes.split_at(writes.len() / 2);
            return [first, rest].iter().try_for_each(|part| self.commit_group(&mut part.iter().copied()));
        }
        self.commit_group(writes)
    }

    fn check_free_space(&self) -> Result<(), CommitError> {
        self.look_for_ordinary_room()
    }

    fn digests(&self) -> &SegmentDigests {
        &self.digests
    }

    fn epoch(&self) -> Epoch {
        self.tree.epoch()
    }

    fn end_epoch(&self) {
        self.tree.end_epoch();
    }
}
