use crate::page::partitions::{IndexPage, LocalIndexReader, LocalIndexStep};
use proptest::prelude::*;
use std::collections::BTreeSet;
use troupe_base::clock::WallMs;
use troupe_base::ids::{SortKey, WriterId};
use troupe_causality::{Context, Dot, Expiry, Item, Value};
use troupe_store::partition::{PartitionCounters, PartitionState};
use troupe_store::range::KeyRange;
use troupe_store::{Epoch, SequenceNumber, Snapshot, Write};
use troupe_test_fakes::model::{BUCKET, commit, partition};
use troupe_test_fakes::store::memory_store;

/// Lists the partitions of a store, `rows_max` at a time.
fn read(
    store: &BTreeSet<String>,
    range: &KeyRange,
    limit: Option<u64>,
    rows_max: usize,
) -> (Vec<String>, Option<String>) {
    let mut reader = LocalIndexReader::new(range, limit);
    let mut returned = Vec::new();
    loop {
        match reader.proceed() {
            LocalIndexStep::Ask(range) => {
                let mut rows: Vec<_> = store.iter().filter(|key| range.contains(key)).collect();
                if range.descending {
                    rows.reverse();
                }
                rows.truncate(rows_max);
                let upto = rows.get(rows_max - 1).map(|key| (*key).clone());
                let rows = rows
                    .into_iter()
                    .map(|key| (key.clone(), state(key)))
                    .collect();
                reader.page(IndexPage { rows, upto });
            }
            LocalIndexStep::Emit(key, _) => returned.push(key),
            LocalIndexStep::End(next) => return (returned, next),
        }
    }
}

/// A partition whose key ends in `0` holds nothing any more.
fn state(key: &str) -> PartitionState {
    let entries = u64::from(!key.ends_with('0'));
    PartitionState {
        counters: PartitionCounters {
            entries,
            ..PartitionCounters::default()
        },
        ..PartitionState::default()
    }
}

#[test]
fn a_value_leaves_the_index_when_it_expires_although_its_row_is_unchanged() {
    let dot = Dot {
        writer: WriterId(1),
        time: 1,
    };
    let value = Value::until(b"v"[..].into(), Expiry::at_ms(5_000));
    let mut item = Item::empty();
    item.write(dot, &Context::empty(), value);

    let key = SortKey::new("s").unwrap();
    let write = Write::put_item(
        partition("p"),
        key,
        SequenceNumber(1),
        &Item::empty(),
        &item,
    );
    let store = memory_store(Epoch(1));
    commit(&store, &[write]);

    let snapshot = store.snapshot().unwrap();
    let entries_at = |now_ms| {
        let stored = snapshot.partition(partition("p").hash).unwrap().unwrap();
        let page = IndexPage {
            rows: vec![("p".to_owned(), stored.state)],
            upto: None,
        };
        let page = page.expire(&snapshot, BUCKET, WallMs(now_ms), usize::MAX);
        page.unwrap().unwrap().rows[0].1.counters.entries
    };
    assert_eq!([4_999, 5_000].map(entries_at), [1, 0]);
}

proptest! {
    #[test]
    fn the_pages_of_an_index_are_one_list_in_key_order(
        partitions in proptest::collection::btree_set("[a-c]{1,2}[01]", 0..30),
        prefix in "[a-c]{0,1}",
        descending: bool,
        limit in proptest::option::of(0..6_u64),
        rows_max in 1..5_usize,
    ) {
        let range = KeyRange { descending, ..KeyRange::prefix(&prefix) };
        let mut expected: Vec<String> = partitions.iter().filter(|key| range.contains(key)).cloned().collect();
        expected.retain(|key| state(key).counters.entries > 0);
        if descending {
            expected.reverse();
        }
        let rest = expected.split_off(limit.map_or(expected.len(), |limit| expected.len().min(limit as usize)));
        prop_assert_eq!(read(&partitions, &range, limit, rows_max), (expected, rest.into_iter().next()));
    }
}
