//! Utilities for background tasks: their loop, pacing, progress reporting and cancellation.
//!
//! A background task is written as a *pass*: a function that does some work, and returns the delay
//! before its next call. [`repeat`] runs the passes. A pass that blocks for a long time should do
//! its work in [`blocking::run`](crate::blocking::run).
//!
//! | to | use |
//! |---|---|
//! | run passes | [`repeat`], or [`every`] for a fixed interval |
//! | leave capacity for clients | [`delay_for_share`] and [`delay_for_rate`]; within a pass, [`rest`] and [`Pace`] |
//! | report progress to operators | [`Progress`] |
//! | stop with the node | nothing for async work, which ends with its Tokio task; [`Stop`] for blocking work |

use crate::clock::monotonic_now;
use crate::limits::REST_MS_MAX;
use crate::lock;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{sleep, sleep_until};

/// The longest time that a [`Pace`] sleeps before it checks again whether the background task was
/// cancelled.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Calls `pass` in a loop, sleeping after each call for the delay that the call returns, until
/// `pass` returns `None`. Yields to other tasks between calls, even if the delay is zero.
pub async fn repeat(mut pass: impl AsyncFnMut() -> Option<Duration>) {
    while let Some(interval) = pass().await {
        // Tokio's timer would round a zero delay up to the next millisecond.
        if interval.is_zero() {
            yield_now().await;
        } else {
            sleep(interval).await;
        }
    }
}

/// Calls `pass` forever, sleeping for `interval` before each call.
pub async fn every(interval: Duration, mut pass: impl AsyncFnMut()) {
    sleep(interval).await;
    repeat(async move || {
        pass().await;
        Some(interval)
    })
    .await;
}

/// Sleeps until the next tick of a per-thread timer that ticks once per second. All callers on a
/// thread wake together, so that an idle node needs only one wake-up for all of them.
pub async fn next_second() {
    thread_local!(static ORIGIN: Instant = monotonic_now());
    let origin = ORIGIN.with(|origin| *origin);
    sleep_until((origin + Duration::from_secs(origin.elapsed().as_secs() + 1)).into()).await;
}

/// Returns `factor` times the time elapsed since `began`, capped at [`REST_MS_MAX`]. Sleeping this
/// long after each step limits background work to `1 / (factor + 1)` of the time.
pub fn delay_for_share(began: Instant, factor: u32) -> Duration {
    let took = monotonic_now().saturating_duration_since(began);
    (took * factor).min(Duration::from_millis(REST_MS_MAX))
}

/// Returns the time needed to process `bytes` at the rate `bytes_per_s`. A rate of zero is treated
/// as one byte per second.
pub fn delay_for_rate(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_s.max(1))
}

/// Throttles background work by sleeping `factor` times as long as the work since `began` took: see
/// [`delay_for_share`].
pub async fn rest(began: Instant, factor: u32) {
    sleep(delay_for_share(began, factor)).await;
}

/// The progress counters of a background task. The task updates them, and status reports read them.
/// Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct Progress<T>(Arc<Mutex<T>>);

impl<T: Clone> Progress<T> {
    /// Creates counters with the initial value `start`.
    pub fn new(start: T) -> Progress<T> {
        Progress(Arc::new(Mutex::new(start)))
    }

    /// Returns a copy of the current counters.
    pub fn get(&self) -> T {
        self.lock().clone()
    }

    /// Locks the counters for an update. Do not hold the guard during I/O, because status reports
    /// need the same lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        lock(&self.0)
    }
}

/// A flag that asks work to stop, like a cancellation token. Clones share the same flag.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<StopInner>);

#[derive(Debug, Default)]
struct StopInner {
    has_begun: AtomicBool,
    waiters: watch::Sender<bool>,
}

impl Stop {
    /// Sets the stop flag and wakes all waiters. The work stops when it next checks the flag.
    pub fn begin(&self) {
        self.0.has_begun.store(true, Ordering::Relaxed);
        self.0.waiters.send_replace(true);
    }

    /// Returns whether [`Stop::begin`] was called. This takes no lock, so it is cheap enough to
    /// call for every request.
    pub fn has_begun(&self) -> bool {
        self.0.has_begun.load(Ordering::Relaxed)
    }

    /// Waits until [`Stop::begin`] has been called.
    pub async fn wait(&self) {
        // The channel stays open, because `self` holds its sender.
        let _ = self
            .0
            .waiters
            .subscribe()
            .wait_for(|has_begun| *has_begun)
            .await;
    }
}

/// A blocking rate limiter for background reads. It tracks the start of the current period and the
/// bytes read in that period.
pub struct Pace {
    began: Instant,
    bytes: u64,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            began: monotonic_now(),
            bytes: 0,
        }
    }
}

impl Pace {
    /// Records that `bytes` were read, and blocks the thread until the average rate is within
    /// `bytes_per_s`. Returns `Break` if `is_wanted` returns false before or during the wait.
    pub fn spend(
        &mut self,
        bytes: usize,
        bytes_per_s: impl Fn() -> u64,
        is_wanted: impl Fn() -> bool,
    ) -> ControlFlow<()> {
        self.bytes += bytes as u64;
        loop {
            let owed =
                delay_for_rate(self.bytes, bytes_per_s()).saturating_sub(self.began.elapsed());
            // A very short sleep would take longer than requested, so let the delay accumulate.
            if owed < SLEEP_MAX / 10 {
                return ControlFlow::Continue(());
            }
            if !is_wanted() {
                return ControlFlow::Break(());
            }
            std::thread::sleep(owed.min(SLEEP_MAX));
            if owed <= SLEEP_MAX {
                *self = Pace::default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{WallMs, simulate_clocks};
    use futures_util::FutureExt;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn a_job_pauses_as_long_as_each_pass_asks_and_ends_when_one_asks_for_nothing() {
        let began = tokio::time::Instant::now();
        let mut pauses_s = [5, 2].into_iter();
        let mut ran_at_s = Vec::new();
        repeat(async || {
            ran_at_s.push(began.elapsed().as_secs());
            pauses_s.next().map(Duration::from_secs)
        })
        .await;
        assert_eq!(ran_at_s, [0, 5, 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_that_has_met_a_stall_is_followed_by_a_short_rest() {
        simulate_clocks(WallMs(0));
        let began = monotonic_now();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(delay_for_share(began, 3), Duration::from_secs(3));

        sleep(Duration::from_secs(3600)).await;
        assert_eq!(delay_for_share(began, 3).as_millis(), REST_MS_MAX.into());
    }

    #[tokio::test]
    async fn a_job_without_pauses_gives_other_tasks_a_turn_after_each_pass() {
        let mut passes = 0;
        let job = repeat(async || {
            passes += 1;
            (passes < 3).then_some(Duration::ZERO)
        });
        assert_eq!(job.now_or_never(), None);
        assert_eq!(passes, 1);
    }

    #[test]
    fn a_stop_ends_earlier_and_later_waits() {
        let stop = Stop::default();
        let mut earlier = Box::pin(stop.wait());
        assert_eq!(earlier.as_mut().now_or_never(), None);
        stop.clone().begin();
        assert_eq!(
            (earlier.now_or_never(), stop.wait().now_or_never()),
            (Some(()), Some(()))
        );
    }

    #[test]
    fn a_job_that_owes_a_long_pause_notices_a_stop() {
        let stop = Stop::default();
        let is_wanted = || {
            let is_wanted = !stop.has_begun();
            stop.clone().begin();
            is_wanted
        };
        assert_eq!(
            Pace::default().spend(1 << 30, || 0, is_wanted),
            ControlFlow::Break(())
        );
    }

    #[test]
    fn a_higher_rate_ends_the_pause_that_is_in_progress() {
        let rate = Cell::new(1);
        assert_eq!(
            Pace::default().spend(1 << 30, || rate.replace(u64::MAX), || true),
            ControlFlow::Continue(())
        );
    }
}
