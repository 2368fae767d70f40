//! Tests the migration of the store that commit 16fa0415 wrote, under damage and interruptions.

use crate::in_repository;
use crate::stored::{OPTIONS, items, start, unpack};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use troupe_base::format::SUPPORTED;
use troupe_base::ids::{PartitionHash, ShardIndex};
use troupe_harness::{Config, Home, Node};
use troupe_integrity::checksums;
use troupe_store::journalled::{NodeStore, StoreOptions, files_folder};
use troupe_store::lmdb::{LmdbOptions, LmdbTree};
use troupe_store::rows::{Keyspace, RowView};
use troupe_store::salvage::reports;
use troupe_store::{Epoch, Snapshot, Store, Write};
use troupe_test_fakes::effort::tried;
use troupe_test_fakes::pages::{Fault, damage};
use troupe_test_fakes::random::Random;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns the home of a killed node of format version 11, its data directory, and its answers.
fn old_node() -> (Home, PathBuf, Value) {
    let (home, answers) = unpack(&in_repository("tests/golden/16fa0415"));
    let meta = home.path().join("meta");
    (home, meta, answers)
}

fn rows(store: &NodeStore, keyspace: Keyspace) -> Rows {
    let snapshot = store.snapshot().unwrap();
    let rows = snapshot.range(keyspace, (Bound::Unbounded, Bound::Unbounded), false);
    let owned = |(key, value): (&[u8], &[u8])| (key.to_vec(), value.to_vec());
    rows.unwrap().map(|row| owned(row.unwrap())).collect()
}

/// Returns the content of each file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn damage_from_before_the_migration_gets_no_valid_checksum() {
    let checked = [
        ("items", Keyspace::Items),
        ("values", Keyspace::Values),
        ("shards", Keyspace::Shards),
        ("control", Keyspace::Control),
    ];
    let (_home, meta, _) = old_node();
    let intact = NodeStore::open_in(&meta, &OPTIONS).unwrap();
    assert_eq!(reports(&meta).unwrap(), []);
    assert!(!rows(&intact, Keyspace::IdempotencyRecords).is_empty());

    for seed in 0..tried(60, 12) {
        let random = &mut Random::new(seed);
        let (_home, meta, _) = old_node();
        let (tree, _) = checked[seed as usize % checked.len()];
        let fault = *random.pick(&Fault::ALL[..8]);
        let injected = damage(
            &files_folder(&meta).join("data.mdb"),
            fault,
            Some(tree),
            random,
        );
        println!("seed {seed}: {}", injected.description);

        let store = match NodeStore::open_in(&meta, &OPTIONS) {
            Ok(store) => store,
            Err(error) => {
                let is_essential = |tree: &String| ["control", "environment"].contains(&&**tree);
                assert!(injected.trees.iter().any(is_essential), "{error}");
                continue;
            }
        };
        for (_, keyspace) in checked {
            check_equal_or_marked(&store, keyspace, rows(&intact, keyspace));
        }
    }
}

/// Checks that `store` has each `expected` row, or has marked the row's shard as having lost data.
fn check_equal_or_marked(store: &NodeStore, keyspace: Keyspace, mut expected: Rows) {
    let found = rows(store, keyspace);
    expected.retain(|key, row| found.get(key) != Some(row));
    for key in expected.keys() {
        let shard = match keyspace {
            Keyspace::Control => panic!("a row of the control plane has changed"),
            Keyspace::Shards => {
                ShardIndex::new(u16::from_be_bytes(*key.last_chunk().unwrap()).into()).unwrap()
            }
            _ => PartitionHash(*key.first_chunk().unwrap()).shard(),
        };
        let is_marked = store.snapshot().unwrap().shard_meta(shard).is_err();
        assert!(is_marked, "a row of shard {shard} is lost unnoticed");
    }
}

#[test]
fn a_migration_that_was_interrupted_at_any_step_is_repeated_or_finished() {
    // A map that is too large ends the start after the checksums are written and the rows verified.
    let (_home, meta, _) = old_node();
    let db = files_folder(&meta);
    let before = files(&db);
    let unmappable = StoreOptions {
        map_size: usize::MAX >> 1,
        ..OPTIONS
    };
    NodeStore::open_in(&meta, &unmappable).unwrap_err();
    let provisional = fs::read(db.join("data.sums")).unwrap();
    assert!(fs::read(db.join("journal")).unwrap() == before[&db.join("journal")]);

    // The first commit raises the format version.
    let options = LmdbOptions {
        map_size: OPTIONS.map_size,
        fresh_epoch: Epoch(1),
    };
    drop(LmdbTree::open(&db, &options).unwrap());
    let raised = fs::read(db.join("data.mdb")).unwrap();

    // The checksums of another commit, as if the old build had run again in between.
    let (other, ..) = old_node();
    let snapshot = other.path().join("snapshot");
    NodeStore::open_in(&snapshot, &unmappable).unwrap_err();
    let outdated = fs::read(files_folder(&snapshot).join("data.sums")).unwrap();

    let states: [&[(&str, &[u8])]; 4] = [
        &[("data.new", &provisional[..5000])],
        &[("data.sums", &provisional)],
        &[("data.sums", &outdated)],
        &[("data.sums", &provisional), ("data.mdb", &raised)],
    ];
    for state in states {
        let (home, meta, answers) = old_node();
        for (name, bytes) in state {
            fs::write(files_folder(&meta).join(name), bytes).unwrap();
        }
        let node = start(home, &[]);
        assert_eq!(items(&node.client()), answers["items"]);
        assert_eq!(reports(&meta).unwrap(), []);
    }
}

#[test]
fn a_snapshot_that_is_refused_for_its_format_version_keeps_all_its_files() {
    let newer = tempfile::tempdir().unwrap();
    let store = NodeStore::open_in(newer.path(), &OPTIONS).unwrap();
    let raise = Write::RaiseFormat(SUPPORTED.next().newest);
    store.commit(&mut [raise].iter()).unwrap();

    let (files_of_release, ..) = old_node();
    let home = Home::new();
    let meta = home.path().join("meta");
    fs::rename(files_of_release.path().join("snapshot"), &meta).unwrap();
    fs::remove_dir_all(meta.join("store")).unwrap();
    fs::remove_file(meta.join("SHA256SUMS")).unwrap();
    fs::remove_file(meta.join("has-store")).unwrap();
    store
        .copy_to(&meta, &mut |_| ControlFlow::Continue(()))
        .unwrap();
    checksums::write(&meta).unwrap();
    let before = files(&meta);

    let mut node = Node::server_unawaited(home, &Config::new(1), &[], &[]);
    assert_eq!(node.process().wait().code(), Some(1));
    assert!(
        node.log().contains("the store is unchanged"),
        "{}",
        node.log()
    );
    let after = files(&meta);
    for (path, bytes) in before {
        assert!(after.get(&path) == Some(&bytes), "{}", path.display());
    }
}
