//! Watches a range: its content, then every change, across lost connections and server restarts.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use futures_util::future::BoxFuture;
use tokio::time::Sleep;

use crate::bucket::Bucket;
use crate::error::Error;
use crate::events::ResetReason;
use crate::limits;
use crate::poll::{Changes, PollRange};
use crate::retry::RetryPolicy;
use crate::token::SeenMarker;

/// The state of a watch between polls.
#[derive(Debug)]
struct WatchCore {
    seen: Option<SeenMarker>,
    /// Why there is no marker.
    reason: ResetReason,
    /// Whether any poll has succeeded. Before that, a failure may mean a wrong address or key, and ends the watch.
    is_established: bool,
    failures_in_a_row: u32,
}

/// The next step of a watch.
#[derive(Debug)]
enum WatchStep {
    Yield(Changes),
    PollAgain,
    /// The server is unavailable: wait, then poll from the same marker, so that nothing is missed.
    PauseThenPoll(Error, Duration),
    End(Error),
}

impl WatchCore {
    fn new(seen: Option<SeenMarker>) -> Self {
        Self { seen, reason: ResetReason::New, is_established: false, failures_in_a_row: 0 }
    }

    /// Decides after a poll. `jitter` is drawn from 0…1.
    fn on_polled(
        &mut self,
        polled: Result<Option<Changes>, Error>,
        policy: &RetryPolicy,
        jitter: f64,
    ) -> WatchStep {
        match polled {
            Ok(changes) => {
                self.is_established = true;
                self.failures_in_a_row = 0;
                let Some(changes) = changes else { return WatchStep::PollAgain };
                self.seen = Some(changes.marker.clone());
                WatchStep::Yield(Changes { reset: changes.reset.and(Some(self.reason)), ..changes })
            }
            Err(error @ (Error::MarkerExpired(_) | Error::MarkerLost(_))) if self.seen.is_some() => {
                let is_lost = matches!(error, Error::MarkerLost(_));
                self.reason = if is_lost { ResetReason::Lost } else { ResetReason::Expired };
                self.seen = None;
                WatchStep::PollAgain
            }
            Err(error)
                if (self.is_established && error.is_transient()) || matches!(error, Error::SlowDown(_)) =>
            {
                self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
                let asked = error.retry_after().unwrap_or_default();
                WatchStep::PauseThenPoll(error, asked + policy.pause(self.failures_in_a_row, jitter))
            }
            Err(error) => WatchStep::End(error),
        }
    }
}

pub(crate) type ErrorCallback = Box<dyn FnMut(&Error) + Send>;

enum StreamState {
    Idle,
    Polling(BoxFuture<'static, Result<Option<Changes>, Error>>),
    Pausing(Pin<Box<Sleep>>),
    Ended,
}

/// The changes of a range, as a stream; made by [`Bucket::watch`].
///
/// Set the range first: it is fixed when the stream is first polled.
#[must_use = "a stream does nothing until it is polled"]
pub struct Watch {
    bucket: Bucket,
    pk: String,
    range: PollRange,
    poll_timeout: Duration,
    progress: WatchCore,
    state: StreamState,
    on_interruption: Option<ErrorCallback>,
}

impl Watch {
    /// Only sort keys that begin with `prefix`.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.range.prefix = Some(prefix.into());
        self
    }

    /// Starts at this sort key, included.
    pub fn start(mut self, start: impl Into<String>) -> Self {
        self.range.start = Some(start.into());
        self
    }

    /// Stops before this sort key.
    pub fn end(mut self, end: impl Into<String>) -> Self {
        self.range.end = Some(end.into());
        self
    }

    /// Includes the ETag of each item.
    pub fn etags(mut self) -> Self {
        self.range.etags = true;
        self
    }

    /// Resumes after this marker, instead of starting with the whole content.
    pub fn since(mut self, marker: SeenMarker) -> Self {
        self.progress.seen = Some(marker);
        self
    }

    /// How long the server holds each poll (default 60 s).
    pub fn poll_timeout(mut self, timeout: Duration) -> Self {
        self.poll_timeout = timeout;
        self
    }

    /// Calls `callback` with each error that the watch retries, so that a program can report why no changes arrive.
    pub fn on_interruption(mut self, callback: impl FnMut(&Error) + Send + 'static) -> Self {
        self.on_interruption = Some(Box::new(callback));
        self
    }

    fn poll_server(&self) -> StreamState {
        let bucket = self.bucket.clone();
        let pk = self.pk.clone();
        let range = self.range.clone();
        let seen = self.progress.seen.clone();
        let timeout = self.poll_timeout;
        StreamState::Polling(Box::pin(async move {
            bucket.poll_range(pk, &range, seen.as_ref(), Some(timeout)).await
        }))
    }
}

impl Stream for Watch {
    type Item = Result<Changes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match &mut self.state {
                StreamState::Idle => self.state = self.poll_server(),
                StreamState::Pausing(pause) => {
                    ready!(pause.as_mut().poll(cx));
                    self.state = StreamState::Idle;
                }
                StreamState::Polling(polling) => {
                    let polled = ready!(polling.as_mut().poll(cx));
                    let client = self.bucket.client.clone();
                    let step = self.progress.on_polled(polled, client.retry_policy(), rand::random());
                    self.state = StreamState::Idle;
                    match step {
                        WatchStep::Yield(changes) => return Poll::Ready(Some(Ok(changes))),
                        WatchStep::PollAgain => {}
                        WatchStep::PauseThenPoll(error, pause) => {
                            if let Some(callback) = &mut self.on_interruption {
                                callback(&error);
                            }
                            self.state = StreamState::Pausing(Box::pin(tokio::time::sleep(pause)));
                        }
                        WatchStep::End(error) => {
                            self.state = StreamState::Ended;
                            return Poll::Ready(Some(Err(error)));
                        }
                    }
                }
                StreamState::Ended => return Poll::Ready(None),
            }
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("bucket", &self.bucket.name)
            .field("pk", &self.pk)
            .field("range", &self.range)
            .field("progress", &self.progress)
            .finish_non_exhaustive()
    }
}

impl Bucket {
    /// Watches a partition: first its whole content, then every change, tombstones included.
    ///
    /// The stream resumes automatically after lost connections and server restarts. An item may be delivered twice, but
    /// its latest state is always delivered. A program that stores the [marker](Changes::marker) can also resume after
    /// its own restart, with [`since`](Watch::since). If the marker is older than a day (the server's default), the
    /// watch starts over and sets [`Changes::reset`]. The stream ends only on a permanent error, or if the very
    /// first poll fails.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use futures_util::TryStreamExt;
    /// let mut watch = bucket.watch("log").prefix("2026-");
    /// while let Some(changes) = watch.try_next().await? {
    ///     for entry in &changes.items {
    ///         println!("{} is now {:?}", entry.sort_key, entry.item.values);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, pk: impl Into<String>) -> Watch {
        Watch {
            bucket: self.clone(),
            pk: pk.into(),
            range: PollRange::all(),
            poll_timeout: limits::WATCH_POLL_TIMEOUT,
            progress: WatchCore::new(None),
            state: StreamState::Idle,
            on_interruption: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::RemoteError;

    fn changes(marker: &str) -> Changes {
        Changes { items: Vec::new(), marker: marker.into(), reset: None }
    }

    fn step(progress: &mut WatchCore, polled: Result<Option<Changes>, Error>) -> WatchStep {
        progress.on_polled(polled, &RetryPolicy::default(), 1.0)
    }

    fn timeout() -> Error {
        Error::Timeout { after: Duration::ZERO }
    }

    #[test]
    fn an_interruption_is_retried_with_backoff_from_the_same_marker() {
        let mut progress = WatchCore::new(None);
        assert!(matches!(step(&mut progress, Ok(Some(changes("1")))), WatchStep::Yield(_)));
        for expected in [100, 200, 400].map(Duration::from_millis) {
            let WatchStep::PauseThenPoll(_, pause) = step(&mut progress, Err(timeout())) else {
                panic!("an interruption must be waited out");
            };
            assert_eq!(pause, expected);
            assert_eq!(progress.seen, Some("1".into()));
        }
        assert!(matches!(step(&mut progress, Ok(None)), WatchStep::PollAgain));
        assert_eq!((progress.failures_in_a_row, progress.seen), (0, Some("1".into())));
    }

    #[test]
    fn a_failure_of_the_very_first_poll_ends_the_watch() {
        assert!(matches!(step(&mut WatchCore::new(None), Err(timeout())), WatchStep::End(_)));
    }

    #[test]
    fn a_rate_limit_pauses_even_the_first_poll() {
        let retry_after = Some(Duration::from_secs(90));
        let refused = Error::SlowDown(Box::new(RemoteError { retry_after, ..RemoteError::default() }));
        let next = step(&mut WatchCore::new(None), Err(refused));
        assert!(
            matches!(next, WatchStep::PauseThenPoll(_, pause) if pause.as_millis() == 90_100),
            "{next:?}"
        );
    }

    #[test]
    fn a_marker_that_is_too_old_begins_the_watch_again_once() {
        let expired = || {
            let status = http::StatusCode::BAD_REQUEST;
            let code = "SeenMarkerExpired".to_owned();
            Error::from(RemoteError { status, code, ..RemoteError::default() })
        };
        let mut progress = WatchCore::new(Some("old".into()));
        assert!(matches!(step(&mut progress, Err(expired())), WatchStep::PollAgain));
        assert_eq!(progress.seen, None);
        assert!(matches!(step(&mut progress, Err(expired())), WatchStep::End(_)), "there was no marker");
        let whole = Changes { reset: Some(ResetReason::New), ..changes("1") };
        let next = step(&mut progress, Ok(Some(whole)));
        assert!(matches!(next, WatchStep::Yield(Changes { reset: Some(ResetReason::Expired), .. })));
    }

    #[test]
    fn a_permanent_error_ends_the_watch() {
        let mut progress = WatchCore::new(None);
        step(&mut progress, Ok(Some(changes("1"))));
        let refused = Error::ResponseTooLarge { bytes_max: 1 };
        assert!(matches!(step(&mut progress, Err(refused)), WatchStep::End(_)));
    }
}
