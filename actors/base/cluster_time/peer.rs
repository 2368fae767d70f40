//! What a node knows of the clock of one peer.
//!
//! The clock is kept as its *offset* from this node's monotonic clock. So it stays true when this
//! node's wall clock jumps, and when the peer falls silent.
//!
//! A peer reports the time that it *shows*, and the one that it is *certain* of. Their difference is
//! its [`Trust`], which decides how the clock counts:
//!
//! | state | `earliest` | `vote` for deletions | `latest` | after an hour of silence |
//! |---|---|---|---|---|
//! | `Trusted` | shown | shown | shown, plus the lag | stays |
//! | `Ahead` | shown | certain | shown, plus the lag | `Trusted` |
//! | `Behind` | certain | none | none | is forgotten |

use super::own::{ClockReading, is_behind, offset};
use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_JUMP_MS_MIN, CLOCK_OFF_MS, CLOCK_UNTRUSTED_MS, PEER_CLOCK_BACKWARD_STEP_MS,
    PEER_CLOCK_DELAY_MS_MAX, WALL_MS_MAX,
};

/// What a node tells its peers of its clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockReport {
    pub wall: WallMs,
    /// How far it is ahead of the time that the node is certain of; negative if the clock is behind
    /// that.
    pub untrusted_ms: i64,
    /// The monotonic clock, which compares only with other reports of the same process.
    pub monotonic_ms: u64,
}

/// Where a [`ClockReport`] has come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportSource {
    pub peer: NodeId,
    /// The boot number of its process.
    pub boot: u64,
    /// How long the report may have been on its way.
    pub transit_ms: u64,
}

/// A peer's clock, by its last report that was admitted.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerClock {
    shown: i64,
    trust: Trust,
    /// How far the report may lag: by its transit, or by a pause of this machine.
    lag_ms: u64,
    /// [`ReportSource::boot`].
    boot: u64,
    /// [`ClockReport::monotonic_ms`].
    sent_ms: u64,
    /// This node's monotonic time when the report arrived.
    arrived_ms: u64,
    /// This node's monotonic time since which all further reports have shown too early a time.
    early_since_ms: Option<u64>,
}

/// What the peer makes of its own wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trust {
    Trusted,
    /// The clock has moved ahead, in a stop or a leap that is not confirmed yet.
    Ahead {
        certain: i64,
    },
    /// The clock shows a time that is long over.
    Behind {
        certain: i64,
    },
}

/// This machine has stood still, which has moved a peer's clock `from` one offset `to` another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    from: i64,
    to: i64,
}

impl PeerClock {
    pub(super) fn new(now: ClockReading, source: ReportSource, report: ClockReport) -> PeerClock {
        let shown = offset(report.wall, now);
        let certain = shown
            .saturating_sub(report.untrusted_ms)
            .min(WALL_MS_MAX.cast_signed());
        let trust = match report.untrusted_ms {
            0 => Trust::Trusted,
            1.. => Trust::Ahead { certain },
            ..0 => Trust::Behind { certain },
        };

        PeerClock {
            shown,
            trust,
            lag_ms: source.transit_ms,
            boot: source.boot,
            sent_ms: report.monotonic_ms,
            arrived_ms: now.monotonic_ms,
            early_since_ms: None,
        }
    }

    /// The offset that the time has reached, if the clock was right after each stop and leap.
    pub(super) fn earliest(&self) -> i64 {
        match self.trust {
            Trust::Trusted | Trust::Ahead { .. } => self.shown,
            Trust::Behind { certain } => certain,
        }
    }

    /// The offset up to which the peer agrees to deletions.
    pub(super) fn vote(&self) -> Option<i64> {
        match self.trust {
            Trust::Trusted => Some(self.shown),
            Trust::Ahead { certain } => Some(certain),
            Trust::Behind { .. } => None,
        }
    }

    /// The offset that the time has not passed.
    pub(super) fn latest(&self) -> Option<i64> {
        match self.trust {
            Trust::Trusted | Trust::Ahead { .. } => {
                Some(self.shown.saturating_add_unsigned(self.lag_ms))
            }
            Trust::Behind { .. } => None,
        }
    }

    /// Whether the peer trusts its clock, and that is near the offset `wall`.
    pub(super) fn confirms(&self, wall: i64) -> bool {
        self.trust == Trust::Trusted && self.shown.abs_diff(wall) <= CLOCK_OFF_MS
    }

    /// Notes the `next` report, and returns whether it replaces this one.
    ///
    /// A report of 12:00:00 that is delayed until 12:00:02 looks like a clock that was set back by
    /// two seconds. So a report that is earlier than expected counts only if those of the following
    /// three seconds are too.
    pub(super) fn admit(&mut self, next: &PeerClock) -> bool {
        if self.shown <= next.shown.saturating_add_unsigned(PEER_CLOCK_DELAY_MS_MAX) {
            return true;
        }
        let since_ms = *self.early_since_ms.get_or_insert(next.arrived_ms);
        next.arrived_ms.saturating_sub(since_ms) >= PEER_CLOCK_BACKWARD_STEP_MS
    }

    /// The pause of this machine since the peer's `earlier` report, if there was one.
    ///
    /// If two reports were sent 600 s apart by the peer's monotonic clock, and have arrived 1 s apart
    /// by this node's, this machine has stood still for 599 s. The peer's wall clock proves nothing,
    /// even if the peer trusts it, because it may have been set.
    pub(super) fn pause_since(&self, earlier: &PeerClock) -> Option<Pause> {
        let there_ms = self.sent_ms.saturating_sub(earlier.sent_ms);
        let here_ms = self.arrived_ms.saturating_sub(earlier.arrived_ms);
        let delay_ms = there_ms.saturating_sub(here_ms);
        if self.boot != earlier.boot || delay_ms <= CLOCK_JUMP_MS_MIN {
            return None;
        }

        let from = earlier.shown;
        let without_steps = from.saturating_add_unsigned(delay_ms.saturating_add(self.lag_ms));
        let to = self.latest()?.min(without_steps);
        Some(Pause { from, to })
    }

    /// A clock that agreed with the one which has revealed a pause may have moved as far. If one peer
    /// has gone from 12:00 to 12:10, another that seems to show 12:00 counts as "at most 12:10" until
    /// it reports again. Otherwise it would outvote the first, together with this node's clock.
    pub(super) fn allow_for(&mut self, pause: Pause) {
        if !is_behind(self.shown, pause.from) && self.shown < pause.to {
            self.lag_ms = self.lag_ms.max(pause.to.abs_diff(self.shown));
        }
    }

    /// Whether the peer has been silent for as long as a clock stays untrusted.
    pub(super) fn is_long_silent(&self, now: ClockReading) -> bool {
        now.monotonic_ms.saturating_sub(self.arrived_ms) >= CLOCK_UNTRUSTED_MS
    }

    /// Returns whether the clock is trusted now.
    pub(super) fn trust_unless_behind(&mut self) -> bool {
        if let Trust::Ahead { .. } = self.trust {
            self.trust = Trust::Trusted;
        }
        self.trust == Trust::Trusted
    }
}
