//! Bucket deletion, in three steps: close the bucket to writes, check that it is empty, then delete
//! it or reopen it. If the coordinating node dies in between, the bucket stays closed and any other
//! node finishes the deletion.

use crate::StoredData;
use crate::error::AdminError;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use troupe_audit::Initiator;
use troupe_base::ids::BucketId;
use troupe_base::job;
use troupe_control::{Command, Control, ControlError, Timestamp};

/// How often a node checks for closed buckets.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long a bucket must stay closed before other nodes treat its deletion as abandoned and finish
/// it. This is longer than a normal deletion takes.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// Deletes a closed bucket if it is empty, and reopens it otherwise. Returns whether it was
/// deleted.
pub(super) async fn finish_deletion(
    control: &Control,
    data: &dyn StoredData,
    id: BucketId,
) -> Result<bool, AdminError> {
    let Some(closed) = control.snapshot().bucket(id).map(|bucket| bucket.closed) else {
        return Ok(true);
    };
    let Some(closed) = closed else {
        return Ok(false);
    };

    let is_empty = data.is_empty(id).await;
    let command = match is_empty {
        Ok(true) => Command::DeleteBucket {
            id,
            closed: Some(closed),
        },
        Ok(false) | Err(_) => Command::ReopenBucket { id, closed },
    };
    match control.change(command).await {
        // The two errors mean that another node has already finished this deletion.
        Ok(()) | Err(ControlError::NotClosed(_) | ControlError::NoSuchBucket(_)) => {}
        Err(error) => return Err(error.into()),
    }

    // Report a failed emptiness check only now, after the bucket has been reopened.
    is_empty?;
    Ok(control.snapshot().bucket(id).is_none())
}

/// Finishes bucket deletions that were interrupted, for example by a crash of the coordinating
/// node. A bucket that has been closed for 30 seconds is deleted if it is empty, and reopened
/// otherwise. Runs forever.
pub async fn finish_abandoned_deletions(control: Control, data: Arc<dyn StoredData>) {
    let mut closed: BTreeMap<(BucketId, Timestamp), Instant> = BTreeMap::new();
    job::every(CHECK_INTERVAL, async move || {
        let now = Instant::now();
        let snapshot = control.snapshot();
        let buckets = snapshot.buckets().into_iter();
        let present = buckets.filter_map(|bucket| Some((bucket.id, bucket.closed?)));
        closed = present.map(|key| (key, closed.get(&key).copied().unwrap_or(now))).collect();
        drop(snapshot);

        let left = closed.iter().find(|(_, since)| now.duration_since(**since) >= ABANDONED_AFTER);
        let Some((id, _)) = left.map(|(key, _)| *key) else { return };
        match finish_deletion(&control, data.as_ref(), id).await {
            Ok(true) => Initiator::this_node("recovery").record("DeleteBucket", json!({ "id": id.to_string() })),
            Ok(false) => {
                log::warn!(
                    "the interrupted deletion of bucket {id} is cancelled: the bucket is not empty and accepts writes \
                     again"
                );
            }
            Err(error) => {
                log::warn!("the interrupted deletion of bucket {id} cannot be finished yet: {error}");
            }
        }
    })
    .await;
}
