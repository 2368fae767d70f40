//! Runs the entries of a Pipeline request. Each entry is handled like a standalone request.
//!
//! The entries share a signature and a connection. Each entry is routed, authorised, charged to the
//! rate limits, served and logged by the same functions as a standalone request.
//!
//! Each entry runs in its own task. If the response stream drove the entries instead, a client that
//! stopped reading would suspend its calls midway, and the suspended calls would block layout
//! changes and backups. When the client disconnects, the tasks are cancelled, just as a standalone
//! request would be.

use super::routed::Routed;
use super::{BodyLength, BodySource, Gateway, ReceivedRequest, RequestState, slow_down};
use crate::budget::Share;
use crate::call::{Access, Call};
use crate::edge::{self, Purpose};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::k2v::pipeline::{PipelineEntry, alone_line, answer_line};
use crate::http::k2v::{CallResult, unbuffered_ok};
use crate::http::limits::{PIPELINE_ENTRIES_MAX, PIPELINE_ENTRY_FRAME_BYTES};
use crate::http::requester::Requester;
use crate::http::sigv4::RequestHead;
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
use troupe_base::clock::monotonic_now;
use troupe_base::process::PauseGuard;
use troupe_base::request_context::{RequestContext, RequestOrigin};
use troupe_base::tenant::cpu::time_sliced;

const JSON_LINES: &str = "application/x-ndjson";

/// The response to one pipeline entry, serialized as a line of JSON.
#[derive(Default)]
struct Line {
    bytes: Vec<u8>,
    /// The memory budget charged for the part of the response that exceeds the entry's reservation.
    overdraft: Option<Share>,
}

impl Line {
    fn alone(index: usize) -> Line {
        Line {
            bytes: alone_line(index),
            overdraft: None,
        }
    }
}

impl Gateway {
    /// Charges the caller's rate limits for the bytes of a pipeline's body that belong to no entry,
    /// such as padding. Fails if a rate limit is exceeded.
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

    /// Starts all entries, waits for the first to finish, and returns a response that streams one
    /// line per entry. If the resources for the entries cannot be reserved, no entry runs, and
    /// every line tells the client to send the entry as a separate request.
    ///
    /// This function cannot fail, because clients assume that no entry has run if a pipeline is
    /// rejected.
    pub(super) async fn serve_entries(
        self: &Rc<Self>,
        entries: Vec<PipelineEntry>,
        grant: &Grant,
    ) -> HttpResponse {
        let Some(mut shares) = self.reserve(&entries, grant) else {
            let bytes = entries.iter().map(|entry| entry.body.len() as u64).sum();
            let usage = Usage::Refused { requests: 1, bytes };
            self.rates.charge(&grant.allowance(), usage);

            let lines: Vec<u8> = (0..entries.len()).flat_map(alone_line).collect();
            return unbuffered_ok(JSON_LINES).body(lines);
        };

        let mut tasks = JoinSet::new();
        for (index, entry) in entries.into_iter().enumerate() {
            let context = RequestContext::from(RequestOrigin::current());
            if let Some(traceparent) = &entry.traceparent {
                edge::adopt_traceparent(&context, traceparent);
            }

            // Time-slice the entries like one long call, so that they share the worker with other
            // tenants.
            let line = Rc::clone(self).serve_entry(index, entry, grant.clone());
            tasks.spawn_local(context.scope(time_sliced(Box::pin(line))));
        }

        // The stream keeps all budget shares until the whole response has been sent.
        let mut chunks = stream::poll_fn(move |context| tasks.poll_join_next(context))
            .map(move |done| {
                let Line { bytes, overdraft } = done.ok().flatten().unwrap_or_default();
                shares.extend(overdraft);
                bytes
            })
            .ready_chunks(PIPELINE_ENTRIES_MAX)
            .map(|lines| Ok::<_, Infallible>(Bytes::from(lines.concat())))
            .peekable();

        // Wait for the first line: sending the headers separately would cost both sides a packet
        // and a wake-up.
        Pin::new(&mut chunks).peek().await;
        unbuffered_ok(JSON_LINES).streaming(chunks)
    }

    /// Reserves memory and request slots for a pipeline's entries from the tenant's budgets.
    /// Standalone requests would be limited by the tenant's share of the connections, but entries
    /// share one connection.
    ///
    /// Returns `None` if a budget is exhausted. The entries may then still succeed as standalone
    /// requests.
    fn reserve(&self, entries: &[PipelineEntry], grant: &Grant) -> Option<Vec<Share>> {
        if entries.iter().all(|entry| entry.call() == Call::ReadItem) {
            grant.claim(Purpose::Read).ok()?;
        }

        let bytes = entries.iter().map(PipelineEntry::bytes_to_reserve).sum();
        let memory = self
            .service
            .requests
            .take(grant.budget_owner(), bytes)
            .ok()?;
        let slots = grant.weigh(Purpose::Call, entries.len() - 1).ok()?;
        Some([memory].into_iter().chain(slots).collect())
    }

    /// Runs one pipeline entry and returns its response line. Returns `None` if sending the body
    /// fails, in which case a standalone request's response would be aborted.
    async fn serve_entry(
        self: Rc<Self>,
        index: usize,
        entry: PipelineEntry,
        pipeline: Grant,
    ) -> Option<Line> {
        let started = monotonic_now();
        let pause_guard = PauseGuard::begin();
        let _in_flight = self.log.metrics.begin();
        let mut request_state = RequestState::default();

        let requester = pipeline.requester().clone();
        let begun = self
            .begin_entry(&entry, requester, &mut request_state)
            .await;
        if request_state.grant.is_none() && matches!(begun, Err(ApiError::SlowDown(_))) {
            // Charge for the body, which was already received. A standalone request would have been
            // rejected before its body was read.
            let bytes = request_state.body_bytes;
            let usage = Usage::Refused { requests: 0, bytes };
            self.rates.charge(&pipeline.allowance(), usage);
        }
        slow_down(&begun).await;
        let response = match self.finish(begun, &request_state, pause_guard).await {
            Ok(response) => response,
            // An entry cannot use the response budget, so the client must send it as a separate
            // request.
            Err(ApiError::AnswersBusy) => return Some(Line::alone(index)),
            Err(error) => self.refuse_entry(&entry, pipeline.requester(), &error),
        };

        let overdraft = self.overdraft(&request_state, &response, entry.bytes_to_reserve());

        // Over the rate limit, a standalone response is sent in slow chunks, which keeps the client
        // from timing out. A line can only be delayed as a whole. That is done only for the result
        // of a write, and a throttled read must be sent again as a separate request.
        let (response, body) = self.throttle(&request_state, response).into_parts();
        // Charge the rewritten bytes now. The line may be delayed for long, and meanwhile further
        // entries must not be admitted without that charge.
        drop(request_state.rewrites.take());
        let body = body.try_into_bytes();
        let is_read = request_state.grant.as_ref().map(Grant::access) == Some(Access::Read);
        if body.is_err() && is_read {
            return Some(Line::alone(index));
        }

        let asked = request_state.info(entry.method());
        self.log
            .answered(&asked, response.status().as_u16(), started.elapsed());
        let body = match body {
            Ok(body) => body,
            Err(throttled) => Box::pin(to_bytes(throttled)).await.ok()?,
        };
        Some(Line {
            bytes: answer_line(index, &response, &body),
            overdraft,
        })
    }

    /// Authorises and starts a pipeline entry, like [`Gateway::begin`] but for a call whose
    /// signature and body are already verified. Each entry takes a new control-plane snapshot, so
    /// revoking access stops the entries that have not started yet.
    async fn begin_entry(
        &self,
        entry: &PipelineEntry,
        requester: Requester,
        request_state: &mut RequestState,
    ) -> Result<CallResult, ApiError> {
        let headers = HeaderMap::new();
        let routed = Routed::of_entry(entry, &headers);
        request_state.call = routed.as_ref().ok().map(|routed| routed.call);
        request_state.body_bytes = entry.body.len() as u64;
        let requester = request_state.requester.insert(requester);

        let control = self.awake_snapshot().await?;
        let length = BodyLength::Read(request_state.body_bytes);
        let rewrites = &mut request_state.rewrites;
        let (routed, grant) = self.admit(routed, length, requester, &control, rewrites)?;

        let received = ReceivedRequest {
            body: entry.body.clone(),
            share: None,
            grant,
            source: BodySource::Entry,
        };
        self.serve_call(routed, received, &control, request_state)
            .await
    }

    /// Logs a failed entry and returns its response, as for the equivalent standalone request.
    fn refuse_entry(
        &self,
        entry: &PipelineEntry,
        requester: &Requester,
        error: &ApiError,
    ) -> HttpResponse {
        let head = RequestHead {
            method: entry.method(),
            raw_path: &entry.raw_path(),
            raw_query: &entry.raw_query(),
            headers: &HeaderMap::new(),
        };
        self.refuse(&head, Some(requester), error)
    }
}
