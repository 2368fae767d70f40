//! Charges a client's byte rate limit for stored values that its request causes to be written
//! again.
//!
//! A `touch` request of a hundred bytes writes the item's values to every replica's disk again, and
//! sends them to every watch. The same happens when a job is moved, and when a write leaves
//! siblings. Only the replica that performs the write knows the size of these values, so they are
//! charged afterwards.
//!
//! Small requests are normally admitted even while a caller is over its byte rate. Once a caller
//! has rewritten too much in that way, its writes that may rewrite values are rejected. Its other
//! small requests, such as the deletion of a finished job, are still admitted.

use super::grant::Grant;
use crate::call::{Access, Call};
use crate::rate::{Allowance, Measure, RateExceeded, RateLimiter, Usage};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use troupe_shard::WrittenVersion;

/// Counts the bytes of stored values that one request causes to be written again (for example by
/// `touch`). Charges them to the caller's rate limit when dropped.
///
/// The request keeps a reference until its response has passed the rate limiter, so that this
/// charge does not delay that response. The write also keeps a reference, and must run to
/// completion in its own task. Otherwise a client could avoid the charge by disconnecting.
pub(crate) struct RewriteMeter {
    rates: Arc<RateLimiter>,
    allowance: Allowance,
    /// Whether the rate limit allowed the request to rewrite stored values, as decided when the
    /// request was admitted.
    admission: Result<(), RateExceeded>,
    bytes: Cell<u64>,
}

impl RewriteMeter {
    /// Creates the meter for a request with a body of `body_bytes`, which must not have been
    /// charged yet. Returns `None` for a read, and for a caller without a byte rate limit.
    pub(super) fn of(
        rates: &Arc<RateLimiter>,
        grant: &Grant,
        call: Call,
        body_bytes: Option<u64>,
    ) -> Option<Rc<Self>> {
        let allowance = grant.allowance();
        let has_rate = allowance.rates(Measure::Bytes).next().is_some();
        (has_rate && call.access() == Access::Write).then(|| {
            Rc::new(RewriteMeter {
                rates: Arc::clone(rates),
                allowance,
                admission: rates.check_rewrite(&allowance, body_bytes.unwrap_or(0)),
                bytes: Cell::new(0),
            })
        })
    }

    /// Returns an error if the caller's rate limit does not allow this request to rewrite stored
    /// values. Every write that may rewrite values must call this before it has any effect.
    pub(super) fn check(&self) -> Result<(), RateExceeded> {
        self.admission
    }

    pub(super) fn count<'v>(&self, written: impl IntoIterator<Item = &'v WrittenVersion>) {
        let bytes = written.into_iter().map(|item| item.rewritten_bytes);
        self.bytes
            .set(bytes.fold(self.bytes.get(), u64::saturating_add));
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.get()
    }
}

impl Drop for RewriteMeter {
    fn drop(&mut self) {
        self.rates
            .charge(&self.allowance, Usage::Rewritten(self.bytes()));
    }
}
