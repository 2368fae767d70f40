//! A partition's state: its counters, the number and size of its rows, and its digest.
//!
//! The state changes in the same commit as the items. The partition's content determines which
//! keyspace stores the state:
//!
//! | the partition has | row in `names` | row in `partitions` |
//! |---|---|---|
//! | at least one value | bucket and key | counters, rows, digest, size |
//! | only tombstones | bucket and key, rows, digest, size | none, so listings skip the partition; it has a row in `unlisted` instead |
//! | no items | none | none |

pub use super::digest::item_digest;

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::{Partition, PartitionHash, SortKey};
use troupe_causality::{Expiry, Item};

/// The bytes added to `stored_bytes` for the dot and length of each sibling (concurrent value). The
/// number is part of the on-disk format.
pub(super) const SIBLING_BYTES: usize = 16;

/// Returns the bytes added to `stored_bytes` for the two rows that the expiry schedule stores for
/// each expiry time of an item. The formula is part of the on-disk format.
pub(super) const fn schedule_bytes(sort_key_bytes: usize) -> usize {
    2 * (32 + sort_key_bytes)
}

/// The totals over a partition's items.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PartitionState {
    /// The counters that `ReadIndex` reports.
    pub counters: PartitionCounters,
    /// The number of item rows, including tombstones.
    pub rows: u64,
    /// XOR of the items' digests ([`item_digest`]).
    #[serde(with = "postcard::fixint::le")]
    pub digest: u64,
    /// The size of the partition's rows in bytes: sort keys, all siblings including duplicates and
    /// tombstones, and the rows in the expiry schedule.
    pub stored_bytes: u64,
    /// The part of `stored_bytes` that belongs to items without a value.
    pub tombstone_bytes: u64,
}

/// A change of a [`PartitionState`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartitionDelta {
    pub counters: CountersDelta,
    /// The change in the number of item rows, including tombstones.
    pub rows: i64,
    /// The XOR of the partition's digests before and after the change.
    pub digest: u64,
    /// The change of [`PartitionState::stored_bytes`].
    pub stored_bytes: i64,
    /// The change of [`PartitionState::tombstone_bytes`].
    pub tombstone_bytes: i64,
}

impl PartitionState {
    /// Returns one item's contribution to its partition's totals.
    pub fn of(partition: PartitionHash, sort_key: &str, item: &Item<'_>) -> PartitionState {
        PartitionState {
            counters: PartitionCounters::of(item),
            rows: u64::from(!item.is_empty()),
            digest: item_digest(partition, sort_key, item),
            stored_bytes: stored_bytes(sort_key, item),
            tombstone_bytes: tombstone_bytes(sort_key, item),
        }
    }

    /// Returns the state with `delta` applied. Returns `None` if a number would become negative, or
    /// if a partition without rows would keep non-zero counters. Either means that a write was
    /// miscounted.
    pub fn checked_add(self, delta: PartitionDelta) -> Option<PartitionState> {
        let state = PartitionState {
            counters: self.counters.checked_add(delta.counters)?,
            rows: self.rows.checked_add_signed(delta.rows)?,
            digest: self.digest ^ delta.digest,
            stored_bytes: self.stored_bytes.checked_add_signed(delta.stored_bytes)?,
            tombstone_bytes: self
                .tombstone_bytes
                .checked_add_signed(delta.tombstone_bytes)?,
        };
        (state.rows > 0 || !state.is_listed()).then_some(state)
    }

    /// Returns the delta that turns this state into `other`.
    pub fn to(self, other: PartitionState) -> PartitionDelta {
        let change = |new: u64, old: u64| new.wrapping_sub(old).cast_signed();
        PartitionDelta {
            counters: self.counters.to(other.counters),
            rows: change(other.rows, self.rows),
            stored_bytes: change(other.stored_bytes, self.stored_bytes),
            tombstone_bytes: change(other.tombstone_bytes, self.tombstone_bytes),
            digest: self.digest ^ other.digest,
        }
    }

    /// Returns the combined totals of two disjoint sets of items. Sums saturate.
    #[must_use]
    pub fn and(self, other: PartitionState) -> PartitionState {
        PartitionState {
            counters: self.counters.and(other.counters),
            rows: self.rows.saturating_add(other.rows),
            stored_bytes: self.stored_bytes.saturating_add(other.stored_bytes),
            tombstone_bytes: self.tombstone_bytes.saturating_add(other.tombstone_bytes),
            digest: self.digest ^ other.digest,
        }
    }

    /// Returns the number of items that have no value.
    pub fn tombstones(&self) -> u64 {
        self.rows.saturating_sub(self.counters.entries)
    }

    pub(super) fn has_only_tombstones(&self) -> bool {
        self.rows > 0 && !self.is_listed()
    }

    pub fn is_listed(&self) -> bool {
        self.counters != PartitionCounters::default()
    }
}

impl PartitionDelta {
    /// Returns the sum of two deltas, or `None` on overflow.
    pub fn checked_add(self, other: PartitionDelta) -> Option<PartitionDelta> {
        Some(PartitionDelta {
            counters: self.counters.checked_add(other.counters)?,
            rows: self.rows.checked_add(other.rows)?,
            stored_bytes: self.stored_bytes.checked_add(other.stored_bytes)?,
            tombstone_bytes: self.tombstone_bytes.checked_add(other.tombstone_bytes)?,
            digest: self.digest ^ other.digest,
        })
    }

    /// Returns the change of the partition's totals when an item changes from `old` to `new`. An
    /// empty item counts as having no row.
    pub fn between(
        partition: PartitionHash,
        sort_key: &SortKey,
        old: &Item<'_>,
        new: &Item<'_>,
    ) -> PartitionDelta {
        let digest = |item: &Item<'_>| item_digest(partition, sort_key.as_str(), item);
        let size = |item: &Item<'_>| stored_bytes(sort_key.as_str(), item).cast_signed();
        let deleted = |item: &Item<'_>| tombstone_bytes(sort_key.as_str(), item).cast_signed();
        PartitionDelta {
            counters: CountersDelta::between(old, new),
            rows: i64::from(!new.is_empty()) - i64::from(!old.is_empty()),
            digest: digest(old) ^ digest(new),
            stored_bytes: size(new) - size(old),
            tombstone_bytes: deleted(new) - deleted(old),
        }
    }
}

/// The identity and totals of a partition that has at least one item row, which may be a tombstone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredPartition {
    /// The partition's bucket, key and hash.
    pub partition: Partition,
    pub state: PartitionState,
}

/// Returns an item's contribution to [`PartitionState::stored_bytes`]. The item's causal context is
/// not counted, because it differs between replicas that store the same values.
fn stored_bytes(sort_key: &str, item: &Item<'_>) -> u64 {
    let siblings = item
        .siblings()
        .map(|(_, value)| SIBLING_BYTES + value.bytes().map_or(0, <[u8]>::len));
    let mut moments = BTreeSet::new();
    moments.extend(
        item.siblings()
            .filter_map(|(_, value)| value.expiry())
            .map(Expiry::unix_ms),
    );
    let schedule = moments.len() * schedule_bytes(sort_key.len());
    if item.is_empty() {
        0
    } else {
        (sort_key.len() + siblings.sum::<usize>() + schedule) as u64
    }
}

fn tombstone_bytes(sort_key: &str, item: &Item<'_>) -> u64 {
    if item.is_tombstone() {
        stored_bytes(sort_key, item)
    } else {
        0
    }
}

/// The counters that `ReadIndex` reports. An item with only tombstones is not counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PartitionCounters {
    /// The number of items that have at least one value other than a tombstone.
    pub entries: u64,
    /// The number of items with two or more distinct values. A tombstone counts as a value.
    pub conflicts: u64,
    /// The number of values other than tombstones. Equal values of one item count once.
    pub values: u64,
    /// The total length in bytes of the values that `values` counts.
    pub bytes: u64,
}

/// A change of [`PartitionCounters`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CountersDelta {
    /// The change of [`PartitionCounters::entries`].
    pub entries: i64,
    /// The change of [`PartitionCounters::conflicts`].
    pub conflicts: i64,
    /// The change of [`PartitionCounters::values`].
    pub values: i64,
    /// The change of [`PartitionCounters::bytes`].
    pub bytes: i64,
}

impl PartitionCounters {
    /// Returns one item's contribution to its partition's counters.
    pub fn of(item: &Item<'_>) -> PartitionCounters {
        let values = item.values();
        let lengths = values
            .iter()
            .filter_map(|value| value.bytes())
            .map(|bytes| bytes.len() as u64);
        PartitionCounters {
            entries: u64::from(!item.is_tombstone()),
            conflicts: u64::from(values.len() > 1),
            values: lengths.clone().count() as u64,
            bytes: lengths.sum(),
        }
    }

    /// Returns the saturating sum of two sets of counters.
    #[must_use]
    pub fn and(self, other: PartitionCounters) -> PartitionCounters {
        PartitionCounters {
            entries: self.entries.saturating_add(other.entries),
            conflicts: self.conflicts.saturating_add(other.conflicts),
            values: self.values.saturating_add(other.values),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    pub fn to(self, new: PartitionCounters) -> CountersDelta {
        let change = |new: u64, old: u64| new.wrapping_sub(old).cast_signed();
        CountersDelta {
            entries: change(new.entries, self.entries),
            conflicts: change(new.conflicts, self.conflicts),
            values: change(new.values, self.values),
            bytes: change(new.bytes, self.bytes),
        }
    }

    /// Returns the counters with `delta` applied. Returns `None` if a counter would become
    /// negative, which means that a write was miscounted.
    pub fn checked_add(self, delta: CountersDelta) -> Option<PartitionCounters> {
        Some(PartitionCounters {
            entries: self.entries.checked_add_signed(delta.entries)?,
            conflicts: self.conflicts.checked_add_signed(delta.conflicts)?,
            values: self.values.checked_add_signed(delta.values)?,
            bytes: self.bytes.checked_add_signed(delta.bytes)?,
        })
    }
}

impl CountersDelta {
    /// Returns the sum of two deltas, or `None` on overflow.
    pub fn checked_add(self, other: CountersDelta) -> Option<CountersDelta> {
        Some(CountersDelta {
            entries: self.entries.checked_add(other.entries)?,
            conflicts: self.conflicts.checked_add(other.conflicts)?,
            values: self.values.checked_add(other.values)?,
            bytes: self.bytes.checked_add(other.bytes)?,
        })
    }

    /// Returns the change of the partition's counters when an item changes from `old` to `new`.
    pub fn between(old: &Item<'_>, new: &Item<'_>) -> CountersDelta {
        PartitionCounters::of(old).to(PartitionCounters::of(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::{BucketId, PartitionKey, WriterId};
    use troupe_causality::{Context, Dot, Value};

    #[test]
    fn a_delta_takes_a_partition_from_the_old_item_to_the_new_one() {
        let partition = Partition::new(BucketId([7; 32]), PartitionKey::new("p").unwrap());
        let sort_key = SortKey::new("s").unwrap();
        let mut item = Item::empty();
        let mut state = PartitionState::default();
        for (time, value) in [
            (1, Value::Bytes(b"abc".into())),
            (2, Value::Tombstone),
            (3, Value::Bytes(b"".into())),
        ] {
            let old = item.clone();
            let context = old.token_context();
            item.write(
                Dot {
                    writer: WriterId(1),
                    time,
                },
                &context,
                value,
            );
            let delta = PartitionDelta::between(partition.hash, &sort_key, &old, &item);
            state = state.checked_add(delta).unwrap();
            assert_eq!(state, PartitionState::of(partition.hash, "s", &item));
            assert_eq!((state.rows, state.is_listed()), (1, !item.is_tombstone()));
        }
        let gone = PartitionDelta::between(partition.hash, &sort_key, &item, &Item::empty());
        assert_eq!(state.checked_add(gone), Some(PartitionState::default()));
        assert_eq!(
            PartitionState::default().checked_add(gone),
            None,
            "a row too few"
        );
        let row_only = PartitionDelta {
            rows: -1,
            ..PartitionDelta::default()
        };
        assert_eq!(state.checked_add(row_only), None, "counters without a row");
    }

    fn item(values: &[Option<&'static [u8]>]) -> Item<'static> {
        let mut item = Item::empty();
        for (time, value) in (1..).zip(values) {
            let value = value.map_or(Value::Tombstone, |bytes| Value::Bytes(bytes.into()));
            item.write(
                Dot {
                    writer: WriterId(1),
                    time,
                },
                &Context::empty(),
                value,
            );
        }
        item
    }

    fn check(
        values: &[Option<&'static [u8]>],
        entries: u64,
        conflicts: u64,
        count: u64,
        bytes: u64,
    ) {
        let expected = PartitionCounters {
            entries,
            conflicts,
            values: count,
            bytes,
        };
        assert_eq!(PartitionCounters::of(&item(values)), expected, "{values:?}");
    }

    #[test]
    fn an_item_counts_by_its_distinct_values() {
        check(&[], 0, 0, 0, 0);
        check(&[None], 0, 0, 0, 0);
        check(&[Some(b"")], 1, 0, 1, 0);
        check(&[Some(b"ab"), Some(b"ab")], 1, 0, 1, 2);
        check(&[Some(b"ab"), Some(b"c")], 1, 1, 2, 3);
        check(&[Some(b"ab"), None], 1, 1, 1, 2);
    }

    #[test]
    fn a_delta_takes_the_counters_from_the_old_item_to_the_new_one() {
        let old = item(&[Some(b"abc"), None]);
        let new = item(&[Some(b"z")]);
        let delta = CountersDelta::between(&old, &new);
        assert_eq!(
            PartitionCounters::of(&old).checked_add(delta),
            Some(PartitionCounters::of(&new))
        );
        assert_eq!(
            PartitionCounters::default().checked_add(delta),
            None,
            "a conflict too few"
        );
    }
}
