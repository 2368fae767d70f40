//! The cluster's time as its users get it: bounds, each of which errs to the safe side of one use.

use crate::clock::WallMs;
use crate::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_OFF_MS};

/// What a node knows of the time: how late it is at the earliest, and at the latest. The times
/// ascend up to `latest`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterTime {
    /// Values are deleted in the background by this time: `agreed`, or this node's clock if that is
    /// earlier.
    pub deletes_upto: WallMs,
    /// The latest time that a majority of *all* nodes have reached and trust; zero while no
    /// majority is known.
    pub agreed: WallMs,
    /// Dots follow this time: `earliest`, but only as far as this node trusts its clock while no
    /// majority is known.
    pub for_dots: WallMs,
    /// The latest time that a majority of the *known* clocks have reached. Values are hidden by it.
    pub earliest: WallMs,
    /// The median of the known clocks, or the later of the two in the middle. A time to live begins
    /// at it.
    pub latest: Result<WallMs, TimeUnknown>,
    /// How far `latest` is after `earliest` because of an untrusted clock: this node's was set
    /// back, or one of two has leapt ahead. Zero if the clocks agree.
    pub untrusted_ms: u64,
    /// The time for clients: this node's clock, unless it is behind or outvoted by more than
    /// [`CLOCK_OFF_MS`].
    pub estimate: WallMs,
    /// The highest `estimate` since the last correction, also before a restart.
    pub highest: WallMs,
}

/// Any time may have passed since [`ClusterTime::earliest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this depends on the time, and the node cannot trust its clock: try again, or see `troupe status`"
)]
pub struct TimeUnknown;

impl ClusterTime {
    /// Whether the `estimate` has reached `unix_ms`. Fails if it has not, but a clock that is far
    /// ahead of it may have. Of two nodes that show 12:00 and 12:30, the first cannot tell whether
    /// credentials have expired at 12:15.
    pub fn has_passed(&self, unix_ms: u64) -> Result<bool, TimeUnknown> {
        if unix_ms <= self.estimate.0 {
            return Ok(true);
        }
        if unix_ms <= self.latest?.0 {
            self.current()?;
        }
        Ok(false)
    }

    /// The `estimate`, if it is at most [`CLOCK_OFF_MS`] before the latest time, not counting a
    /// correction of the clock.
    pub fn current(&self) -> Result<WallMs, TimeUnknown> {
        let corrected_ms = self.untrusted_ms.min(CLOCK_CORRECTION_MS_MAX);
        let is_near = self.latest?.0 <= self.estimate.0 + corrected_ms + CLOCK_OFF_MS;
        is_near.then_some(self.estimate).ok_or(TimeUnknown)
    }

    /// The date of a revocation that is made now. It is the [current](ClusterTime::current) time,
    /// unless a clock was set back by up to [`CLOCK_CORRECTION_MS_MAX`]: credentials may then carry
    /// a later date. Those of 12:04 would survive a revocation of 12:01, made after a step from
    /// 12:05 to 12:00.
    pub fn for_revocations(&self) -> Result<WallMs, TimeUnknown> {
        let mut date = self.current()?;

        // A date that is further ahead might lock the user out for years.
        if self.highest.0 <= date.0 + CLOCK_CORRECTION_MS_MAX {
            date = date.max(self.highest);
        }

        // If this clock went from 12:05 to 12:00 a minute ago, the issuer's may show 12:06 by now.
        if self.untrusted_ms > 0 {
            date = date.max(self.latest?);
        }
        Ok(date)
    }

    /// Whether the time is known, and more than [`CLOCK_CORRECTION_MS_MAX`] before `then`. Values
    /// that were hidden then may be shown again, although no write has touched them.
    pub fn is_rolled_back_from(&self, then: WallMs) -> bool {
        self.latest.is_ok() && self.earliest.0 + CLOCK_CORRECTION_MS_MAX < then.0
    }

    /// Whether the times are in their order: a value is hidden before it is deleted, and a time to
    /// live begins no earlier than values are hidden.
    pub(super) fn ascends(&self) -> bool {
        let latest = self.latest.unwrap_or(self.earliest);
        let times = [
            self.deletes_upto,
            self.agreed,
            self.for_dots,
            self.earliest,
            latest,
        ];
        times.is_sorted() && self.estimate <= self.highest
    }
}

impl From<WallMs> for ClusterTime {
    /// The time of a cluster whose clocks all show `now`.
    fn from(now: WallMs) -> ClusterTime {
        ClusterTime {
            deletes_upto: now,
            agreed: now,
            for_dots: now,
            earliest: now,
            latest: Ok(now),
            untrusted_ms: 0,
            estimate: now,
            highest: now,
        }
    }
}

impl Default for ClusterTime {
    fn default() -> ClusterTime {
        WallMs(0).into()
    }
}
