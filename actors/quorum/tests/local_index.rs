use crate::page::partitions::{IndexPage, LocalIndexReader, LocalIndexStep};
use proptest::prelude::*;
use std::collections::BTreeSet;
use troupe_store::partition::{PartitionCounters, PartitionState};
use troupe_store::range::KeyRange;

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
