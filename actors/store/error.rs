//! Errors of reads and commits.

use super::group::DeltaOverflow;
use crate::keys::{items, names, partitions};
use std::error::Error;
use std::io;
use std::sync::Arc;
use troupe_base::ids::{BucketId, PartitionHash};
use troupe_base::limits::DISK_READ_TIMEOUT_S;

/// The advice in error messages about a store that is too damaged to open. It never tells the
/// operator to delete files, because the directory may contain the node's snapshots or the only
/// copy of its data.
pub const DAMAGE_ADVICE: &str = "restore a snapshot of `metadata_dir`. If other nodes have copies of the data, you can \
     instead move everything except `node_key` out of that directory, and keep the moved files \
     until the node has fetched the data from the other nodes";

/// A description of corrupted data on disk: which bytes differ from what was written, and how that
/// was detected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Damage(Box<str>);

impl Damage {
    pub fn new(description: impl Into<Box<str>>) -> Damage {
        Damage(description.into())
    }
}

impl From<Damage> for StoreError {
    fn from(damage: Damage) -> StoreError {
        StoreError::Unreadable(FailureCause::Damaged(damage).into())
    }
}

/// The error of a read from the store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The underlying storage could not be read.
    #[error("the store cannot be read: {0}")]
    Unreadable(#[source] Failure),
    /// A row cannot be decoded, or contradicts another row.
    #[error("a row of keyspace `{keyspace}` is corrupt: key {key}")]
    Corrupt {
        keyspace: &'static str,
        /// The row's key in hex. The sort key of an item is shown as text.
        key: String,
    },
}

impl StoreError {
    /// Returns the damage that caused the error, or `None` if it has another cause.
    pub fn damage(&self) -> Option<Damage> {
        match self {
            StoreError::Unreadable(failure) => failure.damage(),
            StoreError::Corrupt { .. } => Some(Damage::new(self.to_string())),
        }
    }

    /// Creates the corruption error for a partition that has items, but no row with its bucket and
    /// key.
    pub fn lost_name(hash: PartitionHash) -> StoreError {
        StoreError::corrupt(names::NAME, &hash.0)
    }

    /// Creates the corruption error for a scan of `partition` that returned an item out of order or
    /// outside the scanned range.
    pub fn items_out_of_order(partition: PartitionHash) -> StoreError {
        StoreError::corrupt(items::NAME, &partition.0)
    }

    /// Creates the corruption error for a scan of `bucket` that returned a partition out of order
    /// or outside the scanned range.
    pub fn partitions_out_of_order(bucket: BucketId) -> StoreError {
        StoreError::corrupt(partitions::NAME, &bucket.0)
    }

    pub(super) fn corrupt(keyspace: &'static str, key: &[u8]) -> StoreError {
        StoreError::Corrupt {
            keyspace,
            key: hex::encode(key),
        }
    }
}

/// The error of a commit. None of the commit's writes is stored, except after
/// [`CommitError::Broken`], when either all of them or none may be stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// The LMDB map is full. Reads and deletions still work.
    #[error("the store's map is full: raise `lmdb_map_size`, or delete items")]
    MapFull,
    /// The file system is full. Reads and deletions still work.
    #[error("the disk is full: free space on it, or delete items")]
    DiskFull,
    /// A file of the store was removed or replaced while the node was running, so new writes would
    /// be lost at the next start. Reads still work. Only a node's committer returns this error.
    #[error(
        "the store's files were removed or replaced: do not stop the node, and run `troupe status`"
    )]
    FilesMissing,
    /// The store is no longer reliable and must be reopened before it accepts another write.
    #[error("the store failed: {0}")]
    Broken(#[source] Failure),
}

impl CommitError {
    /// Returns the damage that caused the error, or `None` if it has another cause.
    pub fn damage(&self) -> Option<Damage> {
        match self {
            CommitError::Broken(failure) => failure.damage(),
            CommitError::MapFull | CommitError::DiskFull | CommitError::FilesMissing => None,
        }
    }
}

impl From<FailureCause> for CommitError {
    fn from(cause: FailureCause) -> CommitError {
        CommitError::Broken(Failure::from(cause))
    }
}

/// Converts a read error during a commit into the fatal [`CommitError::Broken`].
impl From<StoreError> for CommitError {
    fn from(error: StoreError) -> CommitError {
        match error {
            StoreError::Unreadable(failure) => CommitError::Broken(failure),
            StoreError::Corrupt { keyspace, key } => FailureCause::Corrupt { keyspace, key }.into(),
        }
    }
}

impl From<DeltaOverflow> for CommitError {
    fn from(_: DeltaOverflow) -> CommitError {
        FailureCause::Overflow.into()
    }
}

/// A reference-counted [`FailureCause`]. Two failures are equal only if one is a clone of the
/// other.
#[derive(Debug, Clone, thiserror::Error)]
#[error(transparent)]
pub struct Failure(Arc<FailureCause>);

impl Failure {
    /// Returns the reason why the store failed.
    pub fn cause(&self) -> &FailureCause {
        &self.0
    }

    fn damage(&self) -> Option<Damage> {
        match self.cause() {
            FailureCause::Damaged(damage) => Some(damage.clone()),
            FailureCause::Corrupt { .. } => Some(Damage::new(self.to_string())),
            _ => None,
        }
    }
}

impl From<FailureCause> for Failure {
    fn from(cause: FailureCause) -> Failure {
        Failure(Arc::new(cause))
    }
}

impl PartialEq for Failure {
    fn eq(&self, other: &Failure) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Failure {}

/// The reason why a read or a commit of the store failed.
#[derive(Debug, thiserror::Error)]
pub enum FailureCause {
    /// A page failed its verification. The store must be [salvaged](crate::salvage).
    #[error("the store is damaged: {0}")]
    Damaged(#[source] Damage),
    #[error("LMDB: {0}")]
    Lmdb(#[source] Box<dyn Error + Send + Sync>),
    /// A read, write or sync failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A write or sync of the journal failed.
    #[error("journal: {0}")]
    Journal(#[source] io::Error),
    /// A record did not fit into the journal although its space was checked.
    #[error("a record did not fit into the space that was free in the journal")]
    JournalSpace,
    /// A non-blocking read on a [probe](crate::Store::probe) needed a page that is not in memory.
    #[error("a page is not in memory")]
    NotInMemory,
    /// A read timed out while waiting for the disk.
    #[error(
        "the disk has not answered for {DISK_READ_TIMEOUT_S} s: check the disk's health and load"
    )]
    DiskStalled,
    /// A read panicked on a thread of the reader pool.
    #[error("a read panicked: see the log")]
    ReaderPanicked,
    /// A row that the commit needs to read cannot be decoded.
    #[error("a row of keyspace `{keyspace}` is corrupt: key {key}")]
    Corrupt {
        keyspace: &'static str,
        /// The row's key in hex. The sort key of an item is shown as text.
        key: String,
    },
    /// A partition's counters do not match its items.
    #[error("a counter of a partition would fall below zero")]
    Miscounted,
    /// The sum of a commit's changes to a partition's counters overflows.
    #[error("the changes of a partition's counters overflow")]
    Overflow,
}
