//! Tests of the directory of a node's store: locking, foreign files, and file size.

use std::fs;
use troupe_store::lmdb::{LmdbTree, OpenError};
use troupe_test_fakes::model::{Model, commit, open_journalled as open, options};

#[test]
fn a_folder_that_is_open_cannot_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    let second = LmdbTree::open(dir.path(), &options(2));
    assert!(matches!(second, Err(OpenError::InUse { .. })), "{second:?}");
    drop(store);
    open(dir.path(), 3);
}

#[test]
fn a_file_that_is_no_store_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("data.mdb"), vec![b'x'; 40_000]).unwrap();
    let refused = LmdbTree::open(dir.path(), &options(1));
    assert!(
        matches!(refused, Err(OpenError::Unusable { .. })),
        "{refused:?}"
    );
}

#[test]
fn a_store_reports_its_size() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    let empty = store.stats().unwrap().tree;
    assert_eq!(
        (empty.map_bytes, empty.items, empty.partitions),
        (64 << 20, 0, 0)
    );
    let mut model = Model::default();
    let writes: Vec<_> = (0..100)
        .map(|n| model.put("p", &format!("{n}"), Some(&[1; 10_000])))
        .collect();
    commit(&store, &writes);
    store.checkpoint().unwrap();
    let full = store.stats().unwrap().tree;
    assert_eq!((full.items, full.partitions), (100, 1));
    assert!(full.used_bytes - empty.used_bytes >= 1_000_000 && full.used_bytes <= full.file_bytes);
    assert!(full.file_bytes < full.map_bytes);
}

#[test]
fn the_file_grows_ahead_so_that_few_transactions_extend_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    let mut model = Model::default();
    let mut lengths = std::collections::BTreeSet::new();
    for n in 0..500 {
        commit(&store, &[model.put("p", &format!("{n}"), Some(&[1; 3000]))]);
        store.checkpoint().unwrap();
        let length = fs::metadata(dir.path().join("data.mdb")).unwrap().len();
        assert!(length >= store.stats().unwrap().tree.file_bytes);
        lengths.insert(length);
    }
    assert!(lengths.len() < 10, "it grew {} times", lengths.len());
    model.check(&store);
    drop(store);
    model.check(&open(dir.path(), 2));
}
