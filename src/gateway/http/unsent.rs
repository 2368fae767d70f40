//! Charges a client's byte rate limit for data that the node fetches for a request, but does not
//! send: for a HEAD, a 304, or a client that has disconnected. The fetch from other nodes costs as
//! much as it does for a complete GET.

use super::response_budget::sized_bytes;
use crate::rate::{Allowance, Measure, RateLimiter, Usage};
use actix_web::HttpResponse;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size up to which unsent data is free. The headers of any response are larger, and are not
/// counted either.
const FREE_BYTES_MAX: usize = 128;

/// A guard that charges the size of an item when it is dropped, except for the part that has become
/// the body of a response. The body is charged when it is sent.
pub(super) struct FetchMeter {
    rates: Arc<RateLimiter>,
    allowance: Allowance,
    bytes: AtomicUsize,
}

impl FetchMeter {
    /// Creates a meter, or returns `None` for a caller without a byte rate limit.
    pub(super) fn of(rates: &Arc<RateLimiter>, allowance: Allowance) -> Option<FetchMeter> {
        let has_rate = allowance.rates(Measure::Bytes).next().is_some();
        has_rate.then(|| FetchMeter {
            rates: Arc::clone(rates),
            allowance,
            bytes: AtomicUsize::new(0),
        })
    }

    /// Records the size of the item that is being fetched.
    pub(super) fn set(&self, bytes: usize) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Charges the recorded size now, less the body of `response`.
    pub(super) fn settle(&self, response: Option<&HttpResponse>) {
        let fetched = self.bytes.swap(0, Ordering::Relaxed);
        let unsent = fetched.saturating_sub(response.map_or(0, sized_bytes));
        charge(&self.rates, &self.allowance, unsent);
    }
}

impl Drop for FetchMeter {
    fn drop(&mut self) {
        self.settle(None);
    }
}

/// Charges `bytes` that were fetched but will not be sent. For a caller in debt they also use up
/// the reserve for small requests, which would otherwise admit the next such read at once.
pub(super) fn charge(rates: &RateLimiter, allowance: &Allowance, bytes: usize) {
    if bytes > FREE_BYTES_MAX {
        let bytes = bytes as u64;
        rates.charge(allowance, Usage::Refused { requests: 0, bytes });
    }
}
