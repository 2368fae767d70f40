//! The only place that reads clocks. Cores take the time as an argument.

use crate::limits::WALL_MS_MAX;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch by this machine's wall clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WallMs(pub u64);

/// Reads the wall clock. A clock set before 1970 reads as 0: dot times stay monotone without it.
#[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
pub fn wall_now() -> WallMs {
    if let Some((wall, began)) = simulated() {
        return WallMs(wall.0.saturating_add(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)));
    }
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    WallMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX).min(WALL_MS_MAX))
}

/// Reads the monotone clock, for durations.
#[expect(clippy::disallowed_methods, reason = "the one place that reads the monotone clock")]
pub fn monotonic_now() -> Instant {
    if simulated().is_some() {
        return tokio::time::Instant::now().into_std();
    }
    Instant::now()
}

fn simulated() -> Option<(WallMs, tokio::time::Instant)> {
    if cfg!(debug_assertions) { SIMULATED.get() } else { None }
}

thread_local! {
    /// The wall time and Tokio's time at the call of [`simulate_clocks`].
    static SIMULATED: std::cell::Cell<Option<(WallMs, tokio::time::Instant)>> = const { std::cell::Cell::new(None) };
}

/// Makes both clocks of this thread follow Tokio's time, which a test can pause. The wall clock starts at `wall`.
///
/// # Panics
/// In a build without debug assertions.
pub fn simulate_clocks(wall: WallMs) {
    SIMULATED.set(Some((wall, tokio::time::Instant::now())));
    assert!(simulated().is_some(), "simulated clocks need `--profile checked` or a debug build");
}
