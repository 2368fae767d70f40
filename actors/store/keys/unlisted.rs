//! The partitions that hold only tombstones, in the order of their keys. The index omits them, but quotas count them.
//!
//! ```text
//! bucket tag[8] ‖ partition key  →  hash[16]
//! ```
//!
//! The key is that of [`partitions`](super::partitions). The row only points to one in [`names`](super::names), so a stale
//! or damaged one is recognised there.

use super::{names, partitions};
use crate::StoreError;
use crate::partition::StoredPartition;
use crate::rows::{Keyspace, RawRow, RowView};

pub(crate) const NAME: &str = "unlisted";

/// The partition of a row; `None` if the names do not confirm it.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub(crate) fn read(
    view: &impl RowView,
    (key, row): RawRow<'_>,
) -> Result<Option<StoredPartition>, StoreError> {
    let Some(hash) = names::hash_of(row) else { return Ok(None) };
    let named = names::decode(view, hash, view.row(Keyspace::Names, &hash.0)?.unwrap_or_default())?;
    let named = named.filter(|named| Some(named.partition.key.as_str()) == partitions::partition_key(key));
    Ok(named.and_then(|named| Some(StoredPartition { state: named.unlisted?, partition: named.partition })))
}
