//! What a backup or a restore asks of a node. A node keeps no state between two requests, except
//! for a hold and a note.
//!
//! ```text
//! request  version u8 ‖ postcard(Request)
//! answer   postcard(the type that the variant names)
//! ```

use crate::catalog::{BucketEntry, Catalog, KeyEntry};
use crate::error::BackupError;
use crate::record::{Record, decode, encode};
use crate::repository::names::RunId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::{BucketId, ClusterId, NodeId, PartitionKey, SortKey};
use troupe_data_plane::BackupHistory;
use troupe_shard::LogPosition;

const VERSION: u8 = 7;

/// A request of a backup or a restore. It is safe to repeat.
pub struct BackupRequest(pub(crate) Request);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered by a [`Description`].
    Describe { with_secrets: bool },
    /// The cluster's time or a little later, in milliseconds since 1970.
    Now,
    /// About how many items these buckets hold: a `u64`.
    Count(Vec<BucketId>),
    /// The next [`ListedPartition`]s; none at the end.
    Partitions {
        bucket: BucketId,
        prefix: String,
        after: Option<PartitionKey>,
    },
    /// An [`ItemsPage`] for each of the first reads, and at least for one.
    Items {
        bucket: BucketId,
        reads: Vec<(PartitionKey, Keys)>,
    },
    /// Answered by a [`troupe_polls::bucket_watch::LoggedChanges`].
    Changes {
        bucket: BucketId,
        positions: Vec<LogPosition>,
    },
    /// See [`troupe_data_plane::Replicas::pause_batches`]. Answered by a `bool`.
    PauseBatches { bucket: BucketId, batch_pause: u64 },
    /// See [`troupe_data_plane::Replicas::release_batches`]. Answered by a `bool`.
    Release { bucket: BucketId, batch_pause: u64 },
    /// Restores records, which are sorted. Answered by [`RestoreCounts`] and, in a dry run, the
    /// [`ChangedItem`]s.
    Write {
        bucket: BucketId,
        mode: RestoreMode,
        is_dry_run: bool,
        records: Vec<Record>,
    },
    /// Creates a bucket without a name. Answered by `false` if a deleted bucket had the id.
    CreateBucket(BucketId),
    /// Creates a key. Answered by `false` if a deleted key had the id.
    CreateKey(KeyEntry),
    /// Gives a bucket the settings that it lacks, and its names last. Answered by the names that
    /// are taken.
    Configure(BucketEntry),
    /// Gives a key the restrictions that it lacks, and revokes its temporary credentials. The
    /// answer is whether the key exists.
    RestrictKey {
        key: KeyEntry,
        newest_backup_ms: u64,
        /// See [`Catalog::issued_ahead_ms`].
        issued_ahead_ms: Option<u64>,
    },
    /// The grants that a bucket, or its last successor, had when it was deleted:
    /// `Option<Vec<GrantEntry>>`.
    FormerGrants(BucketEntry),
    /// Notes a number for a run's next manifest. Answered by whether a write quorum has it, a
    /// `bool`.
    RecordSequenceNumber { run: RunId, number: u64 },
    /// The highest number that was noted for a run, or zero: `Option<u64>`. `None` if too few
    /// replicas can tell.
    RecordedSequenceNumber(RunId),
    /// The ids of the keys that were deleted in this cluster: `BTreeSet<String>`.
    DeletedKeys,
    /// Answered by a [`troupe_data_plane::ClusterHistory`].
    History,
    /// See [`troupe_data_plane::Replicas::set_origin`]. Answered by `()`.
    SetOrigin(BucketId, BackupHistory),
    /// What each key was denied in this cluster on a bucket of a backup, on those that restores
    /// have made of it, and on the given one: `Vec<(String, Permissions)>`.
    Denied(BucketEntry, Option<BucketId>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) cluster: ClusterId,
    /// The cluster's time or a little earlier.
    pub(crate) now_ms: u64,
    pub(crate) catalog: Catalog,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListedPartition {
    pub(crate) key: PartitionKey,
    /// Items that hold a value.
    pub(crate) items: u64,
    /// Bytes of their values.
    pub(crate) bytes: u64,
    /// The XOR of its items' digests; `None` if replicas differ.
    pub(crate) digest: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Keys {
    /// All keys, or all after this one.
    After(Option<SortKey>),
    /// Keys that change logs have named: ascending, and at most a page of them.
    Logged(Vec<SortKey>),
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ItemsPage {
    /// The items that have a row, deleted ones included, each with its digest.
    pub(crate) items: Vec<(Record, u64)>,
    pub(crate) is_last: bool,
    /// For [`Keys::Logged`], the replicas that were not read.
    pub(crate) unread: BTreeSet<NodeId>,
}

/// What a restore does with the items that the cluster holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RestoreMode {
    /// It writes only items that are deleted or absent.
    Missing,
    /// It also overwrites items that differ.
    Replace,
    /// It also deletes items that the backup lacks.
    Exact,
}

/// What a restore does, in items.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RestoreCounts {
    /// Deleted or absent in the cluster.
    pub added: u64,
    /// Overwritten.
    pub changed: u64,
    /// Deleted, because the backup lacks them.
    pub deleted: u64,
    /// Equal in both.
    pub unchanged: u64,
    /// Different, and left as the cluster has them.
    pub kept: u64,
    /// Not restored, because they have expired since the backup.
    pub expired: u64,
}

/// An item that a restore writes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangedItem {
    pub partition_key: String,
    pub sort_key: String,
    /// `add`, `change` or `delete`.
    pub action: String,
}

impl RestoreCounts {
    pub fn written(&self) -> u64 {
        self.added + self.changed + self.deleted
    }
}

impl std::ops::AddAssign for RestoreCounts {
    fn add_assign(&mut self, other: RestoreCounts) {
        self.added += other.added;
        self.changed += other.changed;
        self.deleted += other.deleted;
        self.unchanged += other.unchanged;
        self.kept += other.kept;
        self.expired += other.expired;
    }
}

impl BackupRequest {
    /// Whether it changes items, buckets or keys.
    pub fn is_write(&self) -> bool {
        match self.0 {
            Request::Describe { .. }
            | Request::Now
            | Request::Count(_)
            | Request::Partitions { .. }
            | Request::Items { .. }
            | Request::Changes { .. }
            | Request::PauseBatches { .. }
            | Request::FormerGrants(_)
            | Request::Denied(..)
            | Request::DeletedKeys
            | Request::History
            | Request::RecordSequenceNumber { .. }
            | Request::RecordedSequenceNumber(_)
            | Request::Release { .. } => false,
            Request::Write { is_dry_run, .. } => !is_dry_run,
            Request::CreateBucket(_)
            | Request::CreateKey(_)
            | Request::RestrictKey { .. }
            | Request::SetOrigin(..)
            | Request::Configure(_) => true,
        }
    }

    /// Whether `answer` confirms a change of buckets or keys.
    pub fn has_changed_settings(&self, answer: &[u8]) -> bool {
        match self.0 {
            Request::CreateBucket(_) | Request::CreateKey(_) | Request::RestrictKey { .. } => {
                answer == encode(&true)
            }
            Request::Configure(_) => true,
            _ => false,
        }
    }

    /// What it does, for the audit log; `None` if it changes nothing and reveals no key, item or
    /// secret.
    pub fn summary(&self) -> Option<String> {
        Some(match &self.0 {
            Request::Now
            | Request::Count(_)
            | Request::PauseBatches { .. }
            | Request::Release { .. }
            | Request::RecordSequenceNumber { .. }
            | Request::History
            | Request::RecordedSequenceNumber(_) => return None,
            Request::Describe { with_secrets: true } => {
                "read all buckets and keys, with secrets".to_owned()
            }
            Request::Describe {
                with_secrets: false,
            } => "read all buckets and keys".to_owned(),
            Request::Partitions { bucket, .. } | Request::Changes { bucket, .. } => {
                format!("list bucket {bucket}")
            }
            Request::Items { bucket, .. }
            | Request::Write {
                bucket,
                is_dry_run: true,
                ..
            } => {
                format!("read items of bucket {bucket}")
            }
            Request::Write {
                bucket, records, ..
            } => {
                format!("restore {} items of bucket {bucket}", records.len())
            }
            Request::FormerGrants(bucket) | Request::Denied(bucket, _) => {
                format!("read the grants of bucket {}", bucket.id)
            }
            Request::SetOrigin(bucket, _) => format!("restore the history of bucket {bucket}"),
            Request::DeletedKeys => "list the deleted keys".to_owned(),
            Request::CreateBucket(bucket) => format!("create bucket {bucket}"),
            Request::CreateKey(key) => format!("create key {}", key.id),
            Request::RestrictKey { key, .. } => {
                format!("restore the restrictions of key {}", key.id)
            }
            Request::Configure(bucket) => {
                format!(
                    "restore the names, grants and settings of bucket {}",
                    bucket.id
                )
            }
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        encode(&(VERSION, &self.0))
    }

    /// Reads what [`BackupRequest::encode`] wrote.
    ///
    /// # Errors
    /// [`BackupError::Protocol`].
    pub fn decode(bytes: &[u8]) -> Result<BackupRequest, BackupError> {
        bytes
            .strip_prefix(&[VERSION])
            .and_then(decode)
            .map(BackupRequest)
            .ok_or(BackupError::Protocol)
    }
}
