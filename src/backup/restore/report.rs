//! The report of a restore, which `troupe backup restore` shows as text or as JSON.

use super::{ListedItem, MissingPart};
use crate::cluster::request::RestoreCounts;
use crate::record::BackupTime;
use serde::Serialize;

/// Describes what a restore plans to do, or what it has done.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreReport {
    /// The backup contains every write that was acknowledged before this time.
    pub complete_until: BackupTime,
    /// The backup contains no write that began after this time.
    pub time: BackupTime,
    /// The time that `--at` requested, or the current cluster time if none was given.
    pub requested_time: BackupTime,
    /// The time to pass to `--at` in order to repeat this restore.
    ///
    /// It differs from `time` if an earlier backup is used in place of an unreadable backup. A
    /// restore at `time` would not know that later writes are missing, and would overwrite them.
    #[serde(skip)]
    pub selected_time: BackupTime,
    /// Whether the restore has passed over newer backups because they were made after the cluster
    /// had lost data.
    #[serde(skip)]
    pub is_before_loss: bool,
    pub buckets: Vec<RestoredBucket>,
    /// The ids of the access keys that the restore creates.
    pub keys: Vec<String>,
    /// The permissions that the restore grants, formatted like `GK31… on mail: read, write`.
    pub grants: Vec<String>,
    /// Warnings about effects of the restore that the operator may not expect.
    pub warnings: Vec<String>,
    /// The parts of the backup that are skipped because of damage. Empty if the restore is
    /// complete.
    pub missing: Vec<MissingPart>,
}

/// What a restore plans to do, or has done, to one bucket.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredBucket {
    /// The name of the restored bucket in the cluster.
    pub name: String,
    pub new: bool,
    #[serde(flatten)]
    pub items: RestoreCounts,
    /// The number of added items that may be outdated, because a write in a skipped part of the
    /// backup may have changed or deleted them.
    pub possibly_stale: u64,
    /// The number of expiring items and jobs that are not restored, because clients may have closed
    /// or finished them since the backup.
    pub left_out: u64,
    /// The first [`crate::limits::LISTED_ITEMS_MAX`] items that the restore plans to write.
    pub listed: Vec<ListedItem>,
}
