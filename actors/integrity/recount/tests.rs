//! Tests of partition recounts that read only a few rows in each step.

use super::{ITEM_BYTES_MIN, PartitionRecount, RecountReport, RecountStep};
use std::ops::Bound::Unbounded;
use troupe_store::Epoch;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;
use troupe_test_fakes::model::{Model, commit, partition};
use troupe_test_fakes::store::{MemoryStore, memory_store};

fn step(store: &MemoryStore, recount: &mut PartitionRecount, bytes_max: usize) -> RecountStep {
    recount.step(&store.snapshot().unwrap(), bytes_max).unwrap()
}

fn report(store: &MemoryStore) -> RecountReport {
    let mut recount = PartitionRecount::new(partition("p").hash);
    assert!(step(store, &mut recount, usize::MAX).is_done);
    recount.finish().unwrap()
}

/// A store with the items "a" and "b". The disk has changed the row of "b", or lost it.
fn store_after(fault: fn(&[u8]) -> Option<&[u8]>) -> MemoryStore {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    commit(
        &store,
        &["a", "b"].map(|name| model.put("p", name, Some(b"1"))),
    );
    store.checkpoint().unwrap();

    let view = store.tree().view().unwrap();
    let keyspace = Keyspace::Items;
    let mut rows = view.range(keyspace, (Unbounded, Unbounded), true).unwrap();
    let (key, row) = rows.next().unwrap().unwrap();
    let change = RowChange {
        keyspace,
        key,
        value: fault(row),
    };
    store.tree().apply(&mut std::iter::once(change)).unwrap();
    store
}

#[test]
fn a_recount_in_small_steps_matches_the_stored_state() {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    let names = ["a", "b", "c", "d", "e"];
    commit(
        &store,
        &names.map(|name| model.put("p", name, Some(&[1; 100]))),
    );
    let mut recount = PartitionRecount::new(partition("p").hash);
    let mut steps = 1;
    // Each item fills a step exactly.
    while !step(&store, &mut recount, ITEM_BYTES_MIN).is_done {
        steps += 1;
    }
    assert_eq!(steps, names.len() + 1);
    assert!(recount.is_consistent());
    let recount = recount.finish().unwrap();
    assert_eq!(recount.counted, recount.stored.state);
    assert!(recount.correction().is_none());
}

#[test]
fn a_write_between_two_steps_is_noticed() {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    commit(
        &store,
        &["a", "b"].map(|name| model.put("p", name, Some(b"1"))),
    );
    let mut recount = PartitionRecount::new(partition("p").hash);
    step(&store, &mut recount, 1);
    // The counters stay the same; only the digest changes.
    commit(&store, &[model.put("p", "a", Some(b"2"))]);
    while !step(&store, &mut recount, 1).is_done {}
    assert!(!recount.is_consistent());

    let mut gone = PartitionRecount::new(partition("nobody wrote to this").hash);
    assert!(step(&store, &mut gone, 1).is_done);
    assert_eq!(gone.finish(), None);
}

#[test]
fn a_lost_row_is_noticed_and_the_counters_are_corrected() {
    let store = store_after(|_| None);
    let found = report(&store);
    assert!(found.lacks_rows());

    commit(&store, &[found.correction().unwrap()]);
    assert_eq!(report(&store).stored.state, found.counted);
}

#[test]
fn a_damaged_row_fails_the_recount() {
    let store = store_after(|row| row.get(1..));
    let mut recount = PartitionRecount::new(partition("p").hash);
    assert!(
        recount
            .step(&store.snapshot().unwrap(), usize::MAX)
            .is_err()
    );
}

#[test]
fn a_wrong_digest_is_corrected_and_is_no_loss() {
    let mut wrong = report(&store_after(|row| row.get(..)));
    wrong.stored.state.digest ^= 1;
    assert!(!wrong.lacks_rows() && wrong.correction().is_some());
}
