use super::exposition::Histogram;
use super::{Activity, DENIAL_SERIES_MAX, Exposition};
use crate::call::Call;
use prometheus_client::metrics::counter::ConstCounter;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use strum::VariantArray;
use troupe_base::lock;

/// The kind of a request to the K2V port, according to its head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallKind {
    /// A K2V API call, whether or not it was authorised.
    Call(Call),
    /// A CORS preflight request.
    Options,
    /// Not a K2V call.
    Unknown,
}

impl CallKind {
    /// The number of kinds: one per K2V call, plus `Options` and `Unknown`.
    const COUNT: usize = Call::VARIANTS.len() + 2;

    fn all() -> impl Iterator<Item = CallKind> {
        let calls = Call::VARIANTS.iter().copied().map(CallKind::Call);
        calls.chain([CallKind::Options, CallKind::Unknown])
    }

    /// Returns the name of this kind of request, as Garage uses it in the metric label
    /// `api_endpoint`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            CallKind::Call(call) => call.into(),
            CallKind::Options => "Options",
            CallKind::Unknown => "Unknown",
        }
    }

    /// Returns the position of this kind in [`CallKind::all`].
    fn index(self) -> usize {
        match self {
            CallKind::Call(call) => call as usize,
            CallKind::Options => Self::COUNT - 2,
            CallKind::Unknown => Self::COUNT - 1,
        }
    }
}

/// The lowest HTTP status that is counted as an error. `ERROR_STATUSES` is the number of statuses
/// that are counted, starting from this status.
const ERROR_FIRST: u16 = 400;
const ERROR_STATUSES: usize = 200;

/// The request counts, error counts and latencies of the K2V API. Shared by all workers.
#[derive(Debug, Default)]
pub struct CallMetrics {
    /// The counts of requests that were rejected with 403.
    pub(crate) denials: Denials,
    /// The traffic of the last hour, and the latest slow and failed requests.
    pub activity: Arc<Activity>,
    kinds: [OfKind; CallKind::COUNT],
    in_flight: AtomicU64,
}

#[derive(Debug)]
struct OfKind {
    /// The number of error responses per HTTP status, indexed by the status minus `ERROR_FIRST`.
    errors: [AtomicU64; ERROR_STATUSES],
    took: Histogram,
}

impl Default for OfKind {
    fn default() -> OfKind {
        OfKind {
            errors: std::array::from_fn(|_| AtomicU64::default()),
            took: Histogram::default(),
        }
    }
}

/// A guard that counts a request as in flight until the guard is dropped.
pub(crate) struct InFlightRequest<'m>(&'m CallMetrics);

impl Drop for InFlightRequest<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl CallMetrics {
    pub(crate) fn begin(&self) -> InFlightRequest<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlightRequest(self)
    }

    /// Records the status and duration of a request.
    pub(crate) fn answered(&self, kind: CallKind, status: u16, took: Duration) {
        let of_kind = &self.kinds[kind.index()];
        of_kind.took.observe(took);
        if let Some(errors) = status
            .checked_sub(ERROR_FIRST)
            .and_then(|at| of_kind.errors.get(usize::from(at)))
        {
            errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Adds the K2V request metrics to `out`. Metrics that Garage also has use Garage's names.
    pub fn write(&self, out: &mut Exposition) {
        let kinds = || {
            CallKind::all()
                .map(|kind| ("api_endpoint", kind.name().to_owned()))
                .zip(&self.kinds)
        };

        let requests =
            kinds().map(|(call, kind)| ([call], ConstCounter::new(kind.took.read().count())));
        out.family(
            "api_k2v_request_counter",
            "Requests to the K2V API, by call.",
            requests,
        );

        let errors = kinds().flat_map(|(call, kind)| {
            let counts = (ERROR_FIRST..).zip(
                kind.errors
                    .iter()
                    .map(|count| count.load(Ordering::Relaxed)),
            );
            counts
                .filter(|(_, count)| *count > 0)
                .map(move |(status, count)| {
                    (
                        [call.clone(), ("status_code", status.to_string())],
                        ConstCounter::new(count),
                    )
                })
        });
        out.family(
            "api_k2v_error_counter",
            "Requests to the K2V API that were rejected or failed.",
            errors,
        );
        self.denials.write(out);

        let took = kinds().map(|(call, kind)| ([call], kind.took.read()));
        out.family(
            "api_k2v_request_duration",
            "Seconds until the response headers were ready.",
            took,
        );

        out.gauge(
            "troupe_requests_in_flight",
            "Requests to the K2V API that are not answered yet, polls included.",
            self.in_flight.load(Ordering::Relaxed) as f64,
        );
    }
}

/// The counts of 403 responses, by reason, access key and bucket.
#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<BTreeMap<(&'static str, String, String), u64>>);

impl Denials {
    pub(crate) fn count(&self, reason: &'static str, key: &str, bucket: &str) {
        let mut series = (reason, key.to_owned(), bucket.to_owned());
        let mut counts = lock(&self.0);
        if counts.len() >= DENIAL_SERIES_MAX && !counts.contains_key(&series) {
            series = (reason, "*".to_owned(), "*".to_owned());
        }
        *counts.entry(series).or_default() += 1;
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let mut counts = lock(&self.0).clone();
        if !out.shows_names {
            for ((reason, _, _), count) in std::mem::take(&mut counts) {
                let series = (reason, "*".to_owned(), "*".to_owned());
                *counts.entry(series).or_default() += count;
            }
        }

        let samples = counts.into_iter().map(|((reason, key, bucket), count)| {
            (
                [
                    ("reason", reason.to_owned()),
                    ("key", key),
                    ("bucket", bucket),
                ],
                ConstCounter::new(count),
            )
        });
        out.family(
            "troupe_denied_requests_total",
            "Requests to the K2V API that were answered with 403.",
            samples,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_call_and_errors_by_status() {
        let metrics = CallMetrics::default();
        let read = CallKind::Call(Call::ReadItem);
        let poll = metrics.begin();
        metrics.answered(read, 200, Duration::from_millis(1));
        metrics.answered(read, 404, Duration::from_millis(1));
        metrics.answered(CallKind::Unknown, 599, Duration::from_millis(1));
        let written = |metrics: &CallMetrics| {
            let mut out = Exposition::default();
            metrics.write(&mut out);
            out.into_text()
        };
        let text = written(&metrics);
        for line in [
            "api_k2v_request_counter{api_endpoint=\"ReadItem\"} 2\n",
            "api_k2v_error_counter{api_endpoint=\"ReadItem\",status_code=\"404\"} 1\n",
            "api_k2v_error_counter{api_endpoint=\"Unknown\",status_code=\"599\"} 1\n",
            "api_k2v_request_duration_bucket{api_endpoint=\"ReadItem\",le=\"0.0005\"} 0\n",
            "api_k2v_request_duration_bucket{api_endpoint=\"ReadItem\",le=\"0.001\"} 2\n",
            "api_k2v_request_duration_bucket{api_endpoint=\"ReadItem\",le=\"10\"} 2\n",
            "api_k2v_request_duration_bucket{api_endpoint=\"ReadItem\",le=\"+Inf\"} 2\n",
            "api_k2v_request_duration_sum{api_endpoint=\"ReadItem\"} 0.002\n",
            "api_k2v_request_duration_count{api_endpoint=\"ReadItem\"} 2\n",
            "troupe_requests_in_flight 1\n",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        assert!(!text.contains("status_code=\"200\""));
        drop(poll);
        assert!(written(&metrics).contains("troupe_requests_in_flight 0\n"));
    }

    #[test]
    fn series_beyond_the_limit_are_counted_together() {
        let denials = Denials::default();
        let mut out = Exposition::default();
        for bucket in (0..DENIAL_SERIES_MAX + 7).chain([0]) {
            denials.count("unsigned", "-", &bucket.to_string());
        }
        out.shows_names = true;
        denials.write(&mut out);
        let text = out.into_text();
        assert!(
            text.contains("bucket=\"*\"} 7\n") && text.contains("bucket=\"0\"} 2\n"),
            "{text}"
        );
    }
}
