//! How the wait for a job or a lock outlasts errors that may pass.

use crate::error::{Error, ErrorClass};
use crate::limits;
use crate::retry::RetryPolicy;
use futures_util::future::{Either, select};
use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

tokio::task_local! {
    static END: watch::Sender<Instant>;
    static CAUSE: Cell<Option<Error>>;
}

/// Keeps the error of a call that goes on, in case its task's wait ends first.
pub(crate) fn blame(error: Error) {
    _ = CAUSE.try_with(|cause| cause.set(Some(error)));
}

/// A transfer lets its task's wait go on for `time` and the grace.
pub(crate) fn prolong(time: Duration) {
    _ = END.try_with(|end| end.send_replace(Instant::now() + time + limits::WAIT_GRACE));
}

/// Lets `future` prolong the present task's wait from another task.
pub(crate) fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
    match END.try_with(Clone::clone) {
        Ok(end) => Either::Left(END.scope(end, future)),
        Err(_) => Either::Right(future),
    }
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

    /// Repeats `attempt`, which gets the time that is left of `wait`, after each error that may
    /// pass within it.
    pub(crate) async fn outlast<T, F: Future<Output = Result<T, Error>>>(
        &self,
        wait: Duration,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let time_left = || wait.saturating_sub(started.elapsed());
        let after = wait.saturating_add(limits::WAIT_GRACE);
        let mut failures = 0_u32;

        loop {
            let overdue = async {
                sleep(after.saturating_sub(started.elapsed())).await;
                // The attempt may have prolonged its time.
                let end = || END.with(|end| *end.borrow());
                while end() > Instant::now() {
                    sleep_until(end()).await;
                }
                Err(Error::OutcomeUnknown(Box::new(
                    CAUSE.with(Cell::take).unwrap_or(Error::Timeout { after }),
                )))
            };

            let bounded = CAUSE.scope(
                Cell::default(),
                select(Box::pin(attempt(time_left())), Box::pin(overdue)),
            );
            let error = match END
                .scope(watch::Sender::new(started), bounded)
                .await
                .factor_first()
                .0
            {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };

            failures = failures.saturating_add(1);
            let pause = error.retry_after().unwrap_or_default()
                + RetryPolicy::default().pause(failures, rand::random());
            if pause >= time_left() {
                return Err(error);
            }
            self.excuse(error)?;
            sleep(pause).await;
        }
    }
}

impl Default for Reporter {
    fn default() -> Self {
        Self(Arc::new(|error| {
            log::warn!("going on after an error: {error}");
        }))
    }
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reporter")
    }
}
