//! The rate limit of a repair.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

/// The longest sleep between checks of whether the repair was stopped.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The bytes read in the current period, and its start.
pub(super) struct Pace {
    began: Instant,
    bytes: u64,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { began: Instant::now(), bytes: 0 }
    }
}

impl Pace {
    /// Sleeps as long as the current rate requires for the bytes read, or until the repair is stopped.
    pub(super) fn spend(
        &mut self,
        bytes: usize,
        bytes_per_s: impl Fn() -> u64,
        is_wanted: impl Fn() -> bool,
    ) -> ControlFlow<()> {
        self.bytes += bytes as u64;
        loop {
            let cost = Duration::from_micros(self.bytes.saturating_mul(1_000_000) / bytes_per_s().max(1));
            let owed = cost.saturating_sub(self.began.elapsed());
            // Very short sleeps would overshoot.
            if owed < PAUSE_MAX / 10 {
                return ControlFlow::Continue(());
            }
            if !is_wanted() {
                return ControlFlow::Break(());
            }
            std::thread::sleep(owed.min(PAUSE_MAX));
            if owed <= PAUSE_MAX {
                *self = Pace::default();
            }
        }
    }
}
