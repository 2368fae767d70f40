//! A rate limit with fixed windows, and the server's limits on items.

use crate::call::Call;
use crate::client::K2vClient;
use crate::error::{Error, FailureReason, InvalidArgument};
use crate::future::CallFuture;
use crate::partition::Partition;
use crate::seconds::Seconds;
use serde::Deserialize;
use std::time::Duration;

/// A fixed-window rate limiter that allows `limit` hits per key and window.
///
/// A key's window begins with its first hit. Around the boundary between two windows, up to twice
/// the limit can be allowed within a short time.
///
/// ```no_run
/// # async fn example(logins: k2v_client::Partition) -> Result<(), k2v_client::Error> {
/// let limit = k2v_client::RateLimit::new(&logins, 5, std::time::Duration::from_secs(60));
/// let hit = limit.hit("ann", 1).await?;
/// if !hit.allowed {
///     println!("try again in {:?}", hit.retry_after);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct RateLimit {
    partition: Partition,
    limit: u32,
    window: Duration,
}

/// The result of [`RateLimit::hit`], which says whether the hit is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
#[non_exhaustive]
pub struct RateLimitResult {
    /// Whether the hit is within the limit. A rejected hit does not count toward the limit.
    pub allowed: bool,
    /// How many more hits the current window allows. Always 0 if the hit was rejected.
    pub remaining: u32,
    /// The time until the current window ends if the hit was rejected, and zero otherwise.
    pub retry_after: Duration,
}

impl RateLimit {
    /// Creates a rate limiter that allows `limit` hits per key in each `window`. Its counters are
    /// stored in `partition`, under the sort keys `KEY/LIMIT/WINDOW_MS`. No request is sent.
    pub fn new(partition: &Partition, limit: u32, window: Duration) -> Self {
        Self {
            partition: partition.clone(),
            limit,
            window,
        }
    }

    /// Counts `cost` hits for a key, unless that would exceed the limit.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the key is empty, the window is zero, or the cost is not from
    /// 1 to the limit.
    pub fn hit(&self, key: impl Into<String>, cost: u32) -> CallFuture<RateLimitResult> {
        CallFuture::new(self.clone().count(key.into(), cost))
    }

    async fn count(self, key: String, cost: u32) -> Result<RateLimitResult, Error> {
        let counter = self.counter(&key)?;
        if !(1..=self.limit).contains(&cost) {
            return Err(InvalidArgument::Cost { limit: self.limit }.into());
        }

        match self
            .partition
            .incr(counter, cost.into())
            .max(self.limit.into())
            .expires_in(self.window)
            .await
        {
            Ok(sum) => {
                let remaining = self.limit.saturating_sub(sum.try_into().unwrap_or(0));
                Ok(RateLimitResult {
                    allowed: true,
                    remaining,
                    retry_after: Duration::ZERO,
                })
            }
            Err(Error::PreconditionFailed(refusal)) if matches!(&refusal.failed[..], [only] if only.reason == FailureReason::AboveMax) =>
            {
                let now = self.partition.bucket.client.node_time();
                let left = refusal.failed[0]
                    .expires_at()
                    .map(|end| end.duration_since(now).unwrap_or_default());
                let retry_after = left.map_or(self.window, |left| left.min(self.window));
                Ok(RateLimitResult {
                    allowed: false,
                    remaining: 0,
                    retry_after,
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the hit counter of `key`, so that the key's next hit begins a new window.
    pub fn reset(&self, key: impl Into<String>) -> CallFuture<()> {
        let limit = self.clone();
        let key = key.into();
        CallFuture::new(async move { limit.partition.delete(limit.counter(&key)?).await.map(drop) })
    }

    /// Returns the sort key of the counter for `key`. The sort key includes the limit and the
    /// window, so that different rate limits on the same key do not share a counter.
    fn counter(&self, key: &str) -> Result<String, InvalidArgument> {
        match Seconds::from(self.window).millis() {
            0 => Err(InvalidArgument::ZeroDuration { name: "window" }),
            _ if key.is_empty() => Err(InvalidArgument::EmptySortKey),
            window_ms => Ok(format!("{key}/{}/{window_ms}", self.limit)),
        }
    }
}

/// A server's size limits on items. The last three fields are named after the server settings that
/// control them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ItemLimits {
    /// The maximum length of a partition key, in bytes.
    pub partition_key_bytes_max: usize,
    /// The maximum length of a sort key, in bytes.
    pub sort_key_bytes_max: usize,
    /// The maximum length of one value, in bytes.
    pub value_bytes_max: usize,
    /// The maximum number of concurrent values (siblings) in one item.
    pub concurrent_values_max: usize,
    /// The maximum total size, in bytes, of the values of an item that has several concurrent
    /// values.
    pub item_bytes_max: usize,
}

impl K2vClient {
    /// Fetches the item size limits of the node that serves the request. Returns `None` if the
    /// server lacks Troupe's extensions of K2V. The call needs no permission.
    pub fn item_limits(&self) -> CallFuture<Option<ItemLimits>> {
        let client = self.clone();

        CallFuture::new(async move {
            match client.send(&Call::item_limits()).await {
                Ok(answer) => answer.json(|body| Ok(Some(serde_json::from_slice(body)?))),
                Err(error @ Error::SlowDown(_)) => Err(error),
                Err(error)
                    if error
                        .remote()
                        .is_some_and(|remote| remote.status.is_client_error()) =>
                {
                    Ok(None)
                }
                Err(error) => Err(error),
            }
        })
    }
}
