//! Requests to the K2V API that were answered with 403.

use super::Exposition;
use super::limits::DENIAL_SERIES_MAX;
use prometheus_client::metrics::counter::ConstCounter;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// Counts by reason, access key and bucket.
#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<BTreeMap<(&'static str, String, String), u64>>);

impl Denials {
    /// Counts one request.
    pub(crate) fn count(&self, reason: &'static str, key: &str, bucket: &str) {
        let mut series = (reason, key.to_owned(), bucket.to_owned());
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.len() >= DENIAL_SERIES_MAX && !counts.contains_key(&series) {
            series = (reason, "*".to_owned(), "*".to_owned());
        }
        *counts.entry(series).or_default() += 1;
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let samples = counts.into_iter().map(|((reason, key, bucket), count)| {
            ([("reason", reason.to_owned()), ("key", key), ("bucket", bucket)], ConstCounter::new(count))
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
    fn series_beyond_the_limit_are_counted_together() {
        let (denials, mut out) = (Denials::default(), Exposition::default());
        for bucket in (0..DENIAL_SERIES_MAX + 7).chain([0]) {
            denials.count("unsigned", "-", &bucket.to_string());
        }
        denials.write(&mut out);
        let text = out.into_text();
        assert!(text.contains("bucket=\"*\"} 7\n") && text.contains("bucket=\"0\"} 2\n"), "{text}");
    }
}
