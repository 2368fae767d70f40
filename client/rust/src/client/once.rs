//! Sends a write with an idempotency key. The cluster applies such a write at most once, so the
//! client retries it until an attempt returns a definite result or the deadline passes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::call::Call;
use crate::client::deadline::Deadline;
use crate::client::earlier_errors::EarlierErrors;
use crate::client::renewal::AttemptRules;
use crate::client::{CallResponse, K2vClient};
use crate::error::{Error, InvalidResponse};
use crate::nonce::nonce;
use crate::retry::RetryPolicy;
use crate::seconds::Seconds;
use crate::throttle::Throttle;
use crate::{limits, outage, trace};

impl K2vClient {
    pub(super) async fn send_once<T>(
        &self,
        call: &Call,
        parse: impl Fn(CallResponse) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let policy = &self.inner.retry;
        let wait = call.held.unwrap_or_default() + call.upload_time();
        let allowed = policy
            .deadline
            .saturating_add(wait)
            .min(limits::DEADLINE_MAX);
        let per_copy = self
            .inner
            .request_timeout
            .min(allowed.saturating_sub(wait) / limits::COPIES_MIN)
            + wait;

        let mut deadline = Deadline::after(allowed).reserving_for(call, policy.deadline);
        let mut throttle = Throttle::of_call(policy).at_most(call.time_limit);

        let is_retry = call.retried_id.is_some();
        let id = call.retried_id.clone().map(OnceLock::from);
        let mut id = Arc::new(id.unwrap_or_default());
        let mut copies = Copies {
            was_any_sent: is_retry,
            may_be_applied: is_retry,
            ..Copies::default()
        };
        let mut bound_key_id = None;
        let mut earlier_errors = EarlierErrors::default();
        outage::prolong(call.upload_time());

        loop {
            let mut copy = call.clone();
            copy.id = Some(Arc::clone(&id));
            copy.bound_key_id.clone_from(&bound_key_id);
            let rules = AttemptRules {
                silence_max: per_copy,
                may_fail_over: policy.attempts_max > 1,
                failures: copies.count,
            };
            outage::copy_waits();
            let (chosen, signer, answer) =
                match self.attempt_in_queue(&copy, rules, &mut deadline).await {
                    Ok(sent) => (Some(sent.chosen), sent.signer, sent.answer.and_then(&parse)),
                    Err(unsent) => (None, None, Err(unsent)),
                };

            outage::copy_ended(answer.as_ref().err());
            let error = match answer {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            if let Some(signer) = signer.filter(|_| error.leaves_outcome_open()) {
                bound_key_id = Some(signer.key_id().to_owned());
            }

            // A 429 that the throttle retries does not count as a failed attempt.
            let Err(error) = throttle.wait_out(error, deadline.elapsed()).await else {
                continue;
            };

            let endpoints = &self.inner.endpoints;
            if let Some(chosen) = &chosen
                && matches!(error, Error::Server(_) | Error::InvalidResponse(..))
            {
                endpoints.failed(chosen, &error);
            }
            let elsewhere = chosen.is_some_and(|chosen| endpoints.has_other(&chosen));
            copies.knows_cluster = self.inner.was_answered.load(Ordering::Relaxed);
            match copies.failed(
                &error,
                policy,
                elsewhere,
                deadline.time_left(),
                rand::random(),
            ) {
                Next::RetryAfter(pause) => {
                    trace::retry(&error, pause);
                    earlier_errors.record(&error);
                    outage::blame(earlier_errors.prefer_to(error, call.safety));
                    tokio::time::sleep(pause).await;
                }
                Next::NewId => {
                    trace::retry(&error, Duration::ZERO);
                    id = Arc::default();
                }
                Next::Fail => return Err(earlier_errors.prefer_to(error, call.safety)),
                Next::Unknown => {
                    let cause = earlier_errors.prefer_to(error, call.safety);
                    return Err(Error::OutcomeUnknown(Box::new(cause)));
                }
            }
        }
    }

    pub(super) fn request_id(&self) -> String {
        format!("{}-{}", Seconds::from(self.node_time()).millis(), nonce())
    }
}

/// What is known about the failed attempts of one write with an idempotency key. It determines
/// whether to retry, and which error to return.
#[derive(Default)]
struct Copies {
    count: u32,
    /// Whether the client has ever received a response from a node. If so, a refused connection is
    /// treated as an outage and not as a wrong address.
    knows_cluster: bool,
    was_any_sent: bool,
    may_be_applied: bool,
    has_new_id: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    RetryAfter(Duration),
    /// Retry with a new idempotency key, because the node rejected the old key's timestamp and its
    /// response has corrected the client's clock. This is allowed only if no attempt can have been
    /// applied.
    NewId,
    /// Stop retrying and return the last error, which is the definite result of the write.
    Fail,
    Unknown,
}

impl Copies {
    /// Records an attempt that failed with `error`, and decides whether to retry, to fail, or to
    /// report an unknown outcome.
    ///
    /// `elsewhere` is whether another endpoint is believed to be up. `time_left` is the time until
    /// the deadline, and `jitter` is a random number between 0 and 1.
    fn failed(
        &mut self,
        error: &Error,
        policy: &RetryPolicy,
        elsewhere: bool,
        time_left: Duration,
        jitter: f64,
    ) -> Next {
        self.count += 1;
        self.may_be_applied |= error.leaves_outcome_open();
        match error.remote().map(|remote| remote.code.as_str()) {
            // The cluster records these rejections under the idempotency key, so they apply to all
            // attempts. `EntityTooLarge` is not included, because it can also come from a rate
            // limit or from one node's own limit, which an earlier attempt may not have hit.
            Some("PreconditionFailed" | "QuotaExceeded" | "TooManyConcurrentValues") => {
                return Next::Fail;
            }
            Some("IdempotencyKeyTooNew" | "IdempotencyKeyExpired")
                if !self.was_any_sent && !self.has_new_id =>
            {
                self.has_new_id = true;
                return Next::NewId;
            }
            _ => {}
        }

        let is_safe_to_retry = match error {
            // The deadline passed while this attempt was queued, so end the call as if no time had
            // been left for another retry.
            Error::Busy if self.was_any_sent => return Next::Unknown,
            Error::Server(remote) => remote.status.is_server_error(),
            // If the address has worked before, a TLS failure may come from a captive portal.
            Error::Tls { .. } => elsewhere || self.was_any_sent || self.knows_cluster,
            // A proxy may have truncated or replaced the body.
            Error::InvalidResponse(
                InvalidResponse::Json(_) | InvalidResponse::ResultCount { .. },
                _,
            ) => true,
            // The throttle has already retried for as long as it may.
            Error::SlowDown(_) => false,
            error => error.is_transient(),
        };
        if !is_safe_to_retry {
            return if self.may_be_applied {
                Next::Unknown
            } else {
                Next::Fail
            };
        }

        // The attempt may have reached a node, unless the connection failed or a proxy rejected it.
        self.was_any_sent |= match error {
            Error::Connect { .. } | Error::Tls { .. } | Error::NoCredentials(_) => false,
            Error::Unavailable(remote) if remote.is_from_proxy() => {
                !(300..500).contains(&remote.status.as_u16())
            }
            _ => true,
        };

        let has_attempts = self.count < policy.attempts_max;
        let pause = if elsewhere && has_attempts {
            Duration::ZERO
        } else {
            policy.pause(self.count, jitter)
        };
        let persists = (self.was_any_sent || self.knows_cluster) && policy.attempts_max > 1;
        if pause < time_left && (has_attempts || persists) {
            Next::RetryAfter(pause)
        } else if self.was_any_sent {
            Next::Unknown
        } else {
            Next::Fail
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{RemoteError, TlsFailure};

    const NOT_SENT: (u16, &str) = (0, "");
    const LOST: (u16, &str) = (502, "");

    /// What follows the last of these failures.
    fn after(failures: &[(u16, &str)], seconds_left: u64) -> Next {
        let mut copies = Copies::default();
        let mut next = Next::Fail;
        for &(status, code) in failures {
            let error = match status.try_into() {
                Ok(status) => RemoteError {
                    status,
                    code: code.into(),
                    ..RemoteError::default()
                }
                .into(),
                Err(_) => Error::Connect {
                    endpoint: String::new(),
                    source: "refused".into(),
                },
            };
            next = copies.failed(
                &error,
                &RetryPolicy::default(),
                true,
                Duration::from_secs(seconds_left),
                1.0,
            );
        }
        next
    }

    #[test]
    fn a_request_that_was_sent_is_retried_with_pauses_until_the_deadline() {
        let failures = [&[(500, "InternalError")][..], &[NOT_SENT; 20]].concat();
        assert_eq!(after(&failures[..1], 60), Next::RetryAfter(Duration::ZERO));
        assert_eq!(after(&failures, 60), Next::RetryAfter(limits::BACKOFF_MAX));
        assert_eq!(after(&failures, 0), Next::Unknown);
        assert_eq!(after(&[NOT_SENT; 5], 60), Next::Fail);
    }

    #[test]
    fn a_cluster_that_has_answered_before_is_awaited_until_the_deadline() {
        let mut copies = Copies {
            count: 20,
            knows_cluster: true,
            ..Copies::default()
        };
        let refused = Error::Connect {
            endpoint: String::new(),
            source: "refused".into(),
        };
        let portal = Error::Tls {
            endpoint: String::new(),
            reason: TlsFailure::WrongName,
            source: "not valid".into(),
        };
        for error in [refused, portal] {
            let next = [limits::DEADLINE, Duration::ZERO]
                .map(|left| copies.failed(&error, &RetryPolicy::default(), false, left, 1.0));
            assert_eq!(next, [Next::RetryAfter(limits::BACKOFF_MAX), Next::Fail]);
        }
    }

    #[test]
    fn only_a_recorded_outcome_resolves_a_lost_answer() {
        for recorded in [
            (412, "PreconditionFailed"),
            (403, "QuotaExceeded"),
            (409, "TooManyConcurrentValues"),
        ] {
            assert_eq!(after(&[LOST, recorded], 60), Next::Fail, "{recorded:?}");
        }
        for other in [
            (403, "AccessDenied"),
            (429, "SlowDown"),
            (507, "InsufficientStorage"),
            (413, ""),
            (413, "EntityTooLarge"),
            (404, "NoSuchBucket"),
        ] {
            assert_eq!(
                [after(&[other], 60), after(&[LOST, other], 60)],
                [Next::Fail, Next::Unknown]
            );
        }
    }

    #[test]
    fn only_the_first_copy_that_is_sent_gets_a_new_id() {
        for refusal in [
            (400, "IdempotencyKeyTooNew"),
            (409, "IdempotencyKeyExpired"),
        ] {
            let next = [NOT_SENT, refusal, LOST].map(|first| after(&[first, refusal], 60));
            assert_eq!(next, [Next::NewId, Next::Fail, Next::Unknown]);
        }
    }
}
