//! Removes a shard that no live layout version assigns to this node. The rows are removed in
//! bounded batches, and the shard clock is reset afterwards.

use std::ops::ControlFlow;
use std::time::Duration;
use troupe_base::ids::{ItemKey, Partition, ShardIndex, SortKey};
use troupe_base::job;
use troupe_base::knob::Knob;
use troupe_base::limits::{ANTI_ENTROPY_REMOVED_ROWS, ANTI_ENTROPY_RETRY_MS};
use troupe_shard::{Removal, Shards, StoredShards, Transition};
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, StoreError};

/// Marks `shard` as being dropped, removes all of its rows in batches, and then resets its shard
/// clock.
///
/// Retries after errors. Never returns if the shard's actor has stopped.
pub async fn remove(shards: Shards, shard: ShardIndex) {
    // If the shard's actor has stopped, never return, because the caller would report the shard as
    // removed. The removal resumes after the next start.
    if shards.transition(shard, Transition::Dropped).await.is_err() {
        return std::future::pending().await;
    }

    let mut is_drained = false;
    job::repeat(async move || {
        // The first iteration removes no rows, and only waits for all staged writes to commit.
        // Otherwise the scan would miss the rows of those writes.
        let page = if is_drained {
            rows_of(&shards, shard)
        } else {
            Ok(Vec::new())
        };
        let result = match page {
            Ok(page) if is_drained && page.is_empty() => match shards.finish_removal(shard).await {
                Ok(()) => return None,
                Err(_) => return std::future::pending().await,
            },
            Ok(page) => shards
                .remove(shard, Removal::Dropped, page)
                .await
                .map_err(|error| error.with_source()),
            Err(error) => Err(error.to_string()),
        };

        if let Err(error) = result {
            log::warn!("shard {shard}: cannot remove its rows, retrying: {error}");
            return Some(Duration::from_millis(ANTI_ENTROPY_RETRY_MS));
        }
        is_drained = true;
        Some(Duration::ZERO)
    })
    .await;
}

/// Returns the keys of up to [`ANTI_ENTROPY_REMOVED_ROWS`] item rows of `shard`, as the next batch
/// to remove. The result is empty if the shard has no rows left.
pub fn rows_of(
    shards: &impl StoredShards,
    shard: ShardIndex,
) -> Result<Vec<(Partition, SortKey)>, StoreError> {
    let store = shards.store();
    let digests = store.digests().segments(shard);
    let snapshot = shards.view(shard)?.snapshot;

    let rows_max = Knob::AntiEntropyRemovedRows.or(ANTI_ENTROPY_REMOVED_ROWS);
    let mut keys: Vec<ItemKey> = Vec::new();
    let take = |keys: &mut Vec<ItemKey>, partition, name: &str| {
        keys.extend(SortKey::new(name).map(|sort_key| ItemKey {
            partition,
            sort_key,
        }));
        if keys.len() < rows_max {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };

    // Scan the segments with a non-zero digest first. A scan of the whole shard is slower, because
    // it also visits rows whose removal is not checkpointed yet.
    for segment in Segment::all_of(shard).filter(|segment| digests[usize::from(segment.index)] != 0)
    {
        snapshot.scan_segment(segment, None, &mut |partition, name, _| {
            take(&mut keys, partition, name)
        })?;
        if keys.len() >= rows_max {
            break;
        }
    }
    if keys.is_empty() {
        snapshot.scan_shard(shard, &mut |partition, name, _| {
            take(&mut keys, partition, name)
        })?;
    }

    debug_assert!(keys.len() <= rows_max.max(1), "the scans share one limit");

    let mut rows = Vec::with_capacity(keys.len());
    for key in keys {
        rows.push((snapshot.partition_of_item(key.partition)?, key.sort_key));
    }
    Ok(rows)
}
