//! Listing the partitions of a bucket with exact counters.

pub mod core;
pub mod local;
pub mod outline;
pub mod shell;
