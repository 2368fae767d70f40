//! Rows that the disk loses silently. No row checksum reveals them, but the store's summary does.

use std::ops::Bound;
use troupe_base::ids::{Partition, ShardIndex, WriterId};
use troupe_causality::Context;
use troupe_store::integrity::row_check::{CheckDepth, Repair, check, plan_repair};
use troupe_store::journalled::NodeStore;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::segments::SegmentSet;
use troupe_store::tree::Tree;
use troupe_store::{Epoch, ShardMeta, Snapshot, Store, StoreError, Write};
use troupe_test_kit::model::{Model, commit, key, open_journalled, partition};
use troupe_test_kit::store::{MemoryStore, memory_store};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn change(tree: &impl Tree, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) {
    tree.apply(&mut std::iter::once(RowChange {
        keyspace,
        key,
        value,
    }))
    .unwrap();
}

fn item_key(partition: &Partition, sort_key: &str) -> Vec<u8> {
    [&partition.hash.0[..], sort_key.as_bytes()].concat()
}

/// The key of a partition's row in the index.
fn index_key(partition: &Partition) -> Vec<u8> {
    [&partition.bucket.0[..8], partition.key.as_str().as_bytes()].concat()
}

fn planned(store: &impl Store, shard: ShardIndex) -> Option<Repair> {
    plan_repair(store, shard, true).unwrap()
}

/// Repairs a shard that has a fault, and returns whether it had lost items.
#[track_caller]
fn repair(store: &impl Store, shard: ShardIndex) -> bool {
    let repair = planned(store, shard).expect("the shard has a fault");
    commit(store, &repair.writes);
    assert_eq!(planned(store, shard), None, "what is left is in order");
    repair.is_loss
}

fn keys(store: &NodeStore, keyspace: Keyspace, prefix: &[u8]) -> Vec<Vec<u8>> {
    let view = store.tree().view().unwrap();
    let rows = view
        .range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)
        .unwrap();
    rows.map(|row| row.unwrap().0.to_vec())
        .filter(|key| key.starts_with(prefix))
        .collect()
}

/// Hides a row, or flips a bit in it.
fn spoil(store: &NodeStore, keyspace: Keyspace, key: &[u8], is_hidden: bool) {
    let mut row = store
        .tree()
        .view()
        .unwrap()
        .row(keyspace, key)
        .unwrap()
        .unwrap()
        .to_vec();
    row[0] ^= 2;
    change(store.tree(), keyspace, key, (!is_hidden).then_some(&row));
}

/// Three items in each of several partitions of one shard.
fn of_one_shard() -> (MemoryStore, Vec<Partition>) {
    let shard = partition("0").shard();
    let names = (0..)
        .map(|n| n.to_string())
        .filter(|name| partition(name).shard() == shard);
    let names: Vec<String> = names.take(4).collect();
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    for name in &names {
        commit(
            &store,
            &NAMES.map(|sort_key| model.put(name, sort_key, Some(b"value"))),
        );
    }
    store.checkpoint().unwrap();
    let mut partitions: Vec<Partition> = names.iter().map(|name| partition(name)).collect();
    partitions.sort_by_key(|partition| partition.hash);
    (store, partitions)
}

#[test]
fn the_row_check_finds_any_hidden_item_and_corrects_its_partition() {
    let partitions = of_one_shard().1;
    for (hidden, sort_key) in partitions
        .iter()
        .flat_map(|partition| NAMES.map(|name| (partition, name)))
    {
        let (store, _) = of_one_shard();
        assert_eq!(planned(&store, hidden.shard()), None);
        change(
            store.tree(),
            Keyspace::Items,
            &item_key(hidden, sort_key),
            None,
        );
        let findings = check(&store, hidden.shard(), SegmentSet::ALL, CheckDepth::Items).unwrap();
        assert_eq!(findings.lacking, SegmentSet::of([hidden.hash]));
        assert!(repair(&store, hidden.shard()));
        assert_eq!(store.digests().buckets().of(hidden.bucket).stored_items, 11);
        assert_eq!(
            store
                .snapshot()
                .unwrap()
                .partition(hidden.hash)
                .unwrap()
                .unwrap()
                .state
                .rows,
            2
        );
    }
}

#[test]
fn a_row_whose_content_is_damaged_is_not_missing_and_one_under_another_key_is() {
    let (store, partitions) = of_one_shard();
    let place = item_key(&partitions[1], "b");
    let shard = partitions[1].shard();
    let row = store
        .snapshot()
        .unwrap()
        .row(Keyspace::Items, &place)
        .unwrap()
        .unwrap()
        .to_vec();
    let mut damaged = row.clone();
    *damaged.last_mut().unwrap() ^= 4;
    change(store.tree(), Keyspace::Items, &place, Some(&damaged));
    assert_eq!(planned(&store, shard), None);
    for other in [
        item_key(&partitions[1], "c2"),
        item_key(&partition("never written"), "b"),
    ] {
        change(store.tree(), Keyspace::Items, &place, None);
        change(store.tree(), Keyspace::Items, &other, Some(&row));
        assert!(planned(&store, shard).unwrap().is_loss);
        change(store.tree(), Keyspace::Items, &other, None);
    }
}

#[test]
fn an_item_whose_partition_key_is_lost_is_removed() {
    let (store, partitions) = of_one_shard();
    for nameless in [&partitions[0], &partitions[3]] {
        change(store.tree(), Keyspace::Names, &nameless.hash.0, None);
        change(
            store.tree(),
            Keyspace::Partitions,
            &index_key(nameless),
            None,
        );
        assert!(repair(&store, nameless.shard()));
        store.checkpoint().unwrap();
        let left = |sort_key| item_key(nameless, sort_key);
        let view = store.snapshot().unwrap();
        assert!(
            NAMES
                .iter()
                .all(|name| view.row(Keyspace::Items, &left(name)).unwrap().is_none())
        );
    }
    let totals = store.digests().buckets().all();
    assert!(
        matches!(totals[..], [(_, total)] if (total.partitions, total.stored_items) == (2, 6)),
        "{totals:?}"
    );
}

/// A store with an interrupted checkpoint. One partition has only tombstones, and each shard has a
/// metadata row.
fn journalled(dir: &std::path::Path) -> (NodeStore, Model) {
    let store = open_journalled(dir, 1);
    let mut model = Model::default();
    for name in ["p", "q", "r"] {
        let shard = partition(name).shard();
        let meta = ShardMeta {
            clock: Context::empty(),
            ..ShardMeta::new(Epoch(1), vec![WriterId(1)], 1)
        };
        commit(&store, &[Write::PutShardMeta { shard, meta }]);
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

fn is_unknown(store: &NodeStore, name: &str) -> bool {
    let meta = store
        .snapshot()
        .unwrap()
        .shard_meta(partition(name).shard());
    matches!(meta, Err(StoreError::Corrupt { .. }))
}

#[test]
fn a_store_that_lost_nothing_finds_nothing_missing_however_it_was_left() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut model) = journalled(dir.path());
    drop(store);
    for round in 0..6_u8 {
        let store = open_journalled(dir.path(), 1);
        model.check(&store);
        assert!(
            !["p", "q", "r"]
                .into_iter()
                .any(|name| is_unknown(&store, name))
        );
        assert!(
            ["p", "q", "r", "s"]
                .into_iter()
                .all(|name| planned(&store, partition(name).shard()).is_none())
        );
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

/// Reopens a store in which the row of `name` in the names or in the index is spoilt.
fn with_spoilt_row(
    dir: &std::path::Path,
    name: &str,
    keyspace: Keyspace,
    is_hidden: bool,
) -> (NodeStore, Model) {
    let (store, model) = journalled(dir);
    let lost = partition(name);
    let key = if keyspace == Keyspace::Names {
        lost.hash.0.to_vec()
    } else {
        index_key(&lost)
    };
    store.checkpoint().unwrap();
    spoil(&store, keyspace, &key, is_hidden);
    drop(store);
    (open_journalled(dir, 1), model)
}

#[test]
fn names_and_index_are_rebuilt_from_each_other_without_loss() {
    for (keyspace, is_hidden) in [Keyspace::Names, Keyspace::Partitions]
        .into_iter()
        .flat_map(|at| [(at, true), (at, false)])
    {
        let dir = tempfile::tempdir().unwrap();
        let (store, model) = with_spoilt_row(dir.path(), "p", keyspace, is_hidden);
        assert!(!repair(&store, partition("p").shard()), "{keyspace:?}");
        model.check(&store);
        drop(store);
        model.check(&open_journalled(dir.path(), 1));
    }
}

#[test]
fn a_write_that_meets_a_lost_row_of_the_index_rebuilds_it() {
    for is_hidden in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut model) = with_spoilt_row(dir.path(), "r", Keyspace::Partitions, is_hidden);
        assert_eq!(
            store
                .snapshot()
                .unwrap()
                .partition(partition("r").hash)
                .unwrap()
                .unwrap()
                .state
                .rows,
            3
        );
        commit(&store, &[model.put("r", "a", None)]);
        model.check(&store);
        assert_eq!(planned(&store, partition("r").shard()), None);
    }
}

#[test]
fn a_delete_in_a_partition_that_lost_both_of_its_rows_does_not_break_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut model) = with_spoilt_row(dir.path(), "r", Keyspace::Partitions, true);
    spoil(&store, Keyspace::Names, &partition("r").hash.0, true);
    commit(&store, &[model.put("r", "a", None)]);
    model.check(&store);
}

#[test]
fn a_listing_shows_the_true_counters_of_a_damaged_row_and_no_partition_for_a_damaged_key() {
    let dir = tempfile::tempdir().unwrap();
    let (store, model) = with_spoilt_row(dir.path(), "r", Keyspace::Partitions, false);
    let row = store
        .snapshot()
        .unwrap()
        .row(Keyspace::Partitions, &index_key(&partition("p")))
        .unwrap()
        .unwrap()
        .to_vec();
    change(
        store.tree(),
        Keyspace::Partitions,
        &index_key(&partition("t")),
        Some(&row),
    );
    model.check(&store);
}

#[test]
fn losing_an_item_and_its_index_row_is_a_loss() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = with_spoilt_row(dir.path(), "r", Keyspace::Partitions, true);
    let lost = partition("r");
    change(store.tree(), Keyspace::Items, &item_key(&lost, "a"), None);
    assert!(repair(&store, lost.shard()));
    assert_eq!(
        store
            .snapshot()
            .unwrap()
            .partition(lost.hash)
            .unwrap()
            .unwrap()
            .state
            .rows,
        2
    );
}

#[test]
fn losing_every_row_of_a_partition_is_a_loss_however_many_starts_follow() {
    for keeps_index_row in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = with_spoilt_row(dir.path(), "r", Keyspace::Names, true);
        let lost = partition("r");
        NAMES
            .iter()
            .for_each(|name| change(store.tree(), Keyspace::Items, &item_key(&lost, name), None));
        if !keeps_index_row {
            change(store.tree(), Keyspace::Partitions, &index_key(&lost), None);
        }
        drop(store);
        let store = open_journalled(dir.path(), 1);
        assert_eq!(planned(&store, partition("p").shard()), None);
        assert!(repair(&store, lost.shard()));
        assert_eq!(store.snapshot().unwrap().item(&key("r", "a")), Ok(None));
        assert_eq!(
            store
                .snapshot()
                .unwrap()
                .row(Keyspace::Partitions, &index_key(&lost)),
            Ok(None)
        );
        assert_eq!(store.digests().shard(lost.shard()), 0);
    }
}

#[test]
fn losing_the_row_of_a_shard_marks_it_as_incomplete() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = journalled(dir.path());
    let shard = u16::try_from(partition("r").shard().index()).unwrap();
    spoil(&store, Keyspace::Shards, &shard.to_be_bytes(), true);
    drop(store);
    for _ in 0..2 {
        let store = open_journalled(dir.path(), 1);
        assert!(is_unknown(&store, "r") && !is_unknown(&store, "p"));
    }
}

#[test]
fn a_start_restores_the_id_of_a_bucket() {
    for is_hidden in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (store, model) = journalled(dir.path());
        spoil(
            &store,
            Keyspace::Buckets,
            &partition("p").bucket.0[..8],
            is_hidden,
        );
        drop(store);
        model.check(&open_journalled(dir.path(), 1));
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
            .for_each(|key| spoil(&store, keyspace, key, true));
    }
    drop(store);
    assert!(summary(&open_journalled(dir.path(), 1)) == before);
}

#[test]
fn a_missing_or_damaged_summary_is_counted_anew_and_stored() {
    let kinds: [&[&[u8]]; 3] = [&[b"segments"], &[b"totals"], &[b"segments", b"totals"]];
    for (prefixes, is_hidden) in kinds
        .into_iter()
        .flat_map(|kind| [(kind, true), (kind, false)])
    {
        let dir = tempfile::tempdir().unwrap();
        let (store, model) = journalled(dir.path());
        let totals = store.digests().buckets().all();
        let spoilt: Vec<_> = prefixes
            .iter()
            .flat_map(|at| keys(&store, Keyspace::Environment, at))
            .collect();
        assert_eq!(spoilt.len(), 3 * prefixes.len());
        spoilt
            .iter()
            .for_each(|key| spoil(&store, Keyspace::Environment, key, is_hidden));
        drop(store);
        let store = open_journalled(dir.path(), 1);
        model.check(&store);
        assert_eq!(store.digests().buckets().all(), totals);
        assert!(!keys(&store, Keyspace::Environment, b"segments").is_empty());
    }
}
