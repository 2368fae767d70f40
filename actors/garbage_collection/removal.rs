//! Removes a shard that no live layout version assigns to this node: its rows in bounded batches,
//! then its clock.

use std::ops::ControlFlow;
use std::time::Duration;
use troupe_base::ids::{ItemKey, Partition, ShardIndex, SortKey};
use troupe_base::job;
use troupe_base::knob::Knob;
use troupe_base::limits::{ANTI_ENTROPY_REMOVED_ROWS, ANTI_ENTROPY_RETRY_MS};
use troupe_shard::{Removal, Shards, StoredShards, Transition};
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, StoreError};

/// Removes every row of a shard, in batches, and its clock last.
pub async fn remove(shards: Shards, shard: ShardIndex) {
    // A shard that has stopped must not be reported as removed, so this never returns then. The
    // removal resumes after the next start.
    if shards.transition(shard, Transition::Dropped).await.is_err() {
        return std::future::pending().await;
    }

    let mut is_drained = false;
    job::repeat(async move || {
        // An empty removal waits for all staged writes to commit. Otherwise the scan would miss
        // their rows.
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

/// The first [`ANTI_ENTROPY_REMOVED_ROWS`] rows of a shard, or fewer. Empty if no row is left.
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

    // Segments with a non-zero digest come first: a full scan also walks rows whose removal is not
    // checkpointed yet.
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
