//! A node's estimate of one peer's clock.
//!
//! The peer's clock is stored as its *offset* from this node's monotonic clock. The estimate
//! therefore stays valid when this node's wall clock jumps, and when the peer stops reporting.
//!
//! A peer reports the time that its clock *shows*, and the time that it is *certain* has passed.
//! Their difference determines the [`Trust`] state, which decides how the clock is used:
//!
//! | state | `earliest` | `vote` for deletions | `latest` | after an hour without a report |
//! |---|---|---|---|---|
//! | `Trusted` | shown | shown | shown, plus the lag | unchanged |
//! | `Ahead` | shown | certain | shown, plus the lag | `Trusted` |
//! | `Behind` | certain | none | none | removed |

use super::own::{ClockReading, is_behind, offset};
use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_JUMP_MS_MIN, CLOCK_SKEW_MS, CLOCK_UNTRUSTED_MS, PEER_CLOCK_BACKWARD_STEP_MS,
    PEER_CLOCK_DELAY_MS_MAX, WALL_MS_MAX,
};

/// The clock readings that a node sends to its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockReport {
    pub wall: WallMs,
    /// How far `wall` is ahead of the time that the sender is certain has passed. Zero if the
    /// sender trusts its clock, and negative if the clock is behind that time.
    pub untrusted_ms: i64,
    /// The sender's monotonic clock. It is comparable only with other reports from the same
    /// process.
    pub monotonic_ms: u64,
}

/// The sender and the transit time of a [`ClockReport`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportSource {
    pub peer: NodeId,
    /// The boot number of the sender's process, which changes when the sender restarts.
    pub boot: u64,
    /// The longest time that the report may have spent in transit.
    pub transit_ms: u64,
}

/// The estimate of a peer's clock, based on the last accepted report. Wall-clock times are stored
/// as offsets from the local monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerClock {
    shown: i64,
    trust: Trust,
    /// How far the peer's real clock may be ahead of `shown`, because of the report's transit time
    /// or a pause of this machine.
    lag_ms: u64,
    /// The boot number of the peer's process ([`ReportSource::boot`]).
    boot: u64,
    /// The peer's monotonic time when it sent the report ([`ClockReport::monotonic_ms`]).
    sent_ms: u64,
    /// This node's monotonic time when the report arrived.
    arrived_ms: u64,
    /// The local monotonic time since which every newer report has shown an unexpectedly early
    /// time. `None` if no such report has arrived.
    early_since_ms: Option<u64>,
}

/// Whether a peer trusts its own wall clock. `certain` is the time that the peer is certain has
/// passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trust {
    Trusted,
    /// The peer's clock has advanced through downtime or a forward jump that is not confirmed yet.
    Ahead {
        certain: i64,
    },
    /// The peer's clock shows a time that the peer knows to be long past.
    Behind {
        certain: i64,
    },
}

/// A detected pause of this machine. `from` and `to` are the offsets of the reporting peer's clock
/// from the local monotonic clock, before and after the pause.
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

    /// Returns the peer's lower bound for the time, as an offset from the local monotonic clock.
    /// The bound assumes that the peer's clock was correct after each downtime and forward jump.
    pub(super) fn earliest(&self) -> i64 {
        match self.trust {
            Trust::Trusted | Trust::Ahead { .. } => self.shown,
            Trust::Behind { certain } => certain,
        }
    }

    /// Returns the time up to which the peer agrees that expired values may be deleted, as an
    /// offset from the local monotonic clock. Returns `None` if the peer's clock is behind.
    pub(super) fn vote(&self) -> Option<i64> {
        match self.trust {
            Trust::Trusted => Some(self.shown),
            Trust::Ahead { certain } => Some(certain),
            Trust::Behind { .. } => None,
        }
    }

    /// Returns the peer's upper bound for the time, as an offset from the local monotonic clock.
    /// Returns `None` if the peer's clock is behind.
    pub(super) fn latest(&self) -> Option<i64> {
        match self.trust {
            Trust::Trusted | Trust::Ahead { .. } => {
                Some(self.shown.saturating_add_unsigned(self.lag_ms))
            }
            Trust::Behind { .. } => None,
        }
    }

    /// Returns whether the peer trusts its own clock, and that clock is within `CLOCK_SKEW_MS` of
    /// the local wall clock, whose offset is `wall`.
    pub(super) fn confirms(&self, wall: i64) -> bool {
        self.trust == Trust::Trusted && self.shown.abs_diff(wall) <= CLOCK_SKEW_MS
    }

    /// Returns whether the report `next` should replace this report.
    ///
    /// A report of 12:00:00 that is delayed until 12:00:02 looks like a clock that has moved
    /// backwards by two seconds. So an unexpectedly early report is accepted only after the reports
    /// have been early for three seconds. This method records when the first early report arrived.
    pub(super) fn admit(&mut self, next: &PeerClock) -> bool {
        if self.shown <= next.shown.saturating_add_unsigned(PEER_CLOCK_DELAY_MS_MAX) {
            return true;
        }
        let since_ms = *self.early_since_ms.get_or_insert(next.arrived_ms);
        next.arrived_ms.saturating_sub(since_ms) >= PEER_CLOCK_BACKWARD_STEP_MS
    }

    /// Detects whether this machine was paused between the peer's `earlier` report and this report.
    ///
    /// If two reports were sent 600 s apart by the peer's monotonic clock, and arrived 1 s apart by
    /// this node's monotonic clock, this machine was paused for 599 s. The peer's wall clock is no
    /// evidence of a pause, even if the peer trusts it, because it may have been set.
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

    /// Raises the upper bound of this peer's clock after another peer's report has revealed a pause
    /// of this machine. Does nothing if this clock was far behind the other peer's clock before the
    /// pause.
    ///
    /// For example, if the other peer has advanced from 12:00 to 12:10, a peer that still appears
    /// to show 12:00 counts as "at most 12:10" until it reports again. Otherwise its stale time and
    /// this node's clock would outvote the correct time.
    pub(super) fn allow_for(&mut self, pause: Pause) {
        if !is_behind(self.shown, pause.from) && self.shown < pause.to {
            self.lag_ms = self.lag_ms.max(pause.to.abs_diff(self.shown));
        }
    }

    /// Returns whether the peer's last accepted report is at least `CLOCK_UNTRUSTED_MS` (an hour)
    /// old.
    pub(super) fn is_long_silent(&self, now: ClockReading) -> bool {
        now.monotonic_ms.saturating_sub(self.arrived_ms) >= CLOCK_UNTRUSTED_MS
    }

    /// Changes the state `Ahead` to `Trusted`, and returns whether the peer's clock is now trusted.
    /// Only a clock that is behind stays untrusted.
    pub(super) fn trust_unless_behind(&mut self) -> bool {
        if let Trust::Ahead { .. } = self.trust {
            self.trust = Trust::Trusted;
        }
        self.trust == Trust::Trusted
    }
}
