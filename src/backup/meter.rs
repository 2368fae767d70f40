use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// The progress of a command, for its display.
#[derive(Default)]
pub struct Meter(Cell<Option<MeterReading>>);

/// The step that a command is at.
#[derive(Clone, Copy, Debug)]
pub struct MeterReading {
    /// What it does, such as `Reading items`.
    pub step: &'static str,
    pub done: u64,
    /// An estimate of all work of the step; zero if there is none.
    pub total: u64,
    began: Instant,
}

impl Meter {
    /// `None` before the first step.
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
    /// The time that the step still takes at its pace so far.
    pub fn left(&self) -> Option<Duration> {
        let left = self.total.checked_sub(self.done)? as f64 / self.done as f64;
        Duration::try_from_secs_f64(self.began.elapsed().as_secs_f64() * left).ok()
    }
}
