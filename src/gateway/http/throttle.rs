//! Charges requests and responses to the [rates](crate::rate) of their callers.
//!
//! Only a request that has not begun is refused. A response of known length is sent at once and becomes a debt. A stream
//! is slowed down.

use super::body::announced_length;
use super::error::ApiError;
use super::grant::Grant;
use super::limits::{THROTTLE_PAUSE_MAX, THROTTLE_PAUSE_MIN, THROTTLED_SLICE_BYTES_MAX};
use crate::call::Call;
use crate::rate::{Measure, RateLimiter};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BodyStream, BoxBody, MessageBody};
use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use futures_util::stream::try_unfold;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use troupe_control::Control;

/// Charges `count` requests with bodies of `bytes`, unless the caller has to wait. A key that has used up its rates can
/// still revoke.
pub(super) fn admit(
    rates: &RateLimiter,
    grant: &Grant,
    call: Call,
    count: u64,
    bytes: impl FnOnce() -> u64,
) -> Result<(), ApiError> {
    if call == Call::Revoke && !grant.allowance().account.is_user() {
        rates.admit(&grant.allowance(), &[(Measure::Revocations, count)])?;
    } else if grant.has_rates() {
        rates.admit(&grant.allowance(), &[(Measure::Requests, count), (Measure::Bytes, bytes())])?;
    }
    Ok(())
}

/// Charges the body of a request that did not announce its length.
pub(super) fn received(rates: &RateLimiter, grant: &Grant, headers: &HeaderMap, body: &[u8]) {
    if grant.has_rates() && announced_length(headers).is_none() {
        rates.charge_bytes(&grant.allowance(), body.len() as u64);
    }
}

/// Charges the body of a response.
pub(super) fn send(
    rates: &Arc<RateLimiter>,
    grant: &Grant,
    control: &Control,
    response: HttpResponse,
) -> HttpResponse {
    match response.body().size() {
        // Also without a rate, because the key may get one while the stream lasts.
        BodySize::Stream => response.map_body(|_, body| {
            let (rates, grant, control) = (Arc::clone(rates), grant.clone(), control.clone());
            let stream = ThrottledStream { body, unsent: Bytes::new(), rates, grant, control };
            BoxBody::new(BodyStream::new(try_unfold(stream, ThrottledStream::next_slice)))
        }),
        BodySize::Sized(bytes) if grant.has_rates() => {
            rates.charge_bytes(&grant.allowance(), bytes);
            response
        }
        BodySize::Sized(_) | BodySize::None => response,
    }
}

struct ThrottledStream {
    body: BoxBody,
    /// The rest of the current page. `body` counts its memory until it is polled again.
    unsent: Bytes,
    rates: Arc<RateLimiter>,
    grant: Grant,
    control: Control,
}

impl ThrottledStream {
    /// Pages leave in slices, because clients take a long silence for a broken connection.
    async fn next_slice(
        mut self,
    ) -> Result<Option<(Bytes, ThrottledStream)>, <BoxBody as MessageBody>::Error> {
        if self.unsent.is_empty() {
            let Some(page) = poll_fn(|context| Pin::new(&mut self.body).poll_next(context)).await else {
                return Ok(None);
            };
            self.unsent = page?;
        }
        loop {
            let mut allowance = self.grant.allowance();
            if let Some(key) = self.control.snapshot().key_by_id(self.grant.key()) {
                allowance.key = key.limits;
            }
            let Some(rate) = allowance.rates(Measure::Bytes).map(|(_, rate)| rate.get()).min() else {
                return Ok(Some((std::mem::take(&mut self.unsent), self)));
            };
            let bytes = rate.min(THROTTLED_SLICE_BYTES_MAX).min(self.unsent.len() as u64);
            let Err(exceeded) = self.rates.admit(&allowance, &[(Measure::Bytes, bytes)]) else {
                return Ok(Some((self.unsent.split_to(bytes as usize), self)));
            };
            tokio::time::sleep(exceeded.wait.clamp(THROTTLE_PAUSE_MIN, THROTTLE_PAUSE_MAX)).await;
            self.grant.check(&self.control)?;
        }
    }
}
