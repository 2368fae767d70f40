//! Removes the receipts of devices that are no longer in use.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::TryStreamExt;
use k2v_client::{Bucket, Error as ClientError};

use crate::{Error, RECEIPT_PREFIX, RECEIPT_UNUSED_MIN, Result, receipt_time};

/// Deletes the receipts of the devices that have not written to a partition for `unused_for`, which
/// must be at least a day. Returns how many were deleted. The call needs a Tokio runtime.
///
/// A *receipt* is the item in which a device records its last batch of edits. A device that comes
/// back keeps its edits, but holds back with [`MAYBE_SENT`](crate::code::MAYBE_SENT) those whose
/// items have changed, so choose months.
pub async fn remove_receipts(
    bucket: &Bucket,
    partition_key: &str,
    unused_for: Duration,
) -> Result<u64> {
    if unused_for < RECEIPT_UNUSED_MIN {
        return Err(Error::invalid(
            "unused_for must be at least a day: a device that is in use needs its receipt",
        ));
    }

    let partition = bucket.partition(partition_key);
    let mut receipts = partition.items().prefix(RECEIPT_PREFIX).etags();
    let mut removed = 0;
    while let Some(entry) = receipts.try_next().await? {
        let now = bucket
            .client()
            .node_time()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let written_at = entry
            .item
            .value()
            .ok()
            .flatten()
            .and_then(|value| receipt_time(value));
        if written_at.is_none_or(|time| now.saturating_sub(Duration::from_secs(time)) <= unused_for)
        {
            continue;
        }

        // The deletion is conditional, because the device may write again at this very moment.
        match partition
            .delete(&entry.sort_key)
            .if_match(entry.item.etag()?)
            .await
        {
            Ok(_) => removed += 1,
            Err(ClientError::PreconditionFailed(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(removed)
}
