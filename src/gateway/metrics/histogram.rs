//! The buckets in which durations are counted.

use prometheus_client::metrics::histogram::Histogram;
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds: from a read from memory to a request that is logged as slow.
pub const BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    10_000_000,
];

/// The index of the bucket that counts this duration.
pub(super) fn bucket_of(took: Duration) -> usize {
    BOUNDS_US.partition_point(|bound| u128::from(*bound) < took.as_micros())
}

/// An empty histogram of seconds.
pub(super) fn of_seconds() -> Histogram {
    Histogram::new(BOUNDS_US.map(|us| us as f64 / 1e6))
}
