//! Charges requests and responses to the [rates](crate::rate) of their callers.
//!
//! Only a request that has not begun is refused. A response of known length is sent at once and
//! becomes a debt, if the rates admit it. Otherwise it is slowed down, like every stream.

use super::body::UnreadBody;
use super::error::ApiError;
use super::grant::{Grant, Requester};
use super::limits::{
    THROTTLE_BACKOFF_MAX, THROTTLE_BACKOFF_MIN, THROTTLED_CHUNK_BYTES_MAX,
    THROTTLED_CHUNKS_PER_S_MIN, THROTTLED_SILENCE, THROTTLED_TRICKLE_BYTES,
};
use super::response_budget::sized_bytes;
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

/// Charges a call whose body has `bytes`, unless its caller has to wait. A pipeline is only checked,
/// because each of its entries pays for itself.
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

/// What a request with a body of `bytes` uses. A key that has used up its rates can still revoke.
pub(super) fn usage(grant: &Grant, call: Call, bytes: Option<u64>) -> Usage {
    if call == Call::Revoke && !grant.requester().tenant().is_user() {
        Usage::Admitted(0)
    } else if call == Call::Pipeline {
        // The least that one of its entries can use. Like any chunked body, that of a pipeline waits
        // for a debt.
        Usage::Request(bytes.map(|_| 0))
    } else {
        Usage::Request(bytes)
    }
}

/// Charges a request whose head is refused with `error`, after `read_bytes` of its body were read.
/// Returns that error, or a 429 beyond the rate. Expired and revoked credentials are not charged, or
/// their holder could use up the rate of their successors.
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

/// Charges the body of the error for a request that no call has seen, unless it is a 429.
pub(super) fn send_refusal(
    rates: &RateLimiter,
    requester: &Requester,
    control: &Control,
    response: &HttpResponse,
) {
    // The answer to a pipeline is none: its entries pay for their lines.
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

/// Charges a pipeline as one request with its body, if it fails or is dropped before its entries
/// start.
pub(super) struct UnpaidPipeline<'r> {
    rates: &'r RateLimiter,
    /// `None` once its entries pay.
    allowance: Option<Allowance>,
    /// Zero for a chunked body until it is whole, because [`MeteredBody`] charges a part.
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

/// Charges a chunked body, also if its request fails or is dropped while it is read.
pub(super) struct MeteredBody<'r, 'b> {
    pub(super) body: &'r mut UnreadBody<'b>,
    pub(super) rates: &'r RateLimiter,
    pub(super) allowance: Allowance,
}

impl MeteredBody<'_, '_> {
    /// Charges what was read. Of large bodies that were admitted together, only the first passes.
    pub(super) fn charge(&mut self) -> Result<(), RateExceeded> {
        self.rates
            .admit(&self.allowance, Usage::Body(self.body.take_unannounced()))
    }
}

impl Drop for MeteredBody<'_, '_> {
    fn drop(&mut self) {
        // The request has failed already if anything is left.
        let _ = self.charge();
    }
}

/// Charges the body of a response, unless it is a 429. `request_bytes` include those that the
/// request has rewritten.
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

    // The outcome of a large write does not wait for the debt that this write has made.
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
        // Also without a rate, because the key may get one while the stream lasts.
        BodySize::Stream => false,
        BodySize::Sized(bytes) if !admit(bytes) => {
            // A write is never displaced, so a slow response would pin its memory. The client
            // learns the outcome from the status, so from now on it counts as a read.
            if let Some(request) = grant.budget_owner().request {
                request.allow_displacement();
            }
            allowance.is_small(bytes)
        }
        BodySize::Sized(_) | BodySize::None => return response,
    };

    // The edge does not count the pauses of a stream against its client.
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
    /// Whether the whole response is small enough to pass a debt.
    is_small: bool,
    /// The rest of the current page. `body` counts its memory until it is polled again.
    unsent: Bytes,
    rates: Arc<RateLimiter>,
    grant: Grant,
    call: Call,
    control: Control,
}

impl ThrottledStream {
    /// Pages leave in chunks, because clients take a long silence for a broken connection.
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

            // A debt can outlast the client's patience. The stream then trickles, as small
            // answers do.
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

            // The account's requests go first, but not for ever.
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
