//! Keeps a restore from silently selecting a backup that a clone of the cluster has made. Such a
//! backup is restored only if the operator names its exact time.

use super::{Restore, RestoreTime};
use crate::clone_detection;
use crate::error::BackupError;
use crate::limits::HISTORY_BACKUPS_MAX;
use crate::record::BackupTime;
use crate::repository::names::{Backup, Manifest, Name};
use futures_util::{StreamExt, TryStreamExt};

const FORKED: &str = "Two copies of the cluster have used this repository, and this backup may be of either. Check that \
                      it is the right one, with --dry-run or --into.";

const FOREIGN: &str = "This cluster does not remember the backup: either a clone of the cluster made it, or the \
     cluster was rolled back to an earlier state.";

impl Restore<'_> {
    /// Fails if `backup` may come from a clone, unless it was selected by its exact time. In that
    /// case, only adds a warning.
    ///
    /// The cluster that was backed up recognises its own backups by their sequence numbers. Another
    /// cluster can only go by the `fork` marker.
    pub(super) async fn check_provenance(&mut self, backup: &Backup) -> Result<(), BackupError> {
        let time = self.report.selected_time;
        let is_exact = self.options.at == Some(RestoreTime::At(time));

        if self.is_same_cluster
            && clone_detection::is_unknown(self.cluster, backup.manifest, &backup.body).await?
        {
            if !is_exact {
                let own = self.own_backup_before(backup.manifest).await?;
                return Err(BackupError::ForeignBackup { time, own });
            }
            self.report.warnings.push(FOREIGN.to_owned());
        }

        if self.repository.has(Name::Fork).await? {
            if !is_exact && !self.is_same_cluster {
                return Err(BackupError::Forked(time));
            }
            self.report.warnings.push(FORKED.to_owned());
        }
        Ok(())
    }

    /// Returns the time of the newest backup before `foreign` that the cluster remembers. Searches
    /// at most `HISTORY_BACKUPS_MAX` backups.
    async fn own_backup_before(
        &self,
        foreign: Manifest,
    ) -> Result<Option<BackupTime>, BackupError> {
        let earlier = self.repository.written_manifests(foreign.point());
        let mut earlier = earlier.take(HISTORY_BACKUPS_MAX);
        while let Some(manifest) = earlier.try_next().await? {
            if let Some(body) = self
                .repository
                .get_if_intact(Name::Manifest(manifest))
                .await?
                && !clone_detection::is_unknown(self.cluster, manifest, &body).await?
            {
                return Ok(Some(manifest.time));
            }
        }
        Ok(None)
    }
}
