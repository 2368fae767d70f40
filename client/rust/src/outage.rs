//! How the wait for a job or a lock outlasts errors that may pass, and what is known when it ends.
//!
//! The calls that run within a [`Wait`] report their progress through this module's functions.
//! For other calls, those do nothing.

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

/// One wait for a job or a lock. Its calls run one after the other.
#[derive(Clone, Default)]
pub(crate) struct Wait(Arc<Mutex<Progress>>);

#[derive(Default)]
struct Progress {
    /// The end of the latest transfer. For an upload it is an estimate.
    active_until: Option<Instant>,
    /// The last error of a call that goes on.
    cause: Option<Error>,
    copy: CopyState,
    /// The id of a write whose copy has ended without an outcome.
    in_doubt_id: Option<String>,
}

/// Where the present copy of a write is, with its request id.
#[derive(Default)]
enum CopyState {
    #[default]
    Idle,
    InQueue,
    /// The copy has left the line, but has no connection yet.
    Connecting(String),
    Sent(String),
    /// The wait has ended, so no copy may leave.
    Abandoned,
}

impl Wait {
    /// Repeats `attempt`, which gets the time that is left of `length`, after each error that may
    /// pass within it.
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

    /// Runs `calls` for `length`, and then until they have transferred nothing for `grace`.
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
            result = WAIT.scope(self.clone(), calls) => result,
            () = overdue => Err(self.give_up(after)),
        }
    }

    /// Ends the wait. Returns the id of a write that may have been applied without an answer.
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

    /// When the grace after the latest transfer ends, unless that has passed.
    fn prolonged_end(&self, grace: Duration) -> Option<Instant> {
        let end = self.progress().active_until? + grace;
        (end > Instant::now()).then_some(end)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the present task waits for a job or a lock.
pub(crate) fn is_in_wait() -> bool {
    WAIT.try_with(|_| ()).is_ok()
}

/// A copy of a write joins the line.
pub(crate) fn copy_waits() {
    record(|progress| progress.copy = CopyState::InQueue);
}

/// The copy has its turn. Fails if the wait has ended meanwhile: a cancelled task may run a little
/// longer on another thread, and must not send what was reported as never sent.
///
/// `id` is the request id of the write. A read has none.
pub(crate) fn copy_leaves(id: Option<&str>) -> Result<(), Error> {
    let mut decision = Ok(());
    record(|progress| match (&progress.copy, id) {
        (CopyState::InQueue, Some(id)) => progress.copy = CopyState::Connecting(id.to_owned()),
        (CopyState::Abandoned, _) => decision = Err(Error::Busy),
        _ => {}
    });
    decision
}

/// Polls a request, and records that the copy is sent once `is_connected` returns true.
///
/// The wait stays locked during `poll`, which may hand the request to a connection. So the wait
/// either ends first and the request never leaves, or the wait sees the copy as sent.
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

/// The copy has succeeded, or failed with this error.
pub(crate) fn copy_ended(error: Option<&Error>) {
    record(|progress| match (mem::take(&mut progress.copy), error) {
        // These outcomes are recorded, so they hold for the earlier copies too.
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

/// Keeps the error of a call that goes on, in case its task's wait ends first.
pub(crate) fn blame(error: Error) {
    record(|progress| progress.cause = Some(error));
}

/// A transfer lets its task's wait go on for `time` and the grace.
pub(crate) fn prolong(time: Duration) {
    record(|progress| progress.active_until = Some(Instant::now() + time));
}

/// Lets `future` report to the present task's wait from another task.
pub(crate) fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
    match WAIT.try_with(Clone::clone) {
        Ok(wait) => Either::Left(WAIT.scope(wait, future)),
        Err(_) => Either::Right(future),
    }
}

fn record(change: impl FnOnce(&mut Progress)) {
    _ = WAIT.try_with(|wait| change(&mut wait.progress()));
}

/// Receives the errors that are not returned. By default it logs a warning.
#[derive(Clone)]
pub(crate) struct Reporter(pub(crate) Arc<dyn Fn(&Error) + Send + Sync>);

impl Reporter {
    /// Reports an error that may pass, and returns any other.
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
