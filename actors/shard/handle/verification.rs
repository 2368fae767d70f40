//! Keeps requests away from segments whose row check is due, and starts that check.

use super::Shards;
use crate::WriteError;
use crate::request::ShardRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::ROW_CHECK_WAIT_MS;
use troupe_store::integrity::row_check::Findings;
use troupe_store::segments::SegmentSet;
use troupe_store::{FailureCause, StoreError};

impl Shards {
    /// Whether segments may be read: their row check has passed, or none is due.
    pub fn is_verified(&self, shard: ShardIndex, segments: SegmentSet) -> bool {
        self.inner.row_checker.due(shard, || segments).is_empty()
    }

    /// Waits briefly for the row check of segments, and returns whether it ended in time. If not,
    /// other replicas can serve the request.
    pub async fn is_soon_verified(&self, shard: ShardIndex, segments: SegmentSet) -> bool {
        let patience = Duration::from_millis(ROW_CHECK_WAIT_MS);
        self.is_verified(shard, segments)
            || timeout(patience, self.verify_rows(shard, segments))
                .await
                .is_ok()
    }

    /// Runs the row check of segments if it is due. Returns once the check has ended or the shard
    /// has stopped.
    pub async fn verify_rows(&self, shard: ShardIndex, segments: SegmentSet) {
        if !self.is_verified(shard, segments) {
            // A shard that has stopped stays unverified, so its reads keep failing.
            let _ = self
                .ask(shard, |answer| ShardRequest::VerifyRows(segments, answer))
                .await;
        }
    }

    /// Like [`Shards::verify_rows`], for a thread that may wait for the disk. It does not wait for
    /// a repair, so segments with a fault stay unverified for a while.
    pub fn verify_rows_here(&self, shard: ShardIndex, segments: SegmentSet) {
        let checker = &self.inner.row_checker;
        let due = checker.due(shard, || segments);
        if !due.is_empty() && !checker.verify_here(&**self.store(), shard, due) {
            let (answer, _) = oneshot::channel();
            let request = Box::new(ShardRequest::VerifyRows(due, answer));
            // If the queue is full, the caller's next attempt asks again.
            let _ = self.queue(shard).try_send(request);
        }
    }

    /// Checks the next few of `segments` and their partitions' rows in the index, whether or not a
    /// check is due. The shard's requests wait only if it has a fault, which is repaired when this
    /// returns.
    pub async fn verify_some_rows(&self, shard: ShardIndex, segments: SegmentSet) -> Findings {
        let store = Arc::clone(self.store());
        let (findings, needs_repair) = self
            .inner
            .row_checker
            .verify_some(store, shard, segments)
            .await;
        if !needs_repair {
            return findings;
        }

        // After a failure, the segments with a fault stay unverified.
        let _ = self.ask(shard, ShardRequest::RepairRows).await;
        Findings {
            checked: SegmentSet::ALL,
            ..findings
        }
    }

    /// If this replica is not verified soon, another one coordinates the write.
    pub(super) async fn admit_write(
        &self,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> Result<(), WriteError> {
        if self.is_soon_verified(shard, segments).await {
            Ok(())
        } else {
            Err(WriteError::Overloaded)
        }
    }

    pub(super) fn ensure_verified(
        &self,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> Result<(), StoreError> {
        match self.is_verified(shard, segments) {
            true => Ok(()),
            false => Err(StoreError::Unreadable(FailureCause::RowsNotVerified.into())),
        }
    }
}
