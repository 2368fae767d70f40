//! Requests and bytes a second, for access keys and their users. Each node counts by itself, in
//! memory.

mod core;

use self::core::RateCore;
pub use self::core::RateExceeded;
pub(crate) use self::core::{Allowance, Measure, Traffic, Usage};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;
use troupe_base::clock::monotonic_now;
use troupe_base::lock;

/// The debts of a node's callers. Only callers that have a rate take its lock.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    core: Mutex<RateCore>,
    started: Instant,
}

impl RateLimiter {
    pub(crate) fn new() -> RateLimiter {
        RateLimiter {
            core: Mutex::default(),
            started: monotonic_now(),
        }
    }

    /// Charges `usage`, or nothing if the account has to wait.
    pub(crate) fn admit(&self, allowance: &Allowance, usage: Usage) -> Result<(), RateExceeded> {
        if allowance.restricts(usage) {
            self.core()
                .admit(monotonic_now() - self.started, allowance, usage)?;
        }
        Ok(())
    }

    /// Charges a [`Usage::Refused`] or a [`Usage::Rewritten`].
    pub(crate) fn charge(&self, allowance: &Allowance, usage: Usage) {
        let charged = self.admit(allowance, usage);
        debug_assert!(charged.is_ok(), "what is spent never waits");
    }

    /// Decides like [`RateLimiter::admit`], and charges nothing.
    pub(crate) fn check(&self, allowance: &Allowance, usage: Usage) -> Result<(), RateExceeded> {
        if allowance.restricts(usage) {
            self.core()
                .check(monotonic_now() - self.started, allowance, usage)?;
        }
        Ok(())
    }

    /// Checks whether a request with a body of `bytes`, which has not been charged yet, may rewrite
    /// stored values. Charges nothing.
    pub(crate) fn check_rewrite(
        &self,
        allowance: &Allowance,
        bytes: u64,
    ) -> Result<(), RateExceeded> {
        self.core()
            .check_rewrite(monotonic_now() - self.started, allowance, bytes)
    }

    fn core(&self) -> MutexGuard<'_, RateCore> {
        lock(&self.core)
    }
}
