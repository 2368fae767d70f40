//! Compaction of the data file.

use std::fs;
use troupe_store::{Epoch, Store};
use troupe_test_fakes::model::{Model, commit, open_journalled};

#[test]
fn a_compacted_store_holds_what_it_held_in_a_shorter_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data.mdb");
    let length = || fs::metadata(&path).unwrap().len();
    let mut model = Model::default();
    let store = open_journalled(dir.path(), 1);
    for n in 0..300 {
        commit(
            &store,
            &[model.put("p", &format!("{n:03}"), Some(&[1; 100_000]))],
        );
    }
    let deleted: Vec<_> = (0..170)
        .map(|n| model.put("p", &format!("{n:03}"), None))
        .collect();
    commit(&store, &deleted);
    store.checkpoint().unwrap();
    let before = length();

    // Between the steps, both copied and not yet copied rows change.
    let mut steps = 0;
    while !store.tree().compact_step().unwrap().is_complete {
        steps += 1;
        let writes = [
            model.put("p", "000", Some(b"again")),
            model.put("p", "299", None),
            model.put("q", &steps.to_string(), Some(&[2; 10_000])),
        ];
        commit(&store, &writes);
        store.checkpoint().unwrap();
    }
    assert!(steps > 0);
    commit(
        &store,
        &[
            model.put("p", "299", Some(b"after the last step")),
            model.remove("p", "001"),
        ],
    );
    model.check(&store);
    store.close_clean().unwrap();
    drop(store);

    assert!(length() < before * 2 / 3, "{} of {before}", length());
    let store = open_journalled(dir.path(), 2);
    assert_eq!(store.epoch(), Epoch(1), "nothing was lost");
    model.check(&store);
    assert!(!dir.path().join("compact").exists());
}

#[test]
fn no_file_holds_a_deleted_value_after_a_compaction() {
    for restart in [None, Some(Restart::Clean), Some(Restart::Crash)] {
        check_that_a_compaction_erases_a_deleted_value(restart);
    }
}

/// How the store is restarted between a deletion and the compaction.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Restart {
    Clean,
    Crash,
}

fn check_that_a_compaction_erases_a_deleted_value(restart: Option<Restart>) {
    const SECRET: &[u8] = b"to be forgotten";
    let dir = tempfile::tempdir().unwrap();
    let holds_secret = |name: &str| {
        let bytes = fs::read(dir.path().join(name)).unwrap();
        bytes.windows(SECRET.len()).any(|window| window == SECRET)
    };
    let mut model = Model::default();
    let mut store = open_journalled(dir.path(), 1);

    // A restart moves the journal's write position back to the start. This record keeps the secret
    // beyond everything that is written after the restart.
    commit(&store, &[model.put("p", "filler", Some(&[1; 50_000]))]);
    for value in [Some(SECRET), None] {
        commit(&store, &[model.put("p", "gone", value)]);
        store.checkpoint().unwrap();
    }
    assert!(holds_secret("data.mdb"));

    if let Some(restart) = restart {
        if restart == Restart::Clean {
            store.close_clean().unwrap();
        }
        drop(store);
        store = open_journalled(dir.path(), 2);
    }
    assert!(holds_secret("journal"), "restart: {restart:?}");

    while !store.tree().compact_step().unwrap().is_complete {}
    commit(&store, &[model.put("p", "kept", Some(b"1"))]);
    store.close_clean().unwrap();
    drop(store);
    for file in ["data.mdb", "journal"] {
        assert!(!holds_secret(file), "{file}, restart: {restart:?}");
    }

    // The erased journal still takes a write through a crash.
    let store = open_journalled(dir.path(), 3);
    commit(&store, &[model.put("p", "later", Some(b"2"))]);
    drop(store);
    model.check(&open_journalled(dir.path(), 4));
}

#[test]
fn a_compaction_is_discarded_without_a_clean_close() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    let store = open_journalled(dir.path(), 1);
    commit(&store, &[model.put("p", "a", Some(b"1"))]);
    assert!(store.tree().compact_step().unwrap().is_complete);
    commit(&store, &[model.put("p", "b", Some(b"2"))]);
    drop(store);
    let store = open_journalled(dir.path(), 2);
    assert!(!dir.path().join("compact").exists());
    model.check(&store);
}
