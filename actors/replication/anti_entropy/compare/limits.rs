//! Concurrency and timing limits of anti-entropy.

use super::throttle::Rate;
use crate::anti_entropy::round::ResponseLimits;
use troupe_base::limits::{
    ENTROPY_ASK_MS, ENTROPY_FULL_PAUSE_MS, ENTROPY_INTERVAL_MS, ENTROPY_RECHECK_MS, ENTROPY_RETRY_MS,
    ENTROPY_ROUNDS_BEGUN_MAX, ENTROPY_ROUNDS_MAX,
};

/// The limits of anti-entropy. The simulator lowers them so that every run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct EntropyLimits {
    /// How often two replicas compare a shard.
    pub interval_ms: u64,
    /// How soon a failed comparison is retried.
    pub retry_ms: u64,
    /// How long a difference must persist before it is repaired.
    pub recheck_ms: u64,
    /// How long a replica with a full disk is sent nothing.
    pub full_pause_ms: u64,
    /// The timeout of a request.
    pub ask_ms: u64,
    /// Rounds that are active at the same time.
    pub rounds_max: usize,
    /// Rounds that are active or paused for a recheck.
    pub running_max: usize,
    /// Size limits of one message.
    pub answers: ResponseLimits,
    /// The initial rate limit.
    pub rate: Rate,
}

impl Default for EntropyLimits {
    fn default() -> EntropyLimits {
        EntropyLimits {
            interval_ms: ENTROPY_INTERVAL_MS,
            retry_ms: ENTROPY_RETRY_MS,
            recheck_ms: ENTROPY_RECHECK_MS,
            full_pause_ms: ENTROPY_FULL_PAUSE_MS,
            ask_ms: ENTROPY_ASK_MS,
            rounds_max: ENTROPY_ROUNDS_MAX,
            running_max: ENTROPY_ROUNDS_BEGUN_MAX,
            answers: ResponseLimits::default(),
            rate: Rate::UNLIMITED,
        }
    }
}
