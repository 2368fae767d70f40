//! Opening an environment, and a process that is killed at each step of a compaction.

use super::*;
use crate::journalled::{Durability, JournalOptions, NodeStore};
use crate::range::KeyRange;
use crate::rows::RowView;
use crate::{SequenceNumber, Snapshot, Store, Write};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use troupe_base::format::SUPPORTED;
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
            durability: Durability::Strict,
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
        SequenceNumber(1),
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
fn a_store_knows_the_bytes_of_its_idempotency_records_from_its_start() {
    use crate::idempotency::{IdempotencyRecords, TransactionId};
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
    let added = IdempotencyRecords {
        recorded,
        ..IdempotencyRecords::default()
    };
    let write = Write::IdempotencyRecords {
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
        (100_000..130_000).contains(&store.idempotency_bytes()),
        "{}",
        store.idempotency_bytes()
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
        InstallStep::Committed,
        InstallStep::Finished,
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

/// LMDB does not write the pages that a transaction allocates and frees again, and a crash may come
/// before the file is extended to include them.
#[test]
fn a_file_that_lacks_only_free_pages_opens() {
    // The longer list of free pages has overflow pages.
    for rows in [200_u32, 3000] {
        let dir = tempfile::tempdir().unwrap();
        let tree = LmdbTree::open(dir.path(), &options()).unwrap();
        let keys: Vec<_> = (0..rows).map(u32::to_be_bytes).collect();
        let change = |key, value| RowChange {
            keyspace: Keyspace::Control,
            key,
            value,
        };
        // LMDB takes the pages for its list from those that earlier transactions freed.
        (0..3).for_each(|_| tree.write(&[change(b"a", Some(b"b"))]).unwrap());
        let added = keys.iter().map(|key| change(key, Some(&[7; 900])));
        let removed = keys.iter().rev().map(|key| change(key, None));
        tree.write(&added.chain(removed).collect::<Vec<_>>())
            .unwrap();

        let stated = tree.stats().file_bytes;
        let page_bytes = tree.cache.page_bytes() as u64;
        drop(tree);
        truncate(dir.path(), stated - page_bytes);
        LmdbTree::open(dir.path(), &options()).unwrap();
        assert!(fs::metadata(dir.path().join("data.mdb")).unwrap().len() >= stated);
    }
}

fn truncate(dir: &Path, bytes: u64) {
    let file = fs::File::options().write(true).open(dir.join("data.mdb"));
    file.unwrap().set_len(bytes).unwrap();
}

#[test]
fn a_creation_that_was_killed_is_repeated_or_finished() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join(NEW_FOLDER)).unwrap();
    fs::write(dir.path().join(NEW_FOLDER).join("data.mdb"), [0; 512]).unwrap();
    drop(LmdbTree::open(dir.path(), &options()).unwrap());

    // The kill has come between the moves of the two files.
    fs::create_dir(dir.path().join("next")).unwrap();
    fs::rename(
        dir.path().join("data.mdb"),
        dir.path().join("next/data.mdb"),
    )
    .unwrap();
    LmdbTree::open(dir.path(), &options()).unwrap();
}

#[test]
fn a_file_that_lacks_a_used_page_is_damaged_although_its_free_list_can_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let tree = LmdbTree::open(dir.path(), &options()).unwrap();
    for bytes in [1, 1, 1, 1, 1, 1, 1 << 20] {
        let row = RowChange {
            keyspace: Keyspace::Items,
            key: b"key",
            value: Some(&vec![7; bytes]),
        };
        tree.write(&[row]).unwrap();
    }
    let stated = tree.stats().file_bytes;
    drop(tree);
    truncate(dir.path(), stated - 1);
    let short = LmdbTree::open(dir.path(), &options());
    assert!(matches!(short, Err(OpenError::Damaged { .. })), "{short:?}");
}

/// Creates a store, and overwrites one of its own metadata rows.
fn store_with(key: &[u8], row: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = LmdbTree::open(dir.path(), &options()).unwrap();
    store.write(&[environment_row(key, Some(row))]).unwrap();
    dir
}

/// Opens a store. A refusal must not change any file.
fn reopen(dir: &Path) -> Result<LmdbTree, OpenError> {
    let files = || {
        let paths = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let paths = paths.filter(|path| !path.ends_with("reserve"));
        BTreeMap::from_iter(paths.map(|path| (path.clone(), fs::read(path).unwrap())))
    };
    let before = files();
    LmdbTree::open(dir, &options()).inspect_err(|_| assert!(files() == before, "a file changed"))
}

fn reopen_with(key: &[u8], row: &[u8]) -> Result<LmdbTree, OpenError> {
    reopen(store_with(key, row).path())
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
fn a_store_from_before_the_first_release_is_refused_as_old_and_not_as_damaged() {
    let dir = store_with(FORMAT_KEY, &[0, 0, 0, migration::WITHOUT_CHECKSUMS.0 - 1]);
    fs::remove_file(dir.path().join("data.sums")).unwrap();
    let files = || {
        let paths = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let mut files: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
        files.sort();
        files
    };
    let before = files();

    let error = reopen(dir.path()).unwrap_err();
    assert!(
        matches!(error, OpenError::UnreleasedFormat { .. }),
        "{error}"
    );
    assert!(files() == before);
}

#[test]
fn a_format_that_no_finished_store_has_is_refused() {
    for row in [&b"x"[..], &[0; 4]] {
        let error = reopen_with(FORMAT_KEY, row).unwrap_err();
        assert!(matches!(error, OpenError::Unfinished { .. }), "{error}");
    }
}

#[test]
fn a_clean_mark_without_its_shutdown_marker_proves_nothing() {
    let mark = environment::encode_u64(1);
    let store = reopen_with(CLEAN_KEY, &mark).unwrap();
    assert_eq!(store.epoch, Epoch(1));
    assert_eq!(
        store.snapshot().row(Keyspace::Environment, CLEAN_KEY),
        Ok(None)
    );
}
