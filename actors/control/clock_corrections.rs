//! Prevents a revocation that a wrong clock has dated in the future from locking users out.
//!
//! A revocation rejects the temporary credentials that were issued up to its date. The cluster
//! records each *clock correction*, an occasion on which its clocks were set to the right time, and
//! each revocation stores the number of earlier corrections. A revocation is therefore known to
//! precede the next correction, whatever its date says. Stored revocations are never rewritten. See
//! `actors/base/design/time.md`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::limits::{CLOCK_SKEW_MS, ISSUED_AHEAD_MS_MAX};

/// A flag bit in a revocation's time, which means that the clocks seemed to be behind when the
/// revocation was made. The remaining bits are the *mark*, a time that is known to have passed by
/// then. The next clock correction determines the revocation's actual date.
///
/// The flag is the highest bit, so that an undated revocation wins a merge with any dated
/// revocation.
pub(super) const UNDATED: u64 = 1 << 63;

/// The longest interval, in milliseconds, within which a second clock correction replaces the first
/// as the date of a revocation.
///
/// The first correction may have set too early a time, for example because of a wrong time zone. A
/// correction after this interval is treated as unrelated, and does not revoke more credentials.
const AMENDMENT_MS_MAX: u64 = 24 * 3_600_000;

/// Returns the time to store for a revocation that must be made now, when the clocks show `now_ms`.
/// Sets the `UNDATED` flag if `is_time_known` is false.
pub(super) fn revocation_time(now_ms: u64, is_time_known: bool) -> u64 {
    if is_time_known {
        now_ms
    } else {
        UNDATED | now_ms
    }
}

/// The time at which temporary credentials were revoked, in a form that can be reinterpreted after
/// a clock correction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevocationDate {
    /// The time that the clocks showed at the revocation, in milliseconds since 1970. The highest
    /// bit is set if the clocks seemed to be behind.
    pub unix_ms: u64,
    /// The number of clock corrections that the cluster had recorded before the revocation.
    pub corrections: u64,
}

/// The recorded corrections of the cluster's clocks. Maps each correction's number, counted from 0,
/// to the time just after the correction, in milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub struct ClockCorrections(pub(super) BTreeMap<u64, u64>);

impl RevocationDate {
    /// Returns the time without the [`UNDATED`] flag, which is a lower bound of the real time of
    /// the revocation. Returns `None` if the flag is not set.
    fn mark_ms(self) -> Option<u64> {
        self.unix_ms.checked_sub(UNDATED)
    }

    /// Returns whether a revocation with this date rejects all credentials that a revocation with
    /// the date `other` rejects, so that `other` need not be kept.
    pub(super) fn includes(self, other: RevocationDate) -> bool {
        self.unix_ms >= other.unix_ms && self.corrections >= other.corrections
    }
}

impl ClockCorrections {
    /// Returns the number of recorded clock corrections.
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns whether a correction to within `CLOCK_SKEW_MS` of `now_ms` is already recorded,
    /// ignoring the first `known` corrections.
    pub fn has_recorded(&self, known: u64, now_ms: u64) -> bool {
        self.0
            .range(known..)
            .any(|(_, ms)| ms.abs_diff(now_ms) <= CLOCK_SKEW_MS)
    }

    /// Returns the date for a new revocation: the current time `unix_ms`, together with the number
    /// of clock corrections so far.
    pub fn date(&self, unix_ms: u64) -> RevocationDate {
        RevocationDate {
            unix_ms,
            corrections: self.count(),
        }
    }

    /// Returns the cutoff of a revocation made at `date`, as evaluated at `now`. Credentials issued
    /// up to the cutoff, in milliseconds since 1970, are rejected.
    ///
    /// If `date` is in the future and a later clock correction shows it to be wrong, the time of
    /// that correction is the cutoff. An undated revocation rejects all credentials until a
    /// correction dates it.
    pub fn revoked_up_to_ms(&self, date: RevocationDate, now: WallMs) -> u64 {
        if let Some(mark_ms) = date.mark_ms() {
            return match self.correction_of(date, now) {
                None => mark_ms.max(now.0 + ISSUED_AHEAD_MS_MAX),
                Some(corrected_ms) if mark_ms <= now.0 => corrected_ms.max(mark_ms),
                Some(corrected_ms) => corrected_ms,
            };
        }

        // A date in the past does not block new credentials. Use it unchanged, because the
        // correction may itself have been wrong.
        if date.unix_ms <= now.0 {
            return date.unix_ms;
        }
        self.correction_of(date, now).unwrap_or(date.unix_ms)
    }

    /// Returns whether recording a clock correction at `now` would date this revocation: `date` is
    /// [`UNDATED`], the clocks have passed the time stored in it, and no correction applies to it
    /// yet.
    pub(super) fn can_be_dated(&self, date: RevocationDate, now: WallMs) -> bool {
        let has_passed_mark = date.mark_ms().is_some_and(|mark_ms| mark_ms <= now.0);
        has_passed_mark && self.correction_of(date, now).is_none()
    }

    /// Returns the time of the first clock correction after the revocation that shows `date` to be
    /// too far in the future, or `None` if there is no such correction. If further corrections
    /// follow within `AMENDMENT_MS_MAX`, returns the latest of their times.
    fn correction_of(&self, date: RevocationDate, now: WallMs) -> Option<u64> {
        let refutes_the_date = |corrected_ms: &u64| {
            let has_come = *corrected_ms <= now.0 + CLOCK_SKEW_MS;
            // An application backend with a fast clock may legitimately date a revocation this far
            // ahead.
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
