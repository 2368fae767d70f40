//! Decides when a partition's listing, together with the changes since the listing began, contains
//! each transaction completely or not at all.
//!
//! A server has no snapshot of a large partition. It only has *rounds* of changes: it fixes a
//! cursor, names the items that changed since the previous cursor, and then reads them. A value in
//! a round can therefore be newer than the round's cursor, and belong to a transaction whose other
//! items the round lacks. The next round names such an item again, which gives two ways to finish:
//!
//! 1. The next round names no item of the previous round. Then no value was newer than the previous
//!    cursor, and the items are as they were at that cursor. This is soon true if the writes are
//!    spread over many items. An item is exempt if a read-only transaction before the previous
//!    round had already returned the same value. So a counter that every write changes only needs
//!    to rest between that transaction and the round.
//! 2. A read-only transaction has read the repeatedly changed items between the two rounds, and the
//!    next round names no other item. Then the items are as they were at that transaction. This is
//!    soon true if the writes keep changing the same items.

use k2v_client::{Item, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of items that a server reads in one transaction.
const TRANSACTION_ITEMS_MAX: usize = 1_000;

/// The states of some items of a partition, by sort key. A deleted item has a tombstone.
pub(super) type States = BTreeMap<String, Item>;

#[derive(Default)]
pub(super) struct CatchUp {
    /// The items whose state replaces their state in the listing.
    changed: States,
    /// The keys of the previous round whose values may be newer than its cursor. `None` after the
    /// listing, in which that is true of every key.
    previous: Option<BTreeSet<String>>,
    /// Recent keys that several rounds have named, as far as one transaction can read them.
    recent: BTreeSet<String>,
}

impl CatchUp {
    /// Starts after a listing. `changed` has the changes that arrived as part of the listing.
    pub(super) fn new(changed: States) -> Self {
        Self {
            changed,
            ..Self::default()
        }
    }

    /// Returns the keys that the caller should read in one transaction before the next round.
    pub(super) fn keys_to_read(&self) -> &BTreeSet<String> {
        &self.recent
    }

    /// Handles the next `round` of changes, and returns whether the items are now consistent.
    /// `isolated` is the result of reading [`Self::keys_to_read`], or empty if that read failed.
    pub(super) fn step(&mut self, isolated: States, round: States) -> bool {
        let is_in_previous = |key| self.previous.as_ref().is_none_or(|keys| keys.contains(key));
        if !round.keys().any(is_in_previous) {
            return true;
        }
        if round.keys().all(|key| isolated.contains_key(key)) {
            self.adopt(isolated);
            return true;
        }

        let repeated = round.keys().filter(|key| self.changed.contains_key(*key));
        self.recent.extend(repeated.clone().cloned());
        if self.recent.len() > TRANSACTION_ITEMS_MAX {
            self.recent = repeated.take(TRANSACTION_ITEMS_MAX).cloned().collect();
        }

        // All deleted items have the same ETag, so that ETag does not show that nothing changed.
        let may_be_newer = |(key, item): &(&String, &Item)| {
            item.is_tombstone() || !has_same_etag(isolated.get(*key), item)
        };
        let unproven = round.iter().filter(may_be_newer);
        self.previous = Some(unproven.map(|(key, _)| key.clone()).collect());
        self.changed.extend(round);
        false
    }

    pub(super) fn changed(&self) -> &States {
        &self.changed
    }

    pub(super) fn into_changed(self) -> States {
        self.changed
    }

    /// Takes over the states that a transaction has read. A transaction omits tombstones, so a
    /// known state with the same ETag is kept, and an item without values gets a tombstone.
    fn adopt(&mut self, isolated: States) {
        for (key, mut item) in isolated {
            if has_same_etag(self.changed.get(&key), &item) {
                continue;
            }
            if item.values.is_empty() {
                item.values.push(Value::Tombstone);
            }
            self.changed.insert(key, item);
        }
    }
}

fn has_same_etag(known: Option<&Item>, item: &Item) -> bool {
    item.etag.is_some() && known.is_some_and(|known| known.etag == item.etag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A partition with the server's reads. Before each single read, some of the waiting
    /// transactions are applied. The value of an item is the number of its last transaction.
    struct Partition {
        /// The values of all items after each transaction.
        history: Vec<Vec<usize>>,
        waiting: std::vec::IntoIter<Vec<BTreeSet<usize>>>,
    }

    impl Partition {
        fn new(items: usize, bursts: Vec<Vec<BTreeSet<usize>>>) -> Self {
            Self {
                history: vec![vec![0; items]],
                waiting: bursts.into_iter(),
            }
        }

        fn now(&mut self) -> Vec<usize> {
            for keys in self.waiting.next().unwrap_or_default() {
                let mut values = self.history.last().unwrap().clone();
                for key in keys {
                    values[key] = self.history.len();
                }
                self.history.push(values);
            }
            self.history.last().unwrap().clone()
        }

        /// Reads the items that differ from `cursor`, each at its own time, and advances `cursor`.
        fn round(&mut self, cursor: &mut Vec<usize>) -> States {
            let before = std::mem::replace(cursor, self.now());
            let keys = (0..cursor.len()).filter(|key| before.get(*key) != Some(&cursor[*key]));
            keys.map(|key| state(key, &self.now())).collect()
        }

        /// Returns the exported values, or `None` if `rounds_max` rounds were not enough.
        fn export(&mut self, rounds_max: usize) -> Option<Vec<usize>> {
            let mut cursor = Vec::new();
            let mut items = self.round(&mut cursor);
            let mut catch_up = CatchUp::default();
            (0..rounds_max).find(|_| {
                let now = self.now();
                let keys = catch_up.keys_to_read().iter();
                let isolated = keys.map(|key| state(key.parse().unwrap(), &now)).collect();
                catch_up.step(isolated, self.round(&mut cursor))
            })?;

            items.extend(catch_up.into_changed());
            let values = items.values().map(|item| item.json().unwrap().unwrap());
            Some(values.collect())
        }
    }

    fn state(key: usize, values: &[usize]) -> (String, Item) {
        let value = values[key].to_string();
        let mut item = Item::new("token".into(), vec![value.clone().into()]);
        item.etag = Some(value.into());
        (format!("{key:04}"), item)
    }

    proptest! {
        #[test]
        fn the_result_is_a_state_that_the_partition_had(
            bursts in prop::collection::vec(
                prop::collection::vec(prop::collection::btree_set(0..12_usize, 1..4), 0..2),
                0..80,
            ),
        ) {
            let mut partition = Partition::new(12, bursts);
            let exported = partition.export(100).unwrap();
            prop_assert!(partition.history.contains(&exported));
        }
    }

    #[test]
    fn writers_need_not_pause_if_they_change_the_same_items_or_always_others_or_both() {
        let same: fn(usize) -> [usize; 2] = |_| [0, 1];
        let spread: fn(usize) -> [usize; 2] = |number| [2 * number % 400, (2 * number + 1) % 400];
        let mixed: fn(usize) -> [usize; 2] = |number| [0, 1 + number % 399];
        for keys in [same, spread, mixed] {
            // A transaction before every fourth read, for longer than the export takes.
            let burst = |read: usize| match read % 4 {
                0 => vec![BTreeSet::from(keys(read / 4))],
                _ => Vec::new(),
            };
            let mut partition = Partition::new(400, (0..10_000).map(burst).collect());
            let exported = partition.export(20).unwrap();
            assert!(partition.history.contains(&exported));
            assert!(partition.waiting.len() > 0);
        }
    }
}
