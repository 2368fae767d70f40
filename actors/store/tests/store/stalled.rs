//! Tests of a store whose tree fails. If another process fills the disk, acknowledged rows wait in
//! the journal and no writer blocks forever. An LMDB transaction that reports an error may still
//! have been applied.

use crate::recorded::RecordedFile;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_store::journal::JournalHeader;
use troupe_store::journalled::{Durability, JournalledStore};
use troupe_store::rows::RowChange;
use troupe_store::tree::{SpaceNeed, Tree};
use troupe_store::{CommitError, Epoch, FailureCause, Snapshot, Store, StoreError, Write};
use troupe_test_fakes::model::{Model, commit, key};
use troupe_test_fakes::store::{MemorySnapshot, MemoryTree};

const HEADER: JournalHeader = JournalHeader {
    environment: 7,
    capacity: 32 << 10,
};

struct TroubledTree {
    tree: MemoryTree,
    is_full: AtomicBool,
    /// The next transaction fails once it is on the disk.
    fails_late: AtomicBool,
}

impl Tree for TroubledTree {
    type View<'t> = MemorySnapshot;

    fn view(&self) -> Result<MemorySnapshot, StoreError> {
        self.tree.view()
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        if self.is_full.load(Ordering::Acquire) {
            return Err(CommitError::DiskFull);
        }
        self.tree.apply(rows)?;
        match self.fails_late.swap(false, Ordering::AcqRel) {
            true => Err(FailureCause::Io(std::io::Error::other("the disk is broken")).into()),
            false => Ok(()),
        }
    }

    fn reserve_space(&self, _: SpaceNeed) -> Result<(), CommitError> {
        if self.is_full.load(Ordering::Acquire) {
            Err(CommitError::DiskFull)
        } else {
            Ok(())
        }
    }

    fn epoch(&self) -> Epoch {
        self.tree.epoch()
    }

    fn end_epoch(&self) {
        self.tree.end_epoch();
    }
}

fn store() -> JournalledStore<TroubledTree, RecordedFile> {
    open(MemoryTree::new(Epoch(1)), RecordedFile::new(HEADER))
}

fn open(tree: MemoryTree, file: RecordedFile) -> JournalledStore<TroubledTree, RecordedFile> {
    let tree = TroubledTree {
        tree,
        is_full: AtomicBool::new(false),
        fails_late: AtomicBool::new(false),
    };
    JournalledStore::recover(tree, file, HEADER, Durability::Strict).unwrap()
}

/// Deletes items, one group each, until a group is refused.
fn delete_until_refused(store: &impl Store, model: &mut Model) -> CommitError {
    for n in 0..1000 {
        let before = model.clone();
        let write: Write = model.put("p", &format!("{}", n % 10), None);
        if let Err(refused) = store.commit(&mut std::iter::once(&write)) {
            *model = before;
            return refused;
        }
    }
    panic!("the journal never was full")
}

#[test]
fn what_was_acknowledged_waits_in_the_journal_for_a_tree_that_is_full() {
    let store = store();
    let mut model = Model::default();
    let put = |model: &mut Model, n: usize| model.put("p", &n.to_string(), Some(b"v"));
    (0..10).for_each(|n| commit(&store, &[put(&mut model, n)]));
    store.tree().is_full.store(true, Ordering::Release);
    assert_eq!(store.checkpoint(), Err(CommitError::DiskFull));
    model.check(&store);
    let grows = put(&mut model.clone(), 11);
    assert_eq!(
        store.commit(&mut std::iter::once(&grows)),
        Err(CommitError::DiskFull)
    );
    // Deletions succeed until the journal is full.
    assert_eq!(
        delete_until_refused(&store, &mut model),
        CommitError::DiskFull
    );
    model.check(&store);
    store.tree().is_full.store(false, Ordering::Release);
    commit(&store, &[put(&mut model, 12)]);
    store.checkpoint().unwrap();
    model.check(&store);
}

#[test]
fn a_writer_that_waits_for_journal_space_fails_when_the_tree_is_full() {
    let store = store();
    let mut model = Model::default();
    let wait_for_a_checkpoint = |lag_groups| {
        while store.journal_stats().lag_groups >= lag_groups {
            std::thread::yield_now();
        }
        store.checkpoint().unwrap();
    };
    std::thread::scope(|scope| {
        let checkpoints = scope.spawn(|| store.run_checkpoints());
        // More than a quarter of the journal triggers a checkpoint, which proves that the thread
        // runs.
        (0..20).for_each(|n| commit(&store, &[model.put("p", &n.to_string(), Some(b"v"))]));
        wait_for_a_checkpoint(20);
        store.tree().is_full.store(true, Ordering::Release);
        assert_eq!(
            delete_until_refused(&store, &mut model),
            CommitError::DiskFull
        );
        let lag_groups = store.journal_stats().lag_groups;
        store.tree().is_full.store(false, Ordering::Release);
        wait_for_a_checkpoint(lag_groups);
        commit(&store, &[model.put("p", "after", Some(b"v"))]);
        store.stop_background();
        checkpoints.join().unwrap().unwrap();
    });
    model.check(&store);
}

#[test]
fn a_tree_that_failed_takes_nothing_more_before_the_next_start() {
    let file = RecordedFile::new(HEADER);
    let store = open(MemoryTree::new(Epoch(1)), file.clone());
    let mut model = Model::default();
    (0..5).for_each(|n| commit(&store, &[model.put("p", &n.to_string(), Some(b"v"))]));
    store.tree().fails_late.store(true, Ordering::Release);
    // Items come first, then the partition's row.
    let failed = store.checkpoint_step(6);
    assert!(matches!(failed, Err(CommitError::Broken(_))), "{failed:?}");
    // Until the process ends, a writer may still trigger a checkpoint.
    assert_eq!(store.checkpoint(), failed.clone().map(|_| ()));
    let refused = store.commit(&mut std::iter::once(&model.clone().put(
        "p",
        "5",
        Some(b"v"),
    )));
    assert_eq!(refused, failed.map(|_| ()));
    let store = open(
        MemoryTree::from_image(store.tree().tree.image(), Epoch(2)),
        file,
    );
    model.check(&store);
    let shard = key("p", "0").partition.shard();
    assert_eq!(
        store.snapshot().unwrap().shard_meta(shard),
        Ok(None),
        "nothing was lost of it"
    );
}
