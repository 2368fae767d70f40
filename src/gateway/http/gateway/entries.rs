//! Runs the entries of a Pipeline, each as the call that it would be alone.
//!
//! The entries share a signature and a connection. Each is routed, authorised, charged to the
//! rates, served and logged by the functions that do so for a request.
//!
//! Each entry is a task. If the response drove them instead, a client that stopped reading would
//! suspend its calls midway, and those would hold up layout changes and backups. A client that
//! hangs up ends the tasks, as it ends a lone call.

use super::{Gateway, Routed, Trail, bytes_when_parsed, slow_down};
use crate::budget::Share;
use crate::call::{Access, Call};
use crate::edge::{self, Purpose};
use crate::http::error::ApiError;
use crate::http::grant::{Grant, Requester};
use crate::http::k2v::pipeline::{PipelineEntry, alone_line, answer_line};
use crate::http::k2v::{self, Admitted, Outcome, unbuffered_ok};
use crate::http::limits::{PIPELINE_ENTRIES_MAX, PIPELINE_ENTRY_BYTES, PIPELINE_ENTRY_FRAME_BYTES};
use crate::http::sigv4::RequestHead;
use crate::http::throttle;
use crate::rate::{RateExceeded, Usage};
use actix_web::HttpResponse;
use actix_web::body::{MessageBody, to_bytes};
use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use tokio::task::JoinSet;
use troupe_base::account::processor::time_sliced;
use troupe_base::clock::monotonic_now;
use troupe_base::process::PauseGuard;
use troupe_base::request_context::{RequestContext, RequestOrigin};

const JSON_LINES: &str = "application/x-ndjson";

impl Gateway {
    /// Charges the rates for the bytes that belong to no entry: padding, or all of a refused body.
    pub(super) fn charge_excess(
        &self,
        body: &[u8],
        entries: &[PipelineEntry],
        grant: &Grant,
    ) -> Result<(), RateExceeded> {
        let bytes_of = |entry: &PipelineEntry| {
            PIPELINE_ENTRY_FRAME_BYTES + entry.url_bytes() + entry.body.len()
        };
        let excess = body
            .len()
            .saturating_sub(entries.iter().map(bytes_of).sum());
        self.rates
            .admit(&grant.allowance(), Usage::Body(excess as u64))
    }

    /// Starts all entries, and returns the stream of their lines once the first is done. It cannot
    /// fail, because clients rely on it that a refused pipeline has run no entry.
    pub(super) async fn serve_entries(
        self: &Rc<Self>,
        entries: Vec<PipelineEntry>,
        grant: &Grant,
    ) -> HttpResponse {
        let Some(shares) = self.reserve(&entries, grant) else {
            let lines: Vec<u8> = (0..entries.len()).flat_map(alone_line).collect();
            return unbuffered_ok(JSON_LINES).body(lines);
        };

        let mut tasks = JoinSet::new();
        for (index, entry) in entries.into_iter().enumerate() {
            let context = RequestContext::from(RequestOrigin::current());
            if let Some(traceparent) = &entry.traceparent {
                edge::adopt_traceparent(&context, traceparent);
            }

            // Together, the entries are a long call: they share the worker's time with other
            // accounts.
            let line = Rc::clone(self).serve_entry(index, entry, grant.requester().clone());
            tasks.spawn_local(context.scope(time_sliced(Box::pin(line))));
        }

        let lines = stream::poll_fn(move |context| {
            let _held_until_sent = &shares;
            tasks.poll_join_next(context)
        });
        let mut chunks = lines
            .map(|line| line.ok().flatten().unwrap_or_default())
            .ready_chunks(PIPELINE_ENTRIES_MAX)
            .map(|lines| Ok::<_, Infallible>(Bytes::from(lines.concat())))
            .peekable();

        // A head that left by itself would cost both sides a packet and a wake-up.
        Pin::new(&mut chunks).peek().await;
        unbuffered_ok(JSON_LINES).streaming(chunks)
    }

    /// Charges the account for what the entries hold. Alone, they would be bounded by its share of
    /// the connections. `None` if there is no room, which need not stop a lone call.
    fn reserve(&self, entries: &[PipelineEntry], grant: &Grant) -> Option<(Share, Option<Share>)> {
        if entries.iter().all(|entry| entry.call == Call::ReadItem) {
            grant.claim(Purpose::Read).ok()?;
        }

        let bytes = entries.iter().map(bytes_held).sum();
        let memory = self.service.requests.take(grant.payer(), bytes).ok()?;
        let slots = grant.weigh(Purpose::Call, entries.len() - 1).ok()?;
        Some((memory, slots))
    }

    /// The entry's line. `None` where a lone call's response would break off.
    async fn serve_entry(
        self: Rc<Self>,
        index: usize,
        entry: PipelineEntry,
        requester: Requester,
    ) -> Option<Vec<u8>> {
        let started = monotonic_now();
        let pause_guard = PauseGuard::begin();
        let _in_flight = self.log.metrics.begin();
        let head = RequestHead {
            method: entry.method,
            raw_path: &entry.raw_path,
            raw_query: &entry.raw_query,
            headers: &HeaderMap::new(),
        };
        let mut trail = Trail::default();

        let begun = self
            .begin_entry(&head, &entry.body, requester, &mut trail)
            .await;
        slow_down(&begun).await;
        let response = match self.finish(begun, &trail, pause_guard).await {
            Ok(response) => response,
            // An entry gets no share of the budget for responses.
            Err(ApiError::AnswersBusy) => return Some(alone_line(index)),
            Err(error) => self.refuse(&head, trail.requester.as_ref(), &error),
        };

        // Beyond its rate, a lone response trickles, which keeps its client waiting. A line can
        // only be late, and that is reserved for the outcome of a write.
        let (response, body) = self.throttle(&trail, response).into_parts();
        let body = body.try_into_bytes();
        let is_read = trail.grant.as_ref().map(Grant::access) == Some(Access::Read);
        if body.is_err() && is_read {
            return Some(alone_line(index));
        }

        let asked = trail.info(entry.method);
        self.log
            .answered(&asked, response.status().as_u16(), started.elapsed());
        let body = match body {
            Ok(body) => body,
            Err(throttled) => Box::pin(to_bytes(throttled)).await.ok()?,
        };
        Some(answer_line(index, &response, &body))
    }

    /// [`Gateway::begin`] for a call whose signature and body are verified. It takes its own
    /// control snapshot, so a revocation stops the entries that have not begun.
    async fn begin_entry(
        &self,
        head: &RequestHead<'_, HeaderMap>,
        body: &Bytes,
        requester: Requester,
        trail: &mut Trail,
    ) -> Result<Outcome, ApiError> {
        let routed = Routed::parse(head);
        trail.call = routed.as_ref().ok().map(|routed| routed.call);
        trail.body_bytes = body.len() as u64;
        let requester = trail.requester.insert(requester);

        self.service.control.until_awake().await;
        let control = self.serving_snapshot()?;
        let length = Some(trail.body_bytes);
        let (routed, grant) = self.authorise(routed, length, requester, &control)?;
        throttle::admit(&self.rates, &grant, routed.call, length)?;
        trail.grant = Some(grant.clone());

        let admitted = Admitted {
            is_entry: true,
            ..self.admitted(routed, grant, head, body, &control, trail)
        };
        let begun = k2v::serve(&self.service, &admitted).await;
        trail.revise(begun?)
    }
}

/// An upper bound of the memory for an entry and its line.
fn bytes_held(entry: &PipelineEntry) -> usize {
    PIPELINE_ENTRY_BYTES + entry.url_bytes() + bytes_when_parsed(entry.call, &entry.body)
}
