//! Rows of items that were damaged on the disk.

use std::ops::ControlFlow;
use troupe_store::range::KeyRange;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::segments::Segment;
use troupe_store::tree::Tree;
use troupe_store::{Epoch, Snapshot, StoreError};
use troupe_test_kit::model::{Model, commit, key, partition};
use troupe_test_kit::store::{MemoryStore, memory_store};

/// A store with three items. The second has a flipped bit.
fn damaged() -> MemoryStore {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    commit(
        &store,
        &["a", "b", "c"].map(|name| model.put("p", name, Some(b"value"))),
    );
    let mut raw = partition("p").hash.0.to_vec();
    raw.push(b'b');
    let mut row = store
        .snapshot()
        .unwrap()
        .row(Keyspace::Items, &raw)
        .unwrap()
        .unwrap()
        .to_vec();
    *row.last_mut().unwrap() ^= 1;
    let change = RowChange {
        keyspace: Keyspace::Items,
        key: &raw,
        value: Some(&row),
    };
    store.checkpoint().unwrap();
    store.tree().apply(&mut std::iter::once(change)).unwrap();
    store
}

#[test]
fn a_damaged_item_is_an_error_that_names_it() {
    let store = damaged();
    let snapshot = store.snapshot().unwrap();
    let error = snapshot.item(&key("p", "b")).unwrap_err();
    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
    assert!(error.to_string().ends_with("\"b\""), "{error}");
    assert!(snapshot.item(&key("p", "a")).unwrap().is_some());
    assert_eq!(snapshot.item(&key("p", "d")), Ok(None));
}

#[test]
fn a_scan_reports_a_damaged_item_and_continues() {
    let store = damaged();
    let snapshot = store.snapshot().unwrap();
    let expected = [("a", true), ("b", false), ("c", true)];
    let mut scanned = Vec::new();
    snapshot
        .scan_items(
            partition("p").hash,
            &KeyRange::all(),
            &mut |sort_key, item| {
                scanned.push((sort_key, item.is_ok()));
                ControlFlow::Continue(())
            },
        )
        .unwrap();
    assert_eq!(scanned, expected);
    scanned.clear();
    snapshot
        .scan_segment(
            Segment::of(partition("p").hash),
            None,
            &mut |_, sort_key, item| {
                scanned.push((sort_key, item.is_ok()));
                ControlFlow::Continue(())
            },
        )
        .unwrap();
    assert_eq!(scanned, expected);
}
