//! Encodes the metrics of one scrape with `prometheus-client`, keeping the metric names exactly as
//! given.

use prometheus_client::encoding::{
    EncodeCounterValue, EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{Metric, Registry};
use std::fmt::{self, Debug};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The names and values of a sample's labels.
type Labels<const N: usize> = [(&'static str, String); N];

/// Collects the metrics of one Prometheus scrape, and encodes them as text.
#[derive(Debug, Default)]
pub struct Exposition {
    registry: Registry,
    /// Whether labels may contain the names of buckets and the ids of access keys. Set it only for
    /// a scraper that has authenticated.
    pub shows_names: bool,
}

impl Exposition {
    /// Adds a gauge without labels. A whole number is written without a fraction.
    pub fn gauge(&mut self, name: &str, help: &str, value: f64) {
        if value.fract() == 0.0 {
            self.family(name, help, [([], ConstGauge::new(value as i64))]);
        } else {
            self.family(name, help, [([], ConstGauge::new(value))]);
        }
    }

    /// Adds a gauge with one sample per set of labels.
    pub fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<N>, u64)>,
    ) {
        self.family(
            name,
            help,
            samples
                .into_iter()
                .map(|(labels, value)| (labels, ConstGauge::new(value))),
        );
    }

    /// Adds a counter without labels.
    pub fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeCounterValue + Debug + Send + Sync + 'static,
    ) {
        self.family(name, help, [([], ConstCounter::new(value))]);
    }

    /// Adds a gauge of durations, in seconds, with one sample per set of labels.
    pub fn durations<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<N>, Duration)>,
    ) {
        let samples = samples
            .into_iter()
            .map(|(labels, time)| (labels, ConstGauge::new(time.as_secs_f64())));
        self.family(name, help, samples);
    }

    /// Adds a counter with one sample per set of labels.
    pub fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<N>, u64)>,
    ) {
        self.family(
            name,
            help,
            samples
                .into_iter()
                .map(|(labels, value)| (labels, ConstCounter::new(value))),
        );
    }

    pub(super) fn family<M: Metric + TypedMetric, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<N>, M)>,
    ) {
        // The library appends a full stop to the help, and `_total` to a counter. Garage's counters
        // have no such suffix, so they are registered without a type, and `into_text` restores it.
        let (name, kind) = match (M::TYPE, name.strip_suffix("_total")) {
            (MetricType::Counter, Some(stem)) => (stem, MetricType::Counter),
            (MetricType::Counter, None) => (name, MetricType::Unknown),
            (kind, _) => (name, kind),
        };
        self.registry.register(
            name,
            help.trim_end_matches('.'),
            Samples(kind, samples.into_iter().collect()),
        );
    }

    /// Encodes the metrics in the Prometheus text format, version 0.0.4. OpenMetrics cannot be
    /// used, because it requires the suffix `_total`, which Garage's counter names lack.
    pub fn into_text(self) -> String {
        let mut text = String::new();
        // Writing into a string cannot fail.
        let _ = prometheus_text::encode(&mut text, &self.registry);
        text.replace(" untyped\n", " counter\n")
    }
}

/// The labelled samples of one metric. Unlike `Family` in `prometheus-client`, this type keeps the
/// samples in order, and the metric's description is written even if there are no samples.
#[derive(Debug)]
struct Samples<M, const N: usize>(MetricType, Vec<(Labels<N>, M)>);

impl<M: EncodeMetric, const N: usize> EncodeMetric for Samples<M, N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.1
            .iter()
            .try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        self.0
    }
}

/// The upper bounds of the latency histogram buckets, in microseconds. They range from 250 µs, for
/// a read from memory, to 10 s, which is well above the default threshold for logging a request as
/// slow.
pub const BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 10_000_000,
];

/// Returns the index of the latency histogram bucket for the duration `took`.
pub(super) fn bucket_of(took: Duration) -> usize {
    BOUNDS_US.partition_point(|bound| u128::from(*bound) < took.as_micros())
}

/// A histogram of durations. Unlike the histogram of `prometheus-client`, it is lock-free.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    sum_us: AtomicU64,
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
}

/// A snapshot of a [`Histogram`] for a scrape, with durations converted to seconds.
#[derive(Debug)]
pub(super) struct HistogramReading {
    sum: f64,
    buckets: Vec<(f64, u64)>,
}

impl Histogram {
    pub(super) fn observe(&self, took: Duration) {
        self.buckets[bucket_of(took)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(
            u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    pub(super) fn read(&self) -> HistogramReading {
        let bounds = BOUNDS_US
            .into_iter()
            .map(|us| us as f64 / 1e6)
            .chain([f64::INFINITY]);
        let buckets = bounds
            .zip(
                self.buckets
                    .iter()
                    .map(|count| count.load(Ordering::Relaxed)),
            )
            .collect();
        HistogramReading {
            sum: self.sum_us.load(Ordering::Relaxed) as f64 / 1e6,
            buckets,
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_keep_their_names_and_their_type_with_or_without_the_suffix() {
        let mut out = Exposition::default();
        out.family(
            "calls",
            "Calls.",
            [([("a", "\" untyped\n".to_owned())], ConstCounter::new(3_u64))],
        );
        out.counter("rows_total", "Rows.", 4_u64);
        out.gauge("up", "Up.", 1.0);
        let expected = "# HELP calls Calls.\n# TYPE calls counter\ncalls{a=\"\\\" untyped\\n\"} 3\n\
                        # HELP rows_total Rows.\n# TYPE rows_total counter\nrows_total 4\n\
                        # HELP up Up.\n# TYPE up gauge\nup 1\n";
        assert_eq!(out.into_text(), expected);
    }
}
