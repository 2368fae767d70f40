//! Decides how long a call waits after a 429 response.
//!
//! The rejected request had no effect, so every kind of call is retried. The rate limit applies to
//! the credentials and not to the node, so the endpoint stays healthy and the call does not fail
//! over. A 429 does not count as a failed attempt.

use std::time::Duration;

use http::HeaderMap;
use http::header::RETRY_AFTER;

use crate::error::Error;
use crate::retry::{RetryPolicy, jittered_backoff};
use crate::{limits, trace};

/// Tracks the 429 (rate limit) responses of one call, and computes the wait before each retry.
pub(crate) struct Throttle {
    refusals: u32,
    /// How long after its start the call may still be retried after a 429 response.
    time_limit: Duration,
}

impl Throttle {
    /// Creates the throttle for one call. It retries 429 responses during the first three quarters
    /// of the policy's deadline, or not at all if the policy allows no retries.
    ///
    /// The last quarter is reserved for the last attempt, because a write that the deadline
    /// interrupts has an unknown outcome.
    pub(crate) fn of_call(policy: &RetryPolicy) -> Self {
        let share = policy.deadline.min(limits::DEADLINE_MAX) / limits::COPIES_MIN;
        Self::within(if policy.attempts_max > 1 {
            share * (limits::COPIES_MIN - 1)
        } else {
            Duration::ZERO
        })
    }

    /// Creates a throttle that retries 429 responses until `time_limit` has elapsed. Loops of
    /// calls, such as a waiting take, pass the time that they were asked to wait.
    pub(crate) fn within(time_limit: Duration) -> Self {
        Self {
            refusals: 0,
            time_limit,
        }
    }

    pub(crate) fn at_most(self, time_limit: Option<Duration>) -> Self {
        Self {
            time_limit: self.time_limit.min(time_limit.unwrap_or(Duration::MAX)),
            ..self
        }
    }

    /// Returns how long to wait before retrying after `error`: the server's `Retry-After` plus some
    /// jitter.
    ///
    /// Returns `None` if `error` is not a 429, or if the wait would exceed the time limit.
    /// `elapsed` is the time since the call started, and `jitter` is a random number between 0
    /// and 1.
    pub(crate) fn pause(
        &mut self,
        error: &Error,
        elapsed: Duration,
        jitter: f64,
    ) -> Option<Duration> {
        let asked = error.retry_after()?;
        let spare = self.time_limit.checked_sub(elapsed)?.checked_sub(asked)?;
        self.refusals = self.refusals.saturating_add(1);
        let spread_max = spare.min(limits::BACKOFF_MAX);
        Some(
            asked
                + jittered_backoff(
                    limits::THROTTLE_SPREAD_BASE,
                    spread_max,
                    self.refusals,
                    jitter,
                ),
        )
    }

    /// Sleeps for the time that a 429 `error` asks for, and returns `Ok` so that the caller
    /// retries. Returns `error` immediately if it is not a 429, or if the wait would exceed the
    /// time limit.
    pub(crate) async fn wait_out(&mut self, error: Error, elapsed: Duration) -> Result<(), Error> {
        let Some(pause) = self.pause(&error, elapsed, rand::random()) else {
            return Err(error);
        };
        trace::retry(&error, pause);
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

/// Parses the `Retry-After` header. Returns `None` if the header is missing or is not a whole
/// number of seconds.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    headers
        .get(RETRY_AFTER)?
        .to_str()
        .ok()?
        .parse()
        .ok()
        .map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use crate::error::RemoteError;

    fn refusal(header: &str) -> Error {
        let retry_after = retry_after(&HeaderMap::from_iter([(
            RETRY_AFTER,
            header.parse().unwrap(),
        )]));
        RemoteError {
            status: StatusCode::TOO_MANY_REQUESTS,
            retry_after,
            ..RemoteError::default()
        }
        .into()
    }

    fn first_backoff_ms(policy: &RetryPolicy, header: &str, elapsed_s: u64) -> Option<u128> {
        let pause =
            Throttle::of_call(policy).pause(&refusal(header), Duration::from_secs(elapsed_s), 1.0);
        pause.map(|pause| pause.as_millis())
    }

    #[test]
    fn a_pause_is_the_asked_time_plus_a_growing_random_part() {
        let mut throttle = Throttle::of_call(&RetryPolicy::default());
        let pauses = [1.0, 1.0, 0.0, 0.5, 1.0].map(|jitter| {
            throttle
                .pause(&refusal("2"), Duration::ZERO, jitter)
                .unwrap()
                .as_millis()
        });
        assert_eq!(pauses, [2_500, 3_000, 2_000, 4_000, 7_000]);
    }

    #[test]
    fn a_useless_header_causes_no_busy_loop() {
        for header in ["", "0", "-1", "0.1", "Wed, 21 Oct 2015 07:28:00 GMT"] {
            assert_eq!(
                first_backoff_ms(&RetryPolicy::default(), header, 0),
                Some(1_500),
                "{header}"
            );
        }
    }

    #[test]
    fn no_pause_is_begun_that_leaves_no_time_for_an_attempt() {
        let policy = RetryPolicy::default();
        assert_eq!(
            [40, 41].map(|elapsed| first_backoff_ms(&policy, "5", elapsed)),
            [Some(5_000), None]
        );
        assert_eq!(first_backoff_ms(&policy, &u64::MAX.to_string(), 0), None);
        assert_eq!(first_backoff_ms(&RetryPolicy::none(), "1", 0), None);
    }
}
