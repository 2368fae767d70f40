use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// Tracks the progress of a backup command, so that the command can display it.
#[derive(Default)]
pub struct Meter(Cell<Option<MeterReading>>);

/// The progress of the step that a backup command is currently executing.
#[derive(Clone, Copy, Debug)]
pub struct MeterReading {
    /// The label of the step, such as `Reading items`.
    pub step: &'static str,
    pub done: u64,
    /// The estimated total work of the step, in the same unit as `done`. Zero if unknown.
    pub total: u64,
    began: Instant,
}

impl Meter {
    /// Returns the progress of the current step, or `None` before the first step has begun.
    pub fn read(&self) -> Option<MeterReading> {
        self.0.get()
    }

    pub(crate) fn begin(&self, step: &'static str, total: u64) {
        self.0.set(Some(MeterReading {
            step,
            done: 0,
            total,
            began: Instant::now(),
        }));
    }

    pub(crate) fn advance(&self, done: u64) {
        self.0.set(self.read().map(|reading| MeterReading {
            done: reading.done + done,
            ..reading
        }));
    }
}

impl MeterReading {
    /// Estimates the remaining time of the step from its average rate so far. Returns `None` if
    /// nothing is done yet, or if `done` exceeds the estimated total.
    pub fn left(&self) -> Option<Duration> {
        let left = self.total.checked_sub(self.done)? as f64 / self.done as f64;
        Duration::try_from_secs_f64(self.began.elapsed().as_secs_f64() * left).ok()
    }
}
