//! How far a node believes its own wall clock. `docs/design/time.md` gives the rules.
//!
//! Every time is kept as its *offset* from the monotonic clock. So it advances by itself, and a
//! jump of the wall clock shows as a change of that clock's offset. If the machine has been awake for
//! two hours at 12:00, the offset is 10:00. It stays 10:00 while both clocks run, and becomes 09:58
//! when a time server sets the wall clock back by two minutes.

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
    pub moved_back_ms: Option<u64>,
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
    without_moved_back: i64,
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

/// What a new reading shows the wall clock to be. In the examples, the node last trusted 12:00.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClockState {
    /// It was behind at the start, and still is: the machine has booted in 1970.
    BehindSinceStart,
    /// It was behind at the start, and has reached its mark: a time server has set it to 14:00.
    /// That looks like a start after a stop of two hours, and is treated as one.
    CaughtUp,
    /// It shows the time that is proven, has passed its mark, or has run for an hour without a jump.
    Trusted,
    /// It has jumped to more than ten minutes before the proven time, say to 11:30. It gets the mark
    /// 12:00, and keeps that through further jumps.
    Behind(Behind),
    /// It has leapt a year ahead, and is now corrected to 12:20. That is no setback by a year,
    /// because nobody has trusted the year.
    LeapUndone,
    /// It shows 11:58. Either time may be right, so the node keeps both.
    MovedBack,
    /// It shows 20:00. The machine has probably slept, so the node serves by 20:00. But the clock may
    /// be wrong, so it deletes by 12:00.
    LeaptAhead,
    /// It runs on from an earlier stop or leap, which is not trusted yet.
    RunningOn,
}

/// Where the wall clock is, compared with the times that the node has gone by.
enum Distance {
    /// More than ten minutes before [`OwnClock::proven`].
    FarBeforeProven,
    /// Within a second of it.
    AtProven,
    /// Neither, and this many milliseconds after [`OwnClock::without_moved_back`].
    FromShown(i64),
}

const JUMP_AHEAD_MS: i64 = CLOCK_JUMP_MS_MIN.cast_signed();
const JUMP_BACK_MS: i64 = -JUMP_AHEAD_MS;
const FAR_BACK_MS: i64 = -CLOCK_CORRECTION_MS_MAX.cast_signed();

impl OwnClock {
    /// A clock that is taken as right.
    pub(super) fn trusted(now: ClockReading) -> OwnClock {
        let wall = offset(now.wall, now);
        OwnClock {
            wall,
            without_moved_back: wall,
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
            clock.without_moved_back = before;
            clock.behind = Some(Behind {
                mark: saved.trusted,
                since_start: true,
            });
            return clock;
        }

        // A node that saved 12:00 and starts at 20:00 was switched off, or its clock is ahead. A stop
        // until 12:03 is believed, unless the clock was untrusted already: a restart must not be a
        // way around the hour.
        let stop_ms_max = if saved.waited_ms > 0 {
            CLOCK_JUMP_MS_MIN
        } else {
            CLOCK_START_GAP_MS_MAX
        };
        let is_long = clock.wall > before.saturating_add_unsigned(stop_ms_max);
        clock.without_gaps = is_long.then_some(before);

        // After 40 minutes and a restart, 20 minutes of the hour are left. But if the clock has moved
        // by more than five minutes during the stop, it shows a time which nobody has had a chance
        // to correct, and the hour begins again.
        let is_restart = now.wall.0 <= saved.highest.0.saturating_add(CLOCK_START_GAP_MS_MAX);
        let waited_ms = if is_restart { saved.waited_ms } else { 0 };
        clock.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS.saturating_sub(waited_ms);
        clock
    }

    /// The clock after another reading. All other methods speak of the last reading.
    pub(super) fn at(mut self, now: ClockReading) -> OwnClock {
        let certain_before = time(self.certain(), now);
        self.take_reading(now);

        match self.state(now, certain_before) {
            ClockState::BehindSinceStart => {}
            ClockState::CaughtUp => {
                let saved = SavedTime {
                    trusted: certain_before.min(now.wall),
                    ..SavedTime::default()
                };
                self = OwnClock::resumed(now, saved);
            }
            ClockState::Trusted => self = OwnClock::trusted(now),
            ClockState::Behind(behind) => self.behind = Some(behind),
            ClockState::LeapUndone => self.go_on_from(self.wall.max(self.proven())),
            ClockState::MovedBack => self.go_on_from(self.without_moved_back),
            ClockState::LeaptAhead => {
                self.without_gaps = Some(self.proven());
                self.go_on_from(self.wall);
            }
            ClockState::RunningOn => self.go_on_from(self.wall),
        }

        debug_assert!(
            self.wall <= self.without_moved_back,
            "a setback only makes a clock earlier"
        );
        self
    }

    /// Trusts the length of the stops and leaps.
    pub(super) fn confirm_gaps(&mut self) {
        self.without_gaps = None;
    }

    /// Whether the wall clock is more than [`CLOCK_OFF_MS`] earlier than the node expected.
    pub(super) fn is_rolled_back(&self) -> bool {
        is_behind(self.wall, self.without_moved_back)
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
        self.behind.is_none().then_some(self.without_moved_back)
    }

    pub(super) fn untrusted(&self) -> UntrustedClock {
        let moved_back_ms = self.without_moved_back.abs_diff(self.wall);
        let gap_ms = self.earliest().abs_diff(self.certain());
        UntrustedClock {
            moved_back_ms: (moved_back_ms > 0).then_some(moved_back_ms),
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

    /// Notes the wall clock, and starts the hour again if that has jumped.
    fn take_reading(&mut self, now: ClockReading) {
        let wall = offset(now.wall, now);

        // A time server may step a drifting clock by 2 s every ten minutes. If each step started the
        // hour again, it would never end. So it goes on through steps of up to a minute.
        let is_untrusted = is_jump(self.proven(), self.wall);
        let hour_goes_on = is_untrusted && self.wall.abs_diff(wall) <= CLOCK_OFF_MS;
        if is_jump(self.wall, wall) && !hour_goes_on {
            self.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS;
        }
        self.wall = wall;
    }

    /// The state of the reading that was just taken. `certain_before` is the mark for a clock that
    /// has only now fallen behind.
    fn state(&self, now: ClockReading, certain_before: WallMs) -> ClockState {
        let behind = self.behind.unwrap_or(Behind {
            mark: certain_before,
            since_start: false,
        });
        let has_passed_mark = behind.mark <= now.wall;
        let has_waited = self.trusted_from_ms <= now.monotonic_ms;

        match (behind.since_start, self.distance()) {
            (true, _) if has_passed_mark => ClockState::CaughtUp,
            (true, _) => ClockState::BehindSinceStart,
            (false, _) if has_waited => ClockState::Trusted,
            (false, Distance::FarBeforeProven) if has_passed_mark => ClockState::Trusted,
            (false, Distance::FarBeforeProven) => ClockState::Behind(behind),
            (false, Distance::AtProven) => ClockState::Trusted,
            (false, Distance::FromShown(ms)) => match ms {
                ..FAR_BACK_MS => ClockState::LeapUndone,
                FAR_BACK_MS..JUMP_BACK_MS => ClockState::MovedBack,
                JUMP_BACK_MS..=JUMP_AHEAD_MS => ClockState::RunningOn,
                _ => ClockState::LeaptAhead,
            },
        }
    }

    fn distance(&self) -> Distance {
        match self.wall.saturating_sub(self.proven()) {
            ..FAR_BACK_MS => Distance::FarBeforeProven,
            JUMP_BACK_MS..=JUMP_AHEAD_MS => Distance::AtProven,
            _ => Distance::FromShown(self.wall.saturating_sub(self.without_moved_back)),
        }
    }

    /// The clock is not behind, and would have this offset if it had not been set back.
    fn go_on_from(&mut self, without_moved_back: i64) {
        self.without_moved_back = without_moved_back;
        self.behind = None;
    }

    /// The last trusted time, plus the time for which the node has run since.
    fn proven(&self) -> i64 {
        self.without_moved_back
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
