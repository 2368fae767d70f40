//! Decides how far a node trusts its own wall clock. `actors/base/design/time.md` gives the rules.
//!
//! Every time is stored as its *offset* from the monotonic clock. A stored time therefore advances
//! by itself, and a jump of the wall clock shows as a change of the wall clock's offset. For
//! example, if the machine has been running for two hours at 12:00, the offset is 10:00. The offset
//! stays 10:00 while both clocks run, and becomes 09:58 when a time server sets the wall clock back
//! by two minutes.

use crate::clock::WallMs;
use crate::limits::{
    CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, CLOCK_SKEW_MS, CLOCK_START_GAP_MS_MAX,
    CLOCK_UNTRUSTED_MS, WALL_MS_MAX,
};

/// A simultaneous reading of this node's wall clock and monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    pub wall: WallMs,
    /// The monotonic clock, in milliseconds since an arbitrary fixed point.
    pub monotonic_ms: u64,
}

/// Why a node's own wall clock is untrusted. All fields are `None` if it is trusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UntrustedClock {
    /// How far the wall clock has moved backwards, in milliseconds.
    pub moved_back_ms: Option<u64>,
    /// How far the wall clock has advanced through unconfirmed downtime and forward jumps, in
    /// milliseconds. The deletion of expired values lags by this much.
    pub gap_ms: Option<u64>,
    /// If the wall clock is behind (it shows a time that is known to be long past): the last
    /// trusted time, which the clock must pass.
    pub mark: Option<WallMs>,
}

/// The clock state that a node persists, so that it can check its wall clock after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SavedTime {
    /// The latest time that was certain to have passed when the state was saved.
    pub trusted: WallMs,
    /// How long the node has run since its wall clock became untrusted because of downtime or a
    /// forward jump. Zero only if there is no such unconfirmed gap.
    pub waited_ms: u64,
    /// The highest time that the node may have used as a timestamp since the last recorded clock
    /// correction.
    pub highest: WallMs,
}

impl SavedTime {
    /// Returns whether the clock has jumped, or the time has moved backwards, since the state
    /// `before`. If so, this state should be saved immediately instead of at the next regular save.
    pub fn has_jumped_since(&self, before: &SavedTime) -> bool {
        (before.waited_ms == 0 && self.waited_ms > 0)
            || before.trusted.0.saturating_sub(self.trusted.0) > CLOCK_SKEW_MS
            || self.highest.0.abs_diff(before.highest.0) > CLOCK_CORRECTION_MS_MAX
    }
}

/// This node's wall clock, together with what the time would be without the clock's unconfirmed
/// jumps. Times are stored as offsets from the monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OwnClock {
    /// The wall clock's offset from the monotonic clock at the last reading.
    wall: i64,
    /// The offset that the wall clock would have if it had not moved backwards.
    without_backward_jumps: i64,
    /// The offset that the wall clock would have if no time had passed during downtime and forward
    /// jumps. `None` if there are no such unconfirmed gaps.
    without_gaps: Option<i64>,
    /// The monotonic time at which an untrusted wall clock becomes trusted again.
    trusted_from_ms: u64,
    behind: Option<Behind>,
}

/// The state of a wall clock that is *behind*: it shows a time that is known to be long past.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Behind {
    /// The last time that was certain to have passed. This mark does not advance, so every running
    /// clock eventually passes it.
    mark: WallMs,
    /// Whether the clock was already behind when the node started. Such a clock has never been set,
    /// so it does not become trusted by running for an hour without a jump.
    since_start: bool,
}

/// The classification of a new wall-clock reading. In the examples, the last time that the node
/// trusted is 12:00.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClockState {
    /// The clock was behind the saved time at startup, and still is. For example, the machine has
    /// booted in 1970.
    BehindSinceStart,
    /// The clock was behind at startup, and has now reached the last trusted time. For example, a
    /// time server has set it to 14:00. This is treated like a start after two hours of downtime.
    CaughtUp,
    /// The clock can be trusted: it matches the proven time (the last trusted time plus the run
    /// time since), has passed its mark after being behind, or has run for an hour without a jump.
    Trusted,
    /// The clock has jumped to more than ten minutes before the proven time, for example to 11:30.
    /// It must pass the mark 12:00, which stays the same through further jumps.
    Behind(Behind),
    /// The clock had jumped far ahead, for example by a year, and is now corrected to 12:20. This
    /// does not count as moving backwards by a year, because the wrong time was never trusted.
    JumpUndone,
    /// The clock has moved backwards by at most ten minutes, for example to 11:58. Either time may
    /// be correct, so the node tracks both.
    MovedBack,
    /// The clock has jumped forward, for example to 20:00. The machine has probably slept, so the
    /// node serves requests using 20:00. But the clock may be wrong, so the node deletes only
    /// values that had expired by 12:00.
    JumpedAhead,
    /// The clock is running normally after earlier downtime or a forward jump that is not confirmed
    /// yet.
    RunningOn,
}

/// The position of the wall clock relative to the times that the node has used before.
enum Distance {
    /// The clock is more than ten minutes before [`OwnClock::proven`].
    FarBeforeProven,
    /// The clock is within a second of `OwnClock::proven`.
    AtProven,
    /// Any other position. The field is the clock's distance from
    /// [`OwnClock::without_backward_jumps`] in milliseconds, negative if the clock is earlier.
    FromShown(i64),
}

const JUMP_AHEAD_MS: i64 = CLOCK_JUMP_MS_MIN.cast_signed();
const JUMP_BACK_MS: i64 = -JUMP_AHEAD_MS;
const FAR_BACK_MS: i64 = -CLOCK_CORRECTION_MS_MAX.cast_signed();

impl OwnClock {
    /// Creates the state of a wall clock that is accepted as correct at the reading `now`.
    pub(super) fn trusted(now: ClockReading) -> OwnClock {
        let wall = offset(now.wall, now);
        OwnClock {
            wall,
            without_backward_jumps: wall,
            without_gaps: None,
            trusted_from_ms: 0,
            behind: None,
        }
    }

    /// Creates the clock state at startup, by comparing the wall clock with the time `saved` before
    /// the restart. The clock is untrusted if it is well before the saved time, or if the downtime
    /// appears long.
    pub(super) fn resumed(now: ClockReading, saved: SavedTime) -> OwnClock {
        let mut clock = OwnClock::trusted(now);
        let before = offset(saved.trusted, now);
        if is_behind(clock.wall, before) {
            clock.without_backward_jumps = before;
            clock.behind = Some(Behind {
                mark: saved.trusted,
                since_start: true,
            });
            return clock;
        }

        // If a node saved 12:00 and starts at 20:00, either it was switched off, or its clock is
        // ahead. A short downtime, say until 12:03, is accepted unless the clock was already
        // untrusted, because a restart must not bypass the one-hour wait.
        let stop_ms_max = if saved.waited_ms > 0 {
            CLOCK_JUMP_MS_MIN
        } else {
            CLOCK_START_GAP_MS_MAX
        };
        let is_long = clock.wall > before.saturating_add_unsigned(stop_ms_max);
        clock.without_gaps = is_long.then_some(before);

        // After 40 minutes and a restart, 20 minutes of the one-hour wait remain. But if the clock
        // has advanced by more than five minutes during the downtime, nobody has had a chance to
        // correct the new time, so the wait starts again.
        let is_restart = now.wall.0 <= saved.highest.0.saturating_add(CLOCK_START_GAP_MS_MAX);
        let waited_ms = if is_restart { saved.waited_ms } else { 0 };
        clock.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS.saturating_sub(waited_ms);
        clock
    }

    /// Returns the clock state updated for the reading `now`. The other methods describe the state
    /// at the last reading.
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
            ClockState::JumpUndone => self.go_on_from(self.wall.max(self.proven())),
            ClockState::MovedBack => self.go_on_from(self.without_backward_jumps),
            ClockState::JumpedAhead => {
                self.without_gaps = Some(self.proven());
                self.go_on_from(self.wall);
            }
            ClockState::RunningOn => self.go_on_from(self.wall),
        }

        debug_assert!(
            self.wall <= self.without_backward_jumps,
            "moving backwards only makes a clock earlier"
        );
        self
    }

    /// Accepts the time that the wall clock gained during downtime and forward jumps as real.
    pub(super) fn confirm_gaps(&mut self) {
        self.without_gaps = None;
    }

    /// Returns whether the wall clock has moved backwards by more than [`CLOCK_SKEW_MS`].
    pub(super) fn has_moved_backwards(&self) -> bool {
        is_behind(self.wall, self.without_backward_jumps)
    }

    /// Returns the time that has certainly been reached, even if the wall clock's jumps were wrong,
    /// as an offset from the monotonic clock.
    pub(super) fn certain(&self) -> i64 {
        self.earliest().min(self.proven())
    }

    /// Returns a lower bound for the time, as an offset from the monotonic clock. The bound assumes
    /// that the wall clock was correct after each downtime and forward jump.
    pub(super) fn earliest(&self) -> i64 {
        match self.behind {
            Some(_) => self.proven(),
            None => self.wall,
        }
    }

    /// Returns an upper bound for the time, as an offset from the monotonic clock. Returns `None`
    /// if the wall clock is behind, because any amount of time may then have passed.
    pub(super) fn latest(&self) -> Option<i64> {
        self.behind.is_none().then_some(self.without_backward_jumps)
    }

    pub(super) fn untrusted(&self) -> UntrustedClock {
        let moved_back_ms = self.without_backward_jumps.abs_diff(self.wall);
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

    /// Stores the new wall-clock reading. If the clock has jumped, restarts the hour for which it
    /// is untrusted.
    fn take_reading(&mut self, now: ClockReading) {
        let wall = offset(now.wall, now);

        // A time server may step a drifting clock by 2 s every ten minutes. If each step restarted
        // the hour, the clock would never be trusted. So steps of up to a minute do not restart it.
        let is_untrusted = is_jump(self.proven(), self.wall);
        let hour_goes_on = is_untrusted && self.wall.abs_diff(wall) <= CLOCK_SKEW_MS;
        if is_jump(self.wall, wall) && !hour_goes_on {
            self.trusted_from_ms = now.monotonic_ms + CLOCK_UNTRUSTED_MS;
        }
        self.wall = wall;
    }

    /// Classifies the reading that `take_reading` has just stored. If the clock has fallen behind
    /// with this reading, `certain_before` becomes the mark that it must pass.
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
                ..FAR_BACK_MS => ClockState::JumpUndone,
                FAR_BACK_MS..JUMP_BACK_MS => ClockState::MovedBack,
                JUMP_BACK_MS..=JUMP_AHEAD_MS => ClockState::RunningOn,
                _ => ClockState::JumpedAhead,
            },
        }
    }

    fn distance(&self) -> Distance {
        match self.wall.saturating_sub(self.proven()) {
            ..FAR_BACK_MS => Distance::FarBeforeProven,
            JUMP_BACK_MS..=JUMP_AHEAD_MS => Distance::AtProven,
            _ => Distance::FromShown(self.wall.saturating_sub(self.without_backward_jumps)),
        }
    }

    /// Marks the clock as not behind, and stores the offset that the clock would have if it had not
    /// moved backwards.
    fn go_on_from(&mut self, without_backward_jumps: i64) {
        self.without_backward_jumps = without_backward_jumps;
        self.behind = None;
    }

    /// Returns the last trusted time plus the time for which the node has run since, as an offset
    /// from the monotonic clock.
    fn proven(&self) -> i64 {
        self.without_backward_jumps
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

/// Returns whether `offset` is later than `other` by more than `CLOCK_JUMP_MS_MIN`, the normal
/// difference between correct clocks.
pub(super) fn is_ahead(offset: i64, other: i64) -> bool {
    offset > other.saturating_add_unsigned(CLOCK_JUMP_MS_MIN)
}

/// Returns whether `offset` is earlier than `other` by more than `CLOCK_SKEW_MS`, which means that
/// one of the two clocks is wrong.
pub(super) fn is_behind(offset: i64, other: i64) -> bool {
    offset.saturating_add_unsigned(CLOCK_SKEW_MS) < other
}
