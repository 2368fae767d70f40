//! Reading the items of a batch from a snapshot.
//!
//! The new items of a batch are mostly adjacent, in a range that has no rows yet. So after a miss
//! the lookup searches once for the next row. The items of the batch before that row are misses
//! too, and need no search of their own.

use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, PartitionHash, SortKey};
use troupe_store::range::KeyRange;
use troupe_store::{Snapshot, StoreError, StoredItem};

/// Batches of fewer items are read one by one.
const ITEMS_MIN: usize = 8;

/// Reads items in key order.
pub(super) struct BatchLookup<'s, V> {
    snapshot: &'s V,
    gap: Option<Gap>,
    /// Turned off once a gap contained no other item: the keys are then scattered, and each gap
    /// costs a search.
    searches_gaps: bool,
}

/// A part of a partition without rows.
struct Gap {
    partition: PartitionHash,
    /// An item without a row.
    first: SortKey,
    /// The next row; `None` if there is none in the partition.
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
    /// For a batch of `items` items.
    pub(super) fn new(snapshot: &'s V, items: usize) -> BatchLookup<'s, V> {
        BatchLookup {
            snapshot,
            gap: None,
            searches_gaps: items >= ITEMS_MIN,
        }
    }

    /// Reads an item with the serial number of its last change.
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

    /// `None` if the rows after the item cannot be read. That does not fail this batch.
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
