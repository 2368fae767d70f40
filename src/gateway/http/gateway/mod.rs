//! The life cycle of one K2V request, from its headers to its response.
//!
//! ```text
//! head ─▶ signature ─▶ permission ─▶ body, up to a cap ─▶ digest ─▶ parse ─▶ call
//!    └──▶ claim ─▶ body, up to a cap, from a smaller budget ─▶ signature ─▶ permission ─▶ parse ─▶ call
//! ```
//!
//! The second path is for requests whose signature covers the body's hash without stating the hash
//! in a header, so that the body must be read first. On both paths, the body is not parsed and the
//! request has no effect until the signature and the digest are verified (invariant 11 in
//! `tests/invariants.md`).
//!
//! After a body is read, the access key and the permission are checked again in a new control-plane
//! snapshot. A snapshot that was held while waiting for a client would miss revocations and block
//! layout changes. A request without a body is authorised in a single snapshot.
//!
//! The `entries` of a `Pipeline` follow the first path, starting after the signature check.

mod entries;
mod routed;
#[cfg(test)]
pub(super) mod tests;

use self::routed::Routed;
use super::body::{Body, UnreadBody, announced_length, process};
use super::error::ApiError;
use super::grant::Grant;
use super::k2v::rules::check_serving;
use super::k2v::{self, Admitted, CallResult, Service, bytes_to_reserve, parse_pipeline};
use super::limits::{
    ECHO_BYTES_MAX, PIPELINE_BODY_BYTES_MAX, THROTTLE_BACKOFF_MIN, UNUSED_BODY_BYTES_MAX,
    WATCH_BODY_BYTES_MAX,
};
use super::request_log::{RequestInfo, RequestLog};
use super::requester::{Requester, live_key};
use super::response_budget::{hold, sized_bytes, uncounted_bytes};
use super::rewrites::RewriteMeter;
use super::route::Target;
use super::sigv4::{
    self, Authenticated, Authentication, BodyHash, PayloadCheck, RequestHead, SigV4Error, Unproven,
    VerifierConfig, authenticate, claimed_date_s, diagnose,
};
use super::throttle::{self, MeteredBody, UnpaidPipeline};
use super::unsent;
use super::{cors, item_limits, words};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::budget::{BudgetExhausted, BudgetOwner, Share};
use crate::call::{BodyKind, Call};
use crate::edge::{self, Purpose};
use crate::metrics::CallKind;
use crate::rate::RateLimiter;
use actix_http::{ConnectionType, Request, Response};
use actix_web::body::BoxBody;
use actix_web::body::{BodySize, MessageBody};
use actix_web::dev::{Payload, ServiceRequest};
use actix_web::http::Method;
use actix_web::http::header::{
    DATE, HeaderMap, HeaderName, HeaderValue, HttpDate, ORIGIN, TryIntoHeaderValue,
};
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use bytes::Bytes;
use std::cell::OnceCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use troupe_base::clock::{monotonic_now, wall_now};
use troupe_base::ids::Partition;
use troupe_base::job::Stop;
use troupe_base::limits::CLOCK_SKEW_MS;
use troupe_base::process::{PauseGuard, cluster_now, cluster_time};
use troupe_base::request_context::set_current_tenant;
use troupe_base::tenant::cpu::time_sliced;
use troupe_control::{AccessKey, ControlSnapshot, KeyId};

/// A request header whose value is copied into the response, so that a client can verify that a
/// response belongs to its request.
const ECHO_HEADER: HeaderName = HeaderName::from_static("x-troupe-echo");

/// The body of the empty `ReadBatch` with which clients probe a node's health. No other valid
/// `ReadBatch` body has this length, so a probe is recognised by its length alone.
const PROBE_BODY: &str = "[]";

/// The state and configuration that an HTTP worker needs to serve K2V requests.
#[derive(Clone)]
pub(crate) struct Gateway {
    /// The dependencies of the K2V call handlers.
    pub(crate) service: Service,
    /// Signals that the node is draining before shutdown. From then on, responses carry
    /// `Connection: close`.
    pub(crate) leaving: Stop,
    /// Returns whether this node's disk has completed no write for seconds.
    pub(crate) is_disk_stuck: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The rate limiter for access keys and users.
    pub(crate) rates: Arc<RateLimiter>,
    /// Records requests in the log and the metrics.
    pub(super) log: RequestLog,
    /// The settings for signature verification: the region and the maximum clock skew.
    pub(crate) verifier: VerifierConfig,
    pub(crate) body_bytes_max: usize,
    /// The prebuilt JSON response that lists the node's limits for one item.
    pub(crate) item_limits: Bytes,
}

impl sigv4::SignerKey for AccessKey {
    fn secret(&self) -> &str {
        self.secret.reveal()
    }
}

/// The state of one request, filled in as the request is routed, authenticated and served.
#[derive(Default)]
struct RequestState {
    call: Option<Call>,
    grant: Option<Grant>,
    /// The identity that signed the request. Set once the signature is verified.
    requester: Option<Requester>,
    is_poll: bool,
    body_bytes: u64,
    first_partition: OnceCell<Partition>,
    /// The memory reservation for the request's body, which is kept until the response is sent.
    share: Option<Share>,
    /// Counts the stored bytes that the request writes again. Set only for a write whose caller has
    /// a byte rate limit.
    rewrites: Option<Rc<RewriteMeter>>,
}

impl RequestState {
    /// Updates the request's state if the handler returned `CallResult::Revised` after parsing the
    /// body. Stores the revised grant and, if the request turned out to wait for changes, charges
    /// it as a poll and releases its body's memory.
    fn revise(&mut self, result: CallResult) -> Result<CallResult, ApiError> {
        if let CallResult::Revised { grant, is_poll, .. } = &result {
            self.grant = Some(grant.clone());
            if *is_poll {
                grant.claim(Purpose::Poll)?;
                self.is_poll = true;
                self.share = None;
            }
        }
        Ok(result)
    }

    /// Returns the details of the request for the log and the metrics.
    fn info(&self, method: &str) -> RequestInfo<'_> {
        let call = match self.call {
            Some(call) => CallKind::Call(call),
            None if method == "OPTIONS" => CallKind::Options,
            None => CallKind::Unknown,
        };
        RequestInfo {
            call,
            is_poll: self.is_poll,
            requester: self.requester.as_ref(),
            bucket: self.grant.as_ref().map(Grant::bucket),
            partition: self.first_partition.get(),
        }
    }
}

/// A request whose signature has been verified.
struct VerifiedRequest {
    signed: Authenticated<KeyId>,
    /// The body, if it had to be read in order to verify the signature.
    early_body: Option<Body>,
}

impl VerifiedRequest {
    fn body_length(&self, unread: &UnreadBody<'_>) -> BodyLength {
        match &self.early_body {
            Some(body) => BodyLength::Read(body.bytes.len() as u64),
            None => BodyLength::Announced(unread.announced()),
        }
    }
}

/// An authorised request whose body has been read and verified.
struct ReceivedRequest {
    body: Bytes,
    /// The memory reserved for `body`, or `None` if the request has no body.
    share: Option<Share>,
    grant: Grant,
    source: BodySource,
}

/// How the body of a call has arrived, which determines who can have chosen it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BodySource {
    /// In a request whose signature covers the body.
    Signed,
    /// In a request whose signature is in a header, and does not cover the body.
    Unsigned,
    /// At a presigned URL whose signature does not cover the body.
    OpenUrl,
    /// As an entry in the signed body of a pipeline.
    Entry,
}

impl ReceivedRequest {
    /// Reserves memory for the parsed body and for the response, before the call parses the body.
    fn reserve_for_parsing(&mut self, routed: &Routed<'_>) -> Result<(), ApiError> {
        let partition_key = routed.target.partition_key.as_deref().unwrap_or_default();
        let bytes = self.body.len() + bytes_to_reserve(routed.call, partition_key, &self.body);
        match &mut self.share {
            Some(share) if bytes > UNCOUNTED_BYTES_MAX => share
                .grow_to(bytes)
                .map_err(|BudgetExhausted| ApiError::BodiesBusy),
            _ => Ok(()),
        }
    }
}

impl Gateway {
    /// Serves one request, and records it in the log and the metrics. Errors are converted to HTTP
    /// responses.
    pub(crate) async fn serve(self: &Rc<Self>, request: &mut ServiceRequest) -> HttpResponse {
        let started = monotonic_now();
        let pause_guard = PauseGuard::begin();
        let _in_flight = self.log.metrics.begin();
        let mut request_state = RequestState::default();

        let begun = {
            let payload = std::mem::replace(request.parts_mut().1, Payload::None);
            let mut body = UnreadBody::new(payload, request.headers(), &self.service.requests);
            let begun = self
                .begin(request.request(), &mut body, &mut request_state)
                .await;
            slow_down(&begun).await;
            body.drain().await;
            begun
        };

        // Copy these headers now, because all headers are dropped before the call waits.
        let origin = request.headers().get(ORIGIN).cloned();
        let echo = echo_of(request.headers());
        if let Ok(CallResult::Later(_) | CallResult::Revised { .. }) = begun {
            // The headers refer to the connection's read buffer, so dropping them lets the buffer
            // be reused.
            request.headers_mut().clear();
            if request_state.is_poll {
                // Also free the map itself: thousands of polls may be waiting, and the map would be
                // the largest part of each poll's memory.
                *request.headers_mut() = HeaderMap::new();
            }
        }

        let result = self.finish(begun, &request_state, pause_guard).await;
        let requester = request_state.requester.as_ref();
        let mut response = result.unwrap_or_else(|error| {
            self.refuse(&RequestHead::of(request.request()), requester, &error)
        });

        if let Some(origin) = origin.as_ref().and_then(|origin| origin.to_str().ok())
            && request.method() != Method::OPTIONS
        {
            self.decorate(request.request(), requester, origin, &mut response);
        }
        correct_date(&mut response);
        if let Some(echo) = echo {
            response.headers_mut().insert(ECHO_HEADER, echo);
        }

        let reserved = request_state.share.as_ref().map_or(0, Share::amount);
        let overdraft = self.overdraft(&request_state, &response, reserved);
        if request.method() == Method::HEAD && response.body().size() != BodySize::Stream {
            self.charge_omitted_body(&request_state, &response);
        } else {
            response = self.throttle(&request_state, response);
        }
        for share in request_state.share.take().into_iter().chain(overdraft) {
            response = hold(response, share);
        }

        let asked = request_state.info(request.method().as_str());
        self.log
            .answered(&asked, response.status().as_u16(), started.elapsed());

        if self.leaving.has_begun() {
            response
                .head_mut()
                .set_connection_type(ConnectionType::Close);
        }
        response
    }

    /// Authenticates and authorises a request, reads its body, and starts the call.
    ///
    /// Each step that may wait for the client or for another node takes the control snapshot by
    /// value and returns a current snapshot. See `Gateway::release_during`.
    async fn begin(
        self: &Rc<Self>,
        request: &HttpRequest,
        body: &mut UnreadBody<'_>,
        request_state: &mut RequestState,
    ) -> Result<CallResult, ApiError> {
        if let Some(answer) = self.serve_unsigned(request) {
            return answer.map(CallResult::Now);
        }

        let control = self.awake_snapshot().await?;
        let head = RequestHead::of(request);
        // A routing error is reported only after authentication, so that an unauthenticated client
        // does not learn what is wrong with its request.
        let routed = Routed::of_request(&head);
        request_state.call = routed.as_ref().ok().map(|routed| routed.call);
        self.check_probe(request_state.call, body.announced())?;

        let (verified, control) = self
            .verify_signature(control, &head, body, request_state.call)
            .await?;
        let requester = identify(&verified.signed, &control)?.of_request(edge::handle(request));
        let requester = request_state.requester.insert(requester);
        let control = self.fetch_revocations(control, requester).await?;

        let length = verified.body_length(body);
        let rewrites = &mut request_state.rewrites;
        let (routed, grant) = self.admit(routed, length, requester, &control, rewrites)?;
        let mut unpaid = (routed.call == Call::Pipeline)
            .then(|| Box::new(UnpaidPipeline::new(&self.rates, &grant, length.bytes())));
        grant.claim(routed.purpose())?;

        let (mut received, control) = self
            .receive_body(control, verified, body, &routed, grant, &mut unpaid)
            .await?;
        received.reserve_for_parsing(&routed)?;

        match unpaid {
            Some(unpaid) => {
                // Each entry takes its own snapshot.
                let entries = self.serve_pipeline(routed, received, *unpaid, request_state);
                Self::release_during(control, Box::pin(entries)).await
            }
            None => {
                self.serve_call(routed, received, &control, request_state)
                    .await
            }
        }
    }

    /// Authorises a call and charges it to the caller's rate limits. Sets `rewrites` if a byte rate
    /// limit applies to the call's writes.
    fn admit<'a>(
        &self,
        routed: Result<Routed<'a>, ApiError>,
        length: BodyLength,
        requester: &Requester,
        control: &ControlSnapshot,
        rewrites: &mut Option<Rc<RewriteMeter>>,
    ) -> Result<(Routed<'a>, Grant), ApiError> {
        let (routed, grant) = self.authorise(routed, length, requester, control)?;
        *rewrites = RewriteMeter::of(&self.rates, &grant, routed.call, length.bytes());
        throttle::admit(&self.rates, &grant, routed.call, length.bytes())?;
        Ok((routed, grant))
    }

    /// Verifies the signature of a request. Also reads the body if the signature covers the body's
    /// hash without stating the hash in a header.
    async fn verify_signature(
        &self,
        control: Arc<ControlSnapshot>,
        head: &RequestHead<'_, HeaderMap>,
        body: &mut UnreadBody<'_>,
        call: Option<Call>,
    ) -> Result<(VerifiedRequest, Arc<ControlSnapshot>), ApiError> {
        let ((signed, early_body), control) = match self.authenticate(head, &control)? {
            Authentication::Proven(signed) => ((signed, None), control),
            Authentication::Unproven(unproven) => {
                // Boxed, so that the future of other requests stays small.
                let proof = Box::pin(self.prove(unproven, head, body, call));
                let ((signed, body), control) = self.without_snapshot(control, proof).await?;
                ((signed, Some(body)), control)
            }
        };
        Ok((VerifiedRequest { signed, early_body }, control))
    }

    /// Loads the revocations that may apply to `requester`, if it uses temporary credentials.
    /// Returns a current control snapshot.
    async fn fetch_revocations(
        &self,
        control: Arc<ControlSnapshot>,
        requester: &mut Requester,
    ) -> Result<Arc<ControlSnapshot>, ApiError> {
        if requester.policy.is_none() {
            return Ok(control);
        }
        let format = control.format.active;
        let fetch = pin!(requester.fetch_revocations(&self.service.replicas, format));
        Self::release_during(control, fetch).await;
        self.serving_snapshot()
    }

    /// Reads the body of an authorised request unless it has been read already, and verifies the
    /// body's hash. After waiting for the client, checks the permission again, because the
    /// permission may have been revoked while the body arrived.
    async fn receive_body(
        &self,
        control: Arc<ControlSnapshot>,
        verified: VerifiedRequest,
        body: &mut UnreadBody<'_>,
        routed: &Routed<'_>,
        grant: Grant,
        unpaid: &mut Option<Box<UnpaidPipeline<'_>>>,
    ) -> Result<(ReceivedRequest, Arc<ControlSnapshot>), ApiError> {
        let VerifiedRequest { signed, early_body } = verified;
        let payload = signed.payload;
        let source = if payload != PayloadCheck::Unsigned || early_body.is_some() {
            BodySource::Signed
        } else if signed.url_expires_s.is_some() {
            BodySource::OpenUrl
        } else {
            BodySource::Unsigned
        };
        let received = |body, share, grant| ReceivedRequest {
            body,
            share,
            grant,
            source,
        };

        if let Some(Body { bytes, mut share }) = early_body {
            share
                .transfer_to(grant.requester().budget_owner())
                .map_err(|BudgetExhausted| ApiError::BodiesBusy)?;
            return Ok((received(bytes, Some(share), grant), control));
        }
        if body.is_absent() {
            payload.check(b"")?;
            return Ok((received(Bytes::new(), None, grant), control));
        }

        let read = pin!(async {
            let body = self.read_metered(body, routed.call, &grant).await?;
            if let Some(unpaid) = unpaid {
                unpaid.body_bytes = body.bytes.len() as u64;
            }
            if let PayloadCheck::Sha256(_) = payload {
                process(&body.bytes, move |body| Ok(payload.check(body)?)).await?;
            }
            Ok(body)
        });
        let (Body { bytes, share }, control) = self.without_snapshot(control, read).await?;
        let grant = routed.grant(&control, grant.requester())?;
        Ok((received(bytes, Some(share), grant), control))
    }

    /// Parses the body of a Pipeline, and serves its entries.
    async fn serve_pipeline(
        self: &Rc<Self>,
        routed: Routed<'_>,
        received: ReceivedRequest,
        unpaid: UnpaidPipeline<'_>,
        request_state: &mut RequestState,
    ) -> Result<CallResult, ApiError> {
        if received.source != BodySource::Signed {
            return Err(ApiError::UnsignedPipeline);
        }
        let entries = parse_pipeline(&received.body, &routed.target.bucket)?;
        self.charge_excess(&received.body, &entries, &received.grant)?;
        unpaid.leave_to_entries();
        request_state.share = received.share;
        let response = self.serve_entries(entries, &received.grant).await;
        Ok(CallResult::Now(response))
    }

    /// Starts any call other than a Pipeline.
    async fn serve_call(
        &self,
        routed: Routed<'_>,
        received: ReceivedRequest,
        control: &ControlSnapshot,
        request_state: &mut RequestState,
    ) -> Result<CallResult, ApiError> {
        let call = routed.call;
        words::check_body(call, routed.method, &received.body)?;
        request_state.is_poll = call.is_poll();
        request_state.grant = Some(received.grant.clone());
        request_state.body_bytes = received.body.len() as u64;

        let admitted = Admitted {
            call,
            grant: received.grant,
            method: routed.method,
            target: routed.target,
            query: routed.query,
            headers: routed.headers,
            body: &received.body,
            is_body_open: received.source == BodySource::OpenUrl,
            is_entry: received.source == BodySource::Entry,
            control,
            top: &self.log.top,
            rates: &self.rates,
            rewrites: request_state.rewrites.as_ref(),
            region: &self.verifier.region,
            first_partition: &request_state.first_partition,
        };
        let begun = k2v::serve(&self.service, &admitted).await;
        // A poll releases the memory reserved for its body, because it keeps only a short range and
        // a marker. A watch makes a separate reservation for what it keeps.
        request_state.share = received.share.filter(|_| !call.is_poll());
        request_state.revise(begun?)
    }

    /// Runs `wait` without holding a control snapshot, and then returns its output together with a
    /// current snapshot. A snapshot that was held during a long wait would miss revocations.
    async fn without_snapshot<T>(
        &self,
        control: Arc<ControlSnapshot>,
        wait: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<(T, Arc<ControlSnapshot>), ApiError> {
        let output = Self::release_during(control, wait).await?;
        Ok((output, self.awake_snapshot().await?))
    }

    /// Releases `control` and returns `wait`. A request must not hold a control snapshot while it
    /// waits for a client or another node, because a layout change waits for old snapshots.
    fn release_during<F: Future>(control: Arc<ControlSnapshot>, wait: F) -> F {
        drop(control);
        wait
    }

    /// Returns the newest control snapshot. If the machine has just resumed from a pause, first
    /// waits briefly for the control plane to catch up with its peers.
    async fn awake_snapshot(&self) -> Result<Arc<ControlSnapshot>, ApiError> {
        self.service.control.until_awake().await;
        self.serving_snapshot()
    }

    /// Waits for the response of a call that has started. Before returning it, runs the final
    /// permission checks, and checks that the machine was not paused during a call other than a
    /// poll.
    async fn finish(
        &self,
        begun: Result<CallResult, ApiError>,
        request_state: &RequestState,
        pause_guard: PauseGuard,
    ) -> Result<HttpResponse, ApiError> {
        let later = match begun? {
            CallResult::Now(response) => return Ok(response),
            CallResult::Later(later) | CallResult::Revised { answer: later, .. } => later,
        };

        // Calls other than single-item operations share the worker's time fairly with other
        // tenants.
        let is_short = matches!(
            request_state.call,
            Some(Call::ReadItem | Call::InsertItem | Call::DeleteItem)
        );
        let answer = if is_short {
            later.await
        } else {
            time_sliced(later).await
        };
        self.service.control.until_awake().await;

        match (pause_guard.check(&answer), &request_state.grant) {
            (Err(paused), _) if !request_state.is_poll => Err(paused.into()),
            (_, Some(grant)) => grant.release(&self.service.control, answer),
            (_, None) => answer,
        }
    }

    /// Charges the memory budget for the part of `response` that exceeds the `reserved` bytes, even
    /// if the budget is full. Returns `None` if there is no excess.
    ///
    /// The reservation is made from the request alone, so it cannot account for stored data such as
    /// causality tokens, which grow with the number of an item's writers.
    fn overdraft(
        &self,
        request_state: &RequestState,
        response: &HttpResponse,
        reserved: usize,
    ) -> Option<Share> {
        let excess = uncounted_bytes(response).saturating_sub(reserved);
        (excess > 0).then(|| {
            let budget_owner = request_state.requester.as_ref();
            let budget_owner =
                budget_owner.map_or(BudgetOwner::UNAUTHENTICATED_CLIENT, Requester::budget_owner);
            self.service.requests.overdraw(budget_owner, excess)
        })
    }

    /// Charges a response to the caller's rate limits. The response of a call that reached its
    /// handler may also be slowed down to the permitted rate.
    fn throttle(&self, request_state: &RequestState, response: HttpResponse) -> HttpResponse {
        let control = &self.service.control;
        let (Some(grant), Some(call)) = (&request_state.grant, request_state.call) else {
            if let Some(requester) = &request_state.requester {
                throttle::send_refusal(&self.rates, requester, control, &response);
            }
            return response;
        };

        let rewritten = request_state
            .rewrites
            .as_deref()
            .map_or(0, RewriteMeter::bytes);
        let written = request_state.body_bytes.saturating_add(rewritten);
        throttle::send(&self.rates, grant, call, control, written, response)
    }

    /// Charges the body of a successful HEAD request, which the node has fetched but does not send.
    fn charge_omitted_body(&self, request_state: &RequestState, response: &HttpResponse) {
        if let (Some(grant), Some(call)) = (&request_state.grant, request_state.call)
            && response.status().is_success()
        {
            unsent::charge(
                &self.rates,
                &grant.allowance_for(call),
                sized_bytes(response),
            );
        }
    }

    /// Serves the requests that need no signature: CORS preflights and the endpoint for item
    /// limits. Returns `None` for any other request.
    fn serve_unsigned(&self, request: &HttpRequest) -> Option<Result<HttpResponse, ApiError>> {
        if request.method() == Method::OPTIONS {
            return Some(self.preflight(request));
        }
        let limits = || {
            Ok(HttpResponse::Ok()
                .content_type("application/json")
                .body(self.item_limits.clone()))
        };
        (request.path() == item_limits::PATH && request.method() == Method::GET).then(limits)
    }

    /// Rejects a client's health probe while this node's disk is stalled, so that the client fails
    /// over to another node. The probe is a `ReadBatch` without queries, which Garage also
    /// supports.
    ///
    /// This check runs before the signature, permission and rate checks, because clients treat any
    /// other error as proof that the node works.
    fn check_probe(&self, call: Option<Call>, body_bytes: Option<u64>) -> Result<(), ApiError> {
        let is_probe = call == Some(Call::ReadBatch) && body_bytes == Some(PROBE_BODY.len() as u64);
        if is_probe && (self.is_disk_stuck)() {
            return Err(ApiError::DiskStalled);
        }
        Ok(())
    }

    /// Returns the newest control snapshot. Fails if this node is isolated from the control plane.
    fn serving_snapshot(&self) -> Result<Arc<ControlSnapshot>, ApiError> {
        check_serving(&self.service.control).map(|()| self.service.control.snapshot())
    }

    /// Reads the body and then verifies the signature, for a request whose signature covers the
    /// body's hash without stating the hash in a header. The body's memory is charged to the budget
    /// for unauthenticated clients.
    async fn prove(
        &self,
        unproven: Unproven<'_, KeyId>,
        head: &RequestHead<'_, HeaderMap>,
        body: &mut UnreadBody<'_>,
        call: Option<Call>,
    ) -> Result<(Authenticated<KeyId>, Body), ApiError> {
        let (bytes_max, too_large) = self.body_cap(call);
        let body = body
            .read(bytes_max, BudgetOwner::UNAUTHENTICATED_CLIENT, too_large)
            .await?;
        let hash = process(&body.bytes, |body| Ok(BodyHash::of(body))).await?;
        let explain = |error| self.explain(error, head, hash, &self.service.control.snapshot());
        Ok((unproven.prove(hash).map_err(explain)?, body))
    }

    /// Checks the route, the permission and the body length of an authenticated request. A rejected
    /// request still counts towards the caller's rate limits, including its body if that was
    /// already read.
    fn authorise<'a>(
        &self,
        routed: Result<Routed<'a>, ApiError>,
        length: BodyLength,
        requester: &Requester,
        control: &ControlSnapshot,
    ) -> Result<(Routed<'a>, Grant), ApiError> {
        let authorised = routed.and_then(|routed| {
            let grant = routed.grant(control, requester)?;
            check_length(length.bytes(), self.granted_body_cap(routed.call, &grant))?;
            Ok((routed, grant))
        });
        let read_bytes = match length {
            BodyLength::Announced(_) => 0,
            BodyLength::Read(bytes) => bytes,
        };
        authorised
            .map_err(|error| throttle::refused(&self.rates, requester, control, read_bytes, error))
    }

    /// Decides whether a client that sent `Expect: 100-continue` may send its body. Returns the
    /// error response if not.
    pub(crate) fn judge(&self, request: &Request) -> Result<(), Response<BoxBody>> {
        let mut requester = None;
        self.check_head(request, &mut requester).map_err(|error| {
            self.refuse(&head_of(request), requester.as_ref(), &error)
                .into()
        })
    }

    fn refuse(
        &self,
        head: &RequestHead<'_, HeaderMap>,
        requester: Option<&Requester>,
        error: &ApiError,
    ) -> HttpResponse {
        self.log
            .refused(&self.service.control, head, requester, error);
        error.response(&self.verifier.region, head.raw_path)
    }

    /// Runs the checks that need no body, for `Expect: 100-continue`. They run again when the
    /// request is served. Sets `signer` once the signature is verified.
    fn check_head(
        &self,
        request: &Request,
        signer: &mut Option<Requester>,
    ) -> Result<(), ApiError> {
        if request.method() == Method::OPTIONS {
            return Ok(());
        }

        let control = self.serving_snapshot()?;
        let head = head_of(request);
        let routed = Routed::of_request(&head);
        let length = announced_length(request.headers());

        match self.authenticate(&head, &control)? {
            Authentication::Proven(signed) => {
                let requester = signer.insert(identify(&signed, &control)?);
                let announced = BodyLength::Announced(length);
                let (routed, grant) = self.authorise(routed, announced, requester, &control)?;
                Ok(self.rates.check(
                    &grant.allowance_for(routed.call),
                    throttle::usage(&grant, routed.call, length),
                )?)
            }
            Authentication::Unproven(_) => {
                check_length(length, self.body_cap(routed.ok().map(|routed| routed.call)))
            }
        }
    }

    fn authenticate(
        &self,
        head: &RequestHead<'_, HeaderMap>,
        control: &ControlSnapshot,
    ) -> Result<Authentication<'_, KeyId>, ApiError> {
        let time = cluster_time();
        let now = time.estimate;
        let mut now_s = (now.0 / 1000).cast_signed();
        if time.latest.is_err() {
            // The cluster time has no known upper bound, so accept any request date after the
            // estimate. Also accept a date near this machine's clock, because a client on this
            // machine shares that clock.
            let window_s = self.verifier.clock_skew_max.as_secs();
            let is_own =
                |date_s: i64| date_s.abs_diff((wall_now().0 / 1000).cast_signed()) <= window_s;
            now_s = claimed_date_s(head)
                .filter(|date_s| *date_s > now_s || is_own(*date_s))
                .unwrap_or(now_s);
        }

        let find_key = |id: &str| live_key(control, id.parse().ok()?, now);
        match authenticate(head, now_s, &self.verifier, find_key) {
            Ok(Authentication::Proven(Authenticated {
                key,
                session_token,
                url_expires_s,
                payload,
            })) => Ok(Authentication::Proven(Authenticated {
                key: key.id,
                session_token,
                url_expires_s,
                payload,
            })),
            Ok(Authentication::Unproven(unproven)) => {
                Ok(Authentication::Unproven(unproven.map(|key| key.id)))
            }
            Err(error) => Err(self.explain(error, head, BodyHash::of(b""), control)),
        }
    }

    /// Converts a signature error into an API error, and adds the likely cause if the signature
    /// does not match. `body` is the hash of the request's body, or of an empty body if the body
    /// was not read.
    fn explain(
        &self,
        error: SigV4Error,
        head: &RequestHead<'_, HeaderMap>,
        body: BodyHash,
        control: &ControlSnapshot,
    ) -> ApiError {
        if error != SigV4Error::AccessDenied {
            return error.into();
        }
        let find_key = |id: &str| live_key(control, id.parse().ok()?, cluster_now());
        diagnose(head, body, &self.verifier, find_key)
            .map_or_else(ApiError::Signature, ApiError::Mismatch)
    }

    async fn read_metered(
        &self,
        body: &mut UnreadBody<'_>,
        call: Call,
        grant: &Grant,
    ) -> Result<Body, ApiError> {
        let (bytes_max, too_large) = self.granted_body_cap(call, grant);
        let mut metered = MeteredBody {
            body,
            rates: &self.rates,
            allowance: grant.allowance_for(call),
        };
        let body = metered
            .body
            .read(bytes_max, grant.budget_owner(), too_large)
            .await?;

        if call == Call::Pipeline {
            // A complete pipeline body is charged through its entries, so do not charge it here.
            metered.body.take_unannounced();
        }
        metered.charge()?;
        Ok(body)
    }

    /// Returns the body size limit for `call`, and the error for exceeding it. This is the limit of
    /// [`Self::body_cap`], or less if the caller's byte rate limit allows less in one request.
    fn granted_body_cap(&self, call: Call, grant: &Grant) -> (usize, ApiError) {
        let bytes_max = grant.allowance().body_bytes_max();
        let of_rate = (bytes_max, ApiError::BodyBeyondRate { bytes_max });
        std::cmp::min_by_key(self.body_cap(Some(call)), of_rate, |(bytes, _)| *bytes)
    }

    /// Returns the body size limit for `call`, and the error for exceeding it. `call` is `None` for
    /// a request that matches no route, whose body is read only to verify the signature before the
    /// routing error is returned.
    fn body_cap(&self, call: Option<Call>) -> (usize, ApiError) {
        let bytes_max = match call.map_or(BodyKind::Unused, |call| call.properties().body) {
            BodyKind::Value => {
                let bytes_max = self.service.value_bytes_max;
                return (bytes_max, ApiError::ValueTooLarge { bytes_max });
            }
            BodyKind::Items
            | BodyKind::Ranges
            | BodyKind::RangeAndMarker
            | BodyKind::Operations => self.body_bytes_max,
            BodyKind::Entries => PIPELINE_BODY_BYTES_MAX.min(self.body_bytes_max),
            BodyKind::Partitions => WATCH_BODY_BYTES_MAX.min(self.body_bytes_max),
            BodyKind::Options | BodyKind::Unused => UNUSED_BODY_BYTES_MAX.min(self.body_bytes_max),
        };
        (bytes_max, ApiError::BodyTooLarge { bytes_max })
    }

    fn preflight(&self, request: &HttpRequest) -> Result<HttpResponse, ApiError> {
        let control = self.service.control.snapshot();
        let target = Target::parse(request.uri().path())?;
        cors::preflight(control.cors_rules(&target.bucket), request.headers())
    }

    /// Adds the CORS headers to a response. The bucket name is resolved with the signer's access
    /// key if there is one, because a local alias can refer to a different bucket for each key.
    fn decorate(
        &self,
        request: &HttpRequest,
        signer: Option<&Requester>,
        origin: &str,
        response: &mut HttpResponse,
    ) {
        // `HEAD /` is readable from any origin. Its response has no body, and lets a web page
        // distinguish a missing CORS rule from a proxy's error page.
        if request.method() == Method::HEAD && request.uri().path() == "/" {
            cors::open_to_all(response.headers_mut());
            return;
        }

        let control = self.service.control.snapshot();
        let Ok(target) = Target::parse(request.uri().path()) else {
            return;
        };
        let key = signer.and_then(|signer| control.key_by_id(signer.key));
        let rules = match key.and_then(|key| control.resolve_bucket(&target.bucket, key)) {
            Some(bucket) => bucket.cors_rules.as_slice(),
            None => control.cors_rules(&target.bucket),
        };
        cors::decorate(
            rules,
            origin,
            request.method().as_str(),
            response.headers_mut(),
        );
    }
}

/// Delays a 429 by [`THROTTLE_BACKOFF_MIN`], to slow down clients that ignore `Retry-After`.
/// Returns at once for any other result.
async fn slow_down(begun: &Result<CallResult, ApiError>) {
    if let Err(ApiError::SlowDown(_)) = begun {
        Box::pin(tokio::time::sleep(THROTTLE_BACKOFF_MIN)).await;
    }
}

/// Creates the requester for a request whose signature is verified, and makes its tenant the
/// current tenant, to which the request's further work is charged.
fn identify(
    signed: &Authenticated<KeyId>,
    control: &ControlSnapshot,
) -> Result<Requester, ApiError> {
    Requester::new(signed, control).inspect(|requester| set_current_tenant(requester.tenant()))
}

/// Returns the value of the `x-troupe-echo` header, unless it is absent or too long. The bytes are
/// copied, because a clone would keep the connection's read buffer alive.
fn echo_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let echo = headers
        .get(ECHO_HEADER)
        .filter(|echo| echo.len() <= ECHO_BYTES_MAX)?;
    HeaderValue::from_bytes(echo.as_bytes()).ok()
}

/// Sets the `Date` header to the cluster time if this machine's clock deviates noticeably from it.
/// Clients derive the timestamps in their idempotency keys from `Date`, which actix would otherwise
/// set from the local clock.
fn correct_date(response: &mut HttpResponse) {
    let now = cluster_now();
    if now.0.abs_diff(wall_now().0) > CLOCK_SKEW_MS / 2
        && let Ok(date) = HttpDate::from(UNIX_EPOCH + Duration::from_millis(now.0)).try_into_value()
    {
        response.headers_mut().insert(DATE, date);
    }
}

fn head_of(request: &Request) -> RequestHead<'_, HeaderMap> {
    RequestHead {
        method: request.method().as_str(),
        raw_path: request.uri().path(),
        raw_query: request.uri().query().unwrap_or_default(),
        headers: request.headers(),
    }
}

/// The length of a request's body, as far as it is known when the request is authorised.
#[derive(Clone, Copy)]
enum BodyLength {
    /// The declared length of a body that has not been read yet, or `None` if the body is chunked.
    Announced(Option<u64>),
    /// The actual length of a body that was already read in order to verify the signature.
    Read(u64),
}

impl BodyLength {
    fn bytes(self) -> Option<u64> {
        match self {
            BodyLength::Announced(bytes) => bytes,
            BodyLength::Read(bytes) => Some(bytes),
        }
    }
}

fn check_length(
    length: Option<u64>,
    (bytes_max, too_large): (usize, ApiError),
) -> Result<(), ApiError> {
    match length {
        Some(length) if length > bytes_max as u64 => Err(too_large),
        Some(_) | None => Ok(()),
    }
}
