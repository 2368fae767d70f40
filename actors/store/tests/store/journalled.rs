//! Journal recovery, checkpoints concurrent with readers and writers, and mismatched files.

use crate::recorded::RecordedFile;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_causality::Item;
use troupe_store::journal::{JournalError, JournalHeader};
use troupe_store::journalled::{CheckpointStep, Durability, JournalledStore, NodeStore};
use troupe_store::lmdb::{OpenError, Unusable};
use troupe_store::tree::{SpaceNeed, Tree};
use troupe_store::{Epoch, Snapshot, Store};
use troupe_test_fakes::model::{
    JOURNAL, JOURNAL_BYTES, Model, commit, key, open_journalled, options,
};
use troupe_test_fakes::store::MemoryTree;

/// Commits so many groups of three items.
fn write_groups(store: &NodeStore, model: &mut Model, groups: std::ops::Range<usize>) {
    for group in groups {
        let put = |n: usize| {
            model.put(
                ["p", "q", "r"][n],
                &format!("{group:04}"),
                Some(&[n as u8; 100]),
            )
        };
        let writes: Vec<_> = (0..3).map(put).collect();
        commit(store, &writes);
    }
}

#[test]
fn a_store_that_was_not_closed_finds_everything_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    for round in 0..5 {
        let store = open_journalled(dir.path(), 1);
        model.check(&store);
        write_groups(&store, &mut model, round * 10..(round + 1) * 10);
        // In every second round a checkpoint is cut short.
        for _ in 0..round % 2 * 7 {
            store.checkpoint_step(5).unwrap();
        }
        model.check(&store);
    }
    let store = open_journalled(dir.path(), 1);
    assert_eq!(store.journal_stats().lag_groups, 50);
    store.checkpoint().unwrap();
    assert_eq!(store.journal_stats().lag_groups, 0);
    model.check(&store);
}

#[test]
fn the_journal_wraps_around_and_is_recovered_at_any_position() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    let value = [7; 20_000];
    for round in 0..30 {
        let store = open_journalled(dir.path(), 1);
        for n in 0..3 {
            commit(
                &store,
                &[model.put("p", &format!("{}", n % 2), Some(&value[..round * 600]))],
            );
        }
        model.check(&store);
    }
}

#[test]
fn a_group_larger_than_the_journal_goes_to_the_tree_after_all_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    let huge = vec![9; JOURNAL_BYTES as usize];
    let store = open_journalled(dir.path(), 1);
    write_groups(&store, &mut model, 0..3);
    commit(
        &store,
        &[
            model.put("p", "huge", Some(&huge)),
            model.put("p", "0001", None),
        ],
    );
    assert_eq!(store.journal_stats().journal_bytes, 0);
    model.check(&store);
    write_groups(&store, &mut model, 3..5);
    assert_eq!(store.last_commit().sequence, 6);
    drop(store);
    let store = open_journalled(dir.path(), 1);
    model.check(&store);
    assert_eq!(store.last_commit().sequence, 6);
}

#[test]
fn a_commit_whose_sync_failed_is_not_the_last_commit() {
    let header = JournalHeader {
        environment: 7,
        capacity: 32 << 10,
    };
    let file = RecordedFile::new(header);
    let tree = MemoryTree::new(Epoch(1));
    let store = JournalledStore::recover(tree, file.clone(), header, Durability::Strict).unwrap();
    let mut model = Model::default();
    commit(&store, &[model.put("p", "1", Some(b"stored"))]);
    file.breaks();
    let write = model.put("p", "2", Some(b"lost"));
    assert!(store.commit(&mut std::iter::once(&write)).is_err());
    assert_eq!(store.last_commit().sequence, 1);
}

#[test]
fn a_snapshot_is_consistent_during_checkpoints() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_journalled(dir.path(), 1);
    let mut model = Model::default();
    let names = ["a", "b", "c", "d", "e"];
    let mut group = |n: u32| names.map(|name| model.put("p", name, Some(&n.to_be_bytes())));
    commit(&store, &group(0));
    let is_done = AtomicBool::new(false);
    let number = |item: Option<Item<'_>>| {
        let item = item.unwrap();
        u32::from_be_bytes(item.values()[0].bytes().unwrap().try_into().unwrap())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 1..300 {
                commit(&store, &group(n));
            }
            is_done.store(true, Ordering::Release);
        });
        scope.spawn(|| {
            while !is_done.load(Ordering::Acquire) {
                store.checkpoint_step(2).unwrap();
            }
        });
        let mut newest = 0;
        while !is_done.load(Ordering::Acquire) {
            let snapshot = store.snapshot().unwrap();
            let seen = names.map(|name| number(snapshot.item(&key("p", name)).unwrap()));
            assert!(
                seen.iter().all(|n| *n == seen[0]),
                "parts of several groups: {seen:?}"
            );
            assert!(seen[0] >= newest, "{} after {newest}", seen[0]);
            newest = seen[0];
        }
    });
    model.check(&store);
}

#[test]
fn checkpoints_in_the_background_keep_the_journal_from_filling_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_journalled(dir.path(), 1);
    let mut model = Model::default();
    std::thread::scope(|scope| {
        let checkpoints = scope.spawn(|| store.run_checkpoints());
        // Ten times what the journal holds.
        let value = vec![1; JOURNAL_BYTES as usize / 16];
        for n in 0..160 {
            commit(
                &store,
                &[model.put("p", &format!("{}", n % 20), Some(&value))],
            );
        }
        store.stop_background();
        checkpoints.join().unwrap().unwrap();
    });
    model.check(&store);
    drop(store);
    model.check(&open_journalled(dir.path(), 1));
}

#[test]
fn reserved_space_is_released_after_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_journalled(dir.path(), 1);
    let mut model = Model::default();
    let behind_the_end = || {
        let found = fs::metadata(dir.path().join("data.mdb")).unwrap();
        (found.blocks() * 512).saturating_sub(found.len())
    };
    store
        .tree()
        .reserve_space(SpaceNeed {
            shared_bytes: 8 << 20,
            own_bytes: 0,
        })
        .unwrap();
    let promised = behind_the_end();
    commit(&store, &[model.put("p", "s", Some(b"v"))]);
    assert_eq!(behind_the_end(), promised, "a row waits");
    store.checkpoint().unwrap();
    let left = behind_the_end();
    // Some file systems cannot preallocate.
    assert!(
        promised == 0 || left < promised / 4,
        "{left} of {promised} bytes are left"
    );
    model.check(&store);
}

#[test]
fn a_checkpoint_reports_each_step_and_then_idles() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_journalled(dir.path(), 1);
    let mut model = Model::default();
    assert_eq!(store.checkpoint_step(9), Ok(CheckpointStep::Idle));
    commit(&store, &[model.put("p", "s", Some(b"v"))]);
    // The item, its partition, the partition's names, and its bucket.
    assert_eq!(store.checkpoint_step(1), Ok(CheckpointStep::Partial));
    assert_eq!(store.checkpoint_step(1), Ok(CheckpointStep::Partial));
    assert_eq!(store.checkpoint_step(1), Ok(CheckpointStep::Partial));
    assert_eq!(store.checkpoint_step(1), Ok(CheckpointStep::Finished));
    assert_eq!(store.checkpoint_step(1), Ok(CheckpointStep::Idle));
    model.check(&store);
}

fn refusal(dir: &Path) -> JournalError {
    match NodeStore::open(dir, &options(2), JOURNAL) {
        Err(OpenError::Unusable {
            dir: named,
            cause: Unusable::Journal(source),
        }) => {
            assert_eq!(named, dir);
            source
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_journal_that_is_missing_after_a_crash_is_refused_until_it_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    write_groups(&open_journalled(dir.path(), 1), &mut model, 0..3);
    let journal = dir.path().join("journal");
    let kept = dir.path().join("kept");
    fs::rename(&journal, &kept).unwrap();
    fs::remove_file(dir.path().join("journal-end")).unwrap();
    for _ in 0..2 {
        assert!(matches!(refusal(dir.path()), JournalError::Gap(_)));
    }
    fs::rename(&kept, &journal).unwrap();
    model.check(&open_journalled(dir.path(), 3));
}

#[test]
fn a_journal_of_another_store_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    drop(open_journalled(dir.path(), 1));
    drop(open_journalled(other.path(), 2));
    fs::copy(other.path().join("journal"), dir.path().join("journal")).unwrap();
    assert!(matches!(refusal(dir.path()), JournalError::Foreign));
}

#[test]
fn a_damaged_record_before_intact_ones_is_refused_with_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    write_groups(&open_journalled(dir.path(), 1), &mut model, 0..3);
    let journal = dir.path().join("journal");
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(&journal)
        .unwrap();
    // Each group takes two sectors, after the header page.
    let at = 4096 + 1024 + 100;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
    let error = refusal(dir.path());
    let text = error.to_string();
    assert!(matches!(error, JournalError::Gap(_)), "{error}");
    assert!(
        text.contains("record 2 should begin at byte 5120"),
        "{text}"
    );
    file.write_all_at(&byte, at).unwrap();
    model.check(&open_journalled(dir.path(), 3));
}

#[test]
fn a_tree_or_a_journal_of_another_time_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let image = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    let store = open_journalled(dir.path(), 1);
    write_groups(&store, &mut model, 0..3);
    drop(store);
    for name in ["data.mdb", "data.sums", "journal"] {
        fs::copy(dir.path().join(name), image.path().join(name)).unwrap();
    }
    let store = open_journalled(dir.path(), 1);
    // An interrupted checkpoint; later the journal wraps around more than once.
    write_groups(&store, &mut model, 3..6);
    store.checkpoint_step(2).unwrap();
    drop(store);
    let now = dir.path().join("journal");
    let older = image.path().join("journal");
    let kept = fs::read(&now).unwrap();
    fs::copy(older, &now).unwrap();
    let text = refusal(dir.path()).to_string();
    assert!(text.contains("it ends before record 4"), "{text}");
    fs::write(&now, kept).unwrap();
    let store = open_journalled(dir.path(), 1);
    model.check(&store);
    for round in 0..30 {
        write_groups(&store, &mut model, 10 + round * 20..30 + round * 20);
    }
    drop(store);
    for name in ["data.mdb", "data.sums"] {
        fs::copy(image.path().join(name), dir.path().join(name)).unwrap();
    }
    let text = refusal(dir.path()).to_string();
    assert!(text.contains("record 1 should begin"), "{text}");
}
