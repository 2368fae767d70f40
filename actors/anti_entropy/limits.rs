//! Concurrency, timing and rate limits of anti-entropy.

use crate::repair::ResponseLimits;
use troupe_base::limits::{
    ANTI_ENTROPY_ASK_MS, ANTI_ENTROPY_FULL_BACKOFF_MS, ANTI_ENTROPY_INTERVAL_MS,
    ANTI_ENTROPY_RECHECK_MS, ANTI_ENTROPY_REPAIRS_BEGUN_MAX, ANTI_ENTROPY_REPAIRS_MAX,
    ANTI_ENTROPY_RETRY_MS, LINK_TIMEOUT_MS,
};

/// The timing, concurrency and size limits of anti-entropy. Tests lower the limits so that every
/// test run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct AntiEntropyLimits {
    /// The interval between two routine comparisons of a shard with the same peer, in milliseconds.
    pub interval_ms: u64,
    /// The delay before a failed comparison or repair is retried, in milliseconds.
    pub retry_ms: u64,
    /// How long a difference must persist before it is repaired, in milliseconds. The delay filters
    /// out writes that are still in flight to a replica.
    pub recheck_ms: u64,
    /// The backoff after a replica's disk was found to be full, in milliseconds. During the
    /// backoff, repairs do not try to store item states on that replica.
    pub full_backoff_ms: u64,
    /// The longest time after which the transport reports a response or a failure for a request,
    /// including network transit, in milliseconds.
    pub ask_ms: u64,
    /// The maximum number of repairs that are active at the same time, not counting repairs that
    /// are paused before a recheck.
    pub repairs_max: usize,
    /// The maximum number of repairs in progress, including repairs that are paused before a
    /// recheck.
    pub running_max: usize,
    /// The size limits of one message.
    pub answers: ResponseLimits,
    /// The initial limit on repair traffic. An operator can change the limit at run time.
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

/// A limit on the network traffic of the repairs that a node initiates, for a network that is
/// metered or shared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// The maximum bytes per second, counting both requests and responses. Zero is treated as one.
    pub bytes_per_s: u64,
}

impl Rate {
    /// No limit on repair traffic. This is the default.
    pub const UNLIMITED: Rate = Rate {
        bytes_per_s: u64::MAX,
    };
}

/// The rate limiter for repair traffic. Each request and response adds to a debt that is paid off
/// at the configured rate, and further requests wait until the debt is zero.
#[derive(Debug)]
pub(super) struct Throttle {
    rate: Rate,
    /// The time at which the traffic so far is paid off and the next request may be sent, in
    /// microseconds on the caller's monotonic clock.
    paid_us: u64,
}

impl Throttle {
    pub(super) fn new(rate: Rate) -> Throttle {
        Throttle { rate, paid_us: 0 }
    }

    /// Records `bytes` of traffic, which delays the next request by the time that these bytes take
    /// at the configured rate.
    pub(super) fn spend(&mut self, now_ms: u64, bytes: u64) {
        let cost = bytes.saturating_mul(1_000_000) / self.rate.bytes_per_s.max(1);
        self.paid_us = self
            .paid_us
            .max(now_ms.saturating_mul(1000))
            .saturating_add(cost);
    }

    /// Changes the rate, and cancels the delay that earlier traffic has accumulated, because that
    /// delay may be hours at the old rate.
    pub(super) fn set_rate(&mut self, rate: Rate) {
        *self = Throttle::new(rate);
    }

    /// Returns the number of milliseconds until the rate limit allows the next request.
    pub(super) fn owed_ms(&self, now_ms: u64) -> u64 {
        self.paid_us
            .saturating_sub(now_ms.saturating_mul(1000))
            .div_ceil(1000)
    }

    /// Returns whether the rate limit allows a request at `now_ms`.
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
