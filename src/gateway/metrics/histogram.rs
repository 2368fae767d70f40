//! The buckets in which durations are counted.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::sync::atomic::{AtomicU64, Ordering};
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

/// A histogram of durations. Unlike that of the library, it takes no lock.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    sum_us: AtomicU64,
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
}

/// A [`Histogram`] at the time of a scrape, in seconds.
#[derive(Debug)]
pub(super) struct HistogramReading {
    sum: f64,
    buckets: Vec<(f64, u64)>,
}

impl Histogram {
    pub(super) fn observe(&self, took: Duration) {
        self.buckets[bucket_of(took)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> HistogramReading {
        let bounds = BOUNDS_US.into_iter().map(|us| us as f64 / 1e6).chain([f64::INFINITY]);
        let buckets = bounds.zip(self.buckets.iter().map(|count| count.load(Ordering::Relaxed))).collect();
        HistogramReading { sum: self.sum_us.load(Ordering::Relaxed) as f64 / 1e6, buckets }
    }
}

impl HistogramReading {
    pub(super) fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}

impl TypedMetric for HistogramReading {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for HistogramReading {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        encoder.encode_histogram::<NoLabelSet>(self.sum, self.count(), &self.buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
