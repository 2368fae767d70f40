//! Finds the next batch of rows to remove.

use crate::anti_entropy::stored::StoredShards;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, Partition, ShardIndex, SortKey};
use troupe_base::limits::ENTROPY_REMOVED_ROWS;
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, StoreError};

/// The first [`ENTROPY_REMOVED_ROWS`] rows of a shard, or fewer. Empty if no row is left.
///
/// # Errors
/// [`StoreError`].
pub fn rows_of(
    shards: &impl StoredShards,
    shard: ShardIndex,
) -> Result<Vec<(Partition, SortKey)>, StoreError> {
    let store = shards.store();
    let digests = store.digests().segments(shard);
    // The row check gives every item a partition. Otherwise some would stay behind.
    let snapshot = shards.view(shard)?.snapshot;
    let mut keys: Vec<ItemKey> = Vec::new();
    let take = |keys: &mut Vec<ItemKey>, partition, name: &str| {
        keys.extend(SortKey::new(name).map(|sort_key| ItemKey { partition, sort_key }));
        if keys.len() < ENTROPY_REMOVED_ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    // Segments with a non-zero digest come first: a full scan also walks rows whose removal is not checkpointed yet.
    for segment in Segment::all_of(shard).filter(|segment| digests[usize::from(segment.index)] != 0) {
        snapshot.scan_segment(segment, None, &mut |partition, name, _| take(&mut keys, partition, name))?;
        if keys.len() >= ENTROPY_REMOVED_ROWS {
            break;
        }
    }
    if keys.is_empty() {
        snapshot.scan_shard(shard, &mut |partition, name, _| take(&mut keys, partition, name))?;
    }
    let mut rows = Vec::with_capacity(keys.len());
    for ItemKey { partition, sort_key } in keys {
        rows.extend(snapshot.partition(partition)?.map(|stored| (stored.partition, sort_key)));
    }
    Ok(rows)
}
