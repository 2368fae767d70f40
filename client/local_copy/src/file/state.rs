//! The sync state that a file stores besides the items: one [`Header`], and a [`PartitionState`] for each partition.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::rules::position::Position;
use crate::rules::receipt::{Instances, Receipt};
use crate::rules::record::ABSENT;
use crate::rules::value::Values;
use crate::{Error, ErrorKind, Progress, Result, Scope, code};

/// The version of the file's format. Raise it with each release that adds, renames or redefines anything in the file.
///
/// It is the field `version` of the header, because SQLite's `user_version` belongs to an application that adds its own
/// tables. Libraries that know version 2 reject a later version, and those of version 1 fail on the unknown field.
///
/// So that any library can list and erase a newer file, all versions keep the `application_id`, the table `state` with
/// the fields of [`Summary`], and the prefix `troupe_k2v_` in the names of all other tables.
pub(crate) const VERSION: u32 = 3;

/// Stands for a version of a base that is older than all others.
pub(crate) const NO_VERSION: i64 = -1;

/// The fields of the [`Header`] that every version of the file can be asked for.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Summary {
    #[serde(default)]
    pub(crate) version: u32,
    partition_key: String,
    #[serde(default)]
    is_prefix: bool,
    pub(crate) identity: String,
    pub(crate) unsent: u64,
}

/// The state that all partitions share. Every step that changes an item rewrites it, so it must stay small.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Header {
    pub(crate) version: u32,
    /// The key of the only partition, or the prefix.
    pub(crate) partition_key: String,
    pub(crate) is_prefix: bool,
    /// A random id that distinguishes this local copy from one that is created in the same file after `erase`.
    pub(crate) identity: String,
    /// The last `Options::device_id` with which the file was opened.
    pub(crate) device_id: Option<String>,
    /// The sealed key rings. It is `Some` if and only if the local copy is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_rings: Option<Values>,
    /// The last instance that has written the file with `Sharing::OneProcess`.
    pub(crate) owner: Option<String>,

    /// The counter that numbers the edits, and orders the unsent items.
    pub(crate) last_edit: u64,
    /// The sums of the partitions' counters with the same names.
    pub(crate) unsent: u64,
    pub(crate) blocked: u64,
    /// The number of steps that have changed items as the application sees them.
    pub(crate) item_changes: u64,
    /// These counters grow when the list of refusals changes, when a partition gets work, and when the application
    /// accepts another store, so that other processes notice.
    pub(crate) refusal_changes: u64,
    pub(crate) work_changes: u64,
    pub(crate) store_changes: u64,

    /// The sequence number of the last row that was added to the table of changes.
    pub(crate) last_change: u64,
    /// For a change feed, the sequence number up to which the changes are acknowledged.
    pub(crate) acknowledged: Option<u64>,
    pub(crate) indexes: BTreeMap<String, IndexState>,
    pub(crate) last_index_id: u64,

    pub(crate) progress: Option<Progress>,
    /// The most recent estimate of how many seconds the cluster's clock is ahead of this device's clock.
    pub(crate) clock_offset: i64,
    pub(crate) health: Health,
    /// The highest rank among the processes that have waited to sync the file since its leader took over.
    pub(crate) waiting_rank: Rank,

    /// The number of the latest call of `sync`, in any process.
    pub(crate) asked: u64,
    /// The number up to which calls of `sync` have succeeded, and the rank of the leader that served them.
    pub(crate) answered: u64,
    pub(crate) answered_rank: Rank,
    pub(crate) sync_failure: Option<SyncFailure>,
}

/// The error with which the calls of `sync` up to a number fail.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SyncFailure {
    pub(crate) upto: u64,
    pub(crate) leader_rank: Rank,
    pub(crate) error: Error,
}

/// How far an index has been derived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexState {
    pub(crate) id: u64,
    pub(crate) version: u64,
    /// While the index is built, the partition id and the sort key of the last item that it contains.
    pub(crate) built_upto: Option<(i64, String)>,
    /// The sequence number up to which the index contains the changes.
    pub(crate) last_change: u64,
}

/// How well a process can sync a shared file. Only one process syncs at a time, and a higher rank takes over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rank {
    #[default]
    CannotRead,
    CannotWrite,
    CannotMerge,
    Full,
}

/// The part of the `Status` that the syncing process publishes to the other processes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Health {
    pub(crate) live: bool,
    pub(crate) offline: bool,
    pub(crate) error: Option<Error>,
}

/// The sync state of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionState {
    pub(crate) position: Position,
    /// The server's tag for exactly the items that the file has, if it is known. See `agenda`.
    pub(crate) tag: Option<String>,
    /// The keys whose conditions have failed in the last batch, until a watch delivers their new state.
    #[serde(alias = "overtaken")]
    pub(crate) contended: Vec<String>,
    /// While the bases are cleared after a reset, the key after which items remain.
    pub(crate) forgetting_after: Option<String>,
    pub(crate) recovery: Option<Recovery>,
    /// The file's count of changes after the partition's items were dropped, until they have been downloaded again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dropped_at: Option<u64>,
    /// The number of times that a record has got a new base. See `history`.
    pub(crate) versions: i64,
    /// The version of the newest checkpoint.
    pub(crate) checkpointed: i64,
    /// The number of writes for which the replaced values were noted.
    pub(crate) replacements: u64,
    /// Whether a file without a key ring has ever received a value in the encrypted format for this partition.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_be_encrypted: bool,

    /// The sort key of the device's receipt.
    pub(crate) receipt: String,
    pub(crate) receipt_etag: String,
    /// The `number` of the last receipt that this file is known to have written.
    pub(crate) receipt_number: u64,
    pub(crate) batches: u64,
    /// The batch in flight, from just before it is sent until its result is known.
    pub(crate) batch: Option<Batch>,
    /// Batches that were not applied, but that a delayed request could still apply because their cancellation failed.
    pub(crate) doubtful: Vec<Batch>,

    pub(crate) instances: Instances,
    /// The last receipt of another copy of this file, such as the original of a backup, which shows the edits that were
    /// sent. It is empty if the receipt was removed. Nothing is sent until the partition has caught up, which clears it.
    pub(crate) predecessor: Option<Receipt>,
    /// If the file has come from another device and still has that device's receipt, the last edit that both have.
    pub(crate) copied_at: Option<u64>,

    pub(crate) unsent: u64,
    /// The number of unsent items that were rejected or are held back, and are not due for a retry.
    pub(crate) blocked: u64,
}

/// A batch whose outcome is not yet known. Its writes are in a table of their own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) id: String,
    /// The server applies the batch only if the device's receipt still has this ETag.
    pub(crate) receipt_etag: String,
    /// For a batch that could not be cancelled, the cluster time after which no delayed request can apply it.
    pub(crate) doubtful_until: f64,
}

/// What the server still has of a partition's past, during the listing after a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// The newest version that the server is known to have. A record with a later version loses its base.
    pub(crate) intact: i64,
    /// The version of the checkpoint that is closest to the server's state.
    pub(crate) common: i64,
    /// Whether any unsent edit may have been sent, because the file was restored from a backup.
    pub(crate) doubts_edits: bool,
}

impl Summary {
    pub(crate) fn scope(&self) -> Scope {
        let key = self.partition_key.clone();
        if self.is_prefix {
            Scope::Prefix(key)
        } else {
            Scope::Partition(key)
        }
    }

    /// Fails with `NewerVersion` if a later library has written the file.
    pub(crate) fn check_version(&self) -> Result<()> {
        if self.version <= VERSION {
            return Ok(());
        }
        let version = self.version;
        let message = format!(
            "the local copy has the format version {version}, and this library knows only up to {VERSION}: \
             upgrade troupe-k2v, or erase the local copy"
        );
        Err(Error::new(
            ErrorKind::InvalidRequest,
            code::NEWER_VERSION,
            message,
        ))
    }
}

impl Header {
    /// Returns the time up to which reads hide expired values, given the device's `wall` time.
    ///
    /// The server reports expiries to a live watch, so nothing is hidden then. Most partitions of a prefix have no watch.
    pub(crate) fn expiry_time(&self, wall: f64) -> f64 {
        if self.health.live && !self.is_prefix {
            0.0
        } else {
            wall + self.clock_offset as f64
        }
    }
}

impl Default for PartitionState {
    fn default() -> Self {
        Self {
            position: Position::default(),
            tag: None,
            contended: Vec::new(),
            forgetting_after: None,
            recovery: None,
            dropped_at: None,
            versions: 0,
            checkpointed: NO_VERSION,
            replacements: 0,
            may_be_encrypted: false,
            receipt: String::new(),
            receipt_etag: ABSENT.to_owned(),
            receipt_number: 0,
            batches: 0,
            batch: None,
            doubtful: Vec::new(),
            instances: Instances::default(),
            predecessor: None,
            copied_at: None,
            unsent: 0,
            blocked: 0,
        }
    }
}

impl PartitionState {
    pub(crate) fn has_sendable(&self) -> bool {
        self.unsent > self.blocked
    }

    /// Returns whether the partition has to sync, even if nothing has changed on the server.
    pub(crate) fn has_work(&self) -> bool {
        self.has_sendable()
            || self.batch.is_some()
            || self.recovery.is_some()
            || self.predecessor.is_some()
    }

    /// Returns whether the server has everything that the file has of the partition.
    pub(crate) fn is_clean(&self) -> bool {
        self.unsent == 0
            && self.batch.is_none()
            && self.doubtful.is_empty()
            && self.forgetting_after.is_none()
    }

    /// Returns whether the file has anything of the partition. A partition that was dropped keeps only its receipt.
    pub(crate) fn is_held(&self) -> bool {
        let has_synced =
            self.versions > 0 || self.position.proof().is_some() || self.recovery.is_some();
        has_synced || !self.is_clean()
    }
}
