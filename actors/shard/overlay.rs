//! The states that are on their way to the disk. The next change of an item builds on them, and so
//! need not wait for their commit.

use super::BatchId;
use super::in_flight::free_if_empty;
use bytes::Bytes;
use std::collections::BTreeMap;
use troupe_base::ids::ItemKey;
use troupe_causality::Item;
use troupe_store::Write;

/// Uncommitted items by key, encoded. They share their bytes with the committer.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    items: BTreeMap<ItemKey, (BatchId, Bytes)>,
}

impl Overlay {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn get(&self, key: &ItemKey) -> Option<&Bytes> {
        self.items.get(key).map(|(_, item)| item)
    }

    /// The batch that carries the item's newest state.
    pub(super) fn batch_of(&self, key: &ItemKey) -> Option<BatchId> {
        self.items.get(key).map(|(batch, _)| *batch)
    }

    /// Adds the items that a batch stores or removes.
    pub(super) fn put_all(&mut self, batch: BatchId, writes: &[Write]) {
        for write in writes {
            let (partition, sort_key, item) = match write {
                Write::PutItem {
                    partition,
                    sort_key,
                    row,
                    ..
                } => (partition, sort_key, row.item()),
                Write::RemoveItem {
                    partition,
                    sort_key,
                    ..
                } => (partition, sort_key, Item::empty().encode().into()),
                Write::PutShardMeta { .. }
                | Write::PutRegister { .. }
                | Write::IdempotencyRecords { .. }
                | Write::PutControl { .. }
                | Write::EmptyChange
                | Write::PutAdoptedHistory(_)
                | Write::RaiseFormat(_)
                | Write::Recount { .. } => continue,
            };

            let key = ItemKey {
                partition: partition.hash,
                sort_key: sort_key.clone(),
            };
            debug_assert!(
                self.batch_of(&key) <= Some(batch),
                "the overlay holds an item's newest state"
            );
            self.items.insert(key, (batch, item));
        }
    }

    /// The batch is stored, so snapshots return the item now. It stays in the overlay if a later
    /// batch has changed it again.
    pub(super) fn committed(&mut self, batch: BatchId, key: &ItemKey) {
        if self.batch_of(key) == Some(batch) {
            self.items.remove(key);
        }
        free_if_empty(&mut self.items);
    }

    /// Called when a batch is refused. Every later batch will be refused too, so only the stored
    /// state remains.
    pub(super) fn clear(&mut self) {
        self.items.clear();
    }
}

pub(super) fn decode_uncommitted(encoded: &Bytes) -> Item<'_> {
    Item::decode(encoded).expect("the overlay holds only encoded items")
}
