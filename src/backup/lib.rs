//! Backups of a whole cluster, in a folder or an S3 store. `docs/design/backups.md` explains the
//! design.
//!
//! ```text
//!             ┌─ capture ─▶┐
//! cluster ────┤            ├──── repository ◀── verify, prune
//!             └◀─ restore ─┘
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | `cluster` | the requests by which a backup reads and writes a cluster, and the node's side of them |
//! | `repository` | objects, their names and formats, encryption and authentication, and the leases that stop a prune from deleting what a running backup needs |
//! | `capture` | scans buckets, follows their changes, and writes manifests |
//! | `continuous` | lets one node at a time capture without an end |
//! | `monitor` | warns if the continuous backup has ended because no running node is configured for it |
//! | `history` | notices that a clone of the cluster writes to the same repository |
//! | `restore` | merges a backup's objects into one sorted stream, and writes it to a cluster |
//! | `verify`, `prune` | work on the repository alone |
//!
//! The commands run this code in their own process, and send the requests to a node's admin API. So
//! for these, a node needs no access to the repository, and it never needs the private key that
//! decrypts backups. Only a continuous backup runs within a node, with the same code.

mod capture;
mod catalog;
mod clone_detection;
mod cluster;
mod continuous;
mod error;
pub mod limits;
mod meter;
mod monitor;
mod platform;
mod prune;
mod record;
mod repository;
mod restore;
#[cfg(test)]
mod tests;
mod verify;

pub use capture::{BackupOptions, CreatedBackup, create};
pub use cluster::node::BackupService;
pub use cluster::request::{BackupRequest, ChangedItem, RestoreCounts, RestoreMode};
pub use cluster::{Cluster, ClusterAccess};
pub use continuous::{BackupStatus, ContinuousBackup};
pub use error::BackupError;
pub use meter::{Meter, MeterReading};
pub use monitor::{BackupMonitor, BackupStopped};
pub use prune::{Pruned, Retention, prune};
pub use record::BackupTime;
pub use repository::encryption::{PrivateKeys, Recipient};
pub use repository::location::RepositoryLocation;
pub use repository::{BackupSpan, Repository};
pub use restore::{
    KeyBound, KeyGap, MissingExtent, MissingPart, PartitionFilter, Restore, RestoreOptions,
    RestoreReport, RestoreTime, RestoredBucket,
};
pub use verify::{ObjectFault, Verification, verify};
