//! Remembers when an operator accepted a loss of data, so that a restore can bring the lost items
//! back.
//!
//! No backup completes while a shard rejects reads because it has lost rows. Once the loss is
//! accepted, the continuous backup resumes within seconds, and from then on the newest backup lacks
//! the lost items too. So the backup to restore is the last backup before the acceptance.
//!
//! The times are stored in the cluster like manifest sequence numbers, under derived run ids.

use crate::cluster::Cluster;
use crate::cluster::node::BackupService;
use crate::error::BackupError;
use crate::limits::{LOSS_RECORD_TIMEOUT, LOSS_RECOVERY_SPAN, RETRY_BACKOFF};
use crate::record::BackupTime;
use crate::repository::names::RunId;
use tokio::time::{sleep, timeout};
use troupe_base::ids::BucketId;

/// An accepted loss of data from which `bucket` has not been restored yet.
#[derive(Clone, Copy)]
pub(crate) struct DataLoss {
    pub(crate) bucket: BucketId,
    /// The cluster time just before the loss was accepted.
    pub(crate) time: BackupTime,
}

impl BackupService {
    /// Records that a loss of data has been accepted. `time` must have been read with
    /// [`BackupService::now`] before the acceptance. Logs a warning if the record cannot be stored.
    pub async fn record_data_loss(&self, time: BackupTime) {
        // The shards may need a moment before they serve requests again.
        let record = async {
            while self
                .record_sequence_number(accepted(), time.0)
                .await
                .is_err()
            {
                sleep(RETRY_BACKOFF).await;
            }
        };
        if timeout(LOSS_RECORD_TIMEOUT, record).await.is_err() {
            log::warn!(
                "cannot record the time of the data loss, so restore the lost items with `--at {time}`"
            );
        }
    }
}

impl DataLoss {
    /// Returns the cluster's latest loss of data, unless `bucket` has been restored from it or it
    /// is older than `LOSS_RECOVERY_SPAN`.
    pub(crate) async fn pending(
        cluster: Cluster<'_>,
        bucket: BucketId,
        now: BackupTime,
    ) -> Result<Option<DataLoss>, BackupError> {
        let time = cluster.recorded(accepted()).await?.map(BackupTime);
        let Some(time) = time.filter(|time| time.0 > 0 && now.since(*time) < LOSS_RECOVERY_SPAN)
        else {
            return Ok(None);
        };
        let is_settled = cluster.recorded(settled(bucket)).await? == Some(time.0);
        Ok((!is_settled).then_some(DataLoss { bucket, time }))
    }

    /// Records that the bucket has been restored, so that later restores use the newest backup.
    pub(crate) async fn settle(self, cluster: Cluster<'_>) -> Result<(), BackupError> {
        cluster
            .record(settled(self.bucket), self.time.0)
            .await
            .map(drop)
    }
}

fn accepted() -> RunId {
    RunId::of(&"accepted data loss")
}

fn settled(bucket: BucketId) -> RunId {
    RunId::of(&("restored after data loss", bucket))
}
