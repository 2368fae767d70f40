//! Tests that a full store rejects writes that need more space, loses no acknowledged write, serves
//! reads and deletions, and regains space.

use std::path::Path;
use std::process::Command;
use troupe_causality::Item;
use troupe_store::journalled::{JournalOptions, NodeStore};
use troupe_store::lmdb::{LmdbOptions, LmdbTree};
use troupe_store::{CommitError, Store, Write};
use troupe_test_fakes::model::{JOURNAL, Model, commit, options};
use troupe_test_fakes::store::store_over;

const VALUE: [u8; 600] = [0x5a; 600];
const GROUP: usize = 50;

/// Writes groups until one is refused.
fn fill(store: &impl Store, model: &mut Model, round: usize) -> CommitError {
    for group in 0..100_000 {
        let names: Vec<_> = (0..GROUP)
            .map(|n| (format!("p{}", n % 7), format!("{round}-{group}-{n:03}")))
            .collect();
        let before: Vec<_> = names
            .iter()
            .map(|(name, sort_key)| model.item(name, sort_key))
            .collect();
        let put = |(name, sort_key): &(String, String)| model.put(name, sort_key, Some(&VALUE));
        let writes: Vec<Write> = names.iter().map(put).collect();
        if let Err(refused) = store.commit(&mut writes.iter()) {
            assert!(before.iter().all(Item::is_empty));
            names
                .iter()
                .for_each(|(name, sort_key)| model.forget(name, sort_key));
            return refused;
        }
    }
    panic!("it never was full")
}

/// Deletes every item, a few at a time.
fn empty(store: &impl Store, model: &mut Model) -> usize {
    let names: Vec<_> = (0..7)
        .map(|partition| format!("p{partition}"))
        .flat_map(|name| {
            model
                .items(&name)
                .into_iter()
                .map(move |(sort_key, item)| (name.clone(), sort_key, item))
        })
        .filter(|(_, _, item)| !item.is_tombstone())
        .collect();
    for some in names.chunks(GROUP) {
        let writes: Vec<_> = some
            .iter()
            .map(|(name, sort_key, _)| model.put(name, sort_key, None))
            .collect();
        commit(store, &writes);
    }
    names.len()
}

/// Fills, reads, reopens and empties the store, three times.
fn check(open: impl Fn() -> NodeStore, expected: &CommitError) {
    let mut store = open();
    let mut model = Model::default();
    for round in 0..3 {
        assert_eq!(
            fill(&store, &mut model, 2 * round),
            *expected,
            "round {round}"
        );
        model.check(&store);
        assert_eq!(
            fill(&store, &mut model, 2 * round + 1),
            *expected,
            "still full"
        );
        drop(store);
        store = open();
        model.check(&store);
        let deleted = empty(&store, &mut model);
        assert!(deleted > 500, "round {round} had space for {deleted} items");
        model.check(&store);
    }
}

fn open(dir: &Path, options: &LmdbOptions) -> NodeStore {
    NodeStore::open(dir, options, JOURNAL).unwrap()
}

/// Regression: such a tombstone adds a row but did not count as growth, so tombstones used up the
/// reserve.
#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn tombstones_for_unwritten_keys_fill_the_map_but_not_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(
        dir.path(),
        &LmdbOptions {
            map_size: 4 << 20,
            ..options(1)
        },
    );
    let mut model = Model::default();
    let values: Vec<_> = (0..100)
        .map(|n| model.put("p0", &format!("{n:03}"), Some(&VALUE)))
        .collect();
    commit(&store, &values);
    let refused = (0..100_000).find_map(|group| {
        let names: Vec<_> = (0..GROUP).map(|n| format!("never-{group}-{n}")).collect();
        let writes: Vec<_> = names
            .iter()
            .map(|name| model.put("p1", name, None))
            .collect();
        let refused = store.commit(&mut writes.iter()).err()?;
        names.iter().for_each(|name| model.forget("p1", name));
        Some(refused)
    });
    assert_eq!(refused, Some(CommitError::MapFull));
    model.check(&store);
    assert_eq!(empty(&store, &mut model), 100);
    model.check(&store);
}

#[test]
fn a_deletion_may_use_the_reserve_only_if_its_item_exists() {
    let mut model = Model::default();
    assert!(model.put("p", "written", Some(b"v")).grows());

    assert!(!model.put("p", "written", None).grows());
    assert!(model.put("p", "never written", None).grows());
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_full_map_refuses_what_grows_and_takes_deletions() {
    let dir = tempfile::tempdir().unwrap();
    let options = LmdbOptions {
        map_size: 4 << 20,
        ..options(1)
    };
    check(|| open(dir.path(), &options), &CommitError::MapFull);
}

/// A file system of its own, a few MiB large.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> SmallDisk {
        SmallDisk::mount_of(6)
    }

    fn mount_of(mib: u64) -> SmallDisk {
        let dir = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"])
            .arg(dir.path());
        let output = mount.output().unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        SmallDisk(dir)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a child that another test starts at this moment has the files open until it runs
        // its program.
        let unmounted = Command::new("umount")
            .arg("--lazy")
            .arg(self.0.path())
            .status();
        assert!(unmounted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_what_grows_and_takes_deletions() {
    let disk = SmallDisk::mount();
    check(
        || open(&disk.0.path().join("store"), &options(1)),
        &CommitError::DiskFull,
    );
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_others_filled_takes_deletions_and_inserts_once_they_leave() {
    let disk = SmallDisk::mount();
    let store = open(&disk.0.path().join("store"), &options(1));
    let mut model = Model::default();
    let writes: Vec<_> = (0..500)
        .map(|n| model.put("p1", &format!("{n:03}"), Some(&VALUE)))
        .collect();
    commit(&store, &writes);
    let filler = disk.0.path().join("stranger");
    // This write fills the disk.
    assert!(std::fs::write(&filler, vec![1; 8 << 20]).is_err());
    assert_eq!(fill(&store, &mut model, 0), CommitError::DiskFull);
    model.check(&store);
    assert!(empty(&store, &mut model) >= 500);
    model.check(&store);
    std::fs::remove_file(&filler).unwrap();
    let writes: Vec<_> = (0..500)
        .map(|n| model.put("p2", &format!("{n:03}"), Some(&VALUE)))
        .collect();
    commit(&store, &writes);
    model.check(&store);
}

/// Regression: no space was reserved in the tree for acknowledged rows that waited in the journal.
#[test]
#[ignore = "needs root"]
fn what_was_acknowledged_reaches_the_tree_of_a_disk_that_others_fill_meanwhile() {
    let disk = SmallDisk::mount_of(32);
    let dir = disk.0.path().join("store");
    let filler = disk.0.path().join("stranger");
    let journal = JournalOptions {
        bytes_max: 4 << 20,
        ..JOURNAL
    };
    let open = |epoch| NodeStore::open(&dir, &options(epoch), journal).unwrap();
    let mut store = open(1);
    let mut model = Model::default();
    let mut write = |store: &NodeStore, value: &[u8], count: usize| {
        for n in 0..count {
            let writes = (0..10)
                .map(|i| model.put(&format!("p{}", n % 7), &format!("{n}-{i}"), Some(value)));
            commit(store, &writes.collect::<Vec<_>>());
        }
        model.clone()
    };
    let steps: [(&[u8], usize); 3] = [(&VALUE, 300), (&[1; 10_000], 20), (&[2; 700], 250)];
    for (value, count) in steps {
        store.checkpoint().unwrap();
        let written = write(&store, value, count);
        assert!(
            store.journal_stats().journal_bytes > 1 << 20,
            "it waits in the journal"
        );
        // As if deletions or another process had used up the reserve.
        std::fs::remove_file(dir.join("reserve")).unwrap();
        // This write fills the disk.
        assert!(std::fs::write(&filler, vec![1; 32 << 20]).is_err());
        store.checkpoint().unwrap();
        written.check(&store);
        drop(store);
        store = open(2);
        written.check(&store);
        std::fs::remove_file(&filler).unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn a_store_opens_on_a_disk_that_others_filled() {
    let disk = SmallDisk::mount();
    let dir = disk.0.path().join("store");
    drop(LmdbTree::open(&dir, &options(1)).unwrap());
    // Nothing is left but the reserve.
    let filler = disk.0.path().join("stranger");
    assert!(std::fs::write(&filler, vec![1; 8 << 20]).is_err());
    let reserve_bytes = || std::fs::metadata(dir.join("reserve")).unwrap().len();
    let before = reserve_bytes();
    let store = store_over(LmdbTree::open(&dir, &options(2)).unwrap()).unwrap();
    assert!(reserve_bytes() < before, "opening did not use the reserve");
    assert_eq!(
        fill(&store, &mut Model::default(), 0),
        CommitError::DiskFull
    );
    std::fs::remove_file(&filler).unwrap();
    let mut model = Model::default();
    commit(&store, &[model.put("p", "s", Some(&VALUE))]);
    model.check(&store);
}
