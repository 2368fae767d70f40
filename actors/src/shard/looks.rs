//! A replica vouches for what it lacks only once the shard's rows were looked through.
//!
//! ```text
//!  first request that goes by rows ─▶ the queue waits ─▶ a look, on a thread of its own ─┬─ nothing is missing ─▶ the queue goes on
//!                                                                                        └─ rows are ─▶ Lacking, stored ─┘
//! ```
//!
//! What is not there is dead by the shard's clock. That is wrong of rows that the disk lost while nobody had the store open, and a read, a
//! merge or a write that goes by it spreads the loss. So before a shard of which other nodes hold replicas is used for the first time, its
//! partitions are held against their rows; until then nothing is shown of it. Of one that nobody else holds nothing could be healed: it is
//! not looked through, unless others hold it later. Where nothing was stored when the store was opened, nothing is missing.

use super::shown::Shown;
use crate::blocking;
use crate::ids::ShardIndex;
use crate::limits::{ROW_CHECK_ROWS_MAX, ROW_CHECKS_MAX};
use crate::store::{Snapshot, Store, StoreError, Write};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Whether other nodes hold replicas of a shard.
pub type HasOthers = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// What the looks of a node's shards have in common.
pub(super) struct Looks {
    /// Nothing is looked through before this is known.
    has_others: OnceLock<HasOthers>,
    places: Semaphore,
}

impl Default for Looks {
    fn default() -> Looks {
        Looks { has_others: OnceLock::new(), places: Semaphore::new(ROW_CHECKS_MAX) }
    }
}

impl Looks {
    /// The first call holds.
    pub(super) fn begin(&self, has_others: HasOthers) {
        let _ = self.has_others.set(has_others);
    }

    /// Whether a shard has to be looked through before it is used.
    pub(super) fn are_due(&self, shard: ShardIndex, shown: &Shown) -> bool {
        !shown.is_looked_through() && self.has_others.get().is_some_and(|has_others| has_others(shard))
    }

    /// Looks for rows that are gone, as soon as there is a place; what corrects their partitions, or `None` if nothing is missing. A shard
    /// that cannot be read lacks an unknown part.
    pub(super) async fn look(&self, store: Arc<dyn Store>, shard: ShardIndex) -> Option<Vec<Write>> {
        // Nobody closes it.
        let _place = self.places.acquire().await;
        let looked = blocking::run_or_inline(move || look_through(&*store, shard)).await;
        let looked = looked.map_err(|error| error.to_string());
        match looked.and_then(|lacking| lacking.map_err(|error| error.to_string())) {
            Ok(lacking) => (!lacking.is_empty()).then_some(lacking),
            Err(error) => {
                log::error!("shard {shard} cannot be looked through: {error}");
                Some(Vec::new())
            }
        }
    }
}

/// Looks for rows of a shard that are gone: what corrects their partitions. Each step reads from another snapshot, so that a large shard
/// keeps no old pages of the store.
///
/// # Errors
/// [`StoreError`] if the shard cannot be read.
pub fn look_through(store: &dyn Store, shard: ShardIndex) -> Result<Vec<Write>, StoreError> {
    let (mut lacking, mut after) = (Vec::new(), None);
    loop {
        let looked = store.snapshot()?.verify_rows(shard, after, ROW_CHECK_ROWS_MAX)?;
        lacking.extend(looked.corrections);
        match looked.next {
            Some(next) => after = Some(next),
            None => return Ok(lacking),
        }
    }
}
