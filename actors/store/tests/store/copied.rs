//! Backups of running stores.

use std::ops::ControlFlow;
use std::path::Path;
use troupe_store::journalled::{Durability, NodeStore, StoreOptions};
use troupe_store::lmdb::{CopyError, OpenError};
use troupe_store::{Epoch, Store};
use troupe_test_fakes::model::{Model, commit};

fn open(home: &Path, epoch: u64) -> Result<NodeStore, OpenError> {
    let options = StoreOptions {
        map_size: 128 << 20,
        durability: Durability::Relaxed,
        journal_bytes_max: 4 << 20,
        fresh_epoch: Epoch(epoch),
        may_resume_epoch: true,
    };
    NodeStore::open_in(home, &options)
}

/// Writes enough for a copy to need several transactions.
fn fill(store: &NodeStore) -> Model {
    let mut model = Model::default();
    for n in 0..120 {
        commit(
            store,
            &[model.put(&format!("p{}", n % 3), &format!("{n}"), Some(&[n; 100_000]))],
        );
    }
    model
}

#[test]
fn a_copy_is_consistent_despite_concurrent_commits_and_checkpoints() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("node");
    let copy = dir.path().join("copy");
    let store = &open(&home, 1).unwrap();
    let before = fill(store);
    store.checkpoint().unwrap();
    // Some of it is in the journal only.
    let mut before = before;
    commit(
        store,
        &[
            before.put("p0", "0", None),
            before.put("p9", "new", Some(b"v")),
        ],
    );

    let mut now = before.clone();
    let mut steps = 0;
    let mut on_progress = |_| {
        steps += 1;
        commit(
            store,
            &[
                now.put("p0", "3", None),
                now.put("late", &steps.to_string(), Some(b"late")),
            ],
        );
        store.checkpoint().unwrap();
        ControlFlow::Continue(())
    };
    store.copy_to(&copy, &mut on_progress).unwrap();
    assert!(steps > 0);
    now.check(store);

    let copied = open(&copy, 2).unwrap();
    before.check(&copied);
    assert_eq!(
        copied.epoch(),
        Epoch(2),
        "it may lack what its epoch minted since"
    );
    assert_ne!(copied.environment_number(), store.environment_number());
    // The copy works as a normal store.
    commit(&copied, &[before.put("p0", "0", Some(b"again"))]);
    copied.close_clean().unwrap();
    drop(copied);
    before.check(&open(&copy, 3).unwrap());
}

#[test]
fn a_copy_that_was_cut_short_is_never_taken_for_a_store() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir.path().join("one"), 1).unwrap();
    fill(&store);
    let copy = dir.path().join("half");
    let cut_short = store.copy_to(&copy, &mut |_| ControlFlow::Break(()));
    assert!(
        matches!(cut_short, Err(CopyError::Cancelled)),
        "{cut_short:?}"
    );
    let refused = open(&copy, 2).unwrap_err();
    assert!(matches!(refused, OpenError::Unfinished { .. }), "{refused}");

    // The copy ended before it created the folder of the files.
    std::fs::remove_dir_all(copy.join("store/db")).unwrap();
    let refused = open(&copy, 2).unwrap_err();
    assert!(matches!(refused, OpenError::Lost { .. }), "{refused}");
}
