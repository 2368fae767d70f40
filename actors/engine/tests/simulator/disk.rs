//! A simulated node's `metadata_dir`. The store is on the simulated disk from `troupe_test_fakes`.
//! The small files are real files, which the production code reads and writes in a temporary
//! directory.

use crate::damage::{self, Salvaged};
use crate::replica::ReplicaHistory;
use crate::run::{Promise, Run};
use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;
use troupe_base::clock::WallMs;
use troupe_engine::last_time;
use troupe_store::journal::{JournalError, JournalHeader};
use troupe_store::journalled::{Durability, JournalledStore};
use troupe_store::rows::Keyspace;
use troupe_store::salvage::{Gap, SalvageError};
use troupe_store::{Epoch, Store};
use troupe_test_fakes::disk::damage::Damage;
use troupe_test_fakes::disk::fuse::Fuse;
use troupe_test_fakes::disk::journal::{DiskJournal, Records};
use troupe_test_fakes::disk::space::Space;
use troupe_test_fakes::disk::tree::DiskTree;
use troupe_test_fakes::random::Random;
use troupe_test_fakes::store::Image;

/// So small that the journal wraps around many times in a run.
const JOURNAL_BYTES: u64 = 128 << 10;

pub(crate) type DiskStore = JournalledStore<DiskTree, DiskJournal>;

pub(crate) struct Disk {
    folder: TempDir,
    header: JournalHeader,
    journal: DiskJournal,
    /// The tree before the first opening, or after a salvage. Afterwards `store` has it.
    first_tree: Image,
    store: Option<Arc<DiskStore>>,
    fuse: Arc<Fuse>,
    damage: Arc<Damage>,
    /// Set by a clean close.
    resumable: Option<Epoch>,
    /// A copy of the disk begins without it.
    pub(crate) history: RefCell<ReplicaHistory>,
}

impl Disk {
    pub(crate) fn empty(environment: u64) -> Disk {
        let header = JournalHeader {
            environment,
            capacity: JOURNAL_BYTES,
        };
        // In memory if possible, where a flush costs nothing.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Disk {
            folder: folder.expect("there is room for a temporary folder"),
            header,
            journal: DiskJournal::new(Records::none(header), Arc::default()),
            first_tree: Image::default(),
            store: None,
            fuse: Arc::default(),
            damage: Arc::default(),
            resumable: None,
            history: RefCell::default(),
        }
    }

    /// What `cp -a` makes of it, if no write comes in between.
    pub(crate) fn copy(&self) -> Disk {
        let copy = Disk {
            journal: DiskJournal::new(self.journal.read(), Arc::default()),
            first_tree: self.tree(),
            ..Disk::empty(self.header.environment)
        };
        for entry in fs::read_dir(self.folder()).expect("it exists").flatten() {
            let target = copy.folder().join(entry.file_name());
            if entry.path().is_dir() {
                fs::create_dir(target).expect("the folder is writable");
            } else {
                fs::copy(entry.path(), target).expect("the folder is writable");
            }
        }
        copy
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Makes the next process believe that the node last ran at `time`, and trusted it.
    pub(crate) fn set_last_time(&self, time: WallMs) {
        let saved = format!("{0} 0 {0}\n", time.0);
        fs::write(self.folder().join(last_time::FILE), saved).expect("the folder is writable");
    }

    /// Recovers the store from what the last process has left.
    pub(crate) fn open(
        &mut self,
        fresh: Epoch,
        is_alone: bool,
    ) -> Result<Arc<DiskStore>, JournalError> {
        fs::create_dir_all(self.folder().join("store")).expect("the folder is writable");
        let epoch = self.resumable.take().filter(|_| is_alone).unwrap_or(fresh);
        self.fuse = Arc::default();
        self.journal = DiskJournal::new(self.journal.left(), Arc::clone(&self.fuse));
        let tree = DiskTree::new(self.tree(), epoch, Space::plenty(), Arc::clone(&self.fuse))
            .with_damage(Arc::clone(&self.damage));

        let store =
            JournalledStore::recover(tree, self.journal.clone(), self.header, Durability::Strict)?;
        Ok(Arc::clone(self.store.insert(Arc::new(store))))
    }

    pub(crate) fn close_clean(&mut self) {
        let store = self.store.as_ref().expect("it was opened");
        if store.checkpoint().is_ok() && !store.tree().epoch_ends() {
            self.resumable = Some(store.epoch());
        }
    }

    pub(crate) fn cut_power(&self, random: &mut Random) {
        self.journal.cut_power(random);
    }

    /// One of the next operations is done in part, and all later ones fail.
    pub(crate) fn fail_soon(&self, random: &mut Random) {
        self.fuse.arm(random.between(1, 8), random.next());
    }

    pub(crate) fn damage(&self) -> &Arc<Damage> {
        &self.damage
    }

    /// Makes a random range of the tree unreadable.
    pub(crate) fn damage_rows(&self, run: &Run) {
        let gap = damage::draw_gap(&self.tree(), &mut run.random());
        if let Some(gap) = gap {
            run.note(format_args!("unreadable: {gap:?}"));
            self.damage.add(gap);
        }
    }

    /// Replaces a damaged store by its salvaged copy, with an empty journal. If the damage is in the
    /// control plane or in the store's own metadata, the salvage may fail, and the disk is wiped.
    pub(crate) fn salvage(&mut self, run: &Run) {
        let gaps = self.damage.gaps();
        let journal = DiskJournal::new(self.journal.left(), Arc::default());
        let Salvaged { tree, marked } = match damage::salvage(run, &self.tree(), &gaps, &journal) {
            Ok(salvaged) => salvaged,
            Err(error) => {
                let is_essential =
                    |gap: &Gap| matches!(gap.keyspace, Keyspace::Control | Keyspace::Environment);
                let is_expected =
                    matches!(error, SalvageError::Essential(_)) && gaps.iter().any(is_essential);
                if !is_expected {
                    run.fail(Promise::StoreOpens, &error);
                }
                run.note(format_args!("the disk is wiped: {error}"));
                run.last_loss_ms.set(Some(run.now_ms()));
                *self = Disk::empty(run.draw(u64::MAX));
                return;
            }
        };

        run.note(format_args!("salvaged, with losses in {marked:?}"));
        self.history.get_mut().salvaged(&marked);
        let marked_ms = marked.into_iter().map(|shard| (shard, run.now_ms()));
        run.marked_ms.borrow_mut().extend(marked_ms);

        self.journal = DiskJournal::new(Records::none(self.header), Arc::default());
        self.first_tree = tree;
        self.store = None;
        self.damage = Arc::default();
        self.resumable = None;
    }

    pub(crate) fn set_space(&self, space: Space) {
        if let Some(store) = &self.store {
            store.tree().set_space(space);
        }
    }

    fn tree(&self) -> Image {
        self.store
            .as_ref()
            .map_or_else(|| self.first_tree.clone(), |store| store.tree().image())
    }
}
