//! Scans the head of a key range: its first keys that have a value.
//!
//! The leader lists these keys for a *take*, a transaction that removes or leases the first items
//! of a range. Another replica then checks that the list is complete.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};
use troupe_base::ids::{ItemKey, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::knob::Knob;
use troupe_base::limits::{HEAD_SCAN_COST_MAX, ITEM_COST, SORT_KEY_BYTES_MAX};
use troupe_causality::Item;
use troupe_store::Snapshot;
use troupe_store::range::KeyRange;

/// A key range, with the keys in it that have a value at the leader's replica. Other replicas use
/// it to check that the leader has missed no item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeHead {
    pub partition: PartitionHash,
    pub range: KeyRange,
    pub keys: BTreeSet<SortKey>,
    /// The checksum of the tombstones that the leader skipped in the range, as returned by
    /// [`HeadScan::values`].
    pub omitted: u64,
}

/// Scans key ranges of one snapshot for items that have a value. All its scans together are limited
/// to the cost [`HEAD_SCAN_COST_MAX`].
pub struct HeadScan<'s, S> {
    snapshot: &'s S,
    cost: usize,
}

impl RangeHead {
    /// Returns whether the range belongs to `shard`, and its bounds do not exceed the maximum
    /// length of a sort key.
    pub(super) fn is_of(&self, shard: ShardIndex) -> bool {
        let is_short = |bound: &Bound<Vec<u8>>| match bound {
            Bound::Included(key) | Bound::Excluded(key) => key.len() <= SORT_KEY_BYTES_MAX,
            Bound::Unbounded => true,
        };
        self.partition.shard() == shard && is_short(&self.range.low) && is_short(&self.range.high)
    }
}

impl<'s, S: Snapshot> HeadScan<'s, S> {
    pub fn new(snapshot: &'s S) -> HeadScan<'s, S> {
        HeadScan { snapshot, cost: 0 }
    }

    /// Calls `visit` for each item in the range that has a value, expired or not, until `visit`
    /// returns `Break`.
    ///
    /// Returns a checksum of the visited tombstones that come from plain (non-transactional)
    /// writes, because a majority of replicas may lack those tombstones. The checksum is the sum of
    /// their state hashes. Returns `None` if a row cannot be read, or if the cost limit is reached
    /// first.
    pub fn values(
        &mut self,
        partition: PartitionHash,
        range: &KeyRange,
        mut visit: impl FnMut(SortKey, Item<'s>) -> ControlFlow<()>,
    ) -> Option<u64> {
        let cost = &mut self.cost;
        let mut omitted = 0_u64;
        let mut has_failed = false;

        let scanned = self
            .snapshot
            .scan_items_skipping_runs(partition, range, &mut |key, row| {
                // Exceeding the cost limit fails the scan, just like an unreadable row.
                let is_affordable = *cost <= Knob::HeadScanCost.or(HEAD_SCAN_COST_MAX);
                let item = is_affordable.then_some(row.item);
                *cost += ITEM_COST + item.as_ref().map_or(0, Item::encoded_bytes);

                if let Some(tombstone) = item.as_ref().filter(|item| item.is_tombstone()) {
                    let has_plain_write = tombstone
                        .siblings()
                        .any(|(dot, _)| dot.writer != WriterId::REGISTER);
                    if has_plain_write {
                        omitted = omitted.wrapping_add(tombstone.state_hash());
                    }
                    return ControlFlow::Continue(());
                }

                let found = SortKey::new(key).ok().zip(item);
                has_failed = found.is_none();
                found.map_or(ControlFlow::Break(()), |(key, item)| visit(key, item))
            });

        (scanned.is_ok() && !has_failed).then_some(omitted)
    }

    /// Returns the items in the ranges of `heads` that have a value at this replica but that the
    /// leader has not listed. Returns `None` if the scan fails, or if the checksum of the
    /// tombstones differs from the leader's.
    pub fn unlisted(mut self, heads: &[RangeHead]) -> Option<Vec<ItemKey>> {
        let mut unlisted = Vec::new();
        for RangeHead {
            partition,
            range,
            keys,
            omitted,
        } in heads
        {
            let own = self.values(*partition, range, |sort_key, _| {
                if !keys.contains(&sort_key) {
                    unlisted.push(ItemKey {
                        partition: *partition,
                        sort_key,
                    });
                }
                ControlFlow::Continue(())
            })?;

            if own != *omitted {
                return None;
            }
        }
        Some(unlisted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_causality::{Context, Dot, Value};
    use troupe_store::{Epoch, SequenceNumber, Write};
    use troupe_test_fakes::model::{Model, commit, key, partition};
    use troupe_test_fakes::store::memory_store;

    fn head(keys: &[&str], omitted: u64) -> RangeHead {
        RangeHead {
            partition: partition("p").hash,
            range: KeyRange::all(),
            keys: keys.iter().map(|key| SortKey::new(key).unwrap()).collect(),
            omitted,
        }
    }

    #[test]
    fn a_replica_names_the_values_that_a_head_lacks_unless_their_plain_tombstones_differ() {
        let mut model = Model::default();
        let mut decided = Item::empty();
        let dot = Dot {
            writer: WriterId::REGISTER,
            time: 1,
        };
        decided.write(dot, &Context::empty(), Value::Tombstone);
        let taken = SortKey::new("taken").unwrap();
        let store = memory_store(Epoch(1));
        commit(
            &store,
            &[
                model.put("p", "a", Some(b"v")),
                model.put("p", "b", None),
                model.put("p", "c", Some(b"v")),
                Write::put_item(
                    partition("p"),
                    taken,
                    SequenceNumber(9),
                    &Item::empty(),
                    &decided,
                ),
            ],
        );

        let snapshot = store.snapshot().unwrap();
        let unlisted = |head| HeadScan::new(&snapshot).unlisted(&[head]);
        let plain = model.item("p", "b").state_hash();
        assert_eq!(unlisted(head(&["a"], plain)), Some(vec![key("p", "c")]));
        assert_eq!(unlisted(head(&["a", "c"], 0)), None);
    }

    #[test]
    fn the_ranges_of_a_scan_share_its_limit_and_one_that_is_cut_short_confirms_nothing() {
        let store = memory_store(Epoch(1));
        let mut model = Model::default();
        commit(&store, &[model.put("p", "a", Some(b"v"))]);

        let snapshot = store.snapshot().unwrap();
        let unlisted = |count| HeadScan::new(&snapshot).unlisted(&vec![head(&["a"], 0); count]);
        let most = HEAD_SCAN_COST_MAX / (ITEM_COST + model.item("p", "a").encoded_bytes()) + 1;
        assert_eq!(unlisted(most), Some(Vec::new()));
        assert_eq!(unlisted(most + 1), None);
    }

    #[test]
    fn a_head_lies_in_its_shard_and_has_bounds_no_longer_than_keys() {
        let own = partition("p").shard();
        let is_of = |shard, low, high| {
            let mut head = head(&[], 0);
            head.range.low = Bound::Included(vec![0; low]);
            head.range.high = Bound::Excluded(vec![1; high]);
            head.is_of(shard)
        };
        let most = SORT_KEY_BYTES_MAX;
        assert!(is_of(own, most, most));
        assert!(!is_of(own, most + 1, most));
        assert!(!is_of(own, most, most + 1));
        assert!(!is_of(partition("q").shard(), most, most));
    }
}
