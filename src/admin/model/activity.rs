//! The bodies of the calls about a node's recent requests, and about its console. All are Troupe
//! extensions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The K2V requests that one node answered in the last hour.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrafficResp {
    /// The upper bounds of the histogram buckets in `latencies`, in microseconds. The last bucket
    /// has no upper bound.
    pub latency_bounds_us: Vec<u64>,
    /// The counts for each minute that had requests. The current minute is still being counted.
    pub minutes: Vec<TrafficMinute>,
}

/// The requests of one minute.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficMinute {
    /// The start of the minute, in seconds since 1970.
    pub start: u64,
    /// The total number of requests.
    pub requests: u64,
    /// The number of requests that failed. A missing item and a failed condition do not count as
    /// errors.
    pub errors: u64,
    /// A latency histogram of all requests except polls: the number of requests in each bucket of
    /// `latencyBoundsUs`.
    pub latencies: Vec<u64>,
}

impl TrafficMinute {
    /// Adds the counts of another node or another minute.
    pub fn add(&mut self, other: &TrafficMinute) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.latencies
            .resize(self.latencies.len().max(other.latencies.len()), 0);
        for (sum, count) in self.latencies.iter_mut().zip(&other.latencies) {
            *sum = sum.saturating_add(*count);
        }
    }

    /// Returns the latency quantile `fraction` (such as 0.99) in microseconds, or `None` if the
    /// histogram is empty. The result is interpolated within its histogram bucket, and never
    /// exceeds the last of `bounds_us`.
    pub fn latency_us(&self, fraction: f64, bounds_us: &[u64]) -> Option<f64> {
        let mut rank = self
            .latencies
            .iter()
            .map(|count| *count as f64)
            .sum::<f64>()
            * fraction;
        let mut low = 0.0;
        for (at, count) in self.latencies.iter().map(|count| *count as f64).enumerate() {
            let high = bounds_us.get(at).map_or(low, |bound| *bound as f64);
            if count > 0.0 && rank <= count {
                return Some(low + (high - low) * rank / count);
            }
            rank -= count;
            low = high;
        }
        None
    }
}

/// The most recent failed and slow K2V requests of one node since it started. Each list has at most
/// 100 entries, the newest first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecentRequestsResp {
    /// Requests that failed. Requests with the same status, call, reason, bucket, key and user
    /// share one entry.
    pub errors: Vec<RecentRequest>,
    /// Requests that took longer than the node's threshold for slow requests.
    pub slow: Vec<RecentRequest>,
}

/// A slow or failed K2V request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecentRequest {
    /// The time of the response, in RFC 3339.
    pub time: String,
    /// The number of similar requests that this entry represents. The other fields describe the
    /// most recent request.
    pub count: u64,
    /// The name of the K2V call.
    pub call: String,
    /// The HTTP status.
    pub status: u16,
    /// A short code for why the request failed or was slow, as used in the log and the metrics.
    pub reason: String,
    /// A sentence that explains why the request failed or was slow.
    pub detail: String,
    /// The name of the bucket, if it exists.
    pub bucket: Option<String>,
    /// The id of the access key, if the key exists. A rejected request may have named the key
    /// without a valid signature.
    pub access_key_id: Option<String>,
    /// The name of the access key.
    pub key_name: Option<String>,
    /// The partition key prefix of the request's temporary credentials, if their signature was
    /// verified. Empty if they cover all partitions, and null if they have a subject.
    pub prefix: Option<String>,
    /// The subject of the request's temporary credentials, if their signature was verified.
    pub subject: Option<String>,
    /// The id of the bucket for which the temporary credentials were issued, as needed by
    /// `RevokeCredentials`. A rejected request may have addressed a different bucket.
    pub user_bucket_id: Option<String>,
    /// The response's `x-amz-request-id`, which also appears in the logs.
    pub request_id: Option<String>,
    /// The duration of a slow request, in milliseconds.
    pub milliseconds: Option<u64>,
}

/// A link that signs one browser in to this node's console, with the caller's permissions.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateConsoleLinkResponse {
    /// The base URL of the link: `admin.public_endpoint`, or else the admin port's local address.
    /// Null if there is neither.
    pub origin: Option<String>,
    /// The path and query of the link. The query contains a secret.
    pub path: String,
    /// Seconds until the link expires.
    pub expires_in_secs: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_interpolated_within_its_bucket() {
        let latency = |latencies: &[u64], fraction| {
            let minute = TrafficMinute {
                latencies: latencies.to_vec(),
                ..TrafficMinute::default()
            };
            minute.latency_us(fraction, &[100, 200])
        };
        assert_eq!(latency(&[2, 4, 2], 0.5), Some(150.0));
        assert_eq!(latency(&[2, 4, 2], 0.99), Some(200.0));
        assert_eq!(latency(&[0, 4, 0], 0.25), Some(125.0));
        assert_eq!(latency(&[0, 0, 0], 0.5), None);
    }
}
