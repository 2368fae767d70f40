//! How a call waits after a 429.
//!
//! The refused request had no effect, so every call is repeated. The limit belongs to the
//! credentials, so the endpoint stays healthy and the call does not fail over. The refusal is not
//! counted as a failed attempt.

use std::time::Duration;

use http::HeaderMap;
use http::header::RETRY_AFTER;

use crate::error::Error;
use crate::retry::{RetryPolicy, jittered_backoff};
use crate::{limits, trace};

/// The 429s of one call.
pub(crate) struct Throttle {
    refusals: u32,
    /// For how long after its start the call may be sent again.
    time_limit: Duration,
}

impl Throttle {
    /// Keeps the end of the deadline for the last attempt: a write that is cut short has an unknown
    /// outcome.
    pub(crate) fn of_call(policy: &RetryPolicy) -> Self {
        let share = policy.deadline.min(limits::DEADLINE_MAX) / limits::COPIES_MIN;
        Self::within(if policy.attempts_max > 1 {
            share * (limits::COPIES_MIN - 1)
        } else {
            Duration::ZERO
        })
    }

    /// For a loop of calls that was asked to wait for this long.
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

    /// The pause before the next request. `None` if `error` is no 429, or asks for more time than
    /// is left. `jitter` is drawn from 0…1.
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

    /// Makes that pause, or returns the error if there is none.
    pub(crate) async fn wait_out(&mut self, error: Error, elapsed: Duration) -> Result<(), Error> {
        let Some(pause) = self.pause(&error, elapsed, rand::random()) else {
            return Err(error);
        };
        trace::retry(&error, pause);
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

/// `Retry-After`, if it is in whole seconds.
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
