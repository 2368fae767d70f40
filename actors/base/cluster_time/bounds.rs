//! The cluster time as callers see it: a set of bounds, each of which errs on the safe side for one
//! purpose.

use crate::clock::WallMs;
use crate::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_SKEW_MS};

/// A reading of the cluster time: lower and upper bounds for the true time, and a best estimate.
/// The time fields from `deletes_upto` to `latest` are in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterTime {
    /// Values that expire up to this time may be deleted in the background. It is `agreed`, or this
    /// node's clock if that is earlier.
    pub deletes_upto: WallMs,
    /// The latest time that a majority of *all* nodes have reached and trust. Zero while the clocks
    /// of a majority are not known.
    pub agreed: WallMs,
    /// The time to use in new dots (write identifiers). It equals `earliest`, but while the clocks
    /// of a majority are not known, it is capped at the time that this node is certain has passed.
    pub for_dots: WallMs,
    /// A lower bound for the time: the latest time that a majority of the *known* clocks have
    /// reached. Reads hide the values that have expired by this time.
    pub earliest: WallMs,
    /// An upper bound for the time: the median of the known clocks (the later one, if there are two
    /// in the middle). A new time to live is counted from this time. An error if no upper bound is
    /// known.
    pub latest: Result<WallMs, TimeUnknown>,
    /// The part of the gap between `earliest` and `latest` that is caused by an untrusted clock:
    /// this node's clock has moved backwards, or one of two clocks has jumped forward. Zero if the
    /// clocks agree.
    pub untrusted_ms: u64,
    /// The best estimate of the time, which clients see. It is this node's wall clock, unless that
    /// clock is known to be behind, or differs from the median of the clocks by more than
    /// [`CLOCK_SKEW_MS`].
    pub estimate: WallMs,
    /// The highest value that `estimate` has had since the last recorded clock correction. It is
    /// preserved across restarts.
    pub highest: WallMs,
}

/// The error for an operation that needs the current time while the node has no usable upper bound
/// for it. Any amount of time may have passed since [`ClusterTime::earliest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this depends on the time, and the node cannot trust its clock: try again, or see `troupe status`"
)]
pub struct TimeUnknown;

impl ClusterTime {
    /// Returns whether the estimated time has reached `unix_ms`.
    ///
    /// Fails with `TimeUnknown` if the estimate has not reached `unix_ms`, but a clock that is far
    /// ahead of the estimate may have. For example, if two nodes show 12:00 and 12:30, the first
    /// node cannot tell whether credentials that expire at 12:15 are still valid.
    pub fn has_passed(&self, unix_ms: u64) -> Result<bool, TimeUnknown> {
        if unix_ms <= self.estimate.0 {
            return Ok(true);
        }
        if unix_ms <= self.latest?.0 {
            self.current()?;
        }
        Ok(false)
    }

    /// Returns `estimate` if it is reliable, and otherwise fails with `TimeUnknown`.
    ///
    /// The estimate is reliable if it is at most [`CLOCK_SKEW_MS`] before the upper bound `latest`.
    /// The tolerance grows by the size of a recent clock correction (`untrusted_ms`, up to ten
    /// minutes).
    pub fn current(&self) -> Result<WallMs, TimeUnknown> {
        let corrected_ms = self.untrusted_ms.min(CLOCK_CORRECTION_MS_MAX);
        let is_near = self.latest?.0 <= self.estimate.0 + corrected_ms + CLOCK_SKEW_MS;
        is_near.then_some(self.estimate).ok_or(TimeUnknown)
    }

    /// Returns the timestamp for a revocation of credentials that is made now.
    ///
    /// This is normally the [current](ClusterTime::current) time. If a clock has moved backwards by
    /// up to [`CLOCK_CORRECTION_MS_MAX`], a later time is returned, because existing credentials
    /// may have a later issue time. Otherwise, after a step from 12:05 to 12:00, credentials issued
    /// at 12:04 would survive a revocation made at 12:01.
    pub fn for_revocations(&self) -> Result<WallMs, TimeUnknown> {
        let mut date = self.current()?;

        // A timestamp that is further in the future could lock the user out for years.
        if self.highest.0 <= date.0 + CLOCK_CORRECTION_MS_MAX {
            date = date.max(self.highest);
        }

        // If this clock went from 12:05 to 12:00 a minute ago, the issuer's may show 12:06 by now.
        if self.untrusted_ms > 0 {
            date = date.max(self.latest?);
        }
        Ok(date)
    }

    /// Returns whether the time is known and has moved backwards to more than
    /// [`CLOCK_CORRECTION_MS_MAX`] before `then`. Values that had expired at `then` may now be
    /// visible again, without any write to them.
    pub fn has_moved_backwards_from(&self, then: WallMs) -> bool {
        self.latest.is_ok() && self.earliest.0 + CLOCK_CORRECTION_MS_MAX < then.0
    }

    /// Checks the invariant that the bounds are in ascending order. The order ensures that an
    /// expired value is hidden before it is deleted, and that a new time to live does not start
    /// before the time used for hiding values.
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
    /// Returns the cluster time for the case that all clocks show `now`.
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
