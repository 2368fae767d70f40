//! How far a node believes its own wall clock. `docs/design/time.md` gives the rules.
//!
//! Every time is kept as its *offset* from the monotonic clock. So it advances by itself, and a
//! jump of the wall clock shows as a change of that clock's offset.

use crate::clock::WallMs;
use crate::limits::{
    CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, CLOCK_OFF_MS, CLOCK_START_GAP_MS_MAX,
    CLOCK_UNTRUSTED_MS, WALL_MS_MAX,
};
use crate::mutation;

/// Both clocks of this node at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    pub wall: WallMs,
    /// The monotonic clock, in milliseconds since any fixed moment.
    pub monotonic_ms: u64,
}

/// Why a node distrusts its own wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UntrustedClock {
    /// How far the clock is ahead of the time that the node trusts (or behind it, if negative).
    pub jump_ms: Option<i64>,
    /// How long the node was stopped by that clock.
    pub start_gap_ms: Option<u64>,
    /// The time that a clock which is behind has to pass.
    pub mark: Option<WallMs>,
}

/// What a node remembers of the time across a stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SavedTime {
    /// The latest time that had certainly come.
    pub trusted: WallMs,
    /// How long the node has run with an untrusted clock; zero if the clock is trusted.
    pub waited_ms: u64,
    /// How far its clock had jumped ahead, if it untrusted that; otherwise zero.
    pub jump_ms: u64,
    /// The highest time by which the node may have dated something, since the last correction.
    pub highest: WallMs,
}

impl SavedTime {
    /// Whether the clock has jumped or the time has gone back since `before`, so that saving must
    /// not wait.
    pub fn has_jumped_since(&self, before: &SavedTime) -> bool {
        self.jump_ms.abs_diff(before.jump_ms) > CLOCK_JUMP_MS_MIN
            || before.trusted.0.saturating_sub(self.trusted.0) > CLOCK_OFF_MS
            || self.highest.0.abs_diff(before.highest.0) > CLOCK_CORRECTION_MS_MAX
    }
}

/// This node's wall clock, and the times that it has left without proof.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OwnClock {
    /// The wall clock at the last reading.
    wall: i64,
    /// The wall clock as if it had not jumped.
    without_jump: i64,
    /// The time as if the node had not been stopped either; `None` unless the stop is untrusted.
    without_stop: Option<i64>,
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
            without_jump: wall,
            without_stop: None,
            trusted_from_ms: 0,
            behind: None,
        }
    }

    /// The clock of a node that starts, given what it has `saved` in its previous run.
    pub(super) fn resumed(now: ClockReading, saved: SavedTime) -> OwnClock {
        let mut clock = OwnClock::trusted(now);
        let before = offset(saved.trusted, now);
        let starts_behind = is_behind(clock.wall, before);
        mutation!(OldClockTrustedAtStart => let starts_behind = false);
        if starts_behind {
            clock.without_jump = before;
            clock.behind = Some(Behind {
                mark: saved.trusted,
                since_start: true,
            });
            return clock;
        }

        // A jump stays untrusted, unless the clock was set back during the stop.
        let has_jumped = saved.jump_ms > 0;
        let without_jump = clock.wall.saturating_sub_unsigned(saved.jump_ms);
        if has_jumped && !is_ahead(before, without_jump) {
            clock.without_jump = without_jump;
        }

        // A long stop looks like a clock that is ahead. One that has jumped may have done so again.
        let stop_ms_max = if has_jumped {
            CLOCK_JUMP_MS_MIN
        } else {
            CLOCK_START_GAP_MS_MAX
        };
        let is_long = clock.without_jump > before.saturating_add_unsigned(stop_ms_max);
        clock.without_stop = is_long.then_some(before);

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
        if is_jump(self.wall, wall) {
            self.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS;
        }
        self.wall = wall;

        mutation!(ClockMarkAdvances => if let Some(behind) = &mut self.behind {
            behind.mark = certain_before;
        });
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
        mutation!(CorrectionTakenForOldClock => let is_old = is_behind(wall, self.proven()));
        self.behind = is_old.then_some(behind);
        let has_passed_mark = self.behind.is_some() && behind.mark <= now.wall;
        if has_passed_mark || self.trusted_from_ms <= now.monotonic_ms {
            return OwnClock::trusted(now);
        }

        // The clock has left a time that was never trusted: it was ahead at the start.
        let started_ahead = self.behind.is_none() && is_far_before(self.without_jump);
        mutation!(WrongStartTimeKept => let started_ahead = false);
        if started_ahead {
            self.without_jump = wall.max(self.proven());
        }

        // Drift is followed, and a clock that has jumped back to its old time is right again.
        if !is_jump(self.without_jump, wall) {
            self.without_jump = wall;
        }
        self
    }

    /// Trusts the length of the stop.
    pub(super) fn confirm_stop(&mut self) {
        self.without_stop = None;
    }

    /// Whether the wall clock is more than [`CLOCK_OFF_MS`] earlier than the node expected.
    pub(super) fn has_gone_back(&self) -> bool {
        is_behind(self.wall, self.without_jump)
    }

    /// The offset that the time has reached, whatever the wall clock has done.
    pub(super) fn certain(&self) -> i64 {
        self.earliest().min(self.proven())
    }

    /// The offset that the time has reached, if the clock was right at the start.
    pub(super) fn earliest(&self) -> i64 {
        match self.behind {
            Some(_) => self.proven(),
            None => self.wall.min(self.without_jump),
        }
    }

    /// The offset that the time has not passed; `None` if the clock is behind.
    pub(super) fn latest(&self) -> Option<i64> {
        let later = self.wall.max(self.without_jump);
        self.behind.is_none().then_some(later)
    }

    /// How long it takes until the wall clock is believed, unless it jumps again.
    pub(super) fn wait_left_ms(&self, now: ClockReading) -> u64 {
        self.trusted_from_ms.saturating_sub(now.monotonic_ms)
    }

    pub(super) fn untrusted(&self) -> UntrustedClock {
        let jump_ms = self.wall - self.without_jump;
        let gap_ms = self.earliest().abs_diff(self.certain());
        UntrustedClock {
            jump_ms: (jump_ms != 0).then_some(jump_ms),
            start_gap_ms: (gap_ms > 0).then_some(gap_ms),
            mark: self.behind.map(|behind| behind.mark),
        }
    }

    pub(super) fn to_save(self, now: ClockReading, highest: WallMs) -> SavedTime {
        let waited_ms = if self.certain() < self.wall {
            CLOCK_UNTRUSTED_MS.saturating_sub(self.wait_left_ms(now))
        } else {
            0
        };
        SavedTime {
            trusted: self.untrusted().mark.unwrap_or(time(self.certain(), now)),
            waited_ms,
            jump_ms: (self.wall - self.without_jump).max(0).cast_unsigned(),
            highest,
        }
    }

    /// The last trusted time, plus the time for which the node has run since.
    fn proven(&self) -> i64 {
        self.without_jump.min(self.without_stop.unwrap_or(i64::MAX))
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
    mutation!(ClockJumpTrusted => return false);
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
