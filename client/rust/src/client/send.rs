//! Sends a call: signs it, sends it, reads the response and retries according to the policy.

use crate::call::Call;
use crate::client::K2vClient;
use crate::client::deadline::Deadline;
use crate::client::earlier_errors::EarlierErrors;
use crate::client::renewal::{AttemptRules, Attempted};
use crate::client::response::{
    BYTES, CallResponse, ETAG, EVENTS, JSON, JSON_LINES, content_type, remote_error,
};
use crate::endpoint_pool::{ChosenEndpoint, Endpoint};
use crate::error::{Error, InvalidResponse, TlsFailure};
use crate::http_client::HttpClient;
use crate::retry::{Attempts, RetryDecision, Safety};
use crate::throttle::Throttle;
use crate::trace::request_id;
use crate::{gzip, limits, outage, trace};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http::header::DATE;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::capture_connection;
use rustls::CertificateError;
use std::error::Error as StdError;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

impl K2vClient {
    /// Sends a write, with retries, and parses the response with `parse`. If the response cannot be
    /// parsed, the write's outcome is unknown.
    pub(crate) async fn write<T>(
        &self,
        call: &Call,
        parse: impl Fn(CallResponse) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if call.safety == Safety::ConditionalWrite {
            return trace::in_span(call.operation, call.bucket(), self.send_once(call, parse))
                .await;
        }
        parse(self.send(call).await?).map_err(|error| Error::OutcomeUnknown(Box::new(error)))
    }

    /// Sends a read or a plain write, with retries according to the policy.
    pub(crate) async fn send(&self, call: &Call) -> Result<CallResponse, Error> {
        trace::in_span(call.operation, call.bucket(), self.send_with_retries(call)).await
    }

    async fn send_with_retries(&self, call: &Call) -> Result<CallResponse, Error> {
        let policy = &self.inner.retry;
        let timeout = call.held.map_or(self.inner.request_timeout, |held| {
            held.saturating_add(limits::POLL_SLACK)
        });
        let timeout = timeout.saturating_add(call.upload_time());

        let mut attempts = Attempts {
            made: 0,
            elsewhere: false,
        };
        // Once an attempt may have been applied, that stays true even if a later attempt fails
        // cleanly.
        let mut may_be_applied = false;
        let mut deadline = Deadline::after(match call.held {
            // A long poll is expected to be silent, so only its timeout and its number of attempts
            // limit it.
            Some(_) => Duration::MAX,
            None => policy.deadline.saturating_add(call.upload_time()),
        })
        .reserving_for(call, policy.deadline);
        let mut throttle = Throttle::of_call(policy);
        let mut earlier_errors = EarlierErrors::default();

        loop {
            let rules = AttemptRules {
                silence_max: timeout,
                may_fail_over: attempts.made + 1 < policy.attempts_max,
                failures: attempts.made,
            };
            let (error, failure) = match self.attempt_in_queue(call, rules, &mut deadline).await {
                Ok(Attempted {
                    answer: Ok(answer), ..
                }) => return Ok(answer),
                Ok(Attempted {
                    answer: Err(error),
                    chosen,
                    ..
                }) => {
                    attempts.elsewhere = self.inner.endpoints.has_other(&chosen);
                    may_be_applied |= call.safety != Safety::Read && error.leaves_outcome_open();
                    let failure = error.failure();
                    (error, failure)
                }
                Err(error) => {
                    attempts.elsewhere = false;
                    let failure = error.failure().before_sending();
                    (error, failure)
                }
            };

            // A 429 that the throttle retries does not count as an attempt.
            let Err(error) = throttle.wait_out(error, deadline.elapsed()).await else {
                continue;
            };
            attempts.made += 1;
            match policy.decision(attempts, call.safety, failure, rand::random()) {
                RetryDecision::RetryAfter(pause) if pause < deadline.time_left() => {
                    trace::retry(&error, pause);
                    earlier_errors.record(&error);
                    tokio::time::sleep(pause).await;
                }
                _ => {
                    let error = earlier_errors.prefer_to(error, call.safety);
                    return Err(if may_be_applied {
                        Error::OutcomeUnknown(Box::new(error))
                    } else {
                        error
                    });
                }
            }
        }
    }

    /// Sends a call without backoff, for a caller that has its own rules for retries.
    ///
    /// The call fails over to another healthy endpoint only if it is a read or was certainly not
    /// sent, so a server receives a write at most once.
    pub(crate) async fn send_unretried(&self, call: &Call) -> Result<Response<Bytes>, Error> {
        let endpoints = &self.inner.endpoints;
        let silence_max = self
            .inner
            .request_timeout
            .saturating_add(call.upload_time());
        let mut failures = 0;
        loop {
            let rules = AttemptRules {
                silence_max,
                may_fail_over: true,
                failures,
            };
            let mut deadline = Deadline::after(silence_max);
            let Attempted { answer, chosen, .. } =
                self.attempt_in_queue(call, rules, &mut deadline).await?;
            let error = match answer {
                Ok(answer) => return Ok(answer.into_http()),
                Err(error) => error,
            };

            if call.safety != Safety::Read && error.leaves_outcome_open() {
                return Err(Error::OutcomeUnknown(Box::new(error)));
            }
            failures += 1;
            let has_untried =
                (failures as usize) < endpoints.count() && endpoints.has_other(&chosen);
            if !error.is_endpoint_failure() || !has_untried {
                return Err(error);
            }
        }
    }

    /// Opens an event stream at an endpoint that is known to respond. Fails if the response is not
    /// of type `text/event-stream`.
    pub(super) async fn open_signed_events(
        &self,
        http: &HttpClient,
        call: &Call,
    ) -> Result<Response<Incoming>, Error> {
        let chosen = self.answering_endpoint(call).await?;
        let after = self.inner.request_timeout;
        let opened = within(after, self.open(http, chosen, call, after)).await;
        self.record_health(chosen, opened.as_ref().err());
        let response = opened?;
        match content_type(response.headers()) {
            Some(EVENTS) => Ok(response),
            Some(_) | None => Err(Error::InvalidResponse(
                InvalidResponse::ContentType,
                request_id(response.headers()),
            )),
        }
    }

    /// Sends a call once to the endpoint `chosen`, in a pipeline if `may_share` allows it, and
    /// updates the endpoint's health with the result.
    ///
    /// If the call may fail over, the attempt is abandoned when its endpoint stops responding while
    /// another endpoint responds. An upload on a slow link can look like an unresponsive endpoint,
    /// so on a retry the check starts only after the estimated upload time.
    pub(super) async fn attempt(
        &self,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        rules: AttemptRules,
        may_share: bool,
    ) -> Result<CallResponse, Error> {
        let AttemptRules {
            silence_max: after,
            may_fail_over,
            failures,
        } = rules;
        let endpoints = &self.inner.endpoints;
        let exchange = async {
            if may_share {
                // A pipeline runs in its own task, so it may still send the call after this future
                // is dropped.
                call.may_be_sent.store(true, Ordering::Relaxed);
                if let Some(answer) = self.exchange_in_pipeline(chosen, call, after).await {
                    return answer;
                }
                call.may_be_sent.store(false, Ordering::Relaxed);
            }
            self.exchange(chosen, call, after).await
        };
        let silence = async {
            if failures > 0 {
                tokio::time::sleep(call.upload_time()).await;
            }
            self.until_silent(chosen, call).await;
            if call.may_be_sent.load(Ordering::Relaxed) {
                Error::Disconnected("the server stopped responding".into(), None)
            } else {
                unconnected(chosen.endpoint)
            }
        };

        let answer = if may_fail_over && call.safety.is_idempotent() && endpoints.are_several() {
            tokio::select! {
                biased;
                answer = exchange => answer,
                error = silence => Err(error),
            }
        } else {
            exchange.await
        };

        self.record_health(chosen, answer.as_ref().err());
        if !answer.as_ref().is_err_and(Error::is_outage) {
            self.inner.progress.record_service();
        }
        answer
    }

    fn record_health(&self, chosen: ChosenEndpoint<'_>, error: Option<&Error>) {
        match error {
            // Nothing was sent, so this says nothing about the endpoint.
            Some(Error::InvalidArgument(_)) => {}
            Some(error) if error.is_endpoint_failure() => {
                self.inner.endpoints.failed(&chosen, error);
            }
            Some(_) | None => self.inner.endpoints.answered(&chosen),
        }
    }

    /// Sends a call once as its own HTTP request, and reads the whole response.
    ///
    /// `after` is the timeout for the response headers, and for each chunk of the body. The call is
    /// signed again for every attempt, so that a late retry has a current date.
    pub(crate) async fn exchange(
        &self,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        after: Duration,
    ) -> Result<CallResponse, Error> {
        let waiting = call.held.map(|_| self.inner.http.for_waiting_call());
        let http = waiting.as_ref().unwrap_or(&self.inner.http);
        let (head, body) = within(after, self.open(http, chosen, call, after))
            .await?
            .into_parts();

        let record_activity = || {
            self.inner.endpoints.record_activity(&chosen);
            if !call.is_probe {
                self.inner.progress.record_service();
            }
            if call.safety != Safety::Read {
                outage::prolong(Duration::ZERO);
            }
        };
        let body = read_body(body, self.inner.response_bytes_max, after, record_activity).await;
        let body = body.map_err(|error| error.in_answer(request_id(&head.headers)))?;
        Ok(CallResponse {
            status: head.status,
            headers: head.headers,
            body,
        })
    }

    /// Signs and sends a call, and returns a successful response without reading its body.
    ///
    /// A request that is rejected because of clock skew or a wrong region had no effect. So it is
    /// signed again with the server's time or region and resent, at most once for each cause,
    /// regardless of the retry policy. The region is corrected only with `auto_region`.
    ///
    /// Fails with [`Error::Connect`] if the request has no connection within `timeout`. That time
    /// starts when this function is called and not at the first poll, so it ends before an equal
    /// timeout that the caller puts around the future.
    pub(super) fn open(
        &self,
        http: &HttpClient,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response<Incoming>, Error>> {
        self.open_corrected(http, chosen, call, Instant::now().checked_add(timeout))
    }

    async fn open_corrected(
        &self,
        http: &HttpClient,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        connect_by: Option<Instant>,
    ) -> Result<Response<Incoming>, Error> {
        let mut has_corrected_time = false;
        let mut has_corrected_region = false;
        loop {
            match self.open_once(http, chosen, call, connect_by).await {
                Err(Error::ClockSkew(remote)) if !has_corrected_time => {
                    let Some(server_time) = remote.server_time else {
                        return Err(Error::ClockSkew(remote));
                    };
                    self.adopt_server_time(server_time);
                    trace::retry(&remote, Duration::ZERO);
                    has_corrected_time = true;
                }
                Err(Error::WrongRegion(remote))
                    if !has_corrected_region && !remote.region.is_empty() =>
                {
                    let Some(adopted) = &self.signer_of(call)?.adopted_region else {
                        return Err(Error::WrongRegion(remote));
                    };
                    trace::retry(&remote, Duration::ZERO);
                    adopted.get_or_init(|| remote.region);
                    has_corrected_region = true;
                }
                opened => return opened,
            }
        }
    }

    async fn open_once(
        &self,
        http: &HttpClient,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        connect_by: Option<Instant>,
    ) -> Result<Response<Incoming>, Error> {
        let request = self.signed_for(chosen.endpoint, call, self.now())?;
        let response = self
            .transmit(
                http,
                chosen.endpoint,
                request,
                connect_by,
                &call.may_be_sent,
            )
            .await?;

        let bytes_max = match (response.status(), content_type(response.headers())) {
            (StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED, _)
            | (StatusCode::OK, Some(JSON | BYTES | EVENTS | JSON_LINES)) => {
                self.observe_node(chosen, response.headers());
                return Ok(response);
            }
            (StatusCode::PRECONDITION_FAILED, _) => self.inner.response_bytes_max,
            _ => limits::ERROR_BODY_BYTES_MAX,
        };

        let (mut head, body) = response.into_parts();
        let head_received = Instant::now();
        let body = match read_body(body, bytes_max, Duration::MAX, || {}).await {
            // Callers need the list of failed items in the body, so return the read error. A retry
            // gets the same list.
            Err(error) if head.status == StatusCode::PRECONDITION_FAILED => {
                return Err(error.in_answer(request_id(&head.headers)));
            }
            Ok(body) if gzip::is_compressed(&head.headers) => {
                gzip::decompress(&body, bytes_max).unwrap_or_default()
            }
            // A proxy's error page may be too long or truncated. The status is enough in that case.
            body => body.unwrap_or_default(),
        };

        let remote = remote_error(head.status, &head.headers, &body);
        if !remote.is_from_proxy() {
            // After a slow download, the `Date` header no longer shows the node's current time.
            if head_received.elapsed() > limits::CLOCK_DIFFERENCE_MAX / 2 {
                head.headers.remove(DATE);
            }
            self.observe_node(chosen, &head.headers);
        }
        Err(remote.into())
    }

    /// Sends a signed request, and returns the response as soon as its headers arrive. Sets
    /// `may_be_sent` once the request has a connection.
    ///
    /// If the request still has no connection at `connect_by`, it is dropped and the result is
    /// [`Error::Connect`], which guarantees that nothing was sent.
    async fn transmit(
        &self,
        http: &HttpClient,
        endpoint: &Endpoint,
        mut request: Request<Full<Bytes>>,
        connect_by: Option<Instant>,
        may_be_sent: &AtomicBool,
    ) -> Result<Response<Incoming>, Error> {
        let connection = capture_connection(&mut request);
        let is_connected = || connection.connection_metadata().is_some();
        let mut sending = pin!(http.send(request));
        let response = poll_fn(|cx| {
            let polled = outage::poll_request(|| sending.as_mut().poll(cx), is_connected);
            may_be_sent.fetch_or(is_connected(), Ordering::Relaxed);
            polled
        });
        let overdue = async {
            match connect_by {
                Some(time) => sleep_until(time).await,
                None => pending().await,
            }
            if is_connected() {
                pending::<()>().await;
            }
        };

        tokio::select! {
            biased;
            response = response => response.map_err(|error| self.transport_error(endpoint, error)),
            () = overdue => Err(unconnected(endpoint)),
        }
    }

    fn transport_error(&self, endpoint: &Endpoint, error: legacy::Error) -> Error {
        // Once a node has responded, bytes that are not HTTP more likely mean a corrupt response
        // than a TLS port.
        let may_expect_tls = !endpoint.is_tls && !self.inner.was_answered.load(Ordering::Relaxed);
        let reason = if error.is_connect() {
            cause_of(&error).map(tls_failure)
        } else if may_expect_tls && cause_of(&error).is_some_and(is_not_http) {
            Some(TlsFailure::TlsExpected)
        } else {
            return Error::Disconnected(error.into(), None);
        };

        let endpoint = endpoint.as_str().to_owned();
        let source = error.into();
        match reason {
            Some(reason) => Error::Tls {
                endpoint,
                reason,
                source,
            },
            None => Error::Connect { endpoint, source },
        }
    }

    /// Updates the client's state from the headers of a response that is known to come from a K2V
    /// node: the endpoint's last activity, whether the server sends ETags, and the node's time.
    fn observe_node(&self, chosen: ChosenEndpoint<'_>, headers: &HeaderMap) {
        self.inner.endpoints.record_activity(&chosen);
        self.inner.was_answered.store(true, Ordering::Relaxed);
        self.observe_etag(headers);
        self.observe_date(headers);
    }

    pub(super) fn observe_etag(&self, headers: &HeaderMap) {
        if !self.has_seen_etag() && headers.contains_key(ETAG) {
            self.inner.has_seen_etag.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the error of an attempt that was dropped while it waited for a connection.
fn unconnected(endpoint: &Endpoint) -> Error {
    Error::Connect {
        endpoint: endpoint.as_str().to_owned(),
        source: "the attempt timed out before it had a connection".into(),
    }
}

/// Fails with [`Error::Timeout`] if `step` takes longer than `after`.
pub(super) async fn within<T>(
    after: Duration,
    step: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(after, step)
        .await
        .unwrap_or(Err(Error::Timeout { after }))
}

/// Reads a whole response body, and calls `record_activity` for each chunk. Fails if the body
/// exceeds `bytes_max`, or if no chunk arrives for `silence_max`.
async fn read_body(
    mut body: Incoming,
    bytes_max: usize,
    silence_max: Duration,
    record_activity: impl Fn(),
) -> Result<Bytes, Error> {
    let too_large = || Error::ResponseTooLarge { bytes_max };
    let announced = usize::try_from(body.size_hint().lower()).map_err(|_| too_large())?;
    if announced > bytes_max {
        return Err(too_large());
    }

    let mut whole = BytesMut::new();
    while let Some(frame) = within(silence_max, body.frame().map(Ok)).await? {
        let frame = frame.map_err(|error| Error::Disconnected(error.into(), None))?;
        record_activity();
        let Ok(data) = frame.into_data() else {
            continue;
        };

        if data.len() > bytes_max - whole.len() {
            return Err(too_large());
        }
        // A body of one chunk needs no copy.
        if whole.is_empty() && data.len() == announced {
            return Ok(data);
        }
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

/// Returns whether hyper failed because the response does not start with an HTTP status line. hyper
/// exposes this only in its error message.
fn is_not_http(error: &hyper::Error) -> bool {
    error.is_parse() && error.to_string().contains("HTTP version")
}

fn tls_failure(error: &rustls::Error) -> TlsFailure {
    let refusal = match error {
        rustls::Error::InvalidCertificate(refusal) => refusal,
        rustls::Error::InvalidMessage(_) => return TlsFailure::NoTls,
        _ => return TlsFailure::Other,
    };
    match refusal {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            TlsFailure::UnknownAuthority
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            TlsFailure::WrongName
        }
        // rustls has no variant for a CA certificate that is used as a server certificate.
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            TlsFailure::AuthorityAsServer
        }
        _ => TlsFailure::Other,
    }
}

/// Returns the first error of type `E` in the source chain of `error`. The search also looks inside
/// I/O errors, which expose their inner error only through `get_ref`.
fn cause_of<E: StdError + 'static>(error: &legacy::Error) -> Option<&E> {
    let mut cause: Option<&(dyn StdError + 'static)> = error.source();
    while let Some(error) = cause {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        cause = match error
            .downcast_ref::<std::io::Error>()
            .and_then(std::io::Error::get_ref)
        {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    None
}
