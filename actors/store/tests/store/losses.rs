//! Tests that a store whose files are lost fails to open, instead of being recreated empty.

use std::fs::{self, File};
use std::path::Path;
use troupe_store::Epoch;
use troupe_store::integrity::lost_files::FileLoss;
use troupe_store::journalled::{Durability, NodeStore, StoreOptions};
use troupe_store::lmdb::{LmdbTree, OpenError};
use troupe_test_fakes::model::{Model, commit, open_journalled as open, options};

const OPTIONS: StoreOptions = StoreOptions {
    map_size: 64 << 20,
    durability: Durability::Relaxed,
    journal_bytes_max: 1 << 20,
    fresh_epoch: Epoch(1),
    may_resume_epoch: true,
};

/// Creates and closes the store of a node.
fn stopped_node() -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    NodeStore::open_in(home.path(), &OPTIONS)
        .unwrap()
        .close_clean()
        .unwrap();
    home
}

/// Checks that opening fails with the expected loss, and returns the message.
#[track_caller]
fn refusal(home: &Path, expect: FileLoss) -> String {
    let error = NodeStore::open_in(home, &OPTIONS).unwrap_err();
    assert!(
        matches!(&error, OpenError::Lost { loss, .. } if *loss == expect),
        "{error}"
    );
    error.to_string()
}

fn truncate(file: &Path, bytes: u64) {
    File::options()
        .write(true)
        .open(file)
        .unwrap()
        .set_len(bytes)
        .unwrap();
}

#[test]
fn a_store_file_that_is_missing_or_empty_is_refused() {
    let home = stopped_node();
    let data = home.path().join("store/db/data.mdb");
    truncate(&data, 0);
    refusal(home.path(), FileLoss::Empty);
    fs::remove_file(&data).unwrap();
    refusal(home.path(), FileLoss::Missing);
    assert!(!data.exists());
}

#[test]
fn a_store_whose_folder_was_emptied_or_removed_is_refused() {
    let home = stopped_node();
    let folder = home.path().join("store/db");
    fs::remove_dir_all(&folder).unwrap();
    refusal(home.path(), FileLoss::Folder);
    fs::create_dir(&folder).unwrap();
    refusal(home.path(), FileLoss::Missing);
}

/// This happens when its volume is not mounted.
#[test]
fn a_node_whose_whole_store_is_gone_is_refused_until_its_folder_is_removed() {
    let home = stopped_node();
    fs::remove_dir_all(home.path().join("store")).unwrap();
    let message = refusal(home.path(), FileLoss::Folder);
    assert!(
        message.contains("missing. Check that its disk is mounted"),
        "{message}"
    );
    assert!(
        message.ends_with(&format!("move everything out of {}", home.path().display())),
        "{message}"
    );
    fs::remove_dir_all(home.path()).unwrap();
    drop(NodeStore::open_in(home.path(), &OPTIONS).unwrap());
}

/// A process that touched a missing page through the memory map would die of SIGBUS.
#[test]
fn a_store_file_that_was_cut_short_is_refused_before_a_missing_page_is_touched() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1);
    let mut model = Model::default();
    let writes: Vec<_> = (0..300)
        .map(|n| model.put("p", &format!("{n}"), Some(&[1; 9000])))
        .collect();
    commit(&store, &writes);
    store.checkpoint().unwrap();
    let needed_bytes = store.stats().unwrap().tree.file_bytes;
    drop(store);

    let data = dir.path().join("data.mdb");
    let whole = fs::read(&data).unwrap();
    for bytes in [
        1,
        151,
        152,
        4096,
        8192,
        100_000,
        needed_bytes / 2,
        needed_bytes - 1,
    ] {
        truncate(&data, bytes);
        let error = LmdbTree::open(dir.path(), &options(2)).unwrap_err();
        assert!(
            matches!(
                error,
                OpenError::Damaged { .. } | OpenError::Unusable { .. }
            ),
            "{bytes}: {error}"
        );
        assert_eq!(fs::metadata(&data).unwrap().len(), bytes, "left as it was");
        fs::write(&data, &whole).unwrap();
    }
    truncate(&data, needed_bytes);
    model.check(&open(dir.path(), 2));
}

#[test]
fn an_interrupted_first_start_is_resumed() {
    let home = stopped_node();
    fs::remove_file(home.path().join("has-store")).unwrap();
    let folder = home.path().join("store/db");
    fs::remove_dir_all(&folder).unwrap();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("in-use"), b"").unwrap();
    drop(NodeStore::open_in(home.path(), &OPTIONS).unwrap());

    // The store is complete, but its start was killed before it wrote `has-store`.
    fs::remove_file(home.path().join("has-store")).unwrap();
    drop(NodeStore::open_in(home.path(), &OPTIONS).unwrap());
}
