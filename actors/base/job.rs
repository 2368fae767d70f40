//! The runner of background jobs: their loop, their pacing, their progress and their cancellation.
//!
//! A job is a *pass*: a function that does some work, and returns the pause before its next call.
//! [`repeat`] runs it. A pass that blocks for long does its work in
//! [`blocking::run`](crate::blocking::run).
//!
//! | need | here |
//! |---|---|
//! | run passes | [`repeat`], or [`every`] if the pause is fixed |
//! | leave time for clients | [`delay_for_share`] and [`delay_for_rate`]; within a pass, [`rest`] and [`Pace`] |
//! | report to operators | [`Progress`] |
//! | end with the node | a job ends with its task; blocking work asks [`Stop`] |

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

/// The longest sleep of a [`Pace`] between checks of whether its job was stopped.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Runs `pass` now, and again after the pause that it returns. `None` ends the job. Other tasks get
/// a turn between two passes, also if the pause is zero.
pub async fn repeat(mut pass: impl AsyncFnMut() -> Option<Duration>) {
    while let Some(pause) = pass().await {
        // The timer would round a pause of zero up to its next millisecond.
        if pause.is_zero() {
            yield_now().await;
        } else {
            sleep(pause).await;
        }
    }
}

/// Repeats `pass` forever, with `pause` before each run.
pub async fn every(pause: Duration, mut pass: impl AsyncFnMut()) {
    sleep(pause).await;
    repeat(async move || {
        pass().await;
        Some(pause)
    })
    .await;
}

/// Sleeps for at most a second. All callers on a thread wake together, which costs an idle node one
/// wake-up.
pub async fn next_second() {
    thread_local!(static ORIGIN: Instant = monotonic_now());
    let origin = ORIGIN.with(|origin| *origin);
    sleep_until((origin + Duration::from_secs(origin.elapsed().as_secs() + 1)).into()).await;
}

/// A pause that is `factor` times as long as the work since `began` took, up to [`REST_MS_MAX`].
pub fn delay_for_share(began: Instant, factor: u32) -> Duration {
    let took = monotonic_now().saturating_duration_since(began);
    (took * factor).min(Duration::from_millis(REST_MS_MAX))
}

/// The time that `bytes` take at a rate. A rate of zero counts as one.
pub fn delay_for_rate(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_s.max(1))
}

/// Sleeps for [`delay_for_share`].
pub async fn rest(began: Instant, factor: u32) {
    sleep(delay_for_share(began, factor)).await;
}

/// The counters of a job, which the job changes and reports read. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Progress<T>(Arc<Mutex<T>>);

impl<T: Clone> Progress<T> {
    /// Counters that begin at `start`.
    pub fn new(start: T) -> Progress<T> {
        Progress(Arc::new(Mutex::new(start)))
    }

    /// A copy of the counters.
    pub fn get(&self) -> T {
        self.lock().clone()
    }

    /// The counters, for a change. Reports wait for the guard, so do not hold it during I/O.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        lock(&self.0)
    }
}

/// Whether a stop has begun. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<StopInner>);

#[derive(Debug, Default)]
struct StopInner {
    has_begun: AtomicBool,
    waiters: watch::Sender<bool>,
}

impl Stop {
    /// Asks the work to end at its next step.
    pub fn begin(&self) {
        self.0.has_begun.store(true, Ordering::Relaxed);
        self.0.waiters.send_replace(true);
    }

    /// Whether [`Stop::begin`] was called. It takes no lock, so every request may ask.
    pub fn has_begun(&self) -> bool {
        self.0.has_begun.load(Ordering::Relaxed)
    }

    /// Returns once the stop has begun.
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

/// The rate limit within a pass that blocks: the bytes read in the current period, and its start.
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
    /// Sleeps as long as the current rate requires for the bytes read, or until the job is stopped.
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
            // Very short sleeps would overshoot.
            if owed < PAUSE_MAX / 10 {
                return ControlFlow::Continue(());
            }
            if !is_wanted() {
                return ControlFlow::Break(());
            }
            std::thread::sleep(owed.min(PAUSE_MAX));
            if owed <= PAUSE_MAX {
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
