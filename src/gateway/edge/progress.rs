//! How far a client lags behind in sending its body or receiving its response.

use super::limits::PROGRESS_BYTES_PER_S_MIN;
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
    fn a_trickle_is_no_progress_and_a_fast_start_does_not_excuse_it() {
        assert_eq!(lag_ms(&[64 << 10; 3]), 0);
        assert_eq!(lag_ms(&[64 << 20, 1, 1, 1]), 2999);
        assert_eq!(lag_ms(&[1, 1, 1, 1 << 20]), 0);
    }
}
