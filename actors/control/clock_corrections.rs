//! Keeps a revocation that a wrong clock has dated in the future from locking its users out.
//!
//! The cluster numbers the occasions on which its clocks were set right, and each revocation
//! records how many there had been. So a revocation was certainly made before the next correction,
//! whatever its date says. No revocation is ever rewritten: see `docs/design/time.md`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::limits::{CLOCK_OFF_MS, ISSUED_AHEAD_MS_MAX};

/// When a revocation was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevocationDate {
    /// The time by the clocks of that moment, in milliseconds since 1970.
    pub unix_ms: u64,
    /// How many corrections came before it.
    pub corrections: u64,
}

/// The time just after each correction of the clocks, by its number. The first has number 0.
#[derive(Clone, Debug, Default)]
pub struct ClockCorrections(pub(super) BTreeMap<u64, u64>);

impl RevocationDate {
    /// Whether it revokes all that `other` does, so that `other` need not be kept.
    pub(super) fn includes(self, other: RevocationDate) -> bool {
        self.unix_ms >= other.unix_ms && self.corrections >= other.corrections
    }
}

impl ClockCorrections {
    /// The date of a revocation that is made now, when the clocks show `unix_ms`.
    pub fn date(&self, unix_ms: u64) -> RevocationDate {
        RevocationDate {
            unix_ms,
            corrections: self.0.len() as u64,
        }
    }

    /// The latest time of issue that a revocation of this `date` refuses at `now`.
    pub fn revoked_up_to_ms(&self, date: RevocationDate, now: WallMs) -> u64 {
        // A date in the past locks nobody out. It counts in full, because the correction may have
        // been the error.
        if date.unix_ms <= now.0 {
            return date.unix_ms;
        }

        let refutes_the_date = |corrected_ms: &u64| {
            let has_come = *corrected_ms <= now.0 + CLOCK_OFF_MS;
            // A backend whose clock is fast may date a revocation this far ahead.
            has_come && corrected_ms + ISSUED_AHEAD_MS_MAX < date.unix_ms
        };
        let mut later = self.0.range(date.corrections..).map(|(_, ms)| *ms);
        later.find(refutes_the_date).unwrap_or(date.unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    /// The reach of a revocation that was made after one correction, and dated at minute 1000.
    fn reach(later_corrections: &[u64], now: u64) -> u64 {
        let mut all = ClockCorrections([(0, 0)].into());
        let date = all.date(1000 * MINUTE);
        all.0
            .extend((1..).zip(later_corrections.iter().map(|at| at * MINUTE)));
        all.revoked_up_to_ms(date, WallMs(now * MINUTE)) / MINUTE
    }

    #[test]
    fn a_revocation_from_the_future_reaches_up_to_the_next_correction() {
        assert_eq!(reach(&[], 50), 1000);
        assert_eq!(reach(&[20], 50), 20);
        assert_eq!(reach(&[20, 40], 50), 20, "nobody is signed out twice");
        assert_eq!(reach(&[500, 40], 50), 40, "the first was still ahead");
    }

    #[test]
    fn a_wrong_or_needless_correction_lifts_no_revocation_for_good() {
        assert_eq!(reach(&[20], 1000), 1000);
        assert_eq!(reach(&[985], 990), 1000, "a backend's clock was fast");
    }
}
