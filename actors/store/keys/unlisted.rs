//! The partitions that hold only tombstones, in the order of their keys. The index omits them, but
//! quotas count them.
//!
//! ```text
//! bucket tag[8] ‖ partition key  →  hash[16]
//! ```
//!
//! The key is that of [`partitions`](super::partitions). The row only points to one in
//! [`names`](super::names), which has the checksum.

use super::{names, partitions};
use crate::partition::StoredPartition;
use crate::range::KeyRange;
use crate::rows::{Keyspace, RawRow, RowView, damaged};
use crate::{Snapshot, StoreError};
use std::ops::ControlFlow;
use troupe_base::ids::{BucketId, Partition, PartitionKey};

pub(crate) const NAME: &str = "unlisted";

impl StoredPartition {
    /// The first `rows_max` partitions of an ascending range, including those that hold only
    /// tombstones.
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

        // The first partitions may all be listed or all be unlisted, so a page of each is read.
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

/// Reads the partition that a row points to.
///
/// # Errors
/// [`StoreError::Corrupt`] if the partition's row in `names` does not confirm the row;
/// [`StoreError::Unreadable`].
fn read(view: &impl RowView, (key, row): RawRow<'_>) -> Result<StoredPartition, StoreError> {
    let hash = names::hash_of(row).ok_or_else(|| damaged(view, NAME, key))?;
    let is_confirmed = |stored: &StoredPartition| {
        !stored.state.is_listed()
            && Some(stored.partition.key.as_str()) == partitions::partition_key(key)
    };
    let stored = view.partition(hash)?.filter(is_confirmed);
    stored.ok_or_else(|| damaged(view, NAME, key))
}
