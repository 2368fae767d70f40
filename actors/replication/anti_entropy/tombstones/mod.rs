//! Garbage collection of tombstones.
//!
//! A pass scans the partitions of a shard that hold tombstones. Collection takes two passes. The first has the shard record
//! durably up to which position tombstones may be collected, so that it refuses older seen markers. The next removes the rows.

mod core;
mod shell;

pub use self::core::{Sweep, SweepPage};
pub use shell::{CollectionProgress, CollectorParts, start};
