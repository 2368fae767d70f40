//! The metrics of a node, and their export to Prometheus.

mod activity;
mod calls;
mod exposition;
mod rpc;
pub mod top;

pub use activity::{Activity, MinuteCounts, RecordedRequest};

pub use calls::{CallKind, CallMetrics};
pub use exposition::{BOUNDS_US, Exposition};
pub use rpc::CountedPeers;
pub use top::Top;

/// Rows of each table of a sample. When a table is full, its less busy half is dropped: a count is
/// then too low by at most one in 512 of all operations. A table of the longest partition keys
/// takes a little over 1 MiB.
const TOP_COUNTED_MAX: usize = 1024;

/// Rows of each table that a node reports.
pub const TOP_REPORTED_MAX: usize = 100;

/// Samples that a node takes at the same time: each costs every operation four lookups. One more is
/// refused.
const TOP_SAMPLES_MAX: usize = 4;

/// The longest sample, in seconds: proxies end a call that is silent for much longer. Beyond
/// it: 400.
pub const TOP_SECONDS_MAX: u8 = 30;

/// The length of a sample unless the caller gives one, in seconds.
pub const TOP_SECONDS_DEFAULT: u8 = 3;

/// Minutes of traffic that a node keeps. Older ones are dropped.
pub const TRAFFIC_MINUTES: u64 = 60;

/// Slow requests that a node keeps, and kinds of refusals. For a new one, the caller with the most
/// loses its oldest.
const RECENT_REQUESTS_MAX: usize = 100;

/// Combinations of reason, key and bucket by which 403s are counted. Further ones are counted by
/// reason alone.
const DENIAL_SERIES_MAX: usize = 500;
