//! Requests and bytes a second, for access keys and their users. Each node counts by itself, in memory.

mod core;
mod leaky_bucket;
mod limits;

use self::core::RateCore;
pub use self::core::RateExceeded;
pub(crate) use self::core::{Allowance, Measure};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use troupe_base::clock::monotonic_now;

/// The debts of a node's callers. Only callers that have a rate take its lock.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    core: Mutex<RateCore>,
    started: Instant,
}

impl RateLimiter {
    pub(crate) fn new() -> RateLimiter {
        RateLimiter { core: Mutex::default(), started: monotonic_now() }
    }

    /// Charges all `costs`, or none if the account has to wait for one of their measures.
    pub(crate) fn admit(&self, allowance: &Allowance, costs: &[(Measure, u64)]) -> Result<(), RateExceeded> {
        self.core().admit(monotonic_now() - self.started, allowance, costs)
    }

    /// Charges bytes that can no longer be refused.
    pub(crate) fn charge_bytes(&self, allowance: &Allowance, bytes: u64) {
        if bytes > 0 && allowance.rates(Measure::Bytes).next().is_some() {
            self.core().charge(monotonic_now() - self.started, allowance, (Measure::Bytes, bytes));
        }
    }

    fn core(&self) -> MutexGuard<'_, RateCore> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
