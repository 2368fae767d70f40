//! The clocks of one machine.

use crate::random::Random;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClockReading;

/// The true time at the start of a run, in milliseconds since 1970.
const START_MS: u64 = 1_800_000_000_000;

/// A right wall clock is off by at most this much.
pub(super) const ERROR_MS_MAX: u64 = 50;

/// A wall clock and a monotonic clock. `elapsed_ms` is always the true time since the start of the
/// run.
pub(super) struct Clocks {
    /// How far the wall clock was ahead at `set_at_ms`.
    ahead_ms: i64,
    set_at_ms: u64,
    /// How much faster the wall clock has run since then, in percent.
    drift_percent: i64,
    /// How much faster the monotonic clock runs, in millionths.
    monotonic_drift: u64,
    /// The true time that has passed outside `elapsed_ms`, and how much of it the monotonic clock
    /// has counted.
    skipped_ms: u64,
    awake_ms: u64,
}

fn either_way(random: &mut Random, size: u64) -> i64 {
    if random.percent(50) {
        size.cast_signed()
    } else {
        -size.cast_signed()
    }
}

pub(super) fn jump_size(random: &mut Random) -> u64 {
    *random.pick(&[2000, 60_000, 10_000_000_000]) * random.between(1, 9)
}

impl Clocks {
    pub(super) fn right(random: &mut Random) -> Clocks {
        let mut clocks = Clocks {
            ahead_ms: 0,
            set_at_ms: 0,
            drift_percent: 0,
            monotonic_drift: random.between(0, 200),
            skipped_ms: 0,
            awake_ms: 0,
        };
        clocks.correct(random);
        clocks
    }

    pub(super) fn correct(&mut self, random: &mut Random) {
        let error_ms = random.between(0, ERROR_MS_MAX);
        self.ahead_ms = either_way(random, error_ms);
        self.drift_percent = 0;
    }

    /// Sets the wall clock to a time that is wrong by seconds, minutes or years.
    pub(super) fn jump(&mut self, random: &mut Random) {
        let wrong_ms = jump_size(random);
        self.set(either_way(random, wrong_ms));
    }

    pub(super) fn set(&mut self, ahead_ms: i64) {
        self.ahead_ms = ahead_ms;
        self.drift_percent = 0;
    }

    /// Lets the wall clock run up to half too fast or too slow. A node that ticks each second sees
    /// no jump in that.
    pub(super) fn drift(&mut self, elapsed_ms: u64, random: &mut Random) {
        let percent = random.between(1, 50);
        self.ahead_ms = self.ahead_ms(elapsed_ms);
        self.set_at_ms = elapsed_ms;
        self.drift_percent = either_way(random, percent);
    }

    /// Lets time pass at once. The monotonic clock stands still unless the machine `is_awake`.
    pub(super) fn skip(&mut self, skipped_ms: u64, is_awake: bool) {
        self.skipped_ms += skipped_ms;
        self.awake_ms += if is_awake { skipped_ms } else { 0 };
    }

    pub(super) fn true_ms(&self, elapsed_ms: u64) -> u64 {
        START_MS + elapsed_ms + self.skipped_ms
    }

    pub(super) fn ahead_ms(&self, elapsed_ms: u64) -> i64 {
        self.ahead_ms + (elapsed_ms - self.set_at_ms).cast_signed() * self.drift_percent / 100
    }

    pub(super) fn is_right(&self, elapsed_ms: u64) -> bool {
        self.ahead_ms(elapsed_ms).unsigned_abs() <= ERROR_MS_MAX
    }

    pub(super) fn read(&self, elapsed_ms: u64) -> ClockReading {
        ClockReading {
            wall: WallMs(
                self.true_ms(elapsed_ms)
                    .saturating_add_signed(self.ahead_ms(elapsed_ms)),
            ),
            monotonic_ms: self.awake_ms
                + elapsed_ms
                + elapsed_ms * self.monotonic_drift / 1_000_000,
        }
    }
}
