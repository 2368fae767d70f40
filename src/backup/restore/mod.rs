//! Writes a backup into a running cluster.
//!
//! ```text
//! chunks of the base (sorted) ──────────────────────┐
//! changes, and for `exact` the cluster's keys ─▶ sort ─┴─▶ merge ─▶ count ─▶ (confirmation) ─▶ write
//! ```

mod plan;
mod sort;
mod source;
mod target;

pub use plan::{Restore, RestoreOptions, RestoreReport, RestoredBucket};
pub use source::PartitionFilter;
