//! Streams the response of a watch as pages of events, until the client disconnects, its permission
//! ends or the node shuts down.
//!
//! Nothing is queued for a slow client. The next page is read only when the connection has accepted
//! the previous page, and it shows the state of the items at that time.

use super::event_text::{push_comment, push_error};
use super::fan_out::pace;
use super::gzip::Gzip;
use crate::budget::Share;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::k2v::pages::{PageEnd, Pages, next_page};
use crate::http::k2v::rules::check_serving;
use crate::http::k2v::service::{Admitted, Service, unbuffered_ok};
use crate::http::limits::{
    WATCH_COMPRESSED_BYTES, WATCH_KEEP_ALIVE, WATCH_RETRIES_MAX, WATCH_RETRY_BACKOFF,
};
use crate::http::response_budget::ResponseBudget;
use actix_web::body::MessageBody;
use actix_web::http::header::ContentEncoding;
use actix_web::{HttpResponse, HttpResponseBuilder};
use bytes::Bytes;
use futures_util::stream::unfold;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use troupe_base::job::Stop;
use troupe_base::tenant::cpu::time_sliced;
use troupe_control::Control;
use troupe_polls::feed::{Feed, FeedEvent, ResetReason};
use troupe_quorum::ReadError;

/// Serializes the events of one kind of change feed as server-sent events.
pub(super) trait Render: Send + Unpin + 'static {
    type Feed: Feed + Unpin;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, <Self::Feed as Feed>::Position>);

    /// Called before the feed reads a page. The default does nothing.
    fn begin_page(&mut self) {}

    /// Appends a fresh event id before a keep-alive comment, if this kind of feed needs that. The
    /// default does nothing.
    fn renew_id(&self, _out: &mut Vec<u8>) {}
}

/// A change feed that is rendered as pages of event text. Unlike in other responses,
/// [`PageEnd::Last`] only means that there are no more events for now, and reading can be retried
/// after any error.
pub(super) struct Rendered<R: Render> {
    pub(super) feed: R::Feed,
    pub(super) events: R,
    /// The reason that the client is told if the feed has no position to resume from.
    pub(super) without_position: ResetReason,
}

impl<R: Render> Pages for Rendered<R> {
    async fn next_page(
        &mut self,
        out: &mut Vec<u8>,
        item_bytes_max: usize,
    ) -> Result<PageEnd, ReadError> {
        let Rendered {
            feed,
            events,
            without_position,
        } = self;
        events.begin_page();
        let mut emit = |mut event: FeedEvent<'_, _>| {
            if let FeedEvent::Reset(None, reason @ ResetReason::New, _) = &mut event {
                *reason = *without_position;
            }
            events.push(out, event);
        };

        let is_last = feed.next_page(item_bytes_max, &mut emit).await?;
        Ok(if is_last {
            PageEnd::Last
        } else {
            PageEnd::More
        })
    }
}

/// Returns a 200 response that streams the events of `source`.
pub(super) fn respond(
    service: &Service,
    request: &Admitted<'_>,
    source: Rendered<impl Render>,
) -> HttpResponse {
    let gzip = Gzip::if_accepted(request.headers);
    let mut head = head();
    if gzip.is_some() {
        head.insert_header(ContentEncoding::Gzip);
    }

    let stream = EventStream {
        source,
        gzip,
        state: State::Reading,
        failures: 0,
        last_page: Duration::ZERO,
        share: None,
        memory: service.response_budget(request),
        grant: request.grant.clone(),
        control: service.control.clone(),
        stopping: service.stopping.clone(),
        region: request.region.to_owned(),
        raw_path: path_of(request),
    };
    let chunks = unfold(Box::new(stream), async |mut stream| {
        let chunk = stream.next_encoded().await?;
        Some((Ok::<_, Infallible>(chunk), stream))
    });
    head.streaming(chunks)
}

/// Logs `error`, and returns a 200 response whose only event is an `error` event.
pub(super) fn fail(request: &Admitted<'_>, error: &ApiError) -> HttpResponse {
    request.grant.log_stream_failure(error);
    head().body(error_event(error, request.region, &path_of(request)))
}

/// Returns the path of a watch, which its `error` events repeat.
fn path_of(request: &Admitted<'_>) -> String {
    format!("/{}", request.target.bucket)
}

fn head() -> HttpResponseBuilder {
    // Close the connection afterwards, because whatever ends a stream also makes its connection
    // useless.
    unbuffered_ok("text/event-stream").force_close().take()
}

fn error_event(error: &ApiError, region: &str, raw_path: &str) -> Vec<u8> {
    let body = error
        .response(region, raw_path)
        .into_body()
        .try_into_bytes();
    let mut out = Vec::new();
    push_error(&mut out, &body.unwrap_or_default());
    out
}

struct EventStream<R: Render> {
    source: Rendered<R>,
    /// `None` if the stream is not compressed, or has ended.
    gzip: Option<Gzip>,
    state: State,
    /// The number of page reads that failed because too few replicas were available, since the feed
    /// last caught up.
    failures: u32,
    /// The time that this thread spent on the previous page.
    last_page: Duration,
    /// The memory budget share that covers the chunk being sent.
    share: Option<Share>,
    memory: ResponseBudget,
    grant: Grant,
    control: Control,
    stopping: Stop,
    region: String,
    raw_path: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    CaughtUp,
    Over,
}

impl<R: Render> EventStream<R> {
    /// Waits for the next bytes of the response's body. Returns `None` at its end.
    async fn next_encoded(&mut self) -> Option<Bytes> {
        if let Some(flush) = self.gzip.as_mut().and_then(Gzip::take_flush) {
            return Some(flush.into());
        }
        let Some(chunk) = self.next_chunk().await else {
            self.state = State::Over;
            return self.gzip.take().map(|gzip| gzip.finish().into());
        };
        let Some(gzip) = &mut self.gzip else {
            return Some(chunk);
        };
        // A short chunk is only copied, which costs less than waiting for a time slice.
        if chunk.len() < *WATCH_COMPRESSED_BYTES.start() {
            return Some(gzip.encode(&chunk).into());
        }

        let encode = pin!(async { gzip.encode(&chunk) });
        let mut encoding = time_sliced(encode);
        let encoded = (&mut encoding).await;
        self.last_page += encoding.spent();
        Some(encoded.into())
    }

    /// Waits for the next chunk of the event stream. A failure or a lost permission produces a
    /// final `error` event. Returns `None` after that event, or when the node shuts down, which
    /// ends the response.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        // The previous chunk was sent. Release its share before waiting for the next share.
        self.share = None;
        if self.state == State::Over {
            return None;
        }

        let mut out = Vec::new();
        let stopping = self.stopping.clone();
        let filled = tokio::select! {
            biased;
            () = stopping.wait() => return None,
            filled = self.fill(&mut out) => filled,
        };

        self.control.until_awake().await;

        // Check after the read, so that the chunk contains nothing that was written after access
        // was revoked.
        if let Err(error) = self.check_grant().and(filled) {
            self.grant.log_stream_failure(&error);
            out = error_event(&error, &self.region, &self.raw_path);
            self.state = State::Over;
        }
        Some(out.into())
    }

    /// Waits for the next events and writes them to `out`. Writes a keep-alive comment instead if
    /// there are no events for [`WATCH_KEEP_ALIVE`].
    async fn fill(&mut self, out: &mut Vec<u8>) -> Result<(), ApiError> {
        let keep_alive_at = Instant::now() + self.grant.shorten(WATCH_KEEP_ALIVE);
        loop {
            if self.state == State::CaughtUp {
                // Read the feed after a timeout too, so that it can renew the client's position.
                tokio::select! {
                    biased;
                    _ = timeout_at(keep_alive_at, self.source.feed.changed()) => {}
                    error = self.grant.ended(&self.control) => return Err(error),
                }
            } else {
                tokio::task::yield_now().await;
            }

            self.state = State::Reading;
            pace(self.grant.requester().tenant(), self.last_page).await;
            let page = {
                // Boxed, so that an idle stream does not keep the memory of the read future.
                let mut reading =
                    time_sliced(Box::pin(next_page(&mut self.source, out, &self.memory)));
                let page = (&mut reading).await;
                self.last_page = reading.spent();
                page
            };

            match page {
                Ok((end, mut share)) => {
                    if end == PageEnd::Last {
                        self.state = State::CaughtUp;
                        self.failures = 0;
                    }
                    if !out.is_empty() {
                        share.set_size(out.len() + self.source.feed.pending_bytes());
                        self.share = Some(share);
                        return Ok(());
                    }
                }
                Err(ApiError::Read(ReadError::Unavailable))
                    if self.failures < WATCH_RETRIES_MAX =>
                {
                    self.failures += 1;
                    sleep(WATCH_RETRY_BACKOFF).await;
                }
                Err(error) => return Err(error),
            }

            if Instant::now() >= keep_alive_at {
                self.source.events.renew_id(out);
                push_comment(out);
                return Ok(());
            }
        }
    }

    /// Checks that the node still serves requests and that the caller still has permission. Returns
    /// the error that a new request would get.
    fn check_grant(&self) -> Result<(), ApiError> {
        check_serving(&self.control)?;
        self.grant.check(&self.control)
    }
}
