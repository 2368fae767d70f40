//! The requests that a backup or a restore sends to a node. A node keeps no session state between
//! requests, except for a pause of batch writes and the recorded manifest sequence numbers.
//!
//! ```text
//! request   version u8 ‖ postcard(Request)
//! response  postcard(the type that the variant names)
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

/// A request that a backup or a restore sends to a node. Every request is safe to retry.
pub struct BackupRequest(pub(crate) Request);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Reads the cluster's id, time, buckets and access keys. The response is a [`Description`].
    Describe { with_secrets: bool },
    /// Reads an upper bound of the current cluster time. The response is a `u64` in Unix
    /// milliseconds.
    Now,
    /// Estimates the total number of items in the given buckets. The response is a `u64`.
    Count(Vec<BucketId>),
    /// Lists the partitions that begin with `prefix` and sort after `after`. The response is a page
    /// of [`ListedPartition`]s, which is empty at the end of the listing.
    Partitions {
        bucket: BucketId,
        prefix: String,
        after: Option<PartitionKey>,
    },
    /// Reads items from several partitions. The response has one [`ItemsPage`] per read, in order.
    /// It may cover only the first few reads, but always covers at least one.
    Items {
        bucket: BucketId,
        reads: Vec<(PartitionKey, Keys)>,
    },
    /// Reads the bucket's change logs after `positions`. The response is a
    /// [`troupe_polls::bucket_watch::LoggedChanges`].
    Changes {
        bucket: BucketId,
        positions: Vec<LogPosition>,
    },
    /// Pauses the bucket's batch writes. The response is a `bool` that tells whether the running
    /// batches have ended. See [`troupe_data_plane::Replicas::pause_batches`].
    PauseBatches { bucket: BucketId, batch_pause: u64 },
    /// Ends a pause of the bucket's batch writes. The response is a `bool` that tells whether the
    /// pause lasted without interruption. See [`troupe_data_plane::Replicas::release_batches`].
    Release { bucket: BucketId, batch_pause: u64 },
    /// Restores `records`, which must be sorted by key. The response has the [`RestoreCounts`] and,
    /// in a dry run, the [`ChangedItem`]s.
    Write {
        bucket: BucketId,
        mode: RestoreMode,
        is_dry_run: bool,
        records: Vec<Record>,
    },
    /// Creates a bucket without an alias. The response is a `bool`, which is `false` if the id
    /// belongs to a deleted bucket.
    CreateBucket(BucketId),
    /// Creates an access key. The response is a `bool`, which is `false` if the id belongs to a
    /// deleted key.
    CreateKey(KeyEntry),
    /// Adds the settings and grants that a bucket lacks, and then its aliases. The response lists
    /// the aliases that other buckets already use.
    Configure(BucketEntry),
    /// Adds the restrictions that an access key lacks, and revokes its temporary credentials. The
    /// response is a `bool` that tells whether the key exists.
    RestrictKey {
        key: KeyEntry,
        newest_backup_ms: u64,
        /// The latest issue time of temporary credentials according to the backups, if it was ahead
        /// of the cluster time. See [`Catalog::issued_ahead_ms`].
        issued_ahead_ms: Option<u64>,
    },
    /// Reads the grants that a bucket had when it was deleted. If restores have recreated the
    /// bucket, uses the last deleted instance. The response is an `Option<Vec<GrantEntry>>`, which
    /// is `None` if the bucket was never deleted in this cluster.
    FormerGrants(BucketEntry),
    /// Records `number` as the sequence number of the next manifest of `run`, for clone detection.
    /// The response is a `bool` that tells whether a write quorum has stored the number.
    RecordSequenceNumber { run: RunId, number: u64 },
    /// Reads the highest manifest sequence number that was recorded for a backup run, or zero if
    /// there is none. The response is an `Option<u64>`, which is `None` if too few replicas
    /// responded.
    RecordedSequenceNumber(RunId),
    /// Lists the ids of the access keys that were deleted in this cluster. The response is a
    /// `BTreeSet<String>`.
    DeletedKeys,
    /// Reads the cluster's commit history. The response is a [`troupe_data_plane::ClusterHistory`].
    History,
    /// Records from which backup the bucket has been restored. The response is `()`.
    /// See [`troupe_data_plane::Replicas::set_origin`].
    SetOrigin(BucketId, BackupHistory),
    /// Reads the permissions that this cluster has explicitly denied to each access key. Covers the
    /// backed-up bucket, the buckets that restores have recreated from it, and the optional target
    /// bucket. The response is a `Vec<(String, Permissions)>`.
    Denied(BucketEntry, Option<BucketId>),
    /// Reads the cluster's active format version. The response is a
    /// [`troupe_base::format::FormatVersion`].
    ActiveFormat,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) cluster: ClusterId,
    /// A lower bound of the current cluster time, in Unix milliseconds.
    pub(crate) now_ms: u64,
    pub(crate) catalog: Catalog,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListedPartition {
    pub(crate) key: PartitionKey,
    /// The number of items in the partition that have a value.
    pub(crate) items: u64,
    /// The total size of the partition's values, in bytes.
    pub(crate) bytes: u64,
    /// The XOR of the digests of the partition's items, or `None` if the replicas disagree.
    pub(crate) digest: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Keys {
    /// Selects all sort keys after the given key, or the whole partition for `None`.
    After(Option<SortKey>),
    /// Selects the given sort keys, which come from the change logs. The keys must be ascending,
    /// and must fit into one page.
    Logged(Vec<SortKey>),
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ItemsPage {
    /// The items that have a stored row, including deleted items, each with its digest.
    pub(crate) items: Vec<(Record, u64)>,
    pub(crate) is_last: bool,
    /// For a [`Keys::Logged`] read, the replicas that did not respond.
    pub(crate) unread: BTreeSet<NodeId>,
}

/// How a restore treats the items that already exist in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RestoreMode {
    /// Writes only the items that are deleted or absent in the cluster.
    Missing,
    /// Writes the items that are deleted or absent in the cluster, and overwrites the items that
    /// differ from the backup.
    Replace,
    /// Behaves like `Replace`, and also deletes the items that are not in the backup.
    Exact,
}

/// The number of items that a restore adds, overwrites, deletes or leaves alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RestoreCounts {
    /// The number of items that are restored because they are deleted or absent in the cluster.
    pub added: u64,
    /// The number of items that are overwritten with the values from the backup.
    pub changed: u64,
    /// The number of items that are deleted because the backup has no unexpired value for them.
    pub deleted: u64,
    /// The number of items that are the same in the backup and in the cluster.
    pub unchanged: u64,
    /// The number of items that differ from the backup, but that the restore does not overwrite.
    pub kept: u64,
    /// The number of items that are not restored because their values have expired since the
    /// backup.
    pub expired: u64,
}

/// An item that a restore adds, overwrites or deletes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangedItem {
    pub partition_key: String,
    pub sort_key: String,
    /// What the restore does to the item: `add`, `change` or `delete`.
    pub action: String,
}

impl RestoreCounts {
    /// Returns the number of items that are added, overwritten or deleted.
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
    /// Returns whether the request modifies items, buckets or access keys.
    pub fn is_write(&self) -> bool {
        match self.0 {
            Request::Describe { .. }
            | Request::Now
            | Request::ActiveFormat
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

    /// Returns whether `answer`, the encoded response to this request, confirms that a bucket or an
    /// access key was created or configured.
    pub fn has_changed_settings(&self, answer: &[u8]) -> bool {
        match self.0 {
            Request::CreateBucket(_) | Request::CreateKey(_) | Request::RestrictKey { .. } => {
                answer == encode(&true)
            }
            Request::Configure(_) => true,
            _ => false,
        }
    }

    /// Describes the request for the audit log. Returns `None` if the request modifies no user data
    /// and reveals no key, item or secret.
    pub fn summary(&self) -> Option<String> {
        Some(match &self.0 {
            Request::Now
            | Request::ActiveFormat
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

    /// Decodes a request that was encoded with [`BackupRequest::encode`].
    ///
    /// # Errors
    /// Returns [`BackupError::Protocol`] if `bytes` are malformed or have a different protocol
    /// version.
    pub fn decode(bytes: &[u8]) -> Result<BackupRequest, BackupError> {
        bytes
            .strip_prefix(&[VERSION])
            .and_then(decode)
            .map(BackupRequest)
            .ok_or(BackupError::Protocol)
    }
}
