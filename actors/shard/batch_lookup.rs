//! Reads the items of a batch from a snapshot, with an optimisation for new items.
//!
//! The new items of a batch are usually adjacent, in a key range that has no rows yet. After a
//! miss, the lookup therefore searches once for the next existing row. All keys of the batch before
//! that row are misses too, and need no further search.

use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, PartitionHash, SortKey};
use troupe_store::range::KeyRange;
use troupe_store::{Snapshot, StoreError, StoredItem};

/// The minimum batch size for which gaps are searched. The items of a smaller batch are looked up
/// individually.
const ITEMS_MIN: usize = 8;

/// Looks up the items of a batch in key order, and skips the lookup of keys that fall into a range
/// known to be empty.
pub(super) struct BatchLookup<'s, V> {
    snapshot: &'s V,
    gap: Option<Gap>,
    /// Whether to search for the end of the gap after a miss. Disabled once a gap has saved no
    /// lookup, because the keys are then scattered and each gap only costs an extra search.
    searches_gaps: bool,
}

/// A range of sort keys within a partition that is known to contain no rows.
struct Gap {
    partition: PartitionHash,
    /// The first sort key of the gap (inclusive): the key whose lookup found no row.
    first: SortKey,
    /// The sort key of the first row after the gap, or `None` if the gap extends to the end of the
    /// partition.
    end: Option<String>,
    has_helped: bool,
}

impl Gap {
    fn holds(&self, key: &ItemKey) -> bool {
        self.partition == key.partition
            && self.first <= key.sort_key
            && self
                .end
                .as_deref()
                .is_none_or(|end| key.sort_key.as_str() < end)
    }
}

impl<'s, V: Snapshot> BatchLookup<'s, V> {
    /// Creates a lookup for a batch of `items` items.
    pub(super) fn new(snapshot: &'s V, items: usize) -> BatchLookup<'s, V> {
        BatchLookup {
            snapshot,
            gap: None,
            searches_gaps: items >= ITEMS_MIN,
        }
    }

    /// Reads an item and the sequence number of its last change. Returns `None` if the item has no
    /// row.
    pub(super) fn row(&mut self, key: &ItemKey) -> Result<Option<StoredItem<'s>>, StoreError> {
        if let Some(gap) = self.gap.as_mut().filter(|gap| gap.holds(key)) {
            gap.has_helped = true;
            return Ok(None);
        }

        let row = self.snapshot.stored_item(key)?;
        if row.is_none() && self.searches_gaps {
            self.searches_gaps = self.gap.as_ref().is_none_or(|gap| gap.has_helped);
            self.gap = if self.searches_gaps {
                self.gap_from(key)
            } else {
                None
            };
        }
        Ok(row)
    }

    /// Returns the gap from the missing `key` to the next existing row. Returns `None` if the scan
    /// fails, which only disables the optimisation and does not fail the batch.
    fn gap_from(&self, key: &ItemKey) -> Option<Gap> {
        let mut behind = KeyRange::all();
        behind.pass(key.sort_key.as_str());
        let mut end = None;
        let scanned = self
            .snapshot
            .scan_items(key.partition, &behind, &mut |next, _| {
                end = Some(next.to_owned());
                ControlFlow::Break(())
            });
        scanned.ok()?;

        Some(Gap {
            partition: key.partition,
            first: key.sort_key.clone(),
            end,
            has_helped: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, WriterId};
    use troupe_causality::{Context, Dot, Item, Value};
    use troupe_store::{Epoch, SequenceNumber, Store, Write};
    use troupe_test_fakes::store::memory_store;

    fn partition(name: u8) -> Partition {
        Partition::new(
            BucketId([1; 32]),
            PartitionKey::new(&name.to_string()).unwrap(),
        )
    }

    fn put((of, name): (u8, u8)) -> Write {
        let mut item = Item::empty();
        let dot = Dot {
            writer: WriterId(1),
            time: 1 + u64::from(name),
        };
        item.write(dot, &Context::empty(), Value::Bytes(vec![name].into()));
        let sort_key = SortKey::new(&name.to_string()).unwrap();
        Write::put_item(
            partition(of),
            sort_key,
            SequenceNumber(dot.time),
            &Item::empty(),
            &item,
        )
    }

    proptest! {
        #[test]
        fn a_lookup_returns_the_same_items_as_the_snapshot(
            stored in prop::collection::btree_set((0..3u8, any::<u8>()), 0..20),
            asked in prop::collection::btree_set((0..3u8, any::<u8>()), 0..60),
        ) {
            let store = memory_store(Epoch(1));
            let writes: Vec<Write> = stored.into_iter().map(put).collect();
            store.commit(&mut writes.iter()).unwrap();
            let snapshot = store.snapshot().unwrap();
            let key = |(of, name): (u8, u8)| ItemKey {
                partition: partition(of).hash,
                sort_key: SortKey::new(&name.to_string()).unwrap(),
            };
            let keys: BTreeSet<ItemKey> = asked.into_iter().map(key).collect();
            let mut lookup = BatchLookup::new(&snapshot, keys.len());
            for key in &keys {
                prop_assert_eq!(lookup.row(key), snapshot.stored_item(key));
            }
        }
    }
}
