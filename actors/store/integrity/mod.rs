//! The store's checks of its own files and rows. The crate `troupe-integrity` builds on them.
//!
//! | fault | detected by | when |
//! |---|---|---|
//! | a missing, empty or truncated data file | [`lost_files`] | before the store is opened |
//! | a crash, or a restored copy | the witness file (`witness`), judged by [`crate::epoch`] | when the store is opened |
//! | a damaged item row | its checksum, then queued in a bounded list | on every read |
//! | a missing item row | [`row_check`] | before its segment is first used after a start |
//! | a damaged or missing row of a partition | [`row_check`], which also repairs it | in the background after a start |
//! | a damaged or missing row of a shard | `shard_sums` | when the store is opened |

pub mod lost_files;
pub(crate) mod rebuild;
pub mod row_check;
pub(super) mod shard_sums;
pub(crate) mod witness;

use std::collections::BTreeSet;
use std::sync::Mutex;
use troupe_base::ids::ItemKey;
use troupe_base::limits::DAMAGED_ITEMS_MAX;
use troupe_base::lock;

/// The keys reported since the last [`DamagedRows::take`].
#[derive(Debug, Default)]
pub struct DamagedRows(Mutex<BTreeSet<ItemKey>>);

impl DamagedRows {
    /// Queues a key. Beyond [`DAMAGED_ITEMS_MAX`] keys it is dropped, and its next reader reports
    /// it again.
    pub(crate) fn note(&self, key: ItemKey) {
        let mut found = lock(&self.0);
        if found.len() < DAMAGED_ITEMS_MAX {
            found.insert(key);
        }
    }

    /// Drains the queue.
    pub fn take(&self) -> BTreeSet<ItemKey> {
        std::mem::take(&mut *lock(&self.0))
    }
}
