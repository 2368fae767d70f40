//! Access to this machine's clocks. The engine's cores (state machines without I/O) do not read a
//! clock, but take the time as an argument.

use crate::limits::{CLOCK_JUMP_MS_MIN, WALL_MS_MAX};
use arc_swap::ArcSwap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A wall-clock time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WallMs(pub u64);

/// Returns the current wall-clock time. A clock set before 1970 reads as 0, which is safe because
/// the times in dots (write identifiers) increase even if the clock does not.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the wall clock"
)]
pub fn wall_now() -> WallMs {
    if let Some((wall, began)) = simulated() {
        return WallMs(
            wall.0
                .saturating_add(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)),
        );
    }
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO);
    WallMs(
        u64::try_from(since_epoch.as_millis())
            .unwrap_or(u64::MAX)
            .min(WALL_MS_MAX),
    )
}

/// Returns the current monotonic time, for measuring durations. The monotonic clock stops while the
/// machine is suspended: see [`LeaseClock`].
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the monotone clock"
)]
pub fn monotonic_now() -> Instant {
    if simulated().is_some() {
        return tokio::time::Instant::now().into_std();
    }
    Instant::now()
}

/// Returns the time for which the operating system has suspended this machine since it booted, in
/// milliseconds. A paused virtual machine is not suspended in this sense.
pub(crate) fn suspended_ms() -> u64 {
    if simulated().is_some() {
        return 0;
    }
    crate::platform::suspended_ms()
}

/// A clock for measuring the age of a lease, or of another permission that must not expire late.
///
/// Every forward jump of the wall clock counts as time during which the machine was suspended,
/// because no other clock advances while a virtual machine is paused. A measured age can therefore
/// be too high, but not too low.
#[derive(Debug)]
pub struct LeaseClock {
    started: Instant,
    sleeps: ArcSwap<Sleeps>,
}

#[derive(Clone, Copy, Debug)]
struct Sleeps {
    /// The wall-clock time minus the uptime. An increase indicates a forward jump of the wall
    /// clock.
    offset_ms: i64,
    /// The sum of all forward jumps of the wall clock. `woke_ms` is the uptime at which the last
    /// jump was detected.
    slept_ms: u64,
    woke_ms: u64,
}

impl LeaseClock {
    /// Starts a clock with an uptime of zero.
    pub fn start() -> LeaseClock {
        let sleeps = Sleeps {
            offset_ms: wall_now().0.cast_signed(),
            slept_ms: 0,
            woke_ms: 0,
        };
        LeaseClock {
            started: monotonic_now(),
            sleeps: ArcSwap::from_pointee(sleeps),
        }
    }

    /// Returns the monotonic time since this clock was started, which excludes suspensions.
    pub fn uptime_ms(&self) -> u64 {
        self.read().0
    }

    /// Returns the total time that the machine may have been suspended since this clock was
    /// started: the sum of all forward jumps of the wall clock.
    pub fn slept_ms(&self) -> u64 {
        self.read().1.slept_ms
    }

    /// Returns the uptime at which the last suspension (a forward jump of the wall clock) was
    /// detected, or zero if there was none.
    pub fn woke_ms(&self) -> u64 {
        self.read().1.woke_ms
    }

    /// Returns the uptime to use when checking the expiry of a permission that was granted at the
    /// uptime `since_ms`.
    ///
    /// If a suspension was detected at or after `since_ms`, the total of all suspensions is added
    /// to the current uptime, so that the permission cannot expire late.
    pub fn latest_uptime_ms(&self, since_ms: u64) -> u64 {
        let (
            uptime_ms,
            Sleeps {
                slept_ms, woke_ms, ..
            },
        ) = self.read();
        if since_ms <= woke_ms {
            uptime_ms.saturating_add(slept_ms)
        } else {
            uptime_ms
        }
    }

    fn read(&self) -> (u64, Sleeps) {
        let uptime = monotonic_now().saturating_duration_since(self.started);
        let uptime_ms = u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX);
        let offset_ms = wall_now()
            .0
            .cast_signed()
            .saturating_sub_unsigned(uptime_ms);

        // The monotonic clock stops during a suspension, so the wall clock appears to jump forward.
        let follow = |known: &Sleeps| {
            let leap_ms = u64::try_from(offset_ms - known.offset_ms).unwrap_or(0);
            let woke_ms = if leap_ms > 0 {
                uptime_ms
            } else {
                known.woke_ms
            };
            Sleeps {
                offset_ms,
                slept_ms: known.slept_ms.saturating_add(leap_ms),
                woke_ms,
            }
        };

        if self.sleeps.load().offset_ms.abs_diff(offset_ms) > CLOCK_JUMP_MS_MIN {
            self.sleeps.rcu(|known| follow(known));
        }
        (uptime_ms, **self.sleeps.load())
    }
}

fn simulated() -> Option<(WallMs, tokio::time::Instant)> {
    if cfg!(debug_assertions) {
        SIMULATED.get()
    } else {
        None
    }
}

thread_local! {
    /// The simulated wall-clock time and Tokio's time when [`simulate_clocks`] was called. `None`
    /// if this thread uses the real clocks.
    static SIMULATED: std::cell::Cell<Option<(WallMs, tokio::time::Instant)>> = const { std::cell::Cell::new(None) };
}

/// Makes the wall clock and the monotonic clock of this thread follow Tokio's time, which a test
/// can pause. The wall clock starts at `wall`.
///
/// # Panics
/// In a build without debug assertions.
pub fn simulate_clocks(wall: WallMs) {
    SIMULATED.set(Some((wall, tokio::time::Instant::now())));
    assert!(
        simulated().is_some(),
        "simulated clocks need `--profile checked` or a debug build"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lease_ages_during_a_suspension_and_no_clock_makes_it_younger() {
        simulate_clocks(WallMs(1_000_000));
        let clock = LeaseClock::start();
        tokio::time::advance(Duration::from_secs(5)).await;
        simulate_clocks(WallMs(1_605_000));
        assert_eq!(
            (clock.uptime_ms(), clock.latest_uptime_ms(4000)),
            (5000, 605_000)
        );
        simulate_clocks(WallMs(0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(clock.latest_uptime_ms(4000), 606_000);
        assert_eq!(
            clock.latest_uptime_ms(5001),
            6000,
            "a later lease has not slept"
        );
    }
}
