//! Damaged item rows that readers found, queued for replacement from other replicas.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use troupe_base::ids::ItemKey;
use troupe_base::limits::DAMAGED_ITEMS_MAX;

/// The keys reported since the last [`DamagedRows::take`].
#[derive(Debug, Default)]
pub struct DamagedRows(Mutex<BTreeSet<ItemKey>>);

impl DamagedRows {
    /// Queues a key. Beyond [`DAMAGED_ITEMS_MAX`] keys it is dropped, and its next reader reports it again.
    pub(crate) fn note(&self, key: ItemKey) {
        let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if found.len() < DAMAGED_ITEMS_MAX {
            found.insert(key);
        }
    }

    /// Drains the queue.
    pub fn take(&self) -> BTreeSet<ItemKey> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
