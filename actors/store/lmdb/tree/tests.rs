//! Opening an environment, and a process that is killed at each step of a compaction.

use super::*;
use crate::journalled::{Durability, JournalOptions, NodeStore};
use crate::range::KeyRange;
use crate::{SerialNumber, Snapshot, Store, Write};
use std::ops::ControlFlow;
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey, WriterId};
use troupe_causality::{Context, Dot, Item, Value};

fn open(dir: &Path, epoch: u64) -> NodeStore {
    let options = LmdbOptions {
        map_size: 64 << 20,
        fresh_epoch: Epoch(epoch),
    };
    NodeStore::open(
        dir,
        &options,
        JournalOptions {
            bytes_max: 256 << 10,
            durability: Durability::Commit,
        },
    )
    .unwrap()
}

fn partition() -> Partition {
    Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap())
}

fn put(store: &NodeStore, name: &str) {
    let old = Item::empty();
    let mut new = Item::empty();
    new.write(
        Dot {
            writer: WriterId(1),
            time: 1,
        },
        &Context::empty(),
        Value::Bytes(vec![7; 2000].into()),
    );
    let write = Write::put_item(
        partition(),
        SortKey::new(name).unwrap(),
        SerialNumber(1),
        &old,
        &new,
    );
    store.commit(&mut std::iter::once(&write)).unwrap();
}

fn names(store: &NodeStore) -> Vec<String> {
    let snapshot = store.snapshot().unwrap();
    let mut names = Vec::new();
    let scanned = snapshot.scan_items(partition().hash, &KeyRange::all(), &mut |name, _| {
        names.push(name.to_owned());
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    names
}

#[test]
fn a_store_knows_the_bytes_of_its_outcomes_from_its_start() {
    use crate::outcomes::{Outcomes, TransactionId};
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    (0..20).for_each(|name| put(&store, &name.to_string()));
    let recorded = vec![(
        TransactionId {
            time_ms: 1,
            hash: [1; 16],
        },
        vec![7; 100_000].into(),
    )];
    let added = Outcomes {
        recorded,
        ..Outcomes::default()
    };
    let write = Write::Outcomes {
        shard: partition().shard(),
        added,
        purged: Vec::new(),
        grows: true,
    };
    store.commit(&mut std::iter::once(&write)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let store = open(dir.path(), 2);
    assert!(
        (100_000..130_000).contains(&store.outcome_bytes()),
        "{}",
        store.outcome_bytes()
    );
}

/// Compacts a store, installs the new file up to the step `last`, and opens what a kill at that
/// point leaves.
fn check(last: Option<InstallStep>) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    ["a", "b"].iter().for_each(|name| put(&store, name));
    store.checkpoint().unwrap();
    while !store.tree().compact_step().unwrap().is_complete {}
    put(&store, "c");
    if let Some(last) = last {
        store.checkpoint().unwrap();
        store.tree().mark_clean().unwrap();
        store
            .tree()
            .compactor()
            .install(store.tree().nonce, last)
            .unwrap();
    }
    drop(store);

    let store = open(dir.path(), 2);
    assert_eq!(
        store.epoch(),
        Epoch(2),
        "{last:?}: the close is not proven to be clean"
    );
    assert_eq!(names(&store), ["a", "b", "c"], "{last:?}");
    assert!(!dir.path().join("compact").exists(), "{last:?}");
    put(&store, "d");
    store.close_clean().unwrap();
    drop(store);
    let store = open(dir.path(), 3);
    assert_eq!(
        (store.epoch(), names(&store).len()),
        (Epoch(2), 4),
        "{last:?}"
    );
}

#[test]
fn a_store_that_is_killed_at_any_step_of_a_compaction_opens_with_all_that_it_held() {
    check(None);
    for last in [
        InstallStep::Marked,
        InstallStep::Closed,
        InstallStep::Renamed,
        InstallStep::CleanedUp,
    ] {
        check(Some(last));
    }
}

fn options() -> LmdbOptions {
    LmdbOptions {
        map_size: 8 << 20,
        fresh_epoch: Epoch(1),
    }
}

/// LMDB does not write the pages that a transaction allocates and frees again. After a crash
/// between such a commit and the extension of the file, the store was refused as cut short.
#[test]
fn a_file_that_lacks_only_free_pages_opens() {
    // The longer list of free pages has pages of its own.
    for rows in [200_u32, 3000] {
        let dir = tempfile::tempdir().unwrap();
        let tree = LmdbTree::open(dir.path(), &options()).unwrap();
        let write = |added: u32, removed: u32| {
            let table = tree.tables.of(Keyspace::Items);
            let mut txn = tree.env.write_txn().unwrap();
            (0..added).for_each(|key| table.put(&mut txn, &key.to_be_bytes(), &[7; 900]).unwrap());
            (0..removed)
                .rev()
                .for_each(|key| assert!(table.delete(&mut txn, &key.to_be_bytes()).unwrap()));
            txn.commit().unwrap();
        };
        // LMDB takes the pages for its list from those that earlier transactions freed.
        (0..3).for_each(|_| write(1, 0));
        write(rows, rows);
        let stated = PageUse::of(&tree.env).file_bytes;
        let length = || fs::metadata(dir.path().join("data.mdb")).unwrap().len();
        drop(tree);
        assert!(length() < stated, "{rows}: LMDB wrote its last page");
        LmdbTree::open(dir.path(), &options()).unwrap();
        assert!(length() >= stated);
    }
}

#[test]
fn a_new_file_whose_root_pages_are_torn_is_created_again() {
    for bytes in [512, 4096, 8192] {
        let dir = tempfile::tempdir().unwrap();
        let tear = || fs::write(dir.path().join("data.mdb"), vec![0; bytes]).unwrap();
        tear();
        LmdbTree::open(dir.path(), &options()).unwrap();
        tear();
        let used = LmdbTree::open(dir.path(), &options());
        assert!(matches!(used, Err(OpenError::Lost { .. })), "{used:?}");
    }
}

#[test]
fn a_file_that_lacks_a_used_page_is_refused_although_its_free_pages_can_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let tree = LmdbTree::open(dir.path(), &options()).unwrap();
    for bytes in [1, 1, 1, 1, 1, 1, 1 << 20] {
        let row = RowChange {
            keyspace: Keyspace::Items,
            key: b"key",
            value: Some(&vec![7; bytes]),
        };
        let mut txn = tree.env.write_txn().unwrap();
        tree.tables.apply(&mut txn, &row).unwrap();
        txn.commit().unwrap();
    }
    let stated = PageUse::of(&tree.env).file_bytes;
    drop(tree);
    fs::File::options()
        .write(true)
        .open(dir.path().join("data.mdb"))
        .unwrap()
        .set_len(stated - 1)
        .unwrap();
    let short = LmdbTree::open(dir.path(), &options());
    assert!(matches!(short, Err(OpenError::Lost { .. })), "{short:?}");
}

/// Creates a store, overwrites one of its own metadata rows, and opens it again. A refusal must not
/// change the file.
fn reopen_with(key: &[u8], row: &[u8]) -> Result<LmdbTree, OpenError> {
    let dir = tempfile::tempdir().unwrap();
    let store = LmdbTree::open(dir.path(), &options()).unwrap();
    let mut txn = store.env.write_txn().unwrap();
    store
        .tables
        .of(Keyspace::Environment)
        .put(&mut txn, key, row)
        .unwrap();
    txn.commit().unwrap();
    drop(store);
    let file = || fs::read(dir.path().join("data.mdb")).unwrap();
    let before = file();
    LmdbTree::open(dir.path(), &options())
        .inspect_err(|_| assert!(file() == before, "the file changed"))
}

#[test]
fn a_newer_format_is_refused_and_left_alone() {
    let newer = environment::encode_format(SUPPORTED.next().newest);
    let error = reopen_with(environment::FORMAT_KEY, &newer).unwrap_err();
    assert!(matches!(error, OpenError::NewerFormat { .. }), "{error}");
    assert!(
        error
            .to_string()
            .contains(&format!("has format version {}", SUPPORTED.next().newest)),
        "{error}"
    );
}

/// The older program must refuse the store before it reads the journal, whose records it may take
/// for a torn end.
#[test]
fn a_raised_store_and_its_copy_are_refused_without_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    let next = SUPPORTED.next().newest;
    for version in [next, SUPPORTED.oldest] {
        store
            .commit(&mut [Write::RaiseFormat(version)].iter())
            .unwrap();
    }
    crate::lmdb::copy_rows(&store.snapshot().unwrap(), copy.path(), &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap();
    drop(store);
    for dir in [dir, copy] {
        let error = LmdbTree::open(dir.path(), &options()).unwrap_err();
        assert!(
            matches!(error, OpenError::NewerFormat { found, .. } if found == next),
            "{error}"
        );
    }
}

#[test]
fn a_row_that_no_version_writes_is_refused() {
    for row in [&b"x"[..], &[0; 4], &[0, 0, 0, FormatVersion::FIRST.0 - 1]] {
        let error = reopen_with(environment::FORMAT_KEY, row).unwrap_err();
        assert!(
            matches!(error, OpenError::Corrupt { row: "format", .. }),
            "{error}"
        );
    }
}

#[test]
fn a_clean_mark_without_its_witness_proves_nothing() {
    let mark = environment::encode_u64(1);
    let store = reopen_with(environment::CLEAN_KEY, &mark).unwrap();
    assert_eq!(store.epoch, Epoch(1));
    let txn = store.env.read_txn().unwrap();
    assert_eq!(
        store
            .tables
            .of(Keyspace::Environment)
            .get(&txn, environment::CLEAN_KEY)
            .unwrap(),
        None
    );
}
