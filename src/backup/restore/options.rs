//! The options of a restore.

use super::PartitionFilter;
use crate::cluster::request::RestoreMode;
use crate::record::BackupTime;
use std::time::Duration;
use troupe_control::Alias;

/// Selects the backup and the data to restore, and how existing data is treated.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The bucket to restore, given by its id, its name in the backup, or otherwise its current
    /// name. `None` restores all buckets and access keys into an empty cluster.
    pub bucket: Option<String>,
    pub partitions: PartitionFilter,
    /// If set, the items are restored into a new bucket with this name. No access key gets
    /// permissions on the new bucket.
    pub into: Option<Alias>,
    /// Restore the newest backup that was made at or before this time. `None` selects the newest
    /// backup, or the last backup before a recent loss of data if only missing items are restored.
    pub at: Option<RestoreTime>,
    /// How to treat the items that already exist in the cluster. `None` means
    /// [`RestoreMode::Missing`], but is rejected for a whole bucket that clients have been using.
    pub mode: Option<RestoreMode>,
    /// Whether to restore expiring items and jobs into a bucket that clients have been using,
    /// although they may have been closed or finished since the backup.
    pub restores_expiring_and_jobs: bool,
    /// Whether to restore access keys and permissions as they are in the backup, even if they were
    /// revoked later.
    pub restores_revoked_access: bool,
    /// Whether to skip damaged and missing objects instead of failing.
    /// [`RestoreReport::missing`](super::RestoreReport::missing)
    /// lists what they contained.
    pub skips_damaged: bool,
}

/// The time to restore to, either absolute or relative to the current cluster time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreTime {
    At(BackupTime),
    /// The time that lies this long before the current cluster time.
    Ago(Duration),
}
