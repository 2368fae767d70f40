//! Items that are written but not yet stored. The next write to the same item builds on them.

use super::BatchId;
use super::in_flight::free_if_empty;
use bytes::Bytes;
use std::collections::BTreeMap;
use troupe_base::ids::ItemKey;

/// Uncommitted items by key, encoded. They share their bytes with the lane.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    items: BTreeMap<ItemKey, (BatchId, Bytes)>,
}

impl Overlay {
    pub(super) fn get(&self, key: &ItemKey) -> Option<&Bytes> {
        self.items.get(key).map(|(_, item)| item)
    }

    /// The batch that carries the item's newest state.
    pub(super) fn batch_of(&self, key: &ItemKey) -> Option<BatchId> {
        self.items.get(key).map(|(batch, _)| *batch)
    }

    pub(super) fn put(&mut self, batch: BatchId, key: ItemKey, item: Bytes) {
        self.items.insert(key, (batch, item));
    }

    /// The batch is stored, so snapshots return the item now. It stays in the overlay if a later batch has changed it
    /// again.
    pub(super) fn committed(&mut self, batch: BatchId, key: &ItemKey) {
        if self.items.get(key).is_some_and(|(newest, _)| *newest == batch) {
            self.items.remove(key);
        }
        free_if_empty(&mut self.items);
    }

    /// Called when a batch is refused. Every later batch will be refused too, so only the stored state remains.
    pub(super) fn clear(&mut self) {
        self.items.clear();
    }
}
