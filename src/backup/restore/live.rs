//! The rules for a restore into a *live* bucket, which is a bucket that clients have been using.
//!
//! A restore cannot tell an item that a bug has deleted from a session that was ended or a job that
//! was finished. In a new cluster, it cannot tell a newer value from a wrong value that an
//! application wrote because it found the bucket empty. So a restore of a whole live bucket needs
//! an explicit mode, and a restore into a live bucket leaves out expiring items and jobs.

use super::target::TargetState;
use super::{Part, PartitionFilter, Restore};
use crate::cluster::request::RestoreMode;
use crate::error::BackupError;
use crate::record::{BackupTime, Record};
use futures_util::TryStreamExt;
use troupe_quorum::message::transaction::JobKey;

/// Whether clients have been using the bucket into which a restore writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// The bucket has no name yet, so no client can reach it.
    Unreachable,
    /// The bucket is in another cluster, and has no items except the backup's. A client may still
    /// write to it during the restore.
    Unused,
    /// The bucket is in another cluster, and has items. The plan has yet to find out whether
    /// clients or an interrupted restore wrote them.
    Unknown,
    Live,
}

impl Restore<'_> {
    /// Checks that the options name a mode if the restore needs one.
    ///
    /// # Errors
    /// Returns [`BackupError::ModeNeeded`] or [`BackupError::WrittenBeforeRestore`] if a whole live
    /// bucket is restored without a mode.
    pub fn check_mode(&self) -> Result<(), BackupError> {
        if self.options.mode.is_some() || self.options.partitions != PartitionFilter::All {
            return Ok(());
        }

        let mut buckets = self.parts.iter().zip(&self.report.buckets);
        match buckets.find(|(part, _)| part.usage == Usage::Live) {
            None => Ok(()),
            Some((_, bucket)) if self.is_same_cluster => {
                Err(BackupError::ModeNeeded(bucket.name.clone()))
            }
            Some((_, bucket)) => Err(BackupError::WrittenBeforeRestore(bucket.name.clone())),
        }
    }

    /// Checks that a finished restore without a mode has kept no item that a client wrote to an
    /// unused bucket after the plan was made.
    pub(super) fn check_no_writes_meanwhile(&self) -> Result<(), BackupError> {
        let mut buckets = self.parts.iter().zip(&self.report.buckets);
        match buckets.find(|(part, bucket)| part.usage == Usage::Unused && bucket.items.kept > 0) {
            Some((_, bucket)) if self.options.mode.is_none() => {
                Err(BackupError::WrittenDuringRestore {
                    bucket: bucket.name.clone(),
                    items: bucket.items.kept,
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns the usage of a target bucket, as far as it is known before the items are compared.
    pub(super) async fn usage_of(&self, state: TargetState) -> Result<Usage, BackupError> {
        let TargetState::Existing(id) = state else {
            return Ok(Usage::Unreachable);
        };
        // Even an empty bucket can be live: a queue is empty when all its jobs are finished.
        if self.is_same_cluster {
            return Ok(Usage::Live);
        }

        let first_partition = self.cluster.partitions(id, "").try_next().await?;
        Ok(match first_partition {
            None => Usage::Unused,
            Some(_) if self.options.partitions == PartitionFilter::All => Usage::Unknown,
            // A comparison of the selected partitions would miss the writes to other partitions.
            Some(_) => Usage::Live,
        })
    }

    /// Resolves each [`Usage::Unknown`], by looking for an item in the bucket that differs from the
    /// backup or is not in the backup.
    pub(super) async fn resolve_usage(&mut self, records: u64) -> Result<(), BackupError> {
        for at in 0..self.parts.len() {
            let part = &self.parts[at];
            let Some(id) = part.target.id().filter(|_| part.usage == Usage::Unknown) else {
                continue;
            };

            self.meter.begin("Looking for writes of clients", records);
            let counts = self.write(part, id, RestoreMode::Exact, true).await?.counts;
            let has_other_items = counts.changed + counts.deleted + counts.kept > 0;
            self.parts[at].usage = if has_other_items {
                Usage::Live
            } else {
                Usage::Unused
            };
        }
        Ok(())
    }

    /// Returns whether the restore leaves out the expiring items and the jobs of `part`.
    ///
    /// Two kinds of restore include them, because they would otherwise lose unfinished jobs: a
    /// restore of everything into a new cluster, and [`RestoreMode::Exact`], which also rolls back
    /// the results of the finished jobs.
    pub(super) fn leaves_out_transient(&self, part: &Part) -> bool {
        part.usage == Usage::Live
            && part.mode != RestoreMode::Exact
            && self.options.bucket.is_some()
            && !self.options.restores_expiring_and_jobs
    }
}

/// Returns whether `record` is a job, or has a value that expires after `now`, as sessions and locks
/// do. Applications delete such items to close them. A value that has already expired is never
/// restored, so it does not keep its siblings from being restored.
pub(super) fn is_transient(record: &Record, now: BackupTime) -> bool {
    let mut values = record.values.iter().flatten();
    values.any(|value| value.expires_ms > Some(now.0))
        || JobKey::parse(record.sort_key.as_str()).is_some()
}
