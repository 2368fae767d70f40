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

/// The maximum number of rows in each table of a `troupe top` sample. When a table is full, its
/// less busy half is dropped, so a count can be too low by at most 1/512 of all operations. A table
/// of maximum-length partition keys takes a little over 1 MiB.
const TOP_COUNTED_MAX: usize = 1024;

/// The maximum number of rows that a node reports for each table of a `troupe top` sample.
pub const TOP_REPORTED_MAX: usize = 100;

/// The maximum number of `troupe top` samples that a node takes concurrently. Each sample adds four
/// table lookups to every operation. Further samples are rejected.
const TOP_SAMPLES_MAX: usize = 4;

/// The maximum duration of a `troupe top` sample, in seconds. It is limited because proxies close a
/// request that gets no response for much longer. If exceeded, the request fails with 400.
pub const TOP_SECONDS_MAX: u8 = 30;

/// The default duration of a `troupe top` sample, in seconds.
pub const TOP_SECONDS_DEFAULT: u8 = 3;

/// The number of minutes for which a node keeps per-minute traffic counts. Older counts are
/// dropped.
pub const TRAFFIC_MINUTES: u64 = 60;

/// The maximum length of a node's list of recent slow requests, and of its list of recent errors.
/// When a list is full, the oldest entry of the caller with the most entries is dropped.
const RECENT_REQUESTS_MAX: usize = 100;

/// The maximum number of distinct combinations of reason, access key and bucket in the metric for
/// 403 responses. Further combinations are counted by reason only.
const DENIAL_SERIES_MAX: usize = 500;
