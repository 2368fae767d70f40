//! Tests of opening a store: flipped bits in the rows that are needed for it, and failed writes.

use super::{Durability, NodeStore, StoreOptions};
use crate::error::DAMAGE_ADVICE;
use crate::lmdb::OpenError;
use crate::rows::{Keyspace, RowChange, RowView};
use crate::tests::{MemorySnapshot, MemoryTree, store_over};
use crate::tree::{SpaceNeed, Tree};
use crate::{CommitError, Epoch, FailureCause, Store, StoreError, Write, summary};
use std::fs;
use std::path::Path;

fn open(home: &Path) -> Result<NodeStore, OpenError> {
    let options = StoreOptions {
        map_size: 64 << 20,
        durability: Durability::Relaxed,
        journal_bytes_max: 1 << 16,
        fresh_epoch: Epoch(1),
        may_resume_epoch: true,
    };
    NodeStore::open_in(home, &options)
}

/// A store that has opened again after a row of the control plane was written and replaced.
fn written(home: &Path) -> NodeStore {
    let store = open(home).unwrap();
    for value in ["allow", "deny"] {
        let write = Write::PutControl {
            key: "key".into(),
            value: value.into(),
            grows: false,
        };
        store.commit(&mut [write].iter()).unwrap();
        store.checkpoint().unwrap();
    }
    drop(store);
    open(home).unwrap()
}

/// Flips the first bit of a row before the row is written, so that the page's checksum is valid.
fn damage(store: &NodeStore, keyspace: Keyspace, key: &str) {
    let view = store.tree().view().unwrap();
    let mut row = view
        .row(keyspace, key.as_bytes())
        .unwrap()
        .unwrap()
        .to_vec();
    drop(view);
    row[0] ^= 1;
    let change = RowChange {
        keyspace,
        key: key.as_bytes(),
        value: Some(&row),
    };
    store.tree().apply(&mut std::iter::once(change)).unwrap();
}

/// A service manager starts a node again, so the first refusal must not hide the damage.
fn check_refused(home: &Path, what: &str) {
    for _ in 0..2 {
        let error = open(home).map(drop).expect_err(what).to_string();
        assert!(error.contains(DAMAGE_ADVICE), "{what}: {error}");
    }
}

#[test]
fn a_changed_row_about_the_journal_is_refused() {
    for key in ["applied", "journal"] {
        let home = tempfile::tempdir().unwrap();
        damage(&written(home.path()), Keyspace::Environment, key);
        check_refused(home.path(), key);
    }
}

#[test]
fn a_keyspace_whose_name_is_damaged_is_not_replaced_by_an_empty_one() {
    let home = tempfile::tempdir().unwrap();
    drop(written(home.path()));
    let path = home.path().join("store/db/data.mdb");
    let mut data = fs::read(&path).unwrap();
    for at in 0..data.len() {
        if data[at..].starts_with(b"items") {
            data[at + 4] ^= 1;
        }
    }
    fs::write(path, data).unwrap();
    check_refused(home.path(), "items");
}

/// A tree that reports `error` for the transaction that stores the summary.
struct SummaryFails {
    tree: MemoryTree,
    error: CommitError,
}

impl Tree for SummaryFails {
    type View<'t> = MemorySnapshot;

    fn view(&self) -> Result<MemorySnapshot, StoreError> {
        self.tree.view()
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        let rows = Vec::from_iter(rows);
        if rows
            .iter()
            .any(|row| row.key == summary::completion_row().key)
        {
            return Err(self.error.clone());
        }
        self.tree.apply(&mut rows.into_iter())
    }

    fn reserve_space(&self, _: SpaceNeed) -> Result<(), CommitError> {
        Ok(())
    }

    fn epoch(&self) -> Epoch {
        self.tree.epoch()
    }

    fn end_epoch(&self) {}
}

#[test]
fn only_a_fatal_error_in_storing_the_summary_stops_later_writes() {
    let commit_after = |error| {
        let tree = MemoryTree::default();
        let write = Write::PutControl {
            key: "key".into(),
            value: "value".into(),
            grows: false,
        };
        store_over(SummaryFails { tree, error }).commit(&mut [write].iter())
    };
    let broken = CommitError::from(FailureCause::Io(std::io::Error::other(
        "the disk is broken",
    )));
    assert_eq!(commit_after(broken.clone()), Err(broken));
    assert_eq!(commit_after(CommitError::DiskFull), Ok(()));
}
