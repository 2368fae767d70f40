//! Snapshots stay consistent whatever happens between loading the memtables and viewing the tree.

use crate::recorded::RecordedFile;
use std::sync::{Arc, Mutex, OnceLock};
use troupe_base::ids::Partition;
use troupe_causality::Timeline;
use troupe_store::journal::JournalHeader;
use troupe_store::journalled::{Durability, JournalledStore};
use troupe_store::rows::RowChange;
use troupe_store::tree::{SpaceNeed, Tree};
use troupe_store::{BACKUP_SEQUENCE_NUMBERS, CommitError, Epoch, Store, StoreError, Write};
use troupe_test_fakes::model::{Model, commit};
use troupe_test_fakes::store::{MemorySnapshot, MemoryTree};

type Meanwhile = Box<dyn FnOnce(&Interrupted) + Send>;
type Interrupted = JournalledStore<InterruptedTree, RecordedFile>;

/// A tree that runs a callback before its next view, and reads around each transaction.
struct InterruptedTree {
    tree: MemoryTree,
    store: Arc<OnceLock<Arc<Interrupted>>>,
    meanwhile: Mutex<Option<Meanwhile>>,
    /// What a reader would put into its stamp, just before and just after each transaction.
    stamped: Mutex<Vec<u64>>,
}

impl InterruptedTree {
    fn read_and_stamp(&self) {
        if let Some(store) = self.store.get() {
            store.snapshot().unwrap();
            let commit_number = store.timelines().last_change().commit_number;
            self.stamped.lock().unwrap().push(commit_number);
        }
    }
}

impl Tree for InterruptedTree {
    type View<'t> = MemorySnapshot;

    fn view(&self) -> Result<MemorySnapshot, StoreError> {
        let meanwhile = self.meanwhile.lock().unwrap().take();
        if let (Some(meanwhile), Some(store)) = (meanwhile, self.store.get()) {
            meanwhile(store);
        }
        self.tree.view()
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        self.read_and_stamp();
        self.tree.apply(rows)?;
        self.read_and_stamp();
        Ok(())
    }

    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        self.tree.reserve_space(need)
    }

    fn epoch(&self) -> Epoch {
        self.tree.epoch()
    }

    fn end_epoch(&self) {
        self.tree.end_epoch();
    }
}

fn interrupted_store() -> Arc<Interrupted> {
    let header = JournalHeader {
        environment: 7,
        capacity: 64 << 10,
    };
    let place = Arc::new(OnceLock::new());
    let tree = InterruptedTree {
        tree: MemoryTree::new(Epoch(1)),
        store: Arc::clone(&place),
        meanwhile: Mutex::new(None),
        stamped: Mutex::default(),
    };
    let store = Arc::new(
        JournalledStore::recover(tree, RecordedFile::new(header), header, Durability::Strict)
            .unwrap(),
    );
    place.set(Arc::clone(&store)).ok().unwrap();
    store
}

#[test]
fn a_stamp_covers_a_group_that_bypasses_the_journal_as_soon_as_a_reader_sees_it() {
    let store = interrupted_store();
    store.timelines().begin(Timeline::new(7));
    let large = Model::default().put("p", "s", Some(&vec![1; 40 << 10]));
    commit(&*store, &[large]);
    assert_eq!(*store.tree().stamped.lock().unwrap(), [0, 1]);
}

/// Commits `before` and checkpoints `rows_before` of its rows. Then takes a snapshot that is
/// interrupted by a commit of `after` and by `steps_meanwhile` checkpoint steps. The snapshot must
/// contain all of `after` or none of it.
fn check(rows_before: usize, steps_meanwhile: usize) {
    let store = interrupted_store();
    let mut model = Model::default();
    let mut group = |value: &[u8]| -> Vec<Write> {
        ["a", "b", "c", "d"]
            .map(|name| model.put("p", name, Some(value)))
            .to_vec()
    };
    let before = group(b"before");
    let after = group(b"after");
    commit(&*store, &before);
    for _ in 0..rows_before {
        store.checkpoint_step(1).unwrap();
    }
    let meanwhile = move |store: &Interrupted| {
        commit(store, &after);
        for _ in 0..steps_meanwhile {
            store.checkpoint_step(1).unwrap();
        }
    };
    *store.tree().meanwhile.lock().unwrap() = Some(Box::new(meanwhile));
    let snapshot = store.snapshot().unwrap();
    let scanned =
        troupe_test_fakes::model::items(&snapshot, "p", &troupe_store::range::KeyRange::all());
    let values: Vec<_> = scanned
        .iter()
        .map(|(_, item)| item.values()[0].bytes().unwrap())
        .collect();
    let is_whole = values == vec![&b"before"[..]; 4] || values == vec![&b"after"[..]; 4];
    assert!(
        is_whole,
        "{rows_before} rows before, {steps_meanwhile} steps: {values:?}"
    );
}

#[test]
fn an_idle_store_makes_the_confirmation_of_its_last_record_durable() {
    let header = JournalHeader {
        environment: 7,
        capacity: 64 << 10,
    };
    for durability in [Durability::Strict, Durability::Relaxed] {
        let file = RecordedFile::new(header);
        let tree = MemoryTree::new(Epoch(1));
        let store = JournalledStore::recover(tree, file.clone(), header, durability).unwrap();
        commit(&store, &[Model::default().put("p", "s", Some(b"v"))]);
        assert_eq!(
            file.synced_confirmation().sequence,
            0,
            "no commit waits for it"
        );
        std::thread::scope(|scope| {
            scope.spawn(|| store.run_syncs().unwrap());
            while file.synced_confirmation() != store.last_commit() {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            store.stop_background();
        });
    }
}

#[test]
fn a_relaxed_journal_is_synced_in_the_background() {
    let header = JournalHeader {
        environment: 7,
        capacity: 64 << 10,
    };
    let file = RecordedFile::new(header);
    let store = JournalledStore::recover(
        MemoryTree::new(Epoch(1)),
        file.clone(),
        header,
        Durability::Relaxed,
    )
    .unwrap();
    let is_synced = || file.state().1.is_empty();
    commit(&store, &[Model::default().put("p", "s", Some(b"v"))]);
    assert!(!is_synced(), "a commit waits for no sync");
    std::thread::scope(|scope| {
        scope.spawn(|| store.run_syncs().unwrap());
        while !is_synced() {
            std::thread::yield_now();
        }
        store.stop_background();
    });
}

/// A power cut once took the note and left the backup, which the cluster then refused for good as
/// that of a copy.
#[test]
fn a_relaxed_journal_syncs_the_note_of_a_backup_before_the_commit_returns() {
    let header = JournalHeader {
        environment: 7,
        capacity: 64 << 10,
    };
    let file = RecordedFile::new(header);
    let store = JournalledStore::recover(
        MemoryTree::new(Epoch(1)),
        file.clone(),
        header,
        Durability::Relaxed,
    )
    .unwrap();
    let mut model = Model::default();
    for time in [b"1", b"2"] {
        let mut note = model.put("runs", "run", Some(time));
        let Write::PutItem { partition, .. } = &mut note else {
            panic!("it is an item")
        };
        *partition = Partition::new(BACKUP_SEQUENCE_NUMBERS, partition.key.clone());
        commit(&store, &[note]);
        assert!(file.state().1.is_empty());
    }
}

#[test]
fn no_row_of_a_relaxed_journal_reaches_the_tree_before_its_record_is_synced() {
    let header = JournalHeader {
        environment: 7,
        capacity: 64 << 10,
    };
    let file = RecordedFile::new(header);
    let store = JournalledStore::recover(
        MemoryTree::new(Epoch(1)),
        file.clone(),
        header,
        Durability::Relaxed,
    )
    .unwrap();
    commit(&store, &[Model::default().put("p", "s", Some(b"v"))]);
    store.checkpoint_step(1).unwrap();
    assert!(file.state().1.is_empty());
}

#[test]
fn snapshots_during_checkpoints_see_no_stale_row_and_miss_none() {
    for rows_before in 0..8 {
        for steps_meanwhile in 0..17 {
            check(rows_before, steps_meanwhile);
        }
    }
}
