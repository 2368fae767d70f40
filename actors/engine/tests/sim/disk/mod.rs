//! A node's data directory: an environment with its journal and tree, the witness of its last clean
//! close, backup copies, and the oracle's view of each. The node is not notified when a copy is
//! restored. It must detect that itself.

mod copy;

pub(crate) use copy::Copy;

use crate::fuse::Fuse;
use crate::invariants::{Violation, recovered};
use crate::journal::{DiskJournal, Records};
use crate::keyspace::ItemIndex;
use crate::ledger::Ledger;
use crate::oracle::{Histories, WriteId};
use crate::random::Random;
use crate::space::Space;
use crate::tree::DiskTree;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use troupe_base::ids::ItemKey;
use troupe_causality::Item;
use troupe_membership::incarnation::IncarnationRecord;
use troupe_store::epoch::{CloseEvidence, CloseWitness, FileIdentity};
use troupe_store::journal::{JournalError, JournalHeader};
pub(crate) use troupe_store::journalled::Durability;
use troupe_store::journalled::{CheckpointStep, JournalledSnapshot, JournalledStore};
use troupe_store::partition::PartitionDelta;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;
use troupe_store::{CommitError, Epoch, Snapshot, Store, StoredItem, Write};
use troupe_test_kit::store::{Image, MemorySnapshot, MemoryTree};
use troupe_transport as transport;

/// The number of copies that are kept.
const COPIES_MAX: usize = 6;

pub(crate) type DiskStore = JournalledStore<DiskTree, DiskJournal>;
pub(crate) type DiskSnapshot = JournalledSnapshot<MemorySnapshot>;

/// What happened to the directory while the node was down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// Nothing: it holds what was committed.
    Kept,
    /// An older environment was restored, into the existing file or as a new file.
    EnvironmentRestored { in_place: bool },
    /// The whole directory was restored.
    FolderRestored,
    /// A bit flipped on a page of the tree, so lookups miss some item rows.
    RowsLost,
    /// The machine went back to a snapshot of its disk. Inodes and change times do not reveal it.
    MachineRestored,
    /// The directory is lost, and the node creates an empty one.
    Vanished,
}

/// Tree and journal of one moment.
#[derive(Clone)]
struct Environment {
    tree: Image,
    journal: Records,
    header: JournalHeader,
    ledger: Ledger,
}

impl Environment {
    fn new(header: JournalHeader) -> Environment {
        let tree = Image::default();
        let ledger = Ledger::new();
        Environment {
            tree,
            journal: Records::none(header),
            header,
            ledger,
        }
    }

    fn open(
        &self,
        epoch: Epoch,
        durability: Durability,
        fuse: &Arc<Fuse>,
        deleted_run_rows_min: usize,
    ) -> Result<(DiskStore, DiskJournal), JournalError> {
        let tree = DiskTree::new(self.tree.clone(), epoch, Space::plenty(), Arc::clone(fuse));
        let journal = DiskJournal::new(self.journal.clone(), Arc::clone(fuse));
        let store = JournalledStore::recover(tree, journal.clone(), self.header, durability)?;
        Ok((
            store.with_deleted_run_rows_min(deleted_run_rows_min),
            journal,
        ))
    }
}

/// The result of opening an environment.
pub(crate) struct Opened {
    /// Whether the node resumes the old epoch.
    pub(crate) goes_on: bool,
    /// The writes of the last group that was recovered.
    pub(crate) last: Vec<WriteId>,
}

pub(crate) struct Disk {
    pub(crate) store: Arc<DiskStore>,
    /// The oracle's view of the store's contents.
    pub(crate) held: Histories,
    journal: DiskJournal,
    header: JournalHeader,
    durability: Durability,
    deleted_run_rows_min: usize,
    ledger: Ledger,
    fuse: Arc<Fuse>,
    space: Space,
    mark: Option<u64>,
    witness: Option<CloseWitness>,
    file: FileIdentity,
    /// The file in which a cluster node keeps its own incarnation and its peers' commit positions.
    pub(crate) incarnation_file: Option<IncarnationRecord>,
    copies: Vec<Copy>,
}

impl Disk {
    pub(crate) fn new(
        epoch: Epoch,
        durability: Durability,
        capacity: u64,
        deleted_run_rows_min: usize,
    ) -> Disk {
        let header = JournalHeader {
            environment: epoch.0,
            capacity,
        };
        let fuse = Arc::new(Fuse::default());
        let opened = Environment::new(header).open(epoch, durability, &fuse, deleted_run_rows_min);
        let (store, journal) = opened.expect("a new journal can be opened");
        Disk {
            store: Arc::new(store),
            held: Histories::default(),
            journal,
            header,
            durability,
            deleted_run_rows_min,
            ledger: Ledger::new(),
            fuse,
            space: Space::plenty(),
            mark: None,
            witness: None,
            file: FileIdentity {
                inode: 1,
                changed_ns: 0,
            },
            incarnation_file: None,
            copies: Vec::new(),
        }
    }

    pub(crate) fn durability(&self) -> Durability {
        self.durability
    }

    /// Bytes of the tree.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.store.tree().image().bytes()
    }

    pub(crate) fn set_space(&mut self, space: Space) {
        self.space = space;
        self.store.tree().set_space(self.space.clone());
    }

    /// Takes a backup copy of the directory.
    pub(crate) fn copy(&mut self) {
        if self.copies.len() == COPIES_MAX {
            self.copies.remove(0);
        }
        let mut copy = self.found();
        copy.environment.journal = self.journal.read();
        copy.environment
            .ledger
            .promise(self.store.last_commit().sequence);
        self.copies.push(copy);
    }

    fn found(&self) -> Copy {
        let environment = Environment {
            tree: self.store.tree().image(),
            journal: self.journal.left(),
            header: self.header,
            ledger: self.ledger.clone(),
        };
        Copy {
            environment,
            epoch: Some(self.store.epoch()),
            mark: self.mark,
            witness: self.witness,
            file: self.file,
            incarnation_file: self.incarnation_file.clone(),
            sequence: self.store.last_commit().sequence,
        }
    }

    /// The store's id and commit position, as the node reports them to its peers.
    pub(crate) fn environment(&self) -> transport::Environment {
        transport::Environment {
            id: self.header.environment,
            sequence: self.store.last_commit().sequence,
        }
    }

    pub(crate) fn copies(&self) -> usize {
        self.copies.len()
    }

    /// One of the copies, if there are any.
    pub(crate) fn any_copy(&self, which: usize) -> Option<&Copy> {
        self.copies.get(which % self.copies.len().max(1))
    }

    /// Closes the environment with nothing lost, unless its epoch ends.
    pub(crate) fn close_clean(&mut self, nonce: u64) -> bool {
        if self.store.checkpoint().is_err() || self.store.tree().epoch_ends() {
            return false;
        }
        self.promise_what_is_synced();
        self.change_file();
        self.mark = Some(nonce);
        self.witness = Some(CloseWitness {
            nonce,
            file: self.file,
        });
        true
    }

    /// Cuts the power. Returns the number of journal sectors that are lost.
    pub(crate) fn cut_power(&mut self, random: &mut Random) -> u64 {
        self.journal.cut_power(random)
    }

    /// Applies `fate`, opens the environment as a node does, and decides its epoch.
    pub(crate) fn reopen(
        &mut self,
        fate: Fate,
        which: usize,
        fresh: Epoch,
    ) -> Result<Opened, Violation> {
        let copy = self
            .any_copy(which)
            .cloned()
            .unwrap_or_else(|| self.nothing(fresh));
        let mut found = self.found();
        match fate {
            Fate::Kept => {}
            Fate::EnvironmentRestored { in_place } => {
                let file = self.other_file(in_place);
                let incarnation_file = self.incarnation_file.clone();
                found = Copy {
                    witness: self.witness,
                    file,
                    incarnation_file,
                    ..copy
                };
            }
            Fate::FolderRestored => {
                found = Copy {
                    file: self.other_file(false),
                    ..copy
                }
            }
            Fate::MachineRestored => found = copy,
            Fate::RowsLost => {
                found.environment.tree = without_some_items(&found.environment.tree, which);
            }
            Fate::Vanished => found = self.nothing(fresh),
        }
        let Copy {
            environment,
            epoch,
            mark,
            witness,
            file,
            incarnation_file,
            ..
        } = found;
        let epoch = CloseEvidence {
            epoch,
            mark,
            witness,
            file: Some(file),
        }
        .epoch(fresh);
        self.fuse = Arc::new(Fuse::default());
        let opened = environment.open(
            epoch,
            self.durability,
            &self.fuse,
            self.deleted_run_rows_min,
        );
        let (store, journal) = opened.map_err(|error| recovered::refused(&error))?;
        store.tree().set_space(self.space.clone());
        let entry = recovered::check(&environment.ledger, store.last_commit().sequence)?;
        self.held = entry.held;
        let last = entry.ids.clone();
        self.store = Arc::new(store);
        self.journal = journal;
        self.header = environment.header;
        self.ledger = environment.ledger;
        // Recovered groups are visible to readers, so they must survive from now on.
        self.ledger.promise(self.store.last_commit().sequence);
        self.file = file;
        self.mark = None;
        self.witness = None;
        self.incarnation_file = incarnation_file;
        self.change_file();
        if fate == Fate::RowsLost {
            self.drop_lost_items();
        }
        Ok(Opened {
            goes_on: epoch != fresh,
            last,
        })
    }

    /// Removes the items whose rows are missing from the oracle's view. An item with a live value
    /// must have a row.
    fn drop_lost_items(&mut self) {
        for at in ItemIndex::all() {
            if !self.held.of(at).live().is_empty() && stored_item(self, at.key()).is_none() {
                self.held.forget(at);
            }
        }
    }

    fn nothing(&mut self, fresh: Epoch) -> Copy {
        let header = JournalHeader {
            environment: fresh.0,
            ..self.header
        };
        let environment = Environment::new(header);
        let file = self.other_file(false);
        Copy {
            environment,
            epoch: None,
            mark: None,
            witness: None,
            file,
            incarnation_file: None,
            sequence: 0,
        }
    }

    /// The metadata of a file that was just written.
    fn other_file(&mut self, in_place: bool) -> FileIdentity {
        self.change_file();
        let inode = if in_place {
            self.file.inode
        } else {
            self.file.inode + 1
        };
        FileIdentity { inode, ..self.file }
    }

    /// Advances the file's change time. No two changes have the same time, even across restores.
    fn change_file(&mut self) {
        let latest = self.copies.iter().map(|copy| copy.file.changed_ns).max();
        self.file.changed_ns = latest.unwrap_or(0).max(self.file.changed_ns) + 1;
    }

    /// Commits one group, if there is space for it. The disk then holds `after`.
    pub(crate) fn commit(
        &mut self,
        after: Histories,
        ids: &[WriteId],
        writes: &[&Write],
    ) -> Result<(), CommitError> {
        let group = self.begin_group(after, ids);
        let outcome = self.store.commit(&mut writes.iter().copied());
        self.end_group(group, outcome)
    }

    /// Commits one group and runs checkpoint steps while a reader takes a snapshot.
    pub(crate) fn commit_under_a_reader(
        &mut self,
        after: Histories,
        ids: &[WriteId],
        writes: Vec<Write>,
        steps: Vec<usize>,
    ) -> (Result<(), CommitError>, DiskSnapshot) {
        let group = self.begin_group(after, ids);
        let store = Arc::clone(&self.store);
        let outcome = Arc::new(Mutex::new(Ok(())));
        let shared = Arc::clone(&outcome);
        self.store.tree().interrupt(Box::new(move || {
            let committed = store.commit(&mut writes.iter());
            // A step that fails is tried again in the background.
            let _ = steps
                .iter()
                .try_for_each(|rows| store.checkpoint_step(*rows).map(|_| ()));
            *shared
                .lock()
                .expect("nothing panics while it holds this lock") = committed;
        }));
        let snapshot = self
            .store
            .snapshot()
            .expect("a store in memory can be read");
        let outcome = outcome
            .lock()
            .expect("nothing panics while it holds this lock")
            .clone();
        (self.end_group(group, outcome), snapshot)
    }

    fn begin_group(&mut self, after: Histories, ids: &[WriteId]) -> u64 {
        let group = self.store.last_commit().sequence + 1;
        self.ledger.begin(group, after, ids);
        group
    }

    fn end_group(
        &mut self,
        group: u64,
        outcome: Result<(), CommitError>,
    ) -> Result<(), CommitError> {
        match &outcome {
            Ok(()) => {
                self.change_file();
                self.held = self
                    .ledger
                    .after(group)
                    .map_or(self.held, |entry| entry.held);
                if self.durability == Durability::Commit {
                    self.ledger.promise(group);
                }
            }
            Err(CommitError::MapFull | CommitError::DiskFull) => self.ledger.refuse(group),
            // The group may or may not be durable.
            Err(CommitError::Broken(_)) => {}
        }
        outcome
    }

    /// Runs one transaction of a checkpoint. Retries with a single row if there is no space for
    /// more.
    pub(crate) fn checkpoint_step(
        &mut self,
        rows_max: usize,
    ) -> Result<CheckpointStep, CommitError> {
        let step = match self.store.checkpoint_step(rows_max) {
            Err(CommitError::MapFull | CommitError::DiskFull) => self.store.checkpoint_step(1),
            step => step,
        };
        self.promise_what_is_synced();
        step
    }

    /// Syncs the journal, as a relaxed journal does periodically.
    pub(crate) fn sync(&mut self) -> Result<(), CommitError> {
        let synced = self.store.sync_journal();
        self.promise_what_is_synced();
        synced
    }

    fn promise_what_is_synced(&mut self) {
        if self.journal.is_synced() {
            self.ledger.promise(self.store.last_commit().sequence);
        }
    }

    /// Runs a whole checkpoint.
    pub(crate) fn checkpoint(&mut self) -> Result<(), CommitError> {
        self.store.checkpoint()
    }

    /// The disk fails within a few operations.
    pub(crate) fn fail_soon(&mut self, random: &mut Random, operations_max: u64) {
        self.fuse
            .arm(random.between(1, operations_max), random.next());
    }

    /// Cancels a planned failure that has not happened yet.
    pub(crate) fn fail_no_more(&mut self) {
        self.fuse.disarm();
    }

    /// The first transaction of a store that updates counters separately: the items without their
    /// counters.
    pub(crate) fn without_counters(writes: &[Write]) -> Vec<Write> {
        let strip = |write: &Write| match write.clone() {
            Write::PutItem {
                partition,
                sort_key,
                row,
                replaces_out_of_line,
                schedule,
                grows,
                ..
            } => {
                let delta = PartitionDelta::default();
                Write::PutItem {
                    partition,
                    sort_key,
                    row,
                    delta,
                    replaces_out_of_line,
                    schedule,
                    grows,
                }
            }
            Write::RemoveItem {
                partition,
                sort_key,
                replaces_out_of_line,
                schedule,
                ..
            } => {
                let delta = PartitionDelta::default();
                Write::RemoveItem {
                    partition,
                    sort_key,
                    delta,
                    replaces_out_of_line,
                    schedule,
                }
            }
            other @ (Write::PutShardMeta { .. }
            | Write::PutRegister { .. }
            | Write::Outcomes { .. }
            | Write::PutControl { .. }
            | Write::RaiseFormat(_)
            | Write::Recount { .. }
            | Write::Rebuild { .. }) => other,
        };
        writes.iter().map(strip).collect()
    }
}

pub(crate) fn stored_item(disk: &Disk, key: &ItemKey) -> Option<Item<'static>> {
    Some(stored_row(disk, key)?.item)
}

pub(crate) fn stored_row(disk: &Disk, key: &ItemKey) -> Option<StoredItem<'static>> {
    let snapshot = disk.store.snapshot().ok()?;
    let StoredItem { changed, item } = snapshot.stored_item(key).ok()??;
    Some(StoredItem {
        changed,
        item: item.into_owned(),
    })
}

/// Removes one to three consecutive item rows from a tree.
fn without_some_items(tree: &Image, which: usize) -> Image {
    let tree = MemoryTree::from_image(tree.clone(), Epoch(0));
    let view = tree.view().expect("a store in memory can be read");
    let all = view.range(Keyspace::Items, (Bound::Unbounded, Bound::Unbounded), false);
    let keys = all
        .expect("a store in memory can be read")
        .filter_map(|row| Some(row.ok()?.0.to_vec()));
    let keys: Vec<Vec<u8>> = keys.collect();
    let hidden = keys
        .iter()
        .skip(which % keys.len().max(1))
        .take(1 + which % 3);
    let mut rows = hidden.map(|key| RowChange {
        keyspace: Keyspace::Items,
        key,
        value: None,
    });
    tree.apply(&mut rows)
        .expect("a store in memory takes everything");
    tree.image()
}
