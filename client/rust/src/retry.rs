//! Decides whether a failed call is retried, and after which backoff.
//!
//! The policy depends on what a retry can do to the data. A read is always safe to retry. A write
//! with an unknown outcome (503, or a connection that broke after the request was sent) may have
//! been applied, and its retry is a new write. If another client has read and deleted the value of
//! the first attempt, the retry brings that value back. So by default, a plain write of a value is
//! not retried. The retry of a deletion with a causality token can only add a tombstone.
//!
//! Every call is retried if it certainly had no effect, because it was not sent or because the
//! server's 503 has the header `x-troupe-applied: no`. Writes with an idempotency key have their
//! own rules, in `client/once.rs`. 429 responses are handled in `throttle.rs`.

use std::time::Duration;

use crate::limits;

/// Which plain writes (writes without an idempotency key) are retried when their outcome is
/// unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum RetryWrites {
    /// Retry no plain write whose outcome is unknown. The call fails with
    /// [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown).
    Never,
    /// Retry only deletions that carry a causality token, and batches of such deletions.
    #[default]
    Deletions,
    /// Retry writes that carry a causality token, and batches in which every operation has a token.
    ///
    /// If another client replaces or deletes the value between two attempts, the value reappears.
    WithToken,
    /// Retry every plain write.
    ///
    /// A write without a causality token may then be stored twice. Readers see the value once, but
    /// the duplicate counts toward the limit on concurrent values. A retried
    /// [`delete_batch`](crate::Bucket::delete_batch) counts only the items that its last attempt
    /// deleted.
    Always,
}

/// How often, and with which backoff, a failed call is retried.
///
/// The maximum backoff starts at [`backoff_base`](field@Self::backoff_base) and doubles after each
/// attempt. Each backoff is random between zero and that maximum ("full jitter"), so clients that
/// failed together do not retry together.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryPolicy {
    /// The total number of attempts; 1 means no retries of any call.
    pub attempts_max: u32,
    /// How long a call may take while no node makes progress. The default is one minute.
    ///
    /// The deadline covers all attempts, the backoffs between them, and the waits after the server
    /// has asked the client to [slow down](crate::Error::SlowDown). It is extended
    /// [according to the size of the request](limits::UPLOAD_BYTES_PER_S_MIN), and does not
    /// interrupt a response that is still arriving.
    ///
    /// Time spent in the client's [call queue](limits::CALLS_MAX) counts only from the moment when
    /// a node last served one of the client's calls, so a long queue does not make calls fail while
    /// the cluster is healthy. Long polls and watches are expected to be silent, and have their own
    /// timeouts instead.
    ///
    /// Transactions, takes and conditional writes carry an idempotency key. They are retried until
    /// this deadline, even beyond `attempts_max`, unless no attempt could be sent and the client
    /// has never received a response. A take's deadline is extended by the time that it was asked
    /// to wait for items. The deadline of these writes is at most ten minutes.
    pub deadline: Duration,
    /// The upper bound of the random backoff before the first retry.
    pub backoff_base: Duration,
    /// The upper bound of the random backoff before any retry.
    pub backoff_max: Duration,
    /// Which plain writes (writes without an idempotency key) are retried when their outcome is
    /// unknown.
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

    /// Sets the upper bound of the random backoff before the first retry.
    #[must_use]
    pub fn backoff_base(mut self, backoff_base: Duration) -> Self {
        self.backoff_base = backoff_base;
        self
    }

    /// Sets the upper bound of the random backoff before any retry.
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

    /// Decides whether to retry after a failed attempt, and after which backoff. A retry at another
    /// endpoint has no backoff. `jitter` is a random number between 0 and 1.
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

    /// Returns the backoff after `failures` consecutive failures. `jitter` is a random number
    /// between 0 and 1.
    pub(crate) fn pause(&self, failures: u32, jitter: f64) -> Duration {
        jittered_backoff(self.backoff_base, self.backoff_max, failures, jitter)
    }

    fn tolerates_retry(&self, safety: Safety) -> bool {
        match self.retry_writes {
            RetryWrites::Never => safety.is_idempotent(),
            RetryWrites::Deletions => safety.is_idempotent() || safety == Safety::CoveredWrite,
            RetryWrites::WithToken => safety != Safety::BlindWrite,
            RetryWrites::Always => true,
        }
    }
}

/// Returns an exponential backoff with full jitter.
///
/// The upper bound is `base` after the first failure, and doubles with each further failure, up to
/// `max`. The result is that bound multiplied by `jitter`, a random number between 0 and 1.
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

/// What retrying a call can do to the data. The variants are ordered, and a batch gets the greatest
/// variant among its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Safety {
    /// The call changes nothing, so it is always safe to retry.
    Read,
    /// A write whose retry cannot bring a value back, such as a deletion with a causality token.
    CoveredWrite,
    /// A write of a value with a causality token. A retry stores the value again, even if another
    /// client has deleted it since the first attempt.
    ReplacingWrite,
    /// A write without a causality token. A retry may leave a duplicate concurrent value that
    /// nothing removes.
    BlindWrite,
    /// A write whose effect depends on the item's state. It carries an idempotency key, so the
    /// cluster applies it at most once however often it is retried.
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
    /// The number of failed attempts, including the attempt that just failed.
    pub(crate) made: u32,
    /// Whether the next attempt would go to a different endpoint that is not known to be down.
    pub(crate) elsewhere: bool,
}

/// What is known about an attempt that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The server cannot have received the request, or has responded that it applied nothing.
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
    /// Adjusts the failure of a step that runs before the call is sent, such as a probe.
    /// `OutcomeUnknown` becomes `NotSent`, because the call itself cannot have been applied.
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

    const ALL_SAFETIES: [Safety; 4] = [
        Safety::Read,
        Safety::CoveredWrite,
        Safety::ReplacingWrite,
        Safety::BlindWrite,
    ];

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
        assert_eq!(repeated(Failure::NotSent), [true; 4]);
        assert_eq!(repeated(Failure::Untrusted), [true; 4]);
        assert_eq!(
            repeated(Failure::OutcomeUnknown),
            [true, true, false, false]
        );
        assert_eq!(repeated(Failure::TimedOut), [true, true, false, false]);
        assert_eq!(repeated(Failure::Final), [false; 4]);
    }

    #[test]
    fn a_write_of_unknown_outcome_is_retried_as_the_policy_says() {
        check(RetryWrites::Never, Failure::OutcomeUnknown, &[Safety::Read]);
        check(
            RetryWrites::Deletions,
            Failure::OutcomeUnknown,
            &[Safety::Read, Safety::CoveredWrite],
        );
        check(
            RetryWrites::WithToken,
            Failure::OutcomeUnknown,
            &[Safety::Read, Safety::CoveredWrite, Safety::ReplacingWrite],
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
