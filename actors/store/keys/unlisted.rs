//! The partitions that hold only tombstones, in the order of their keys. The index omits them, but
//! quotas count them.
//!
//! ```text
//! bucket tag[8] ‖ partition key  →  hash[16]
//! ```
//!
//! The key is that of [`partitions`](super::partitions). The row only points to one in
//! [`names`](super::names), so a stale or damaged one is recognised there.

use super::{names, partitions};
use crate::partition::StoredPartition;
use crate::range::KeyRange;
use crate::rows::{Keyspace, RawRow, RowView};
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
        if range.is_void() {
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
        for stored in rows
            .filter_map(|row| row.and_then(|row| read(view, row)).transpose())
            .take(rows_max)
        {
            page.push(stored?);
        }

        page.sort_by(|a, b| a.partition.key.cmp(&b.partition.key));
        page.truncate(rows_max);
        Ok(page)
    }
}

/// The partition of a row; `None` if the names do not confirm it.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub(crate) fn read(
    view: &impl RowView,
    (key, row): RawRow<'_>,
) -> Result<Option<StoredPartition>, StoreError> {
    let Some(hash) = names::hash_of(row) else {
        return Ok(None);
    };
    let named = names::decode(
        view,
        hash,
        view.row(Keyspace::Names, &hash.0)?.unwrap_or_default(),
    )?;
    let named =
        named.filter(|named| Some(named.partition.key.as_str()) == partitions::partition_key(key));
    Ok(named.and_then(|named| {
        Some(StoredPartition {
            state: named.unlisted?,
            partition: named.partition,
        })
    }))
}
