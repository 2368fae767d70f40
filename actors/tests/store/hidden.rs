//! Rows that the disk loses silently. No row checksum reveals them, but the partition's state and the metadata
//! checksums do.

use crate::model::{Model, commit, key, open_journalled, partition};
use troupe_base::ids::{Partition, ShardIndex, WriterId};
use troupe_causality::Context;
use troupe_store::journalled::NodeStore;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;
use troupe_store::{Epoch, ShardMeta, Snapshot, Store, StoreError, Write};
use troupe_test_kit::store::{MemoryStore, memory_store};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn change(tree: &impl Tree, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) {
    tree.apply(&mut std::iter::once(RowChange { keyspace, key, value })).unwrap();
}

fn item_key(partition: &Partition, sort_key: &str) -> Vec<u8> {
    [&partition.hash.0[..], sort_key.as_bytes()].concat()
}

/// The key of a partition's row in the index.
fn index_key(partition: &Partition) -> Vec<u8> {
    [&partition.bucket.0[..], partition.key.as_str().as_bytes()].concat()
}

/// Runs the row check of a shard in small steps, and returns its corrections.
fn corrections(store: &impl Store, shard: ShardIndex) -> Vec<Write> {
    let (mut corrections, mut after) = (Vec::new(), None);
    loop {
        let verified = store.snapshot().unwrap().verify_rows(shard, after, 2).unwrap();
        corrections.extend(verified.corrections);
        match verified.next {
            Some(next) => after = Some(next),
            None => return corrections,
        }
    }
}

/// Three items in each of several partitions of one shard.
fn of_one_shard() -> (MemoryStore, Vec<Partition>) {
    let shard = partition("0").shard();
    let names = (0..).map(|n| n.to_string()).filter(|name| partition(name).shard() == shard);
    let names: Vec<String> = names.take(4).collect();
    let (store, mut model) = (memory_store(Epoch(1)), Model::default());
    for name in &names {
        commit(&store, &NAMES.map(|sort_key| model.put(name, sort_key, Some(b"value"))));
    }
    store.checkpoint().unwrap();
    let mut partitions: Vec<Partition> = names.iter().map(|name| partition(name)).collect();
    partitions.sort_by_key(|partition| partition.hash);
    (store, partitions)
}

#[test]
fn the_row_check_finds_any_hidden_item_and_corrects_its_partition() {
    let partitions = of_one_shard().1;
    for (hidden, sort_key) in partitions.iter().flat_map(|partition| NAMES.map(|name| (partition, name))) {
        let (store, _) = of_one_shard();
        assert_eq!(corrections(&store, hidden.shard()), []);
        change(store.tree(), Keyspace::Items, &item_key(hidden, sort_key), None);
        let recounts = corrections(&store, hidden.shard());
        assert!(
            matches!(&recounts[..], [Write::Recount { partition, .. }] if partition == hidden),
            "{recounts:?}"
        );
        commit(&store, &recounts);
        assert_eq!(corrections(&store, hidden.shard()), []);
        assert_eq!(store.snapshot().unwrap().partition(hidden.hash).unwrap().unwrap().state.rows, 2);
    }
}

#[test]
fn a_row_whose_content_is_damaged_is_not_missing_and_one_under_another_key_is() {
    let (store, partitions) = of_one_shard();
    let (place, shard) = (item_key(&partitions[1], "b"), partitions[1].shard());
    let row = store.snapshot().unwrap().row(Keyspace::Items, &place).unwrap().unwrap().to_vec();
    let mut damaged = row.clone();
    *damaged.last_mut().unwrap() ^= 4;
    change(store.tree(), Keyspace::Items, &place, Some(&damaged));
    assert_eq!(corrections(&store, shard), []);
    for other in [item_key(&partitions[1], "c2"), item_key(&partition("never written"), "b")] {
        change(store.tree(), Keyspace::Items, &place, None);
        change(store.tree(), Keyspace::Items, &other, Some(&row));
        assert_eq!(corrections(&store, shard).len(), 1);
        change(store.tree(), Keyspace::Items, &other, None);
    }
}

#[test]
fn an_item_whose_partition_key_is_lost_is_removed() {
    let (store, partitions) = of_one_shard();
    for nameless in [&partitions[0], &partitions[3]] {
        change(store.tree(), Keyspace::Names, &nameless.hash.0, None);
        change(store.tree(), Keyspace::Partitions, &index_key(nameless), None);
        let removals = corrections(&store, nameless.shard());
        assert_eq!(removals.len(), NAMES.len());
        commit(&store, &removals);
        store.checkpoint().unwrap();
        assert_eq!(corrections(&store, nameless.shard()), []);
        let left = |sort_key| item_key(nameless, sort_key);
        let view = store.snapshot().unwrap();
        assert!(NAMES.iter().all(|name| view.row(Keyspace::Items, &left(name)).unwrap().is_none()));
    }
}

/// A store with an interrupted checkpoint. One partition has only tombstones, and each shard has a metadata row.
fn journalled(dir: &std::path::Path) -> (NodeStore, Model) {
    let (store, mut model) = (open_journalled(dir, 1), Model::default());
    for name in ["p", "q", "r"] {
        let shard = partition(name).shard();
        let meta = ShardMeta { clock: Context::empty(), ..ShardMeta::new(Epoch(1), vec![WriterId(1)], 1) };
        commit(&store, &[Write::PutShardMeta { shard, meta }]);
        commit(&store, &NAMES.map(|sort_key| model.put(name, sort_key, (name != "q").then_some(b"value"))));
        store.checkpoint().unwrap();
    }
    commit(&store, &[model.put("p", "b", None), model.put("q", "b", Some(b"value"))]);
    store.checkpoint_step(1).unwrap();
    (store, model)
}

fn is_unknown(store: &NodeStore, name: &str) -> bool {
    let meta = store.snapshot().unwrap().shard_meta(partition(name).shard());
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
        assert!(!["p", "q", "r"].into_iter().any(|name| is_unknown(&store, name)));
        // Large enough to bypass the journal.
        let value = vec![round; if round == 3 { 300_000 } else { 10 }];
        commit(&store, &[model.put("r", "a", Some(&value)), model.put("s", "a", None)]);
        for _ in 0..round {
            store.checkpoint_step(1).unwrap();
        }
        if round % 2 == 0 {
            store.close_clean().unwrap();
        }
    }
}

#[test]
fn names_and_index_are_rebuilt_from_each_other_without_loss() {
    let kinds = [("p", Keyspace::Names), ("p", Keyspace::Partitions), ("r", Keyspace::Partitions)];
    for (name, keyspace) in kinds {
        let dir = tempfile::tempdir().unwrap();
        let (store, model) = journalled(dir.path());
        let lost = partition(name);
        let key = if keyspace == Keyspace::Names { lost.hash.0.to_vec() } else { index_key(&lost) };
        store.checkpoint().unwrap();
        change(store.tree(), keyspace, &key, None);
        drop(store);
        for _ in 0..2 {
            let store = open_journalled(dir.path(), 1);
            model.check(&store);
            assert!(!is_unknown(&store, name), "{name} in {keyspace:?}");
        }
    }
}

/// The partitions span more shards than are rebuilt at once.
#[test]
fn a_lost_index_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut model) = journalled(dir.path());
    let names: Vec<String> = (0..60).map(|n| format!("other-{n}")).collect();
    for name in &names {
        commit(&store, &[model.put(name, "a", Some(b"value"))]);
    }
    store.checkpoint().unwrap();
    for name in names.iter().map(String::as_str).chain(["p", "r"]) {
        change(store.tree(), Keyspace::Partitions, &index_key(&partition(name)), None);
    }
    drop(store);
    model.check(&open_journalled(dir.path(), 1));
}

#[test]
fn losing_an_item_and_its_index_row_marks_the_shard_as_incomplete() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = journalled(dir.path());
    store.checkpoint().unwrap();
    let lost = partition("r");
    change(store.tree(), Keyspace::Items, &item_key(&lost, "a"), None);
    change(store.tree(), Keyspace::Partitions, &index_key(&lost), None);
    drop(store);
    for _ in 0..2 {
        let store = open_journalled(dir.path(), 1);
        assert!(is_unknown(&store, "r") && !is_unknown(&store, "p"));
        assert_eq!(corrections(&store, lost.shard()), [], "what is left is in order");
        assert_eq!(store.snapshot().unwrap().partition(lost.hash).unwrap().unwrap().state.rows, 2);
    }
}

#[test]
fn losing_every_row_of_a_partition_marks_the_shard_as_incomplete() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = journalled(dir.path());
    store.checkpoint().unwrap();
    let lost = partition("r");
    NAMES.iter().for_each(|name| change(store.tree(), Keyspace::Items, &item_key(&lost, name), None));
    change(store.tree(), Keyspace::Names, &lost.hash.0, None);
    change(store.tree(), Keyspace::Partitions, &index_key(&lost), None);
    drop(store);
    let store = open_journalled(dir.path(), 1);
    assert!(is_unknown(&store, "r") && !is_unknown(&store, "p"));
    assert_eq!(store.snapshot().unwrap().item(&key("r", "a")), Ok(None));
}
