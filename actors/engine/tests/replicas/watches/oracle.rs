//! The oracle for watches: records which writes were acknowledged, and derives what a subscriber's
//! local copy must contain.

use std::collections::BTreeMap;
use tokio::time::Instant;

/// A partition key and a sort key.
pub(super) type Key = (String, String);

/// The values of each item that has some. A value is the number of its write.
pub(super) type Items = BTreeMap<Key, Vec<usize>>;

/// The writes of each item, in the order in which its only writer began them.
#[derive(Default)]
pub(super) struct Oracle(BTreeMap<Key, Vec<Write>>);

struct Write {
    is_deletion: bool,
    acknowledged: Option<Instant>,
}

impl Oracle {
    /// Returns the number of the write.
    pub(super) fn begin(&mut self, key: &Key, is_deletion: bool) -> usize {
        let writes = self.0.entry(key.clone()).or_default();
        writes.push(Write {
            is_deletion,
            acknowledged: None,
        });
        writes.len() - 1
    }

    pub(super) fn acknowledge(&mut self, key: &Key, number: usize) {
        self.0.get_mut(key).expect("it was begun")[number].acknowledged = Some(Instant::now());
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        self.0.keys().cloned().collect()
    }

    /// When the first write was acknowledged of which `copy` holds neither the result nor that of a
    /// later one.
    pub(super) fn lacks_since(&self, copy: &Items) -> Option<Instant> {
        let lacks_since = |(key, writes): (&Key, &Vec<Write>)| {
            let held = match copy.get(key) {
                Some(values) => values.iter().max().copied(),
                None => writes.iter().rposition(|write| write.is_deletion),
            };
            writes[held.map_or(0, |number| number + 1)..]
                .iter()
                .find_map(|write| write.acknowledged)
        };
        self.0.iter().filter_map(lacks_since).min()
    }
}

/// Updates a copy with the present values of an item.
pub(super) fn set(items: &mut Items, key: Key, texts: &[String]) {
    let values: Vec<usize> = texts.iter().filter_map(|text| text.parse().ok()).collect();
    if values.is_empty() {
        items.remove(&key);
    } else {
        items.insert(key, values);
    }
}
