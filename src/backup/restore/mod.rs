//! Restores a backup into a running cluster in two passes. The first pass reads and checks
//! everything that the second pass needs, and changes nothing.
//!
//! ```text
//! chunks of the baseline (sorted) ─────────────────────┐
//! changes, and for `exact` the cluster's keys ─▶ sort ─┴─▶ merge ─▶ count ─▶ (confirmation) ─▶ write
//! ```
//!
//! The module `plan` runs the first pass and `apply` the second, both with `items`. With
//! [`RestoreOptions::skips_damaged`], the first pass also decides which objects are skipped, by the
//! rules in `damage`. The module `live` has the rules for buckets that clients are using, and
//! `access` restores keys and permissions.

mod access;
mod apply;
mod choice;
mod damage;
mod items;
mod key_rings;
mod live;
mod options;
mod plan;
mod preconditions;
mod provenance;
mod report;
mod salvage;
mod sorter;
mod source;
mod target;
mod values;
mod warnings;

pub use damage::{KeyBound, KeyGap, MissingExtent, MissingPart};
pub use options::{RestoreOptions, RestoreTime};
pub use report::{RestoreReport, RestoredBucket};
pub use source::PartitionFilter;
pub use values::{ListedItem, ValueChange};

use super::catalog::{Catalog, KeyEntry};
use super::cluster::Cluster;
use super::cluster::request::RestoreMode;
use super::data_loss::DataLoss;
use super::meter::Meter;
use super::record::BackupTime;
use super::repository::Repository;
use live::Usage;
use sorter::Sorter;
use source::BucketObjects;
use target::Target;
use troupe_causality::MarkerKeys;
use troupe_data_plane::ClusterHistory;

/// A restore that has been planned and checked, but has not changed the cluster yet.
pub struct Restore<'a> {
    cluster: Cluster<'a>,
    repository: &'a Repository,
    options: &'a RestoreOptions,
    meter: &'a Meter,
    /// Whether the backup was made from the cluster that it is being restored into.
    is_same_cluster: bool,
    present: Catalog,
    /// The cluster time at which the plan was made.
    now: BackupTime,
    parts: Vec<Part>,
    keys: Vec<KeyEntry>,
    /// The backed-up access keys whose restrictions are applied to the cluster, including keys that
    /// an operator or an interrupted restore has already created. Empty unless the backup comes
    /// from a different cluster.
    restricted_keys: Vec<KeyEntry>,
    /// The time of the repository's newest backup. If the cluster time is earlier than this, the
    /// cluster's clocks may be behind.
    newest_backup: BackupTime,
    /// The latest issue time of temporary credentials according to the backups, if it was ahead of
    /// the cluster time. See [`Catalog::issued_ahead_ms`].
    issued_ahead_ms: Option<u64>,
    /// The keys that are needed to read the backed-up cluster's history stamps, if the backup
    /// contains them. See [`BackupHistory`].
    marker_keys: Option<MarkerKeys>,
    history: ClusterHistory,
    /// The recent loss of data from which the selected bucket has not been restored yet.
    loss: Option<DataLoss>,
    sorter: Sorter,
    report: RestoreReport,
}

/// The plan for restoring one bucket.
struct Part {
    target: Target,
    mode: RestoreMode,
    usage: Usage,
    objects: BucketObjects,
}

impl Restore<'_> {
    /// Returns what [`Restore::apply`] would do if the cluster did not change in the meantime.
    pub fn report(&self) -> &RestoreReport {
        &self.report
    }
}
