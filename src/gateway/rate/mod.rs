//! Limits the requests and bytes per second of access keys and their users. Each node enforces the
//! limits independently, in memory.
//!
//! Limits apply to a *tenant*: an access key's own credentials, or one user with temporary
//! credentials. A tenant's *debt* is its recent usage that has not yet drained from a leaky bucket
//! at the permitted rate.

mod core;

use self::core::RateCore;
pub use self::core::RateExceeded;
pub(crate) use self::core::{Allowance, Measure, Traffic, Usage};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;
use troupe_base::clock::monotonic_now;
use troupe_base::lock;

/// A node's thread-safe rate limiter, which tracks the recent usage of each caller. `admit` and
/// `check` take the lock only for callers that have a rate limit.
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

    /// Admits `usage` and charges it to the tenant's rate limits. If the tenant must wait, returns
    /// an error and charges nothing.
    pub(crate) fn admit(&self, allowance: &Allowance, usage: Usage) -> Result<(), RateExceeded> {
        if allowance.restricts(usage) {
            self.core()
                .admit(monotonic_now() - self.started, allowance, usage)?;
        }
        Ok(())
    }

    /// Charges usage that has already happened and cannot be rejected. `usage` must be
    /// [`Usage::Refused`] or [`Usage::Rewritten`].
    pub(crate) fn charge(&self, allowance: &Allowance, usage: Usage) {
        let charged = self.admit(allowance, usage);
        debug_assert!(
            charged.is_ok(),
            "usage that has already happened is never rejected"
        );
    }

    /// Checks whether [`RateLimiter::admit`] would admit `usage`, without charging it.
    pub(crate) fn check(&self, allowance: &Allowance, usage: Usage) -> Result<(), RateExceeded> {
        if allowance.restricts(usage) {
            self.core()
                .check(monotonic_now() - self.started, allowance, usage)?;
        }
        Ok(())
    }

    /// Checks whether the rate limits allow a request with a body of `bytes` to store existing
    /// values again. Call this before the request is charged. Charges nothing.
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
