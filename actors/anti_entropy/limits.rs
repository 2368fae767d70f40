//! Concurrency, timing and rate limits of anti-entropy.

use crate::repair::ResponseLimits;
use troupe_base::limits::{
    ANTI_ENTROPY_ASK_MS, ANTI_ENTROPY_FULL_BACKOFF_MS, ANTI_ENTROPY_INTERVAL_MS,
    ANTI_ENTROPY_RECHECK_MS, ANTI_ENTROPY_REPAIRS_BEGUN_MAX, ANTI_ENTROPY_REPAIRS_MAX,
    ANTI_ENTROPY_RETRY_MS, LINK_TIMEOUT_MS,
};

/// The limits of anti-entropy. Tests lower them so that every run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct AntiEntropyLimits {
    /// How often two replicas compare a shard.
    pub interval_ms: u64,
    /// How soon a failed comparison is retried.
    pub retry_ms: u64,
    /// How long a difference must persist before it is repaired.
    pub recheck_ms: u64,
    /// How long a replica with a full disk is sent nothing.
    pub full_backoff_ms: u64,
    /// The longest time that the transport takes to end a request, transit included.
    pub ask_ms: u64,
    /// Rounds that are active at the same time.
    pub repairs_max: usize,
    /// Rounds that are active or paused for a recheck.
    pub running_max: usize,
    /// Size limits of one message.
    pub answers: ResponseLimits,
    /// The initial rate limit.
    pub rate: Rate,
}

impl Default for AntiEntropyLimits {
    fn default() -> AntiEntropyLimits {
        AntiEntropyLimits {
            interval_ms: ANTI_ENTROPY_INTERVAL_MS,
            retry_ms: ANTI_ENTROPY_RETRY_MS,
            recheck_ms: ANTI_ENTROPY_RECHECK_MS,
            full_backoff_ms: ANTI_ENTROPY_FULL_BACKOFF_MS,
            ask_ms: ANTI_ENTROPY_ASK_MS + LINK_TIMEOUT_MS.end(),
            repairs_max: ANTI_ENTROPY_REPAIRS_MAX,
            running_max: ANTI_ENTROPY_REPAIRS_BEGUN_MAX,
            answers: ResponseLimits::default(),
            rate: Rate::UNLIMITED,
        }
    }
}

/// A limit on the traffic that a node's rounds cause, for a network that is metered or shared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// Message bytes per second. Zero counts as one.
    pub bytes_per_s: u64,
}

impl Rate {
    /// The default.
    pub const UNLIMITED: Rate = Rate {
        bytes_per_s: u64::MAX,
    };
}

/// Decides when the next request may be sent.
#[derive(Debug)]
pub(super) struct Throttle {
    rate: Rate,
    /// When the debt is paid off, in microseconds of the caller's clock.
    paid_us: u64,
}

impl Throttle {
    pub(super) fn new(rate: Rate) -> Throttle {
        Throttle { rate, paid_us: 0 }
    }

    /// Records traffic.
    pub(super) fn spend(&mut self, now_ms: u64, bytes: u64) {
        let cost = bytes.saturating_mul(1_000_000) / self.rate.bytes_per_s.max(1);
        self.paid_us = self
            .paid_us
            .max(now_ms.saturating_mul(1000))
            .saturating_add(cost);
    }

    /// Changes the rate and cancels the debt, which may be hours at the old rate.
    pub(super) fn set_rate(&mut self, rate: Rate) {
        *self = Throttle::new(rate);
    }

    /// Milliseconds until the debt is paid off.
    pub(super) fn owed_ms(&self, now_ms: u64) -> u64 {
        self.paid_us
            .saturating_sub(now_ms.saturating_mul(1000))
            .div_ceil(1000)
    }

    /// Whether the debt is paid off.
    pub(super) fn is_free(&self, now_ms: u64) -> bool {
        self.paid_us <= now_ms.saturating_mul(1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_limit_no_request_waits() {
        let mut throttle = Throttle::new(Rate::UNLIMITED);
        throttle.spend(5, 1 << 30);
        assert!(throttle.is_free(5));
    }

    #[test]
    fn a_new_rate_cancels_the_debt() {
        let mut throttle = Throttle::new(Rate { bytes_per_s: 1 });
        throttle.spend(0, 100_000);
        assert_eq!(throttle.owed_ms(0), 100_000_000);
        throttle.set_rate(Rate { bytes_per_s: 10 });
        assert!(throttle.is_free(0));
        throttle.spend(100, 1);
        assert_eq!(
            (
                throttle.owed_ms(100),
                throttle.owed_ms(150),
                throttle.owed_ms(900)
            ),
            (100, 50, 0)
        );
        throttle.set_rate(Rate { bytes_per_s: 0 });
        throttle.spend(1000, 1);
        assert_eq!(throttle.owed_ms(1000), 1000, "never a division by zero");
    }

    #[test]
    fn a_quiet_time_does_not_save_up_for_a_burst() {
        let mut throttle = Throttle::new(Rate { bytes_per_s: 1000 });
        throttle.spend(1_000_000, 1000);
        assert!(!throttle.is_free(1_000_999) && throttle.is_free(1_001_000));
    }
}
