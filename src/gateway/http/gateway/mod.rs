//! One request from its head to its answer.
//!
//! ```text
//! head ─▶ signature ─▶ permission ─▶ body, up to a cap ─▶ digest ─▶ parse ─▶ call
//!    └──▶ claim ─▶ body, up to a cap, from a smaller budget ─▶ signature ─▶ permission ─▶ parse ─▶ call
//! ```
//!
//! The second path is for requests whose signature covers the body's hash without stating it in a
//! header. The body is not parsed and nothing happens until signature and digest are verified
//! (invariant 11).
//!
//! Key and permission are checked again after a body, in a new control snapshot: one that was held
//! while waiting for a client would miss a revocation and block a layout change. A request without
//! a body is admitted in one snapshot.
//!
//! The `entries` of a Pipeline join the first path after the signature.

mod entries;
#[cfg(test)]
pub(super) mod tests;

use super::body::{Body, UnreadBody, announced_length, process};
use super::error::ApiError;
use super::grant::{Grant, Requester, live_key};
use super::k2v::rules::check_serving;
use super::k2v::{self, Admitted, CallResult, Service, bytes_to_reserve, parse_pipeline};
use super::limits::{
    ECHO_BYTES_MAX, PIPELINE_BODY_BYTES_MAX, THROTTLE_BACKOFF_MIN, UNUSED_BODY_BYTES_MAX,
    WATCH_BODY_BYTES_MAX,
};
use super::query::Query;
use super::request_log::{RequestInfo, RequestLog};
use super::response_budget::{hold, uncounted_bytes};
use super::rewrites::RewriteMeter;
use super::route::{Target, route};
use super::sigv4::{
    self, Authenticated, Authentication, BodyHash, PayloadCheck, RequestHead, SigV4Error, Unproven,
    VerifierConfig, authenticate, claimed_date_s, diagnose,
};
use super::throttle::{self, MeteredBody, UnpaidPipeline};
use super::{cors, item_limits, preconditions, words};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::budget::{BudgetExhausted, BudgetOwner, Share};
use crate::call::{Access, BodyKind, Call, Effect};
use crate::edge::{self, Purpose};
use crate::metrics::CallKind;
use crate::rate::RateLimiter;
use actix_http::{ConnectionType, Request, Response};
use actix_web::body::BoxBody;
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
use troupe_base::limits::CLOCK_OFF_MS;
use troupe_base::process::{PauseGuard, cluster_now, cluster_time};
use troupe_base::request_context::set_current_tenant;
use troupe_base::tenant::cpu::time_sliced;
use troupe_control::{AccessKey, ControlSnapshot, KeyId};

/// A request's value comes back in the response, so that a client can tell whether the response is
/// the one to its request.
const ECHO_HEADER: HeaderName = HeaderName::from_static("x-troupe-echo");

/// The body of a client's probe. No other valid body of a ReadBatch has this length.
const PROBE_BODY: &str = "[]";

/// What a worker needs to serve requests.
#[derive(Clone)]
pub(crate) struct Gateway {
    /// What the calls are served with.
    pub(crate) service: Service,
    /// Once it has begun, answers ask their clients to close the connection.
    pub(crate) leaving: Stop,
    /// Returns whether this node's disk has completed no write for seconds.
    pub(crate) is_disk_stuck: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The debts of callers that have rates.
    pub(crate) rates: Arc<RateLimiter>,
    /// Where its requests are counted and logged.
    pub(super) log: RequestLog,
    /// Region and clock window.
    pub(crate) verifier: VerifierConfig,
    pub(crate) body_bytes_max: usize,
    /// The limits of an item, as JSON.
    pub(crate) item_limits: Bytes,
}

impl sigv4::SignerKey for AccessKey {
    fn secret(&self) -> &str {
        self.secret.reveal()
    }
}

/// What is known of a request once its head was read.
#[derive(Default)]
struct RequestState {
    call: Option<Call>,
    grant: Option<Grant>,
    /// Set once the signature is verified.
    requester: Option<Requester>,
    is_poll: bool,
    body_bytes: u64,
    first_partition: OnceCell<Partition>,
    /// The memory of a large body stays reserved until the response is sent.
    share: Option<Share>,
    /// Set for a write whose caller has a rate of bytes.
    rewrites: Option<Rc<RewriteMeter>>,
}

impl RequestState {
    /// Adopts the permission and the purpose that a call has found in its body.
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

    /// What the log and the metrics record of the request.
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
    is_body_signed: bool,
    is_presigned: bool,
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
    /// Serves one request. Never fails: every error is an answer.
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

        // Taken now, because the headers are dropped before the call waits.
        let origin = request.headers().get(ORIGIN).cloned();
        let echo = echo_of(request.headers());
        if let Ok(CallResult::Later(_) | CallResult::Revised { .. }) = begun {
            // The headers share the connection's read buffer, which can be used again once they are
            // gone.
            request.headers_mut().clear();
            if request_state.is_poll {
                // Polls wait in their thousands, and the headers are the largest part of what one
                // would hold.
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
        if request.method() != Method::HEAD {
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
        let routed = Routed::parse(&head);
        request_state.call = routed.as_ref().ok().map(|routed| routed.call);
        self.check_probe(request_state.call, body.announced())?;

        let (verified, control) = self
            .verify_signature(control, &head, body, request_state.call)
            .await?;
        let requester = identify(&verified.signed, &control)?.of_request(edge::handle(request));
        let requester = request_state.requester.insert(requester);
        let control = self.fetch_revocations(control, requester).await?;

        let length = verified.body_length(body);
        let (routed, grant) = self.authorise(routed, length, requester, &control)?;
        let call = routed.call;
        request_state.rewrites = RewriteMeter::of(&self.rates, &grant, call, length.bytes());
        throttle::admit(&self.rates, &grant, call, length.bytes())?;
        let mut unpaid = (call == Call::Pipeline)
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
                self.serve_call(routed, received, &head, &control, request_state)
                    .await
            }
        }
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

    /// Loads the revocations that may apply to `requester`, if it uses derived credentials.
    async fn fetch_revocations(
        &self,
        control: Arc<ControlSnapshot>,
        requester: &mut Requester,
    ) -> Result<Arc<ControlSnapshot>, ApiError> {
        if requester.policy.is_none() {
            return Ok(control);
        }
        let fetch = pin!(requester.fetch_revocations(&self.service.replicas));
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
        let is_body_signed = payload != PayloadCheck::Unsigned || early_body.is_some();
        let received = |body, share, grant| ReceivedRequest {
            body,
            share,
            grant,
            is_body_signed,
            is_presigned: signed.url_expires_s.is_some(),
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
        if !received.is_body_signed {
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
        head: &RequestHead<'_, HeaderMap>,
        control: &ControlSnapshot,
        request_state: &mut RequestState,
    ) -> Result<CallResult, ApiError> {
        let call = routed.call;
        let body = &received.body;
        words::check_body(call, head.method, body)?;
        request_state.is_poll = call.is_poll();
        request_state.grant = Some(received.grant.clone());
        request_state.body_bytes = body.len() as u64;

        let admitted = Admitted {
            is_body_open: received.is_presigned && !received.is_body_signed,
            ..self.admitted(routed, received.grant, head, body, control, request_state)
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

    /// What a call is given, if it has a request of its own whose sender has chosen the body.
    fn admitted<'r>(
        &'r self,
        routed: Routed<'r>,
        grant: Grant,
        head: &'r RequestHead<'r, HeaderMap>,
        body: &'r Bytes,
        control: &'r ControlSnapshot,
        request_state: &'r RequestState,
    ) -> Admitted<'r> {
        Admitted {
            call: routed.call,
            grant,
            target: routed.target,
            query: routed.query,
            head,
            body,
            is_body_open: false,
            is_entry: false,
            control,
            top: &self.log.top,
            rates: &self.rates,
            rewrites: request_state.rewrites.as_ref(),
            region: &self.verifier.region,
            first_partition: &request_state.first_partition,
        }
    }

    /// Waits for the answer of a call that has begun, and checks that it may still be given.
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

        // Longer calls share the worker's time fairly with other accounts.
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

    /// Counts what a response holds beyond the `reserved` bytes of its request. No reservation can
    /// foresee stored data, such as causality tokens, which grow with the writers of an item.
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

    /// Charges a response to its rates, which may slow down that of an admitted call.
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

    /// Answers the requests that need no signature.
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

    /// Refuses a client's probe while this node's disk hangs, so that the client moves to another
    /// node. The probe is a ReadBatch without queries, which Garage answers too.
    ///
    /// This check precedes those of the signature, the permission and the rates, because clients
    /// take any other refusal as proof that the node works.
    fn check_probe(&self, call: Option<Call>, body_bytes: Option<u64>) -> Result<(), ApiError> {
        let is_probe = call == Some(Call::ReadBatch) && body_bytes == Some(PROBE_BODY.len() as u64);
        if is_probe && (self.is_disk_stuck)() {
            return Err(ApiError::DiskStalled);
        }
        Ok(())
    }

    /// The newest control snapshot, unless this node is cut off from the control plane.
    fn serving_snapshot(&self) -> Result<Arc<ControlSnapshot>, ApiError> {
        check_serving(&self.service.control).map(|()| self.service.control.snapshot())
    }

    /// Reads the body that a signature covers without stating its hash, and verifies the signature.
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

    /// Checks the route, the permission and the body's length of a verified request. A refusal
    /// counts towards its rates, with the body if that was read.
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

    /// Decides an `Expect: 100-continue`: whether the client should send its body.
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

    /// The checks that need no body. They are repeated after the body is read. Sets `signer` once
    /// it is verified.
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
        let routed = Routed::parse(&head);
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
            // The cluster's time is unknown, so any later date may be right. A date near this
            // machine's clock passes too, because a client on this machine shares that clock.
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

    /// Adds the cause to the error of a signature that does not match. `body` is empty unless it
    /// was read.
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
            // Its entries pay for a body that is whole.
            metered.body.take_unannounced();
        }
        metered.charge()?;
        Ok(body)
    }

    /// Like [`Self::body_cap`], and within what the caller's rates allow at once.
    fn granted_body_cap(&self, call: Call, grant: &Grant) -> (usize, ApiError) {
        let bytes_max = grant.allowance().body_bytes_max();
        let of_rate = (bytes_max, ApiError::BodyBeyondRate { bytes_max });
        std::cmp::min_by_key(self.body_cap(Some(call)), of_rate, |(bytes, _)| *bytes)
    }

    /// `call` is `None` for an invalid route. Its body is read only to verify the signature before
    /// the error is returned.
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

    /// Adds the CORS headers. A local alias names another bucket for each signer, so the rules are
    /// those of the bucket that the signer means.
    fn decorate(
        &self,
        request: &HttpRequest,
        signer: Option<&Requester>,
        origin: &str,
        response: &mut HttpResponse,
    ) {
        // By this answer, which has no body, a page tells a missing rule from a proxy's error page.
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

/// Holds a 429 back, which slows a client that ignores `Retry-After`.
async fn slow_down(begun: &Result<CallResult, ApiError>) {
    if let Err(ApiError::SlowDown(_)) = begun {
        Box::pin(tokio::time::sleep(THROTTLE_BACKOFF_MIN)).await;
    }
}

/// The signer of a verified request. From here on the request's work is charged to its account.
fn identify(
    signed: &Authenticated<KeyId>,
    control: &ControlSnapshot,
) -> Result<Requester, ApiError> {
    Requester::new(signed, control).inspect(|requester| set_current_tenant(requester.tenant()))
}

/// A copy, because a clone would keep the connection's read buffer.
fn echo_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let echo = headers
        .get(ECHO_HEADER)
        .filter(|echo| echo.len() <= ECHO_BYTES_MAX)?;
    HeaderValue::from_bytes(echo.as_bytes()).ok()
}

/// Clients take the time of their request ids from `Date`, which actix would set by this machine's
/// clock.
fn correct_date(response: &mut HttpResponse) {
    let now = cluster_now();
    if now.0.abs_diff(wall_now().0) > CLOCK_OFF_MS / 2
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

/// What is known of a body when its request is authorised.
#[derive(Clone, Copy)]
enum BodyLength {
    /// It is not read yet. `None` if it is chunked.
    Announced(Option<u64>),
    /// It was read in order to verify a signature.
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

/// What a request asks for.
struct Routed<'a> {
    target: Target<'a>,
    query: Query<'a>,
    call: Call,
}

impl<'a> Routed<'a> {
    fn purpose(&self) -> Purpose {
        match self.call.properties().effect {
            Effect::Poll => Purpose::Poll,
            Effect::Read => Purpose::Read,
            Effect::Write | Effect::ReadOrWrite => Purpose::Call,
        }
    }

    fn parse(head: &RequestHead<'a, HeaderMap>) -> Result<Routed<'a>, ApiError> {
        let target = Target::parse(head.raw_path)?;
        let query = Query::parse(head.raw_query)?;
        let call = route(head.method, &target, &query)?;
        words::check_head(call, head.method, &query, head.headers)?;
        preconditions::check(call, head.headers)?;
        Ok(Routed {
            target,
            query,
            call,
        })
    }

    /// A partition in the path is checked here already, so that the body of a forbidden request is
    /// not read.
    fn grant(&self, control: &ControlSnapshot, requester: &Requester) -> Result<Grant, ApiError> {
        let grant = |access| -> Result<Grant, ApiError> {
            let grant = Grant::new(control, requester, &self.target.bucket, access)?;
            if let Some(key) = self
                .target
                .partition_key
                .as_deref()
                .filter(|key| !key.is_empty())
            {
                grant.admit(key)?;
            }
            Ok(grant)
        };
        match grant(self.call.access()) {
            Err(error) if self.call.properties().effect == Effect::ReadOrWrite => {
                grant(Access::Read).or(Err(error))
            }
            granted => granted,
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
