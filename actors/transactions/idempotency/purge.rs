//! Purges the idempotency records whose keys are too old to be retried. Each replica does this
//! independently.

use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::ShardIndex;
use troupe_base::job;
use troupe_base::limits::{
    IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_PURGE_INTERVAL_S, IDEMPOTENCY_PURGE_ROWS,
};
use troupe_base::process::used_shards;
use troupe_shard::{Shards, WriteError};
use troupe_store::committer::Owner;
use troupe_store::idempotency::{IdempotencyRecords, IdempotencySpan};
use troupe_store::{Write, idempotency};

/// Periodically purges the expired idempotency records of all shards, for as long as the node runs.
/// The future blocks its thread while it reads from the store.
pub async fn keep_purging(shards: Shards) {
    let interval = Duration::from_secs(IDEMPOTENCY_PURGE_INTERVAL_S);
    job::every(interval, async move || {
        let now_ms = shards.time().now().deletes_upto.0;
        let upto_ms = now_ms.saturating_sub(IDEMPOTENCY_KEPT_MS);

        for shard in used_shards() {
            if let Err(error) = purge(&shards, shard, upto_ms).await {
                log::warn!(
                    "shard {shard}: cannot purge expired idempotency records in this pass: {}",
                    error.with_source()
                );
            }
        }
    })
    .await;
}

/// Deletes the idempotency records of `shard` whose keys have a time up to `upto_ms`. Deletes them
/// in several commits, and sleeps after each commit to limit the load.
async fn purge(shards: &Shards, shard: ShardIndex, upto_ms: u64) -> Result<(), WriteError> {
    let mut span = IdempotencySpan {
        after: None,
        upto_ms,
    };
    loop {
        let began = monotonic_now();
        let purged = idempotency::ids(
            &shards.store().snapshot()?,
            shard,
            span,
            IDEMPOTENCY_PURGE_ROWS,
        )?;
        let Some(last) = purged.last() else {
            return Ok(());
        };
        span.after = Some(*last);

        // The same commit marks the times of these keys as forgotten, so that a late retry is
        // rejected instead of running again.
        let write = Write::IdempotencyRecords {
            shard,
            added: IdempotencyRecords::default(),
            purged,
            grows: false,
        };
        shards.committer().store(Owner::Repair, vec![write]).await?;
        job::rest(began, 1).await;
    }
}
