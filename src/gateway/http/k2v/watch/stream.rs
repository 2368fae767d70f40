//! The response of a watch: pages of events at the client's pace, until the client, the grant or
//! the node ends.
//!
//! Nothing is queued for a slow client. The next page is read only when the connection has taken
//! the previous one, and then shows the items as they are by that time.

use crate::budget::Share;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_base64, push_optional, push_string};
use crate::http::k2v::item_json::{ItemFields, push_item, push_value_tokens};
use crate::http::k2v::pages::{PageEnd, Pages, next_page};
use crate::http::k2v::rules::check_serving;
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::{
    FAN_OUT_BURST, FAN_OUT_PAGE_OVERHEAD, FAN_OUT_TIME_DIVISOR, WATCH_KEEP_ALIVE,
    WATCH_RETRIES_MAX, WATCH_RETRY_PAUSE,
};
use crate::http::response_budget::ResponseBudget;
use actix_web::HttpResponse;
use actix_web::body::MessageBody;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::unfold;
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use troupe_base::account::processor::in_turns;
use troupe_base::account::{Account, FairSemaphore};
use troupe_base::ids::{PartitionKey, SortKey};
use troupe_base::job::Stop;
use troupe_causality::TokenKey;
use troupe_control::Control;
use troupe_polls::feed::{Feed, FeedEvent, ResetReason};
use troupe_quorum::ReadError;

/// Writes the events of one kind of feed.
pub(super) trait Render: Send + Unpin + 'static {
    type Feed: Feed + Unpin;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, <Self::Feed as Feed>::Position>);

    /// Writes the id that goes with a comment, if the feed needs one.
    fn renew_id(&self, _out: &mut Vec<u8>) {}
}

/// A feed as pages of text. [`PageEnd::Last`] means that nothing is left for now, and no error is
/// final.
pub(super) struct Rendered<R: Render> {
    pub(super) feed: R::Feed,
    pub(super) events: R,
    /// Whether the client has sent an id. If the feed can use nothing of it, it is of another
    /// cluster or bucket.
    pub(super) has_id: bool,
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
            has_id,
        } = self;
        let mut emit = |mut event: FeedEvent<'_, _>| {
            if let FeedEvent::Reset(None, reason @ ResetReason::New, _) = &mut event
                && *has_id
            {
                *reason = ResetReason::Lost;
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

/// A 200 response that sends the events of `source`.
pub(super) fn respond(
    service: &Service,
    request: &Admitted<'_>,
    source: Rendered<impl Render>,
) -> HttpResponse {
    let stream = EventStream {
        source,
        state: State::Reading,
        failures: 0,
        last_page: Duration::ZERO,
        share: None,
        memory: service.response_budget(request),
        grant: request.grant.clone(),
        control: service.control.clone(),
        stopping: service.stopping.clone(),
        region: request.region.to_owned(),
        raw_path: request.head.uri().path().to_owned(),
    };
    let chunks = unfold(Box::new(stream), async |mut stream| {
        let chunk = stream.next_chunk().await?;
        Some((Ok::<_, Infallible>(chunk), stream))
    });
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, "text/event-stream"))
        // Proxies must neither cache nor compress the stream, and nginx must not buffer it.
        .insert_header((CACHE_CONTROL, "no-store, no-transform"))
        .insert_header(("x-accel-buffering", "no"))
        // A stream ends only for a reason that also ends the use of its connection.
        .force_close()
        .streaming(chunks)
}

struct EventStream<R: Render> {
    source: Rendered<R>,
    state: State,
    /// Pages that found too few replicas, since the source last caught up.
    failures: u32,
    /// The time that this thread spent on the previous page.
    last_page: Duration,
    /// For the chunk that is being sent.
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
    /// `None` ends the response.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        // The previous chunk was sent. No share is held while waiting for one.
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
        // Checked after the read, so that the chunk holds nothing that was written after a
        // revocation.
        if let Err(error) = self.check_grant().and(filled) {
            self.grant.log_stream_failure(&error);
            let body = error
                .response(&self.region, &self.raw_path)
                .into_body()
                .try_into_bytes();
            out = Vec::new();
            push_error(&mut out, &body.unwrap_or_default());
            self.state = State::Over;
        }
        Some(out.into())
    }

    /// Writes events, or a comment if there are none for [`WATCH_KEEP_ALIVE`].
    async fn fill(&mut self, out: &mut Vec<u8>) -> Result<(), ApiError> {
        let keep_alive_at = Instant::now() + self.grant.shorten(WATCH_KEEP_ALIVE);
        loop {
            if self.state == State::CaughtUp {
                // The source is also asked at a timeout, so that it can renew the client's
                // position.
                tokio::select! {
                    biased;
                    _ = timeout_at(keep_alive_at, self.source.feed.changed()) => {}
                    error = self.grant.ended(&self.control) => return Err(error),
                }
            } else {
                tokio::task::yield_now().await;
            }
            self.state = State::Reading;
            pace(self.grant.requester().account(), self.last_page).await;
            let page = {
                // Boxed, so that an idle stream does not carry the memory for it.
                let mut reading =
                    in_turns(Box::pin(next_page(&mut self.source, out, &self.memory)));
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
                        share.settle(out.len() + self.source.feed.pending_bytes());
                        self.share = Some(share);
                        return Ok(());
                    }
                }
                Err(ApiError::Read(ReadError::Unavailable))
                    if self.failures < WATCH_RETRIES_MAX =>
                {
                    self.failures += 1;
                    sleep(WATCH_RETRY_PAUSE).await;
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

    /// The error that the same request would get now.
    fn check_grant(&self) -> Result<(), ApiError> {
        check_serving(&self.control)?;
        self.grant.check(&self.control)
    }
}

// How events look on the wire (HTML Living Standard, "Server-sent events").
//
// ```text
// event: item
// data: {"pk":…,"sk":…,"ct":…,…}
// [id: …]
// ```
//
// The data is JSON, which has no line break. An empty line ends each event.

const END: &[u8] = b"\n\n";

/// Appends an event without an id.
pub(super) fn push_event<P>(out: &mut Vec<u8>, event: &FeedEvent<'_, P>, tokens: &TokenKey) {
    match *event {
        FeedEvent::Item(partition, sort_key, item) => {
            out.extend_from_slice(b"event: item\ndata: {\"pk\":");
            push_string(out, partition.key.as_str());
            push_value_tokens(out, partition.hash, sort_key, item, tokens);
            let brace = out.len();
            push_item(
                out,
                partition.hash,
                sort_key,
                item,
                tokens,
                ItemFields {
                    etag: true,
                    values: true,
                },
            );
            out[brace] = b',';
        }
        FeedEvent::Reset(partition, reason, _) => {
            out.extend_from_slice(b"event: reset\ndata: {\"pk\":");
            push_optional(out, partition.map(PartitionKey::as_str));
            out.extend_from_slice(match reason {
                ResetReason::New => br#","reason":"new"}"#,
                ResetReason::Expired => br#","reason":"expired"}"#,
                ResetReason::Lost => br#","reason":"lost"}"#,
            });
        }
        FeedEvent::Prune {
            partition,
            after,
            upto,
            kept,
        } => {
            out.extend_from_slice(b"event: prune\ndata: {\"pk\":");
            push_string(out, partition.as_str());
            out.extend_from_slice(br#","after":"#);
            push_optional(out, after.map(SortKey::as_str));
            out.extend_from_slice(br#","upto":"#);
            push_optional(out, upto.map(SortKey::as_str));
            out.extend_from_slice(br#","keep":"#);
            push_base64(
                out,
                &kept
                    .iter()
                    .flat_map(|key| fnv1a(key).to_be_bytes())
                    .collect::<Vec<u8>>(),
            );
            out.push(b'}');
        }
        FeedEvent::Ready => out.extend_from_slice(b"event: ready\ndata: {}"),
        FeedEvent::Position(_) => return,
    }
    out.extend_from_slice(END);
}

/// FNV-1a with 64 bits, which any client can compute in three lines. A collision keeps a deleted
/// item, and deletes none.
fn fnv1a(key: &str) -> u64 {
    key.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn push_error(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(b"event: error\ndata: ");
    out.extend_from_slice(body);
    out.extend_from_slice(END);
}

fn push_comment(out: &mut Vec<u8>) {
    out.extend_from_slice(b": keep-alive\n\n");
}

/// Gives the last event of `out` an id. Without an event the id stands alone, which moves the
/// client's position too.
pub(super) fn push_id(out: &mut Vec<u8>, id: &str) {
    if out.ends_with(END) {
        out.pop();
    }
    out.extend_from_slice(b"id: ");
    out.extend_from_slice(id.as_bytes());
    out.extend_from_slice(END);
}

// Keeps the watches of all users together within a part of each worker's time.
//
// One write can wake thousands of watches, of one user or of many. Turns alone would let that keep
// every processor busy, and each thread that serves another user would then wait for the operating
// system. A watch sends present states, so it loses nothing by waiting.

thread_local! {
    /// Held by the watch whose page is next.
    static NEXT: FairSemaphore = FairSemaphore::new(1);
    /// When the pages so far are paid off.
    static PAID_AT: Cell<Instant> = Cell::new(Instant::now());
}

/// Waits until a watch of `account` may read a page. It pays for its previous one, which took
/// `last_page` of this thread.
pub(super) async fn pace(account: Account, last_page: Duration) {
    if !account.is_user() {
        return;
    }
    let next = NEXT.with(FairSemaphore::clone);
    let cost = last_page + FAN_OUT_PAGE_OVERHEAD;
    let mut turn = Box::pin(async move {
        let _permit = next
            .acquire(
                Some(account),
                1,
                u64::try_from(cost.as_micros()).unwrap_or(u64::MAX),
            )
            .await;
        let now = Instant::now();
        let paid_at = PAID_AT.get().max(now);
        let wait = (paid_at - now).saturating_sub(FAN_OUT_BURST);
        // The timer would round a wait of zero up to its next millisecond.
        if !wait.is_zero() {
            sleep(wait).await;
        }
        PAID_AT.set(paid_at + cost * FAN_OUT_TIME_DIVISOR);
    });
    if turn.as_mut().now_or_never().is_none() {
        // In a task, because a response whose client stalls is not polled, and would keep its
        // permit.
        JoinSet::from_iter([turn]).join_next().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    const KEY: Account = Account::of_key([1; 12]);

    /// Wakes a watch of each user, and counts those that read at once.
    fn unpaced(users: impl IntoIterator<Item = usize>, last_page: Duration) -> usize {
        let pages = users
            .into_iter()
            .map(|user| pace(KEY.user("app", &user.to_string()), last_page));
        pages.filter_map(FutureExt::now_or_never).count()
    }

    #[tokio::test(start_paused = true)]
    async fn watches_wait_by_what_they_cost_together_however_many_users_have_them() {
        let of_one_user = unpaced([0; 2000], Duration::ZERO);
        assert!((100..2000).contains(&of_one_user), "{of_one_user}");
        assert!(
            pace(KEY, FAN_OUT_BURST).now_or_never().is_some(),
            "a key's own watches never wait"
        );
        sleep(10 * FAN_OUT_BURST).await;
        assert_eq!(unpaced(0..2000, Duration::ZERO), of_one_user);
        sleep(10 * FAN_OUT_BURST).await;
        assert_eq!(unpaced(0..2000, FAN_OUT_BURST), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_passes_the_stalled_watches_of_many_others() {
        let page = |user: usize| Box::pin(pace(KEY.user("app", &user.to_string()), Duration::ZERO));
        let mut stalled: Vec<_> = (0..64 * 100).map(|watch| page(watch % 64)).collect();
        stalled.retain_mut(|page| page.now_or_never().is_none());
        assert!(timeout(FAN_OUT_BURST, page(64)).await.is_ok());
        assert!(timeout(FAN_OUT_BURST, page(0)).await.is_err());
    }
}
