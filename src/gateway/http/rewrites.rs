//! Charges a writer for the stored values that its request has made the nodes write again.
//!
//! A `touch` of a hundred bytes writes its item's values to every replica's disk, and sends them to
//! every watch. So does a job that moves, and a write that leaves siblings. Only the replica that
//! makes the write knows their size, so they are charged afterwards.
//!
//! Small requests pass during a debt of bytes. Once a caller has rewritten too much that way, its
//! writes that may rewrite values are refused. Its other small requests, such as the deletion of a
//! finished job, still pass.

use super::grant::Grant;
use crate::call::{Access, Call};
use crate::rate::{Allowance, Measure, RateExceeded, RateLimiter, Usage};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use troupe_shard::WrittenVersion;

/// Counts what one request has rewritten, and charges it when it is dropped.
///
/// The request holds it until its answer is admitted, so that the answer does not wait for this
/// debt. The write holds it too, and must run to its end in a task of its own. Otherwise a client
/// could escape the charge by hanging up.
pub(crate) struct RewriteMeter {
    rates: Arc<RateLimiter>,
    allowance: Allowance,
    /// Whether the request was allowed to rewrite values when it was admitted.
    admission: Result<(), RateExceeded>,
    bytes: Cell<u64>,
}

impl RewriteMeter {
    /// Returns the meter for a request with a body of `body_bytes`, which must not have been
    /// charged yet. Returns `None` for a read, and for a caller without a rate of bytes.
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

    /// Returns an error if the request has to wait before it may rewrite stored values. Every write
    /// that may rewrite values must call this before it has any effect.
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
