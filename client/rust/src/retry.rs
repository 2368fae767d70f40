//! When a failed call is retried, and after which pause.
//!
//! The policy depends on what a retry can do to the data. A read is always safe to retry. A write
//! with an unknown outcome (503, or a connection that broke after the request was sent) may have
//! been applied, so a retry may add the *same* value again as a sibling. Readers see identical
//! siblings once, and the next write with a token replaces both. A write *without* a token usually
//! comes from a client that never reads. Nothing would remove its duplicates, which count against
//! the server's limit of concurrent values, so by default it is not retried.
//!
//! Every call is retried if it certainly had no effect: it was not sent, or the server's 503 has
//! the header `x-troupe-applied: no`. Writes with a request id have their own rules, in
//! `client/once.rs`, and so has a 429, in `throttle.rs`.
//!
//! A retry is visible in one case: if another client read the first copy and overwrote it in
//! between, the late copy reappears beside the newer value. Nothing is lost, but there is a
//! conflict to resolve. [`RetryWrites::Never`] avoids that too.

use std::time::Duration;

use crate::limits;

/// Which plain writes are retried when their outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum RetryWrites {
    /// None. The caller sees [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown).
    Never,
    /// Writes with a causality token, and batches in which every operation has one.
    #[default]
    WithToken,
    /// Every plain write. A write without a token may then leave a hidden duplicate of itself; a
    /// repeated [`delete_batch`](crate::Bucket::delete_batch) counts only what the last attempt
    /// found.
    Always,
}

/// How often, and after which pauses, a failed call is retried.
///
/// The maximum pause starts at [`backoff_base`](field@Self::backoff_base) and doubles each time.
/// Each pause is random between zero and that maximum ("full jitter"), so clients that failed
/// together do not retry together.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryPolicy {
    /// The total number of attempts; 1 means no retries of any call.
    pub attempts_max: u32,
    /// How long a call may take while no node makes progress: by default a minute. It covers all
    /// attempts, the pauses between them, and the pauses after being told to [slow
    /// down](crate::Error::SlowDown). It grows [with the size of the
    /// request](limits::UPLOAD_BYTES_PER_S_MIN), and does not cut off an answer that is arriving.
    ///
    /// The wait [in line](limits::CALLS_MAX) counts only since a node last served one of the
    /// client's calls, so a long line to a healthy store fails no call. Polls and watches are silent
    /// by design, and have their own timeouts instead.
    ///
    /// Transactions, takes and conditional writes carry a request id. They are repeated until this
    /// deadline, beyond `attempts_max`, unless no copy can be sent and the client has never had an
    /// answer. A take gets the time that it was asked to wait besides. Their deadline is at most ten
    /// minutes.
    pub deadline: Duration,
    /// The longest pause before the first retry.
    pub backoff_base: Duration,
    /// The longest pause before any retry.
    pub backoff_max: Duration,
    /// Which plain writes are retried when their outcome is unknown.
    pub retry_writes: RetryWrites,
}

impl RetryPolicy {
    /// A policy that never retries.
    #[must_use]
    pub fn none() -> Self {
        Self {
            attempts_max: 1,
            ..Self::default()
        }
    }

    /// Sets the total number of attempts.
    #[must_use]
    pub fn attempts_max(mut self, attempts_max: u32) -> Self {
        self.attempts_max = attempts_max;
        self
    }

    /// Sets how long a call may take while no node makes progress.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets the longest pause before the first retry.
    #[must_use]
    pub fn backoff_base(mut self, backoff_base: Duration) -> Self {
        self.backoff_base = backoff_base;
        self
    }

    /// Sets the longest pause before any retry.
    #[must_use]
    pub fn backoff_max(mut self, backoff_max: Duration) -> Self {
        self.backoff_max = backoff_max;
        self
    }

    /// Sets which plain writes are retried when their outcome is unknown.
    #[must_use]
    pub fn retry_writes(mut self, retry_writes: RetryWrites) -> Self {
        self.retry_writes = retry_writes;
        self
    }

    /// What to do after an attempt failed. `jitter` is drawn from 0…1.
    pub(crate) fn decision(
        &self,
        attempts: Attempts,
        safety: Safety,
        failure: Failure,
        jitter: f64,
    ) -> RetryDecision {
        let repeatable = match failure {
            Failure::Final => false,
            Failure::NotSent => true,
            Failure::Untrusted => attempts.elsewhere,
            Failure::OutcomeUnknown => self.tolerates_retry(safety),
            Failure::TimedOut => attempts.elsewhere && self.tolerates_retry(safety),
        };
        if !repeatable || attempts.made >= self.attempts_max {
            RetryDecision::GiveUp
        } else if attempts.elsewhere {
            RetryDecision::RetryAfter(Duration::ZERO)
        } else {
            RetryDecision::RetryAfter(self.pause(attempts.made, jitter))
        }
    }

    /// The pause after the given number of failures in a row.
    pub(crate) fn pause(&self, failures: u32, jitter: f64) -> Duration {
        jittered_backoff(self.backoff_base, self.backoff_max, failures, jitter)
    }

    fn tolerates_retry(&self, safety: Safety) -> bool {
        match self.retry_writes {
            RetryWrites::Never => safety.is_idempotent(),
            RetryWrites::WithToken => safety != Safety::BlindWrite,
            RetryWrites::Always => true,
        }
    }
}

/// The fraction `jitter` of a bound that starts at `base` and doubles with each failure, up to
/// `max`.
pub(crate) fn jittered_backoff(
    base: Duration,
    max: Duration,
    failures: u32,
    jitter: f64,
) -> Duration {
    let doublings = failures.saturating_sub(1).min(20);
    base.saturating_mul(1 << doublings)
        .min(max)
        .mul_f64(jitter.clamp(0.0, 1.0))
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts_max: limits::ATTEMPTS_MAX,
            deadline: limits::DEADLINE,
            backoff_base: limits::BACKOFF_BASE,
            backoff_max: limits::BACKOFF_MAX,
            retry_writes: RetryWrites::default(),
        }
    }
}

/// What a retry of a call can do to the data. A batch has the last kind that one of its writes has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Safety {
    /// It changes nothing.
    Read,
    /// It has a token, so a retry leaves at most a duplicate that the next such write removes.
    CoveredWrite,
    /// A retry may leave a concurrent value behind.
    BlindWrite,
    /// Its effect depends on the item's state, so it gets a request id, and a retry changes
    /// nothing.
    ConditionalWrite,
}

impl Safety {
    pub(crate) fn is_idempotent(self) -> bool {
        matches!(self, Self::Read | Self::ConditionalWrite)
    }
}

/// How often a call was tried, and whether the next attempt goes to another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempts {
    /// The failed attempts, including the last one.
    pub(crate) made: u32,
    /// Whether another endpoint remains that is not known to be down.
    pub(crate) elsewhere: bool,
}

/// What is known about an attempt that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The server cannot have received the request, or has answered that it applied nothing.
    NotSent,
    /// The request was not sent because TLS failed, and a retry at this server would fail too.
    Untrusted,
    /// The server was temporarily unavailable. It may have applied the request.
    OutcomeUnknown,
    /// The call timed out. The server may have applied it.
    TimedOut,
    /// A retry would fail in the same way at any server.
    Final,
}

impl Failure {
    /// Converts the failure of a probe into that of a call that was not sent.
    pub(crate) fn before_sending(self) -> Self {
        match self {
            Self::OutcomeUnknown => Self::NotSent,
            Self::NotSent | Self::Untrusted | Self::TimedOut | Self::Final => self,
        }
    }
}

/// What to do after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    RetryAfter(Duration),
    GiveUp,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ALL_SAFETIES: [Safety; 3] = [Safety::Read, Safety::CoveredWrite, Safety::BlindWrite];

    fn at_the_same_server(made: u32) -> Attempts {
        Attempts {
            made,
            elsewhere: false,
        }
    }

    fn check(retry_writes: RetryWrites, failure: Failure, repeated: &[Safety]) {
        let policy = RetryPolicy {
            retry_writes,
            ..RetryPolicy::default()
        };
        for safety in ALL_SAFETIES {
            let decision = policy.decision(at_the_same_server(1), safety, failure, 0.5);
            let expected = if repeated.contains(&safety) {
                RetryDecision::RetryAfter(Duration::from_millis(50))
            } else {
                RetryDecision::GiveUp
            };
            assert_eq!(
                decision, expected,
                "{safety:?} after {failure:?} under {retry_writes:?}"
            );
        }
    }

    #[test]
    fn an_unsent_request_is_always_retried() {
        for writes in [
            RetryWrites::Never,
            RetryWrites::WithToken,
            RetryWrites::Always,
        ] {
            check(writes, Failure::NotSent, &ALL_SAFETIES);
        }
    }

    #[test]
    fn a_permanent_failure_is_never_retried() {
        for writes in [
            RetryWrites::Never,
            RetryWrites::WithToken,
            RetryWrites::Always,
        ] {
            for failure in [Failure::Final, Failure::Untrusted, Failure::TimedOut] {
                check(writes, failure, &[]);
            }
        }
    }

    #[test]
    fn a_safe_retry_fails_over_without_a_pause() {
        let policy = RetryPolicy::default();
        let repeated = |failure| {
            let attempts = Attempts {
                made: 1,
                elsewhere: true,
            };
            let decisions =
                ALL_SAFETIES.map(|safety| policy.decision(attempts, safety, failure, 0.5));
            decisions.map(|decision| decision == RetryDecision::RetryAfter(Duration::ZERO))
        };
        assert_eq!(repeated(Failure::NotSent), [true; 3]);
        assert_eq!(repeated(Failure::Untrusted), [true; 3]);
        assert_eq!(repeated(Failure::OutcomeUnknown), [true, true, false]);
        assert_eq!(repeated(Failure::TimedOut), [true, true, false]);
        assert_eq!(repeated(Failure::Final), [false; 3]);
    }

    #[test]
    fn a_write_of_unknown_outcome_is_retried_as_the_policy_says() {
        check(RetryWrites::Never, Failure::OutcomeUnknown, &[Safety::Read]);
        check(
            RetryWrites::WithToken,
            Failure::OutcomeUnknown,
            &[Safety::Read, Safety::CoveredWrite],
        );
        check(RetryWrites::Always, Failure::OutcomeUnknown, &ALL_SAFETIES);
    }

    #[test]
    fn attempts_are_counted_and_end() {
        let policy = RetryPolicy {
            attempts_max: 3,
            ..RetryPolicy::default()
        };
        let decisions: Vec<_> = (1..=3)
            .map(|made| {
                policy.decision(
                    at_the_same_server(made),
                    Safety::Read,
                    Failure::NotSent,
                    1.0,
                )
            })
            .collect();
        assert_eq!(
            decisions,
            [
                RetryDecision::RetryAfter(Duration::from_millis(100)),
                RetryDecision::RetryAfter(Duration::from_millis(200)),
                RetryDecision::GiveUp,
            ]
        );
        assert_eq!(
            RetryPolicy::none().decision(
                at_the_same_server(1),
                Safety::Read,
                Failure::NotSent,
                1.0
            ),
            RetryDecision::GiveUp
        );
    }

    proptest! {
        #[test]
        fn no_pause_is_longer_than_the_longest(failures in any::<u32>(), jitter in 0.0..=1.0) {
            let policy = RetryPolicy::default();
            prop_assert!(policy.pause(failures, jitter) <= policy.backoff_max);
        }
    }
}
