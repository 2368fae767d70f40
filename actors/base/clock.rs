//! Reads this machine's clocks for the engine. Cores take the time as an argument.

use crate::limits::{CLOCK_JUMP_MS_MIN, WALL_MS_MAX};
use arc_swap::ArcSwap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch by this machine's wall clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WallMs(pub u64);

/// Reads the wall clock. A clock set before 1970 reads as 0: dot times stay monotone without it.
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

/// Reads the monotone clock, for durations. It stands still while the machine is suspended: see
/// [`LeaseClock`].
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

/// Ages a permission that must end in time. It takes each leap ahead of the wall clock for a
/// suspension, because no other clock counts the pause of a virtual machine. So an age may be too
/// high, but not too low.
#[derive(Debug)]
pub struct LeaseClock {
    started: Instant,
    sleeps: ArcSwap<Sleeps>,
}

#[derive(Clone, Copy, Debug)]
struct Sleeps {
    /// The wall clock minus the uptime.
    offset_ms: i64,
    /// The sum of the leaps, and the uptime at which the last one was noticed.
    slept_ms: u64,
    woke_ms: u64,
}

impl LeaseClock {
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

    /// The monotone time since the start.
    pub fn uptime_ms(&self) -> u64 {
        self.read().0
    }

    /// The sum of all suspensions since the start.
    pub fn slept_ms(&self) -> u64 {
        self.read().1.slept_ms
    }

    /// The uptime at which the last suspension was noticed; zero without one.
    pub fn woke_ms(&self) -> u64 {
        self.read().1.woke_ms
    }

    /// The uptime that a permission which was given at the uptime `since_ms` must assume.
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

        // The monotonic clock stops during a sleep, so the wall clock leaps ahead of it.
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
    /// The wall time and Tokio's time at the call of [`simulate_clocks`].
    static SIMULATED: std::cell::Cell<Option<(WallMs, tokio::time::Instant)>> = const { std::cell::Cell::new(None) };
}

/// Makes both clocks of this thread follow Tokio's time, which a test can pause. The wall clock
/// starts at `wall`.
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
