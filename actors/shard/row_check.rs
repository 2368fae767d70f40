//! The row check: a replica treats an absent row as deleted only after it has verified that it lost no rows.
//!
//! ```text
//! first request that ─▶ the queue waits ─▶ check on another thread ─┬─ nothing is missing ────────────────┬─▶ the queue resumes
//! relies on rows                                                    └─ rows are missing ─▶ store recount ─┘
//! ```
//!
//! The shard clock declares an absent value dead. That is wrong for rows that the disk lost while the store was closed,
//! and a read, merge or write that relies on it spreads the loss. So before a shard with other replicas is first used,
//! the counters and digests of its partitions are checked against their rows. Until then the replica returns nothing.
//!
//! A shard without other replicas cannot be repaired, so it is checked only if it gains replicas later. A shard that
//! was empty when the store was opened needs no check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Semaphore;
use troupe_base::blocking;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::{ROW_CHECK_ROWS_MAX, ROW_CHECKS_MAX, SHARD_COUNT};
use troupe_store::{Snapshot, Store, StoreError, Write};

/// Whether other nodes hold replicas of a shard.
pub type HasPeers = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// Runs the row checks of a node's shards.
pub(super) struct RowChecker {
    has_peers: HasPeers,
    /// By shard: whether its check has passed, or was not needed. Every request reads it, so it lies apart from the
    /// state that shards write to.
    is_verified: Box<[AtomicBool]>,
    permits: Semaphore,
}

impl RowChecker {
    pub(super) fn new(has_peers: HasPeers) -> RowChecker {
        let is_verified = (0..SHARD_COUNT).map(|_| AtomicBool::new(false)).collect();
        RowChecker { has_peers, is_verified, permits: Semaphore::new(ROW_CHECKS_MAX) }
    }

    /// Whether a shard has to be verified before it is used.
    pub(super) fn is_due(&self, shard: ShardIndex) -> bool {
        !self.is_verified[shard.index()].load(Ordering::Acquire) && (self.has_peers)(shard)
    }

    /// Call this after the result of the check has been published.
    pub(super) fn set_verified(&self, shard: ShardIndex) {
        self.is_verified[shard.index()].store(true, Ordering::Release);
    }

    /// Waits for a permit and checks a shard. Returns the corrections for partitions with missing rows, or `None` if
    /// nothing is missing. A shard that cannot be read counts as missing an unknown part.
    pub(super) async fn check(&self, store: Arc<dyn Store>, shard: ShardIndex) -> Option<Vec<Write>> {
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let checked = blocking::run_or_inline(move || verify_rows(&*store, shard)).await;
        let checked = checked.map_err(|error| error.to_string());
        match checked.and_then(|corrections| corrections.map_err(|error| error.to_string())) {
            Ok(corrections) => (!corrections.is_empty()).then_some(corrections),
            Err(error) => {
                log::error!("shard {shard} cannot be checked for missing rows: {error}");
                Some(Vec::new())
            }
        }
    }
}

/// Checks a shard for missing rows, and returns the corrections for their partitions. Each step takes a new snapshot,
/// so that a large shard does not pin old pages of the store.
///
/// # Errors
/// [`StoreError`] if the shard cannot be read.
pub fn verify_rows(store: &dyn Store, shard: ShardIndex) -> Result<Vec<Write>, StoreError> {
    let (mut corrections, mut after) = (Vec::new(), None);
    loop {
        let checked = store.snapshot()?.verify_rows(shard, after, ROW_CHECK_ROWS_MAX)?;
        corrections.extend(checked.corrections);
        match checked.next {
            Some(next) => after = Some(next),
            None => return Ok(corrections),
        }
    }
}
