//! Charges requests and responses to the [rate limits](crate::rate) of their callers.
//!
//! Only a request that has not started is rejected. If the rate limits admit a response of known
//! length, it is sent at once, and its bytes become a *debt* that delays the caller's later
//! requests. Other responses, including all streams, are sent in chunks at the permitted rate.

use super::body::UnreadBody;
use super::error::ApiError;
use super::grant::Grant;
use super::limits::{
    THROTTLE_BACKOFF_MAX, THROTTLE_BACKOFF_MIN, THROTTLED_CHUNK_BYTES_MAX,
    THROTTLED_CHUNKS_PER_S_MIN, THROTTLED_SILENCE, THROTTLED_TRICKLE_BYTES,
};
use super::requester::Requester;
use super::response_budget::sized_bytes;
use super::unsent;
use crate::call::Call;
use crate::rate::{Allowance, Measure, RateExceeded, RateLimiter, Usage};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BodyStream, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use bytes::Bytes;
use futures_util::stream::try_unfold;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use troupe_control::{Control, ControlSnapshot};

/// Charges a call with a body of `bytes` to the caller's rate limits, or fails without charging if
/// a limit is exceeded. A pipeline is only checked, because each of its entries is charged
/// separately.
pub(super) fn admit(
    rates: &RateLimiter,
    grant: &Grant,
    call: Call,
    bytes: Option<u64>,
) -> Result<(), RateExceeded> {
    let usage = usage(grant, call, bytes);
    let allowance = grant.allowance_for(call);
    if call == Call::Pipeline {
        rates.check(&allowance, usage)
    } else {
        rates.admit(&allowance, usage)
    }
}

/// Returns what to charge to the rate limits for a request with a body of `bytes` (`None` if
/// chunked). A `Revoke` with the access key's own credentials is free, so that a key can revoke
/// even when it is over its limits.
pub(super) fn usage(grant: &Grant, call: Call, bytes: Option<u64>) -> Usage {
    if call == Call::Revoke && !grant.requester().tenant().is_user() {
        Usage::Admitted(0)
    } else if call == Call::Pipeline {
        // Check only the minimum that one entry would use. A chunked pipeline body is still
        // rejected while the caller is over its byte rate, like any chunked body.
        Usage::Request(bytes.map(|_| 0))
    } else {
        Usage::Request(bytes)
    }
}

/// Charges the rate limits for a request that is rejected with `error` before its call starts,
/// after `read_bytes` of its body were read. Returns `error`, or a 429 if a limit is exceeded.
///
/// Expired and revoked credentials are not charged, because their holder could otherwise use up the
/// limits of the credentials that replace them.
pub(super) fn refused(
    rates: &RateLimiter,
    requester: &Requester,
    control: &ControlSnapshot,
    read_bytes: u64,
    error: ApiError,
) -> ApiError {
    let Ok(key) = requester.live_key(control) else {
        return error;
    };
    rates
        .admit(
            &requester.allowance(key.limits),
            Usage::Request(Some(read_bytes)),
        )
        .err()
        .map_or(error, ApiError::from)
}

/// Charges the caller's byte rate limit for the error response to a request that was rejected
/// before reaching a handler. A 429 is not charged.
pub(super) fn send_refusal(
    rates: &RateLimiter,
    requester: &Requester,
    control: &Control,
    response: &HttpResponse,
) {
    // A successful response here belongs to a pipeline, whose entries are charged for their own
    // results.
    let status = response.status();
    if status.is_success() || status == StatusCode::TOO_MANY_REQUESTS {
        return;
    }

    if let Ok(key) = requester.live_key(&control.snapshot()) {
        let bytes = sized_bytes(response) as u64;
        let usage = Usage::Refused { requests: 0, bytes };
        rates.charge(&requester.allowance(key.limits), usage);
    }
}

/// A guard that charges a pipeline to the rate limits as one request with its body, if the pipeline
/// fails or is cancelled before its entries start.
pub(super) struct UnpaidPipeline<'r> {
    rates: &'r RateLimiter,
    /// The rate limits to charge on drop. Set to `None` when the entries start, because they are
    /// charged individually.
    allowance: Option<Allowance>,
    /// The body size to charge on drop. Zero for a chunked body until it is complete, because
    /// [`MeteredBody`] charges an incomplete body.
    pub(super) body_bytes: u64,
}

impl<'r> UnpaidPipeline<'r> {
    pub(super) fn new(rates: &'r RateLimiter, grant: &Grant, length: Option<u64>) -> Self {
        UnpaidPipeline {
            rates,
            allowance: Some(grant.allowance()),
            body_bytes: length.unwrap_or(0),
        }
    }

    pub(super) fn leave_to_entries(mut self) {
        self.allowance = None;
    }
}

impl Drop for UnpaidPipeline<'_> {
    fn drop(&mut self) {
        if let Some(allowance) = &self.allowance {
            let bytes = self.body_bytes;
            self.rates
                .charge(allowance, Usage::Refused { requests: 1, bytes });
        }
    }
}

/// A guard that charges the bytes of a chunked request body to the caller's rate limit, even if the
/// request fails or is cancelled while the body is read.
pub(super) struct MeteredBody<'r, 'b> {
    pub(super) body: &'r mut UnreadBody<'b>,
    pub(super) rates: &'r RateLimiter,
    pub(super) allowance: Allowance,
}

impl MeteredBody<'_, '_> {
    /// Charges the bytes of a chunked body that were read since the last call. Fails if the rate
    /// limit is exceeded, so if several large chunked bodies were admitted concurrently, only the
    /// first to finish succeeds.
    pub(super) fn charge(&mut self) -> Result<(), RateExceeded> {
        self.rates
            .admit(&self.allowance, Usage::Body(self.body.take_unannounced()))
    }
}

impl Drop for MeteredBody<'_, '_> {
    fn drop(&mut self) {
        // If any bytes are still uncharged, the request has already failed, so the result does not
        // matter.
        let _ = self.charge();
    }
}

/// Charges a response's body to the caller's byte rate limit. If the body is streamed or exceeds
/// the limit, wraps it so that it is sent at the permitted rate. A 429 is not charged.
///
/// `request_bytes` is the size of the request's body plus the stored bytes that the request
/// rewrote. A response up to that size is admitted even if the caller is over the limit.
pub(super) fn send(
    rates: &Arc<RateLimiter>,
    grant: &Grant,
    call: Call,
    control: &Control,
    request_bytes: u64,
    response: HttpResponse,
) -> HttpResponse {
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        return response;
    }

    // Do not delay the response to a large write because of the bytes that this write was just
    // charged.
    let usage = |bytes| {
        if bytes <= request_bytes {
            Usage::Admitted(bytes)
        } else {
            Usage::Body(bytes)
        }
    };
    let allowance = grant.allowance_for(call);
    let admit = |bytes| {
        bytes <= allowance.body_bytes_max() as u64 && rates.admit(&allowance, usage(bytes)).is_ok()
    };

    let is_small = match response.body().size() {
        // Wrap a stream even without a rate limit, because the key may get a limit while the stream
        // is open.
        BodySize::Stream => false,
        BodySize::Sized(bytes) if !admit(bytes) => {
            // Writes are never aborted to free memory, so a throttled response would pin its
            // memory. The client learns the result from the status, so treat the request as a read
            // from now on.
            if let Some(request) = grant.budget_owner().request {
                request.allow_displacement();
            }
            allowance.is_small(bytes)
        }
        BodySize::Sized(_) | BodySize::None => return response,
    };

    // Send the body as a stream, because the edge does not count a stream's delays as client lag.
    response.map_body(|_, body| {
        let rates = Arc::clone(rates);
        let grant = grant.clone();
        let control = control.clone();
        let stream = ThrottledStream {
            body,
            is_small,
            unsent: Bytes::new(),
            rates,
            grant,
            call,
            control,
        };
        BoxBody::new(BodyStream::new(try_unfold(
            stream,
            ThrottledStream::next_chunk,
        )))
    })
}

struct ThrottledStream {
    body: BoxBody,
    /// Whether the whole response is small enough to be sent even while the caller is over its byte
    /// rate limit.
    is_small: bool,
    /// The unsent rest of the current page. `body` keeps the page's memory reserved until it is
    /// polled again.
    unsent: Bytes,
    rates: Arc<RateLimiter>,
    grant: Grant,
    call: Call,
    control: Control,
}

/// Charges the part of an abandoned response that the node has already fetched. Credentials that
/// have ended are not charged, because their replacement would inherit the debt.
impl Drop for ThrottledStream {
    fn drop(&mut self) {
        let unpolled = match self.body.size() {
            BodySize::Sized(bytes) => usize::try_from(bytes).unwrap_or(0),
            BodySize::Stream | BodySize::None => 0,
        };
        let bytes = self.unsent.len().max(unpolled);
        if bytes > 0 && self.grant.check(&self.control).is_ok() {
            unsent::charge(&self.rates, &self.grant.allowance_for(self.call), bytes);
        }
    }
}

impl ThrottledStream {
    /// Waits until the rate limit allows the next chunk of the response, and returns that chunk, or
    /// `None` at the end. Pages are split into small chunks, because clients treat a long silence
    /// as a broken connection.
    async fn next_chunk(
        mut self,
    ) -> Result<Option<(Bytes, ThrottledStream)>, <BoxBody as MessageBody>::Error> {
        if self.unsent.is_empty() {
            let Some(page) = poll_fn(|context| Pin::new(&mut self.body).poll_next(context)).await
            else {
                return Ok(None);
            };
            self.unsent = page?;
        }

        let mut waited = Duration::ZERO;
        loop {
            // The key's limits may change while the stream lasts.
            let mut allowance = self.grant.allowance_for(self.call);
            if let Some(key) = self.control.snapshot().key_by_id(self.grant.key()) {
                allowance.key = key.limits;
            }
            let Some(rate) = allowance
                .rates(Measure::Bytes)
                .map(|(_, rate)| rate.get())
                .min()
            else {
                return Ok(Some((std::mem::take(&mut self.unsent), self)));
            };

            // The wait for the rate limit can exceed the client's timeout. The stream then sends
            // small chunks, which are admitted like small responses.
            let is_overdue = waited >= THROTTLED_SILENCE;
            let chunk_bytes_max = if is_overdue {
                THROTTLED_TRICKLE_BYTES
            } else {
                THROTTLED_CHUNK_BYTES_MAX
            };
            let bytes = rate
                .div_ceil(THROTTLED_CHUNKS_PER_S_MIN)
                .min(chunk_bytes_max)
                .min(self.unsent.len() as u64);

            // Leave headroom so that the tenant's other requests go first, but only for a limited
            // time.
            let headroom = if waited < THROTTLE_BACKOFF_MAX {
                bytes
            } else {
                0
            };
            let usage = if self.is_small || is_overdue {
                Usage::Body(bytes)
            } else {
                Usage::Chunk { bytes, headroom }
            };
            let Err(exceeded) = self.rates.admit(&allowance, usage) else {
                return Ok(Some((self.unsent.split_to(bytes as usize), self)));
            };

            let pause = exceeded
                .wait
                .clamp(THROTTLE_BACKOFF_MIN, THROTTLE_BACKOFF_MAX);
            tokio::time::sleep(pause).await;
            waited += pause;
            self.grant.check(&self.control)?;
        }
    }
}
