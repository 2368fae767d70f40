//! How far a node believes its own wall clock. `docs/design/time.md` gives the rules.
//!
//! Every time is kept as its *offset* from the monotonic clock. So it advances by itself, and a
//! jump of the wall clock shows as a change of that clock's offset.

use crate::clock::WallMs;
use crate::limits::{
    CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, CLOCK_OFF_MS, CLOCK_START_GAP_MS_MAX,
    CLOCK_UNTRUSTED_MS, WALL_MS_MAX,
};

/// Both clocks of this node at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    pub wall: WallMs,
    /// The monotonic clock, in milliseconds since any fixed moment.
    pub monotonic_ms: u64,
}

/// Why a node's own wall clock is untrusted. All fields are `None` if it is trusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UntrustedClock {
    /// How far the clock has been set back.
    pub set_back_ms: Option<u64>,
    /// How far it has moved ahead in stops and leaps. Deletion lags by this much.
    pub gap_ms: Option<u64>,
    /// The time that a clock which is behind has to pass.
    pub mark: Option<WallMs>,
}

/// What a node remembers of the time across a stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SavedTime {
    /// The latest time that had certainly come.
    pub trusted: WallMs,
    /// How long the node has run since an untrusted stop or leap; zero only if there is none.
    pub waited_ms: u64,
    /// The highest time by which the node may have dated something, since the last correction.
    pub highest: WallMs,
}

impl SavedTime {
    /// Whether the clock has jumped or the time has gone back since `before`, so that saving must
    /// not wait.
    pub fn has_jumped_since(&self, before: &SavedTime) -> bool {
        (before.waited_ms == 0 && self.waited_ms > 0)
            || before.trusted.0.saturating_sub(self.trusted.0) > CLOCK_OFF_MS
            || self.highest.0.abs_diff(before.highest.0) > CLOCK_CORRECTION_MS_MAX
    }
}

/// This node's wall clock, and the times that it has left without proof.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OwnClock {
    /// The wall clock at the last reading.
    wall: i64,
    /// The wall clock as if it had not been set back.
    without_set_back: i64,
    /// The time as if none had passed in stops and leaps ahead; `None` unless these are untrusted.
    without_gaps: Option<i64>,
    /// The monotonic time from which the wall clock is believed.
    trusted_from_ms: u64,
    behind: Option<Behind>,
}

/// The wall clock shows a time that was over already.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Behind {
    /// The last time that was certain. It does not advance, so every running clock passes it.
    mark: WallMs,
    /// Nobody has set such a clock, so an hour without a jump is no reason to believe it.
    since_start: bool,
}

impl OwnClock {
    /// A clock that is taken as right.
    pub(super) fn trusted(now: ClockReading) -> OwnClock {
        let wall = offset(now.wall, now);
        OwnClock {
            wall,
            without_set_back: wall,
            without_gaps: None,
            trusted_from_ms: 0,
            behind: None,
        }
    }

    /// The clock of a node that starts, given what it has `saved` in its previous run.
    pub(super) fn resumed(now: ClockReading, saved: SavedTime) -> OwnClock {
        let mut clock = OwnClock::trusted(now);
        let before = offset(saved.trusted, now);
        if is_behind(clock.wall, before) {
            clock.without_set_back = before;
            clock.behind = Some(Behind {
                mark: saved.trusted,
                since_start: true,
            });
            return clock;
        }

        // A long stop looks like a clock that is ahead. No stop makes an untrusted clock trusted.
        let stop_ms_max = if saved.waited_ms > 0 {
            CLOCK_JUMP_MS_MIN
        } else {
            CLOCK_START_GAP_MS_MAX
        };
        let is_long = clock.wall > before.saturating_add_unsigned(stop_ms_max);
        clock.without_gaps = is_long.then_some(before);

        // The hour goes on through a restart. But a clock that has moved further than that during
        // the stop shows a time which nobody has had a chance to correct.
        let is_restart = now.wall.0 <= saved.highest.0.saturating_add(CLOCK_START_GAP_MS_MAX);
        let waited_ms = if is_restart { saved.waited_ms } else { 0 };
        clock.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS.saturating_sub(waited_ms);
        clock
    }

    /// The state after another reading. All other methods speak of the last reading.
    pub(super) fn at(mut self, now: ClockReading) -> OwnClock {
        let certain_before = time(self.certain(), now);
        let wall = offset(now.wall, now);

        // A time server that steps the clock every few minutes must not prolong the hour for ever.
        let is_untrusted = is_jump(self.proven(), self.wall);
        let hour_goes_on = is_untrusted && self.wall.abs_diff(wall) <= CLOCK_OFF_MS;
        if is_jump(self.wall, wall) && !hour_goes_on {
            self.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS;
        }
        self.wall = wall;

        if let Some(behind) = self.behind.filter(|behind| behind.since_start) {
            if now.wall < behind.mark {
                return self;
            }
            // The node goes on as if it had started only now.
            let saved = SavedTime {
                trusted: certain_before.min(now.wall),
                ..SavedTime::default()
            };
            return OwnClock::resumed(now, saved);
        }

        // A clock that falls far behind gets a mark, and keeps it through further jumps.
        let is_far_before = |other| wall.saturating_add_unsigned(CLOCK_CORRECTION_MS_MAX) < other;
        let behind = self.behind.unwrap_or(Behind {
            mark: certain_before,
            since_start: false,
        });
        let is_old = is_far_before(self.proven());
        self.behind = is_old.then_some(behind);

        let has_returned = !is_jump(self.proven(), wall);
        let has_passed_mark = self.behind.is_some() && behind.mark <= now.wall;
        if has_returned || has_passed_mark || self.trusted_from_ms <= now.monotonic_ms {
            return OwnClock::trusted(now);
        }

        // The clock has left a time that was never trusted: it was wrong after a stop or a leap.
        let was_ahead = self.behind.is_none() && is_far_before(self.without_set_back);
        if was_ahead {
            self.without_set_back = wall.max(self.proven());
        }

        // A leap ahead is a stop: the machine has probably slept.
        if is_ahead(wall, self.without_set_back) {
            self.without_gaps = Some(self.proven());
        }
        if !is_ahead(self.without_set_back, wall) {
            self.without_set_back = wall;
        }
        self
    }

    /// Trusts the length of the stops and leaps.
    pub(super) fn confirm_gaps(&mut self) {
        self.without_gaps = None;
    }

    /// Whether the wall clock is more than [`CLOCK_OFF_MS`] earlier than the node expected.
    pub(super) fn has_gone_back(&self) -> bool {
        is_behind(self.wall, self.without_set_back)
    }

    /// The offset that the time has reached, whatever the wall clock has done.
    pub(super) fn certain(&self) -> i64 {
        self.earliest().min(self.proven())
    }

    /// The offset that the time has reached, if the clock was right after each stop and leap.
    pub(super) fn earliest(&self) -> i64 {
        match self.behind {
            Some(_) => self.proven(),
            None => self.wall,
        }
    }

    /// The offset that the time has not passed; `None` if the clock is behind.
    pub(super) fn latest(&self) -> Option<i64> {
        self.behind.is_none().then_some(self.without_set_back)
    }

    pub(super) fn untrusted(&self) -> UntrustedClock {
        let set_back_ms = self.without_set_back.abs_diff(self.wall);
        let gap_ms = self.earliest().abs_diff(self.certain());
        UntrustedClock {
            set_back_ms: (set_back_ms > 0).then_some(set_back_ms),
            gap_ms: (gap_ms > 0).then_some(gap_ms),
            mark: self.behind.map(|behind| behind.mark),
        }
    }

    pub(super) fn to_save(self, now: ClockReading, highest: WallMs) -> SavedTime {
        let waited_ms = if self.certain() < self.wall {
            let left_ms = self.trusted_from_ms.saturating_sub(now.monotonic_ms);
            CLOCK_UNTRUSTED_MS.saturating_sub(left_ms).max(1)
        } else {
            0
        };
        SavedTime {
            trusted: self.untrusted().mark.unwrap_or(time(self.certain(), now)),
            waited_ms,
            highest,
        }
    }

    /// The last trusted time, plus the time for which the node has run since.
    fn proven(&self) -> i64 {
        self.without_set_back
            .min(self.without_gaps.unwrap_or(i64::MAX))
    }
}

pub(super) fn time(offset: i64, now: ClockReading) -> WallMs {
    WallMs(now.monotonic_ms.saturating_add_signed(offset))
}

pub(super) fn offset(wall: WallMs, now: ClockReading) -> i64 {
    wall.0
        .min(WALL_MS_MAX)
        .cast_signed()
        .saturating_sub_unsigned(now.monotonic_ms)
}

fn is_jump(from: i64, to: i64) -> bool {
    from.abs_diff(to) > CLOCK_JUMP_MS_MIN
}

/// Whether `offset` is later than `other` by more than right clocks differ.
pub(super) fn is_ahead(offset: i64, other: i64) -> bool {
    offset > other.saturating_add_unsigned(CLOCK_JUMP_MS_MIN)
}

/// Whether `offset` is so much earlier than `other` that one of them is wrong.
pub(super) fn is_behind(offset: i64, other: i64) -> bool {
    offset.saturating_add_unsigned(CLOCK_OFF_MS) < other
}
