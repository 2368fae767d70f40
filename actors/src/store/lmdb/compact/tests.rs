//! A process that is killed at any step of a compaction. Whatever is on the disk by then, the store opens with all that it held.

use super::InstallStep;
use crate::causality::{Context, Dot, Item, Value};
use crate::ids::{ActorId, BucketId, Partition, PartitionKey, SortKey};
use crate::store::journalled::{Durability, JournalOptions, NodeStore};
use crate::store::lmdb::LmdbOptions;
use crate::store::range::KeyRange;
use crate::store::{Epoch, LaneId, Position, Snapshot, Store, Write};
use std::ops::ControlFlow;
use std::path::Path;

fn open(dir: &Path, epoch: u64) -> NodeStore {
    let lane = LaneId { lane: 0, lanes: 1 };
    let options = LmdbOptions { map_size: 64 << 20, fresh_epoch: Epoch(epoch), lane };
    NodeStore::open(dir, &options, JournalOptions { bytes_max: 256 << 10, durability: Durability::Commit })
        .unwrap()
}

fn partition() -> Partition {
    Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap())
}

fn put(store: &NodeStore, name: &str) {
    let (old, mut new) = (Item::empty(), Item::empty());
    new.write(Dot { actor: ActorId(1), time: 1 }, &Context::empty(), Value::Bytes(vec![7; 2000].into()));
    let write = Write::put_item(partition(), SortKey::new(name).unwrap(), Position(1), &old, &new);
    store.commit(&mut std::iter::once(&write)).unwrap();
}

fn names(store: &NodeStore) -> Vec<String> {
    let (snapshot, mut names) = (store.snapshot().unwrap(), Vec::new());
    let scanned = snapshot.scan_items(partition().hash, &KeyRange::all(), &mut |name, item| {
        assert!(item.is_ok());
        names.push(name.to_owned());
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    names
}

/// Has a store compacted and stopped, up to a step of putting the new file in its place, and opens what is left.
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
        store.tree().place_compacted(last).unwrap();
    }
    drop(store);

    let store = open(dir.path(), 2);
    assert_eq!(store.epoch(), Epoch(2), "{last:?}: nothing proves that all of it is there");
    assert_eq!(names(&store), ["a", "b", "c"], "{last:?}");
    assert!(!dir.path().join(super::FOLDER).exists(), "{last:?}");
    put(&store, "d");
    store.close_clean().unwrap();
    drop(store);
    let store = open(dir.path(), 3);
    assert_eq!((store.epoch(), names(&store).len()), (Epoch(2), 4), "{last:?}");
}

#[test]
fn a_store_that_is_killed_at_any_step_of_a_compaction_opens_with_all_that_it_held() {
    check(None);
    for last in [InstallStep::Marked, InstallStep::Closed, InstallStep::Renamed, InstallStep::CleanedUp] {
        check(Some(last));
    }
}
