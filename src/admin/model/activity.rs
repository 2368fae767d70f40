//! The bodies of the calls about a node's recent requests, and about its console. All are Troupe
//! extensions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The K2V requests that one node answered in the last hour.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrafficResp {
    /// The upper bounds of the buckets of `latencies`, in microseconds. The last bucket has no
    /// bound.
    pub latency_bounds_us: Vec<u64>,
    /// The minutes that had requests. The current minute is still being counted.
    pub minutes: Vec<TrafficMinute>,
}

/// The requests of one minute.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficMinute {
    /// The start of the minute, in seconds since 1970.
    pub start: u64,
    /// All requests.
    pub requests: u64,
    /// Requests that got an error. A missing item and a failed condition are not errors.
    pub errors: u64,
    /// Requests other than polls, by their duration.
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

    /// The duration within which this fraction of the requests was answered, in microseconds. It is
    /// interpolated within its bucket, and at most the last bound. `None` without requests.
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

/// The last slow and refused K2V requests of one node since its start. Each list has at most 100,
/// the newest first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecentRequestsResp {
    /// Requests that got an error. Those with the same call, reason, bucket, key and prefix are
    /// listed once.
    pub errors: Vec<RecentRequest>,
    /// Requests that took longer than the node's threshold for slow requests.
    pub slow: Vec<RecentRequest>,
}

/// A slow or refused request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecentRequest {
    /// When it was answered, in RFC 3339.
    pub time: String,
    /// How many requests it stands for. The other fields describe the last of them.
    pub count: u64,
    /// The K2V call.
    pub call: String,
    /// The HTTP status.
    pub status: u16,
    /// The reason in one word, as in the log and the metrics.
    pub reason: String,
    /// The reason in a sentence.
    pub detail: String,
    /// The name of the bucket, if it exists.
    pub bucket: Option<String>,
    /// The id of the access key, if it exists. A refused request may only have claimed it.
    pub access_key_id: Option<String>,
    /// The name of that key.
    pub key_name: Option<String>,
    /// The prefix of temporary credentials whose signature was verified. It is empty for all
    /// partitions, and null if they have a subject.
    pub prefix: Option<String>,
    /// The subject of such credentials.
    pub subject: Option<String>,
    /// The id of the bucket that they are for, which `RevokeCredentials` needs. A refused request
    /// may have asked for another one.
    pub user_bucket_id: Option<String>,
    /// The `x-amz-request-id` of its answer, which the logs carry.
    pub request_id: Option<String>,
    /// The duration of a slow request.
    pub milliseconds: Option<u64>,
}

/// A link that signs one browser in to this node's console, with the caller's rights.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateConsoleLinkResponse {
    /// `admin.public_endpoint`, or else the port's local address. Null if there is neither.
    pub origin: Option<String>,
    /// The path and query of the link. They hold a secret.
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
