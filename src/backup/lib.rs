//! Backs up a whole cluster to a *repository*, which is a directory or an S3 object store, and
//! restores from it. `src/backup/design/backups.md` explains the design.
//!
//! ```text
//!             ┌─ capture ─▶┐
//! cluster ────┤            ├──── repository ◀── verify, prune
//!             └◀─ restore ─┘
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | `cluster` | the requests with which backups and restores read and write a cluster, and their handlers on the node |
//! | `repository` | objects, their names and formats, encryption and authentication, and the leases that stop a prune from deleting what a running backup needs |
//! | `capture` | scans buckets, follows their change logs, and writes one manifest per backup |
//! | `continuous` | runs the continuous backup on one node at a time |
//! | `monitor` | warns if the continuous backup has stopped because no running node is configured for it |
//! | `clone_detection`, `directory_id` | detect that a clone of the cluster writes to the same repository |
//! | `data_loss` | remembers an accepted loss of data, so that a restore selects a backup from before it |
//! | `restore` | merges a backup's objects into one sorted stream, and writes the stream to a cluster |
//! | `item_history` | lists the values that one item has had in the backups |
//! | `verify`, `prune` | check a repository and delete old backups, without access to the cluster |
//!
//! The `troupe backup` commands run this code in their own process, and send the requests to a
//! node's admin API, so the node needs no access to the repository. Only a continuous backup runs
//! inside a node, using the same code. A node never needs the private key that decrypts backups.

mod capture;
mod catalog;
mod clone_detection;
mod cluster;
mod continuous;
mod data_loss;
mod directory_id;
mod error;
mod item_history;
pub mod limits;
mod meter;
mod monitor;
mod platform;
mod prune;
mod record;
mod repository;
mod restore;
mod shown_value;
#[cfg(test)]
mod tests;
mod verify;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/backups.md")]
    pub mod backups {}
}

pub use capture::{BackupOptions, CreatedBackup, create};
pub use cluster::node::BackupService;
pub use cluster::request::{BackupRequest, ChangedItem, RestoreCounts, RestoreMode};
pub use cluster::{Cluster, ClusterAccess};
pub use continuous::{BackupStatus, ContinuousBackup};
pub use directory_id::DirectoryId;
pub use error::BackupError;
pub use item_history::{BackedUpVersion, HistoryOptions, ItemHistory, item_history};
pub use meter::{Meter, MeterReading};
pub use monitor::{BackupMonitor, BackupStopped};
pub use prune::{Pruned, Retention, prune};
pub use record::BackupTime;
pub use repository::encryption::{PrivateKeys, Recipient};
pub use repository::location::RepositoryLocation;
pub use repository::{BackupSpan, Repository};
pub use restore::{
    KeyBound, KeyGap, ListedItem, MissingExtent, MissingPart, PartitionFilter, Restore,
    RestoreOptions, RestoreReport, RestoreTime, RestoredBucket, ValueChange,
};
pub use shown_value::{ShownContent, ShownValue};
pub use verify::{ObjectFault, Verification, verify};
