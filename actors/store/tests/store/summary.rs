//! Tests of the stored summary of digests and totals, which is loaded at startup, or recomputed if
//! it is missing.

use std::ops::Bound;
use troupe_base::ids::ShardIndex;
use troupe_store::Store;
use troupe_store::journalled::NodeStore;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;
use troupe_test_fakes::model::{Model, commit, open_journalled};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn keys(store: &NodeStore, keyspace: Keyspace, prefix: &[u8]) -> Vec<Vec<u8>> {
    let view = store.tree().view().unwrap();
    let rows = view
        .range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)
        .unwrap();
    rows.map(|row| row.unwrap().0.to_vec())
        .filter(|key| key.starts_with(prefix))
        .collect()
}

fn remove(store: &NodeStore, keyspace: Keyspace, key: &[u8]) {
    let removal = RowChange {
        keyspace,
        key,
        value: None,
    };
    store.tree().apply(&mut std::iter::once(removal)).unwrap();
}

/// A store with an interrupted checkpoint. One partition has only tombstones.
fn journalled(dir: &std::path::Path) -> (NodeStore, Model) {
    let store = open_journalled(dir, 1);
    let mut model = Model::default();
    for name in ["p", "q", "r"] {
        commit(
            &store,
            &NAMES.map(|sort_key| model.put(name, sort_key, (name != "q").then_some(b"value"))),
        );
        store.checkpoint().unwrap();
    }
    commit(
        &store,
        &[
            model.put("p", "b", None),
            model.put("q", "b", Some(b"value")),
        ],
    );
    store.checkpoint_step(1).unwrap();
    (store, model)
}

#[test]
fn the_summary_matches_the_items_however_the_store_was_left() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut model) = journalled(dir.path());
    drop(store);
    for round in 0..6_u8 {
        let store = open_journalled(dir.path(), 1);
        model.check(&store);
        // Large enough to bypass the journal.
        let value = vec![round; if round == 3 { 300_000 } else { 10 }];
        commit(
            &store,
            &[model.put("r", "a", Some(&value)), model.put("s", "a", None)],
        );
        for _ in 0..round {
            store.checkpoint_step(1).unwrap();
        }
        if round % 2 == 0 {
            store.close_clean().unwrap();
        }
    }
}

/// If the start counted the partitions, it would find none.
#[test]
fn a_start_takes_digests_and_totals_from_the_summary_and_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = journalled(dir.path());
    let summary = |store: &NodeStore| {
        (
            ShardIndex::all()
                .map(|shard| store.digests().shard(shard))
                .collect::<Vec<_>>(),
            store.digests().buckets().all(),
        )
    };
    let before = summary(&store);
    for keyspace in [Keyspace::Items, Keyspace::Names, Keyspace::Partitions] {
        keys(&store, keyspace, b"")
            .iter()
            .for_each(|key| remove(&store, keyspace, key));
    }
    drop(store);
    assert!(summary(&open_journalled(dir.path(), 1)) == before);
}

#[test]
fn a_missing_summary_is_counted_anew_and_stored() {
    let kinds: [&[&[u8]]; 3] = [&[b"segments"], &[b"totals"], &[b"segments", b"totals"]];
    for prefixes in kinds {
        let dir = tempfile::tempdir().unwrap();
        let (store, model) = journalled(dir.path());
        let totals = store.digests().buckets().all();
        let rows: Vec<_> = prefixes
            .iter()
            .flat_map(|at| keys(&store, Keyspace::Environment, at))
            .collect();
        assert_eq!(rows.len(), 3 * prefixes.len());
        rows.iter()
            .for_each(|key| remove(&store, Keyspace::Environment, key));
        drop(store);
        let store = open_journalled(dir.path(), 1);
        model.check(&store);
        assert_eq!(store.digests().buckets().all(), totals);
        assert!(!keys(&store, Keyspace::Environment, b"segments").is_empty());
    }
}
