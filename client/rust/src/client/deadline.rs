//! The time that a call may take.
//!
//! It counts from the start of the call, through all attempts and pauses. The wait in line counts
//! only since the calls ahead last made progress. So a long line to a healthy store fails no call,
//! and a line to a silent store is empty after one deadline.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::call::Call;

/// The deadline of one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    began: Instant,
    /// When the call began, or when it last received credentials that it had waited for as an upload.
    pub(super) ready_at: Instant,
    /// The time in line that does not count.
    excused: Duration,
    allowed: Duration,
    /// The part of `allowed` that is set aside for sending the body, until the upload starts.
    reserved: Duration,
}

impl Deadline {
    pub(super) fn after(allowed: Duration) -> Self {
        Self {
            began: Instant::now(),
            ready_at: Instant::now(),
            excused: Duration::ZERO,
            allowed,
            reserved: Duration::ZERO,
        }
    }

    /// Sets aside the time beyond `base` if `call` is an upload. That time is meant for sending the
    /// body, so the upload must not spend it waiting for credentials.
    pub(super) fn reserving_for(self, call: &Call, base: Duration) -> Self {
        if !call.is_upload() {
            return self;
        }
        Self {
            reserved: self.allowed.saturating_sub(base),
            ..self
        }
    }

    /// Returns this deadline with the time that [`Self::reserving_for`] has set aside.
    pub(super) fn without_reserve(self) -> Self {
        Self {
            reserved: Duration::ZERO,
            ..self
        }
    }

    pub(super) fn elapsed(self) -> Duration {
        self.began.elapsed().saturating_sub(self.excused)
    }

    pub(super) fn time_left(self) -> Duration {
        self.allowed.saturating_sub(self.elapsed() + self.reserved)
    }

    /// The deadline of a call that has stood in line since `queued_at`.
    pub(super) fn in_queue(self, queued_at: Instant, progress: &LineProgress) -> Self {
        let excused = progress.latest().saturating_duration_since(queued_at);
        Self {
            excused: self.excused + excused,
            ..self
        }
    }
}

/// When the calls of a client last made progress.
#[derive(Debug)]
pub(super) struct LineProgress(Mutex<Times>);

#[derive(Debug)]
struct Times {
    served_at: Instant,
    /// Buffers on the way hide the progress of an upload, so it is assumed until this time.
    uploads_until: Instant,
}

impl LineProgress {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self(Mutex::new(Times {
            served_at: now,
            uploads_until: now,
        }))
    }

    /// A node has sent the outcome of a call, or a part of it. A 5xx or a probe's answer is none.
    pub(super) fn record_service(&self) {
        self.times().served_at = Instant::now();
    }

    /// A call that began at `began` sends a body that may take `time`.
    pub(super) fn record_upload(&self, began: Instant, time: Duration) {
        // Not from now, or else each upload to a silent store would excuse the next one.
        let mut times = self.times();
        let end = began.max(times.served_at) + time;
        times.uploads_until = times.uploads_until.max(end);
    }

    fn latest(&self) -> Instant {
        let times = self.times();
        times.served_at.max(times.uploads_until.min(Instant::now()))
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
