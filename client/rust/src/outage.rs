//! Retries temporary errors while a caller waits for a job or a lock, and tracks whether a write
//! may have been applied when the wait ends.
//!
//! Calls that run inside a [`Wait`] report their progress through the functions of this module,
//! which find the wait in a task-local variable. Outside a wait, these functions record nothing.

use crate::error::{Error, ErrorClass};
use crate::limits;
use crate::retry::RetryPolicy;
use futures_util::future::Either;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, mem};
use tokio::time::{Instant, sleep, sleep_until};

tokio::task_local! {
    static WAIT: Wait;
}

/// The shared state of one wait for a job or a lock, which tracks the progress of the wait's calls.
/// The calls run one after another.
#[derive(Clone, Default)]
pub(crate) struct Wait(Arc<Mutex<Progress>>);

#[derive(Default)]
struct Progress {
    /// When the wait's latest data transfer ended. For an upload, this is the estimated end, which
    /// can be in the future.
    active_until: Option<Instant>,
    /// The last error of a call that is still being retried. It is returned if the wait times out.
    cause: Option<Error>,
    copy: CopyState,
    /// The idempotency key of a write whose attempt ended with an unknown outcome.
    in_doubt_id: Option<String>,
}

/// How far the current attempt of a write has got. The `String` is the write's idempotency key.
#[derive(Default)]
enum CopyState {
    #[default]
    Idle,
    InQueue,
    /// The attempt has left the client's call queue, but has no connection yet.
    Connecting(String),
    Sent(String),
    /// The wait has ended, so no further attempt may be sent.
    Abandoned,
}

impl Wait {
    /// Runs `attempt`, and retries it with backoff after each temporary error, for up to `length`.
    /// `attempt` receives the remaining time.
    ///
    /// Retried errors are passed to `reporter`. A permanent error is returned, and so is an error
    /// whose backoff would last beyond `length`.
    pub(crate) async fn outlast<T, F: Future<Output = Result<T, Error>>>(
        &self,
        length: Duration,
        reporter: &Reporter,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let time_left = || length.saturating_sub(started.elapsed());
        let mut failures = 0_u32;

        let attempts = Box::pin(async {
            loop {
                let error = match attempt(time_left()).await {
                    Ok(result) => return Ok(result),
                    Err(error) => error,
                };

                failures = failures.saturating_add(1);
                let pause = error.retry_after().unwrap_or_default()
                    + RetryPolicy::default().pause(failures, rand::random());
                if pause >= time_left() {
                    return Err(error);
                }
                reporter.excuse(error)?;
                sleep(pause).await;
            }
        });
        self.bound(length, limits::WAIT_GRACE, attempts).await
    }

    /// Runs `calls` with a timeout of `length` plus `grace`. The timeout is extended until the
    /// calls have transferred no data for `grace`.
    ///
    /// On timeout, fails with [`Error::OutcomeUnknown`] if a write may have been applied, and
    /// otherwise with the last error or a timeout error.
    pub(crate) async fn bound<T>(
        &self,
        length: Duration,
        grace: Duration,
        calls: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let after = length.saturating_add(grace);
        let overdue = async {
            sleep(after).await;
            while let Some(end) = self.prolonged_end(grace) {
                sleep_until(end).await;
            }
        };

        tokio::select! {
            biased;
            result = self.track(calls) => result,
            () = overdue => Err(self.give_up(after)),
        }
    }

    /// Runs `calls` without a timeout, and records their progress in this wait.
    pub(crate) fn track<F: Future>(&self, calls: F) -> impl Future<Output = F::Output> + use<F> {
        WAIT.scope(self.clone(), calls)
    }

    /// Ends the wait, so that no further attempt is sent. Returns the idempotency key of a write
    /// that may have been applied although no response arrived, if there is one.
    pub(crate) fn abandon(&self) -> Option<String> {
        let mut progress = self.progress();
        match mem::replace(&mut progress.copy, CopyState::Abandoned) {
            CopyState::Sent(id) => Some(id),
            _ => progress.in_doubt_id.take(),
        }
    }

    fn give_up(&self, after: Duration) -> Error {
        let silence = match self.progress().copy {
            CopyState::InQueue => Error::Busy,
            _ => Error::Timeout { after },
        };
        let cause = self.progress().cause.take().unwrap_or(silence);
        match self.abandon() {
            Some(_) => Error::OutcomeUnknown(Box::new(cause)),
            None => cause,
        }
    }

    /// Returns the time that lies `grace` after the latest data transfer, or `None` if that time
    /// has passed or nothing was transferred.
    fn prolonged_end(&self, grace: Duration) -> Option<Instant> {
        let end = self.progress().active_until? + grace;
        (end > Instant::now()).then_some(end)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the current task is running inside a [`Wait`] for a job or a lock.
pub(crate) fn is_in_wait() -> bool {
    WAIT.try_with(|_| ()).is_ok()
}

/// Records in the current task's [`Wait`] that an attempt of a write has entered the client's call
/// queue.
pub(crate) fn copy_waits() {
    record(|progress| progress.copy = CopyState::InQueue);
}

/// Records in the current task's [`Wait`] that an attempt has left the call queue and is about to
/// be sent. `id` is the write's idempotency key, or `None` for a read.
///
/// Fails with [`Error::Busy`] if the wait has already ended. A cancelled task may run a little
/// longer on another thread, and must not send a write that was reported to the caller as never
/// sent.
pub(crate) fn copy_leaves(id: Option<&str>) -> Result<(), Error> {
    let mut decision = Ok(());
    record(|progress| match (&progress.copy, id) {
        (CopyState::InQueue, Some(id)) => progress.copy = CopyState::Connecting(id.to_owned()),
        (CopyState::Abandoned, _) => decision = Err(Error::Busy),
        _ => {}
    });
    decision
}

/// Polls an HTTP request, and marks the attempt as sent in the current task's [`Wait`] once
/// `is_connected` returns true.
///
/// The wait's lock is held during `poll`, which may hand the request to a connection. So either the
/// wait ends first and the request is never sent, or the wait sees the attempt as sent.
pub(crate) fn poll_request<T>(
    poll: impl FnOnce() -> Poll<T>,
    is_connected: impl FnOnce() -> bool,
) -> Poll<T> {
    let Ok(wait) = WAIT.try_with(Clone::clone) else {
        return poll();
    };
    let mut progress = wait.progress();
    if matches!(progress.copy, CopyState::Abandoned) {
        // The request's task is being cancelled.
        return Poll::Pending;
    }

    let polled = poll();
    if let CopyState::Connecting(id) = &mut progress.copy
        && is_connected()
    {
        progress.copy = CopyState::Sent(mem::take(id));
    }
    polled
}

/// Records in the current task's [`Wait`] that an attempt has ended. `error` is `None` if it
/// succeeded. If the attempt's outcome is unknown, the wait remembers its idempotency key.
pub(crate) fn copy_ended(error: Option<&Error>) {
    record(|progress| match (mem::take(&mut progress.copy), error) {
        // The cluster records these results under the idempotency key, so they also resolve any
        // earlier attempts.
        (_, None | Some(Error::PreconditionFailed(_))) => {
            progress.in_doubt_id = None;
            progress.cause = None;
        }
        (CopyState::Sent(id), Some(error)) if error.leaves_outcome_open() => {
            progress.in_doubt_id = Some(id);
        }
        _ => {}
    });
}

/// Stores the error of a call that will be retried, so that the current task's [`Wait`] can return
/// that error if it times out first.
pub(crate) fn blame(error: Error) {
    record(|progress| progress.cause = Some(error));
}

/// Records that a data transfer is expected to last for `time`. The current task's [`Wait`] then
/// does not time out until that time plus its grace period has passed.
pub(crate) fn prolong(time: Duration) {
    record(|progress| progress.active_until = Some(Instant::now() + time));
}

/// Wraps `future` so that it reports its progress to the current task's [`Wait`], even if it is
/// spawned as another task.
pub(crate) fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
    match WAIT.try_with(Clone::clone) {
        Ok(wait) => Either::Left(WAIT.scope(wait, future)),
        Err(_) => Either::Right(future),
    }
}

fn record(change: impl FnOnce(&mut Progress)) {
    _ = WAIT.try_with(|wait| change(&mut wait.progress()));
}

/// The callback for errors that a lock or a queue handles itself instead of returning them. The
/// default callback logs a warning.
#[derive(Clone)]
pub(crate) struct Reporter(pub(crate) Arc<dyn Fn(&Error) + Send + Sync>);

impl Reporter {
    /// Passes a temporary error (class `Unavailable` or `OutcomeUnknown`) to the callback and
    /// returns `Ok`. Returns any other error to the caller.
    pub(crate) fn excuse(&self, error: Error) -> Result<(), Error> {
        match error.class() {
            ErrorClass::Unavailable | ErrorClass::OutcomeUnknown => self.0(&error),
            _ => return Err(error),
        }
        Ok(())
    }
}

impl Default for Reporter {
    fn default() -> Self {
        Self(Arc::new(|error| {
            tracing::warn!("going on after an error: {error}");
        }))
    }
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reporter")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(id: &str) {
        copy_waits();
        copy_leaves(Some(id)).unwrap();
        assert!(poll_request(|| Poll::Ready(()), || true).is_ready());
    }

    #[test]
    fn a_write_is_in_doubt_from_its_first_copy_that_may_arrive_until_its_outcome() {
        let lost = Error::Disconnected("reset".into(), None);
        let refused = Error::SlowDown(Box::default());
        let taken = Error::PreconditionFailed(Box::default());
        for (ends, expected) in [
            (vec![Some(&refused)], None),
            (vec![Some(&lost), Some(&refused)], Some("id")),
            (vec![Some(&lost), Some(&taken)], None),
            (vec![Some(&lost), None], None),
        ] {
            let wait = Wait::default();
            WAIT.sync_scope(wait.clone(), || {
                for end in &ends {
                    send("id");
                    copy_ended(*end);
                }
            });
            assert_eq!(wait.abandon().as_deref(), expected, "{ends:?}");
        }
    }

    #[test]
    fn a_copy_is_either_reported_as_sent_or_never_leaves() {
        let sent = Wait::default();
        WAIT.sync_scope(sent.clone(), || send("id"));
        assert_eq!(
            sent.give_up(Duration::ZERO).class(),
            ErrorClass::OutcomeUnknown
        );

        let in_queue = Wait::default();
        WAIT.sync_scope(in_queue.clone(), copy_waits);
        assert!(matches!(in_queue.give_up(Duration::ZERO), Error::Busy));
        assert!(
            WAIT.sync_scope(in_queue, || copy_leaves(Some("id")))
                .is_err()
        );

        let connecting = Wait::default();
        WAIT.sync_scope(connecting.clone(), || {
            copy_waits();
            copy_leaves(Some("id")).unwrap();
            assert_eq!(connecting.abandon(), None);
            assert!(poll_request(|| Poll::Ready(()), || true).is_pending());
        });
    }
}
