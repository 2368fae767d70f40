//! Applies a planned restore: writes the access keys, and then each bucket's items, commit history
//! and settings.

use super::items::Pass;
use super::{Part, PartitionFilter, Restore, RestoreReport};
use crate::catalog::BucketEntry;
use crate::cluster::request::Request;
use crate::error::BackupError;
use futures_util::future::LocalBoxFuture;
use troupe_base::ids::BucketId;
use troupe_data_plane::{BackupHistory, ClusterHistory};

impl<'a> Restore<'a> {
    /// Executes the planned restore, and returns a report of what was done. Compares each item with
    /// the cluster again before writing it. Skips exactly the objects that the plan has skipped,
    /// and fails on any other damaged object.
    ///
    /// # Errors
    /// Returns a [`BackupError`] on failure. The restore may then be partly applied, and it is safe
    /// to plan and apply the same restore again. Changes nothing if [`Restore::check_mode`] fails.
    pub fn apply(mut self) -> LocalBoxFuture<'a, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            self.check_mode()?;
            self.meter.begin(
                "Restoring items",
                self.meter.read().map_or(0, |compared| compared.done),
            );

            self.restore_keys().await?;

            for (at, part) in self.parts.iter().enumerate() {
                let id = part.target.open(self.cluster, &self.present).await?;
                let pass = self.write(part, id, part.mode, false).await;
                let pass = pass.map_err(BackupError::with_advice_to_skip)?;
                self.report.buckets[at].items = pass.counts;
                self.report.buckets[at].possibly_stale = pass.possibly_stale;
                self.report.buckets[at].left_out = pass.left_out;
                self.adopt_history(part, id, &pass).await?;
                self.settle_loss(part, id).await?;

                // A bucket that is in use keeps its current permissions, so that restoring its
                // items does not bring back a revoked permission.
                if part.target.is_new() || self.options.bucket.is_none() {
                    let original = part.target.settings.clone();
                    let settings = BucketEntry {
                        id,
                        is_imported: original.is_imported && id == original.id,
                        ..original
                    };
                    let taken: Vec<String> = self.cluster.ask(Request::Configure(settings)).await?;
                    for alias in taken {
                        self.report.warnings.push(format!(
                            "The bucket {id} did not get the name `{alias}`, which another bucket has."
                        ));
                    }
                }
            }
            self.check_no_writes_meanwhile()?;
            Ok(self.report)
        })
    }

    /// Records that the bucket `id` has been restored from the recent loss of data, if the restore
    /// has covered the whole bucket with a complete backup from before the loss.
    async fn settle_loss(&self, part: &Part, id: BucketId) -> Result<(), BackupError> {
        let is_whole =
            self.options.partitions == PartitionFilter::All && part.objects.is_complete();
        match self.loss {
            Some(loss) if is_whole && loss.bucket == id && self.report.time <= loss.time => {
                loss.settle(self.cluster).await
            }
            _ => Ok(()),
        }
    }

    /// Makes the restored bucket `id` adopt the backup's commit history, so that it recognizes the
    /// history stamps of clients' local copies. Does nothing if the backup lacks the marker keys,
    /// if only some partitions are restored, or if the bucket is restored in place.
    ///
    /// Unless the bucket now contains all items of the backup, it adopts an empty history, so that
    /// devices recognize it but are told `lost`. Otherwise they would delete the missing items from
    /// their local copies, which may be the last copies.
    async fn adopt_history(
        &self,
        part: &Part,
        id: BucketId,
        pass: &Pass,
    ) -> Result<(), BackupError> {
        let has_all_partitions = self.options.partitions == PartitionFilter::All;
        let Some(marker_keys) = self.marker_keys.clone().filter(|_| has_all_partitions) else {
            return Ok(());
        };

        // A restore in place consists of ordinary writes, so the bucket keeps its current history.
        let source = part.target.settings.id;
        if self.is_same_cluster && id == source {
            return Ok(());
        }

        let has_all_items = pass.counts.kept == 0 && pass.left_out == 0 && !pass.has_kept_rings;
        let is_whole = has_all_items && part.objects.is_complete();
        let backup = BackupHistory {
            bucket: source,
            marker_keys,
            history: if is_whole {
                self.history.clone()
            } else {
                ClusterHistory::default()
            },
        };
        self.cluster.ask(Request::SetOrigin(id, backup)).await
    }
}
