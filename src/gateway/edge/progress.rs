//! How far a client lags behind in sending its body or receiving its response.

use super::limits::{
    ANSWER_BYTES_PER_S_MIN, ANSWER_CREDIT_BYTES_MAX, ANSWER_GRACE_S, PROGRESS_BYTES_PER_S_MIN, SWEEP_INTERVAL,
};
use std::time::{Duration, Instant};

/// The lag grows while the server waits for the client, and shrinks with the bytes that move. Speed earns no credit for later.
#[derive(Debug, Default)]
pub(super) struct TransferProgress {
    lag: Duration,
    waiting_since: Option<Instant>,
}

impl TransferProgress {
    /// The server waits for the client.
    pub(super) fn wait(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    /// The client has sent or received `bytes`, and the server no longer waits.
    pub(super) fn advance(&mut self, bytes: usize, now: Instant) {
        let earned = Duration::from_secs(bytes as u64) / PROGRESS_BYTES_PER_S_MIN;
        self.lag = self.lag(now).unwrap_or(self.lag).saturating_sub(earned);
        self.waiting_since = None;
    }

    /// `None` while the client waits for the server.
    pub(super) fn lag(&self, now: Instant) -> Option<Duration> {
        Some(self.lag + now.saturating_duration_since(self.waiting_since?))
    }
}

/// The minimum pace of answers. It belongs to the connection, because the streams of HTTP/2 share one link. It counts
/// sweeps instead of time, so a node that was suspended blames no client.
#[derive(Debug)]
pub(super) struct AnswerPace {
    credit_bytes: u64,
}

impl AnswerPace {
    pub(super) const FRESH: AnswerPace = AnswerPace { credit_bytes: ANSWER_GRACE_S * ANSWER_BYTES_PER_S_MIN };

    pub(super) fn sent(&mut self, bytes: usize) {
        self.credit_bytes = ANSWER_CREDIT_BYTES_MAX.min(self.credit_bytes + bytes as u64);
    }

    /// Returns whether the client is too slow. `is_waiting` is whether an answer waits for it.
    pub(super) fn sweep(&mut self, is_waiting: bool) -> bool {
        let left = self.credit_bytes.checked_sub(SWEEP_INTERVAL.as_secs() * ANSWER_BYTES_PER_S_MIN);
        let renewed = self.credit_bytes.max(AnswerPace::FRESH.credit_bytes);
        self.credit_bytes = left.filter(|_| is_waiting).unwrap_or(renewed);
        is_waiting && left.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag in milliseconds of a client that moves each of `pieces` after a second.
    fn lag_ms(pieces: &[usize]) -> u128 {
        let (mut progress, mut now) = (TransferProgress::default(), Instant::now());
        for bytes in pieces {
            progress.wait(now);
            now += Duration::from_secs(1);
            progress.advance(*bytes, now);
            // The server's own time does not count.
            now += Duration::from_secs(60);
            assert_eq!(progress.lag(now), None);
        }
        progress.wait(now);
        progress.lag(now).unwrap().as_millis()
    }

    #[test]
    fn a_client_at_the_minimum_pace_is_kept_although_its_socket_hides_that_for_minutes() {
        let cut_after_s = |bytes, every_s, is_waiting| {
            let mut pace = AnswerPace::FRESH;
            (0..3600).find(|second| {
                pace.sent(if second % every_s == 0 { bytes } else { 0 });
                pace.sweep(is_waiting)
            })
        };
        assert_eq!(cut_after_s(1440 << 10, 180, true), None);
        assert_eq!(cut_after_s(0, 1, false), None);
        assert_eq!(cut_after_s(1 << 10, 1, true), Some(34));
        assert_eq!(cut_after_s(1 << 30, 3600, true), Some(256));
    }

    #[test]
    fn a_trickle_is_no_progress_and_a_fast_start_does_not_excuse_it() {
        assert_eq!(lag_ms(&[64 << 10; 3]), 0);
        assert_eq!(lag_ms(&[64 << 20, 1, 1, 1]), 2999);
        assert_eq!(lag_ms(&[1, 1, 1, 1 << 20]), 0);
    }
}
