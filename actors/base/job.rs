//! What background jobs share: their loop, their pacing, their progress and their cancellation.
//!
//! | need | here |
//! |---|---|
//! | run passes | [`every`], or [`repeat`] if a pass chooses the pause after it |
//! | leave time for clients | [`rest`] for a share of the time, [`Pace`] for a rate of bytes |
//! | report to operators | [`Progress`] |
//! | end with the node | a task ends with its thread's runtime; blocking work asks [`Stop`] |

use crate::clock::monotonic_now;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The longest sleep of a [`Pace`] between checks of whether its job was stopped.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Runs `pass` forever, with `pause` before each run.
pub async fn every(pause: Duration, mut pass: impl AsyncFnMut()) {
    loop {
        sleep(pause).await;
        pass().await;
    }
}

/// Runs `pass` now, and again after the pause that it returns. `None` ends the job.
pub async fn repeat(mut pass: impl AsyncFnMut() -> Option<Duration>) {
    while let Some(pause) = pass().await {
        sleep(pause).await;
    }
}

/// Sleeps `factor` times as long as the work since `began` took.
pub async fn rest(began: Instant, factor: u32) {
    sleep(monotonic_now().saturating_duration_since(began) * factor).await;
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the node has begun to stop. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Asks the jobs to end at their next step.
    pub fn begin(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether [`Stop::begin`] was called.
    pub fn has_begun(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The rate limit of a job that has a thread of its own: the bytes read in the current period, and its start.
pub struct Pace {
    began: Instant,
    bytes: u64,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { began: monotonic_now(), bytes: 0 }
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
            let cost = Duration::from_micros(self.bytes.saturating_mul(1_000_000) / bytes_per_s().max(1));
            let owed = cost.saturating_sub(self.began.elapsed());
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
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn a_job_pauses_as_long_as_each_pass_asks_and_ends_when_one_asks_for_nothing() {
        let (began, mut pauses_s, mut ran_at_s) =
            (tokio::time::Instant::now(), [5, 2].into_iter(), Vec::new());
        repeat(async || {
            ran_at_s.push(began.elapsed().as_secs());
            pauses_s.next().map(Duration::from_secs)
        })
        .await;
        assert_eq!(ran_at_s, [0, 5, 7]);
    }

    #[test]
    fn a_job_that_owes_a_long_pause_notices_a_stop() {
        let stop = Stop::default();
        let is_wanted = || {
            let is_wanted = !stop.has_begun();
            stop.clone().begin();
            is_wanted
        };
        assert_eq!(Pace::default().spend(1 << 30, || 0, is_wanted), ControlFlow::Break(()));
    }

    #[test]
    fn a_higher_rate_ends_the_pause_that_is_under_way() {
        let rate = Cell::new(1);
        assert_eq!(
            Pace::default().spend(1 << 30, || rate.replace(u64::MAX), || true),
            ControlFlow::Continue(())
        );
    }
}
