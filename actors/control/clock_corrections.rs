//! Keeps a revocation that a wrong clock has dated in the future from locking its users out.
//!
//! The cluster numbers the occasions on which its clocks were set right, and each revocation
//! records how many there had been. So a revocation was certainly made before the next correction,
//! whatever its date says. No revocation is ever rewritten: see `docs/design/time.md`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::limits::{CLOCK_OFF_MS, ISSUED_AHEAD_MS_MAX};

/// Set in the time of a revocation that was made while the clocks seemed to be behind. The other
/// bits are its *mark*, a time that had come by then. The next correction gives it its date.
///
/// As a high bit, it lets such a revocation win the merge with every dated one.
pub(super) const UNDATED: u64 = 1 << 63;

/// A correction may itself be too early, as by a wrong time zone. So one that is at most this much
/// later replaces it. Any other is a new occasion, and signs nobody out again.
const AMENDMENT_MS_MAX: u64 = 24 * 3_600_000;

/// What a revocation stores that cannot wait, and is made while the clocks show `now_ms`.
pub(super) fn revocation_time(now_ms: u64, is_time_known: bool) -> u64 {
    if is_time_known {
        now_ms
    } else {
        UNDATED | now_ms
    }
}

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
    /// The mark, if it is [`UNDATED`].
    fn mark_ms(self) -> Option<u64> {
        self.unix_ms.checked_sub(UNDATED)
    }

    /// Whether it revokes all that `other` does, so that `other` need not be kept.
    pub(super) fn includes(self, other: RevocationDate) -> bool {
        self.unix_ms >= other.unix_ms && self.corrections >= other.corrections
    }
}

impl ClockCorrections {
    /// How many there have been.
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Whether a correction to about `now_ms` has followed the first `known` ones.
    pub fn has_recorded(&self, known: u64, now_ms: u64) -> bool {
        self.0
            .range(known..)
            .any(|(_, ms)| ms.abs_diff(now_ms) <= CLOCK_OFF_MS)
    }

    /// The date of a revocation that is made now, when the clocks show `unix_ms`.
    pub fn date(&self, unix_ms: u64) -> RevocationDate {
        RevocationDate {
            unix_ms,
            corrections: self.count(),
        }
    }

    /// The latest time of issue that a revocation of this `date` refuses at `now`.
    pub fn revoked_up_to_ms(&self, date: RevocationDate, now: WallMs) -> u64 {
        if let Some(mark_ms) = date.mark_ms() {
            return match self.correction_of(date, now) {
                None => mark_ms.max(now.0 + ISSUED_AHEAD_MS_MAX),
                Some(corrected_ms) if mark_ms <= now.0 => corrected_ms.max(mark_ms),
                Some(corrected_ms) => corrected_ms,
            };
        }

        // A date in the past locks nobody out. It counts in full, because the correction may have
        // been the error.
        if date.unix_ms <= now.0 {
            return date.unix_ms;
        }
        self.correction_of(date, now).unwrap_or(date.unix_ms)
    }

    /// Whether `date` is still [`UNDATED`], although the clocks have passed its mark.
    pub(super) fn can_be_dated(&self, date: RevocationDate, now: WallMs) -> bool {
        let has_passed_mark = date.mark_ms().is_some_and(|mark_ms| mark_ms <= now.0);
        has_passed_mark && self.correction_of(date, now).is_none()
    }

    /// The time of the first later correction that shows `date` to be wrong, or of its amendment.
    fn correction_of(&self, date: RevocationDate, now: WallMs) -> Option<u64> {
        let refutes_the_date = |corrected_ms: &u64| {
            let has_come = *corrected_ms <= now.0 + CLOCK_OFF_MS;
            // A backend whose clock is fast may date a revocation this far ahead.
            has_come && corrected_ms + ISSUED_AHEAD_MS_MAX < date.unix_ms
        };
        let later = self.0.range(date.corrections..).map(|(_, ms)| *ms);
        let mut refuting = later.filter(refutes_the_date);

        let first_ms = refuting.next()?;
        let amendments = refuting.filter(|ms| *ms <= first_ms + AMENDMENT_MS_MAX);
        Some(amendments.fold(first_ms, u64::max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    /// The reach of a revocation that was made after one correction, and dated at minute 5000.
    fn reach(later_corrections: &[u64], now: u64) -> u64 {
        let mut all = ClockCorrections([(0, 0)].into());
        let date = all.date(5000 * MINUTE);
        all.0
            .extend((1..).zip(later_corrections.iter().map(|at| at * MINUTE)));
        all.revoked_up_to_ms(date, WallMs(now * MINUTE)) / MINUTE
    }

    #[test]
    fn a_revocation_from_the_future_reaches_up_to_the_next_correction() {
        assert_eq!(reach(&[], 50), 5000);
        assert_eq!(reach(&[20], 50), 20);
        assert_eq!(
            reach(&[20, 140], 150),
            140,
            "the first had a wrong time zone"
        );
        assert_eq!(
            reach(&[20, 2000], 2000),
            20,
            "a later occasion signs nobody out"
        );
        assert_eq!(reach(&[500, 40], 50), 40, "the first was still ahead");
    }

    #[test]
    fn a_wrong_or_needless_correction_lifts_no_revocation_for_good() {
        assert_eq!(reach(&[20], 5000), 5000);
        assert_eq!(reach(&[4985], 4990), 5000, "a backend's clock was fast");
    }
}
