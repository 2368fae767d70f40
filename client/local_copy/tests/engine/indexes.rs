//! An index must always give the same entries as a scan of the items.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use troupe_local_copy::{Index, IndexKey, IndexKeys, Options, Range};

use crate::device::{Device, tempdir};

const PARTITIONS: [&str; 2] = ["u/a", "u/b"];

#[derive(Clone, Debug)]
enum Action {
    Set(usize, String, Option<String>),
    /// Opens the file with this version of the index, or without the index.
    Reopen(Option<u64>),
    Wait,
    Query {
        start: Option<String>,
        reverse: bool,
        page: usize,
    },
}

fn action() -> impl Strategy<Value = Action> {
    let letter = || proptest::option::of("[a-d]");
    prop_oneof![
        5 => (0..2_usize, "[k-m]", proptest::option::of("[a-d!]{0,3}")).prop_map(|(at, key, value)| Action::Set(at, key, value)),
        1 => proptest::option::of(1..3_u64).prop_map(Action::Reopen),
        1 => Just(Action::Wait),
        3 => (letter(), any::<bool>(), 1..4_usize).prop_map(|(start, reverse, page)| Action::Query { start, reverse, page }),
    ]
}

/// Version 1 indexes the first letter of a value, and version 2 the first two letters. Both fail on an exclamation mark.
fn letters(value: &[u8], version: u64) -> Option<Vec<String>> {
    let letters = value
        .iter()
        .take(version as usize)
        .map(|letter| char::from(*letter).to_string());
    (!value.contains(&b'!')).then(|| letters.collect())
}

fn open(path: &Path, version: Option<u64>) -> Device {
    let index = |version| {
        let keys: IndexKeys = Arc::new(move |_, value| {
            Ok(letters(value, version)
                .ok_or("on purpose")?
                .into_iter()
                .map(|letter| IndexKey::from([letter]))
                .collect())
        });
        ("letters".to_owned(), Index { version, keys })
    };
    let indexes = version.map(index).into_iter().collect();
    Device::open(
        path,
        "u/",
        Options {
            indexes,
            ..Options::default()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn pages_of_an_index_equal_a_scan(actions in proptest::collection::vec(action(), 30)) {
        let directory = tempdir().unwrap();
        let path = directory.path().join("copy");
        let mut version = Some(1);
        let mut device = open(&path, version);

        for action in actions {
            match action {
                Action::Set(at, key, value) => device.set(PARTITIONS[at], &key, value.as_deref()),
                Action::Wait => device.wait(1.0),
                Action::Reopen(next) => {
                    version = next;
                    device = open(&path, version);
                }
                Action::Query { start, reverse, page } => {
                    let Some(version) = version else { continue };
                    let mut scanned = BTreeSet::new();
                    for item in PARTITIONS.iter().flat_map(|key| device.copy.peek(key, &Range::default()).unwrap()) {
                        for letter in letters(&item.values[0], version).unwrap_or_default() {
                            if start.as_ref().is_none_or(|start| if reverse { letter <= *start } else { letter >= *start }) {
                                scanned.insert((letter, item.partition_key.clone(), item.sort_key.clone()));
                            }
                        }
                    }
                    let mut expected: Vec<_> = scanned.into_iter().map(|(letter, pk, sk)| (IndexKey::from([letter]), pk, sk)).collect();
                    if reverse {
                        expected.reverse();
                    }

                    let range = Range { start: start.map(|letter| IndexKey::from([letter])), reverse, limit: Some(page), ..Range::default() };
                    let mut found = Vec::new();
                    let mut after = None;
                    while let entries @ [.., last] = &device.copy.index_entries("letters", &range, after.as_ref()).unwrap()[..] {
                        after = Some(last.position());
                        found.extend(entries.iter().cloned().map(|entry| (entry.key, entry.item.partition_key, entry.item.sort_key)));
                    }
                    prop_assert_eq!(device.copy.index_count("letters", &range).unwrap(), expected.len() as u64);
                    prop_assert_eq!(found, expected);
                }
            }
        }
    }
}
