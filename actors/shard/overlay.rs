//! The overlay: a shard's item states that are submitted but not committed yet. The next change to
//! an item builds on its state in the overlay, and so does not have to wait for the commit.

use super::BatchId;
use super::in_flight::free_if_empty;
use bytes::Bytes;
use std::collections::BTreeMap;
use troupe_base::ids::ItemKey;
use troupe_causality::Item;
use troupe_store::Write;

/// The newest uncommitted state of each item, in encoded form. The buffers are shared with the
/// committer.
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

    /// Returns the batch that contains the item's newest uncommitted state, or `None` if the item
    /// has no uncommitted change.
    pub(super) fn batch_of(&self, key: &ItemKey) -> Option<BatchId> {
        self.items.get(key).map(|(batch, _)| *batch)
    }

    /// Adds the items that a batch writes or removes. A removed item is represented by an empty
    /// state.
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

    /// Removes the item from the overlay after `batch` has committed, because snapshots now contain
    /// its state. Keeps the item if a later batch has changed it again.
    pub(super) fn committed(&mut self, batch: BatchId, key: &ItemKey) {
        if self.batch_of(key) == Some(batch) {
            self.items.remove(key);
        }
        free_if_empty(&mut self.items);
    }

    /// Discards all uncommitted states. Called when the committer rejects a batch, because it will
    /// reject all later uncommitted batches too.
    pub(super) fn clear(&mut self) {
        self.items.clear();
    }
}

pub(super) fn decode_uncommitted(encoded: &Bytes) -> Item<'_> {
    Item::decode(encoded).expect("the overlay holds only encoded items")
}
