//! The keyspace `unlisted`, which has the partitions that contain only tombstones, ordered by
//! partition key. The partition index that clients list omits these partitions, but they count
//! towards quotas.
//!
//! ```text
//! bucket tag[8] ‖ partition key  →  hash[16]
//! ```
//!
//! The key has the same format as in [`partitions`](super::partitions). The row has no checksum,
//! because it only points to a row in [`names`](super::names), which has a checksum.

use super::{names, partitions};
use crate::partition::StoredPartition;
use crate::range::KeyRange;
use crate::rows::{Keyspace, RawRow, RowView, damaged};
use crate::{Snapshot, StoreError};
use std::ops::ControlFlow;
use troupe_base::ids::{BucketId, Partition, PartitionKey};

pub(crate) const NAME: &str = "unlisted";

impl StoredPartition {
    /// Returns the first `rows_max` partitions of `bucket` in `range`, in ascending key order.
    /// Unlike the listing for clients, the result includes partitions that contain only tombstones.
    ///
    /// # Errors
    /// [`StoreError`] if a row is damaged or cannot be read.
    pub fn page(
        view: &impl RowView,
        bucket: BucketId,
        range: &KeyRange,
        rows_max: usize,
    ) -> Result<Vec<StoredPartition>, StoreError> {
        let mut page = Vec::new();
        if range.is_empty() {
            return Ok(page);
        }

        // The first `rows_max` partitions may all come from the index or all from `unlisted`, so
        // read up to `rows_max` from each keyspace and merge them.
        view.scan_partitions(bucket, range, &mut |key, state| {
            page.extend(PartitionKey::new(key).map(|key| StoredPartition {
                partition: Partition::new(bucket, key),
                state,
            }));
            if page.len() < rows_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;

        let rows = view.range(Keyspace::Unlisted, partitions::bounds(bucket, range), false)?;
        for row in rows.take(rows_max) {
            page.push(read(view, row?)?);
        }

        page.sort_by(|a, b| a.partition.key.cmp(&b.partition.key));
        page.truncate(rows_max);
        Ok(page)
    }
}

/// Reads the partition that a row of the keyspace `unlisted` points to.
///
/// # Errors
/// [`StoreError::Corrupt`] if the partition's row in `names` is missing, has a different partition
/// key, or says that the partition is listed in the index. [`StoreError::Unreadable`] if the read
/// fails.
fn read(view: &impl RowView, (key, row): RawRow<'_>) -> Result<StoredPartition, StoreError> {
    let hash = names::hash_of(row).ok_or_else(|| damaged(view, NAME, key))?;
    let is_confirmed = |stored: &StoredPartition| {
        !stored.state.is_listed()
            && Some(stored.partition.key.as_str()) == partitions::partition_key(key)
    };
    let stored = view.partition(hash)?.filter(is_confirmed);
    stored.ok_or_else(|| damaged(view, NAME, key))
}
