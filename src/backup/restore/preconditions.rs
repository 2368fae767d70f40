//! Rejects a restore that would mix the backup's items with unrelated items in the cluster.

use super::target::Target;
use super::{PartitionFilter, Restore};
use crate::error::BackupError;
use futures_util::TryStreamExt;
use std::future::ready;

impl Restore<'_> {
    /// Checks that the cluster is empty enough for a restore of all buckets, and fails with
    /// `BackupError::NotEmpty` otherwise.
    ///
    /// The cluster must not be the cluster that was backed up. Only the restore's target buckets
    /// may contain items, because an interrupted restore can have left them.
    pub(super) async fn check_empty(&self) -> Result<(), BackupError> {
        if self.is_same_cluster {
            return Err(BackupError::NotEmpty(
                "this is the cluster that was backed up".to_owned(),
            ));
        }

        for bucket in &self.present.buckets {
            let targets = self.parts.iter().map(|part| part.target.id());
            match targets.filter(|id| *id == Some(bucket.id)).count() {
                0 => {}
                1 => continue,
                // Two backed-up buckets would be merged, and the access keys of each could read the
                // items of the other.
                _ => {
                    return Err(BackupError::NotEmpty(format!(
                        "its bucket `{}` has the id of one bucket of the backup, or its name, and the name of another",
                        bucket.name()
                    )));
                }
            }

            let first_partition = self.cluster.partitions(bucket.id, "").try_next().await?;
            if first_partition.is_some() {
                return Err(BackupError::NotEmpty(format!(
                    "this one has items in `{}`",
                    bucket.name()
                )));
            }
        }
        Ok(())
    }

    /// For a restore of selected partitions with `--into`, fails if an interrupted restore has left
    /// other partitions in the `target` bucket.
    ///
    /// Such a partial copy is often given to the user who owns these partitions, so it must contain
    /// no other data. Deleting the other partitions would not suffice, because their keys would
    /// remain visible as tombstones.
    pub(super) async fn check_no_other_partitions(
        &self,
        target: &Target,
    ) -> Result<(), BackupError> {
        let filter = &self.options.partitions;
        let is_partial_copy = self.options.into.is_some() && *filter != PartitionFilter::All;
        let Some(id) = target.id().filter(|_| is_partial_copy) else {
            return Ok(());
        };

        let partitions = self.cluster.partitions(id, "");
        let is_whole = !matches!(filter, PartitionFilter::Items(..));
        let has_others =
            partitions.try_any(|listed| ready(!is_whole || !filter.admits(&listed.key)));
        if has_others.await? {
            return Err(BackupError::Refused(format!(
                "an interrupted restore into `{}` has left other partitions than the chosen ones in the \
                 bucket {id}: give --into another name",
                target.settings.name()
            )));
        }
        Ok(())
    }
}
