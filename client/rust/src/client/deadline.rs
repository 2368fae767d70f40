//! Tracks the deadline of a call.
//!
//! The deadline runs from the start of the call, through all attempts and backoffs. Time in the
//! call queue counts only from the moment when the client's calls last made progress. So a long
//! queue fails no call while the cluster is healthy, and if the cluster stops responding, all
//! queued calls fail within one deadline.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::call::Call;

/// The deadline of one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    began: Instant,
    /// When the call started. For an upload that had to wait for credentials, when it last received
    /// them.
    pub(super) ready_at: Instant,
    /// The time spent in the call queue while other calls were making progress. It does not count
    /// against the deadline.
    excused: Duration,
    allowed: Duration,
    /// The part of `allowed` that is reserved for sending an upload's body. It is not available
    /// until the upload has its credentials.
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

    /// If `call` is an upload, reserves the part of the allowed time that exceeds `base`. That time
    /// is meant for sending the body, so the upload must not spend it waiting for credentials.
    pub(super) fn reserving_for(self, call: &Call, base: Duration) -> Self {
        if !call.is_upload() {
            return self;
        }
        Self {
            reserved: self.allowed.saturating_sub(base),
            ..self
        }
    }

    /// Returns this deadline with the time reserved by [`Self::reserving_for`] made available
    /// again.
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

    /// Returns the deadline adjusted for a call that has been in the call queue since `queued_at`.
    /// The time from `queued_at` until the client's calls last made progress does not count against
    /// the deadline.
    pub(super) fn in_queue(self, queued_at: Instant, progress: &QueueProgress) -> Self {
        let excused = progress.latest().saturating_duration_since(queued_at);
        Self {
            excused: self.excused + excused,
            ..self
        }
    }
}

/// Tracks when any call of a client last made progress. Queued calls use this time to tell a busy
/// cluster from an unresponsive cluster.
#[derive(Debug)]
pub(super) struct QueueProgress(Mutex<Times>);

#[derive(Debug)]
struct Times {
    served_at: Instant,
    /// The time until which uploads are assumed to be making progress. Network buffers hide their
    /// real progress from the client.
    uploads_until: Instant,
}

impl QueueProgress {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self(Mutex::new(Times {
            served_at: now,
            uploads_until: now,
        }))
    }

    /// Records that a call has made progress, because a node has sent its response or a part of it.
    /// Callers do not record outage errors, such as a 503, or responses to probes.
    pub(super) fn record_service(&self) {
        self.times().served_at = Instant::now();
    }

    /// Records that a call which started at `began` is uploading a body that may take `time`. The
    /// client's calls count as making progress until the upload's estimated end.
    pub(super) fn record_upload(&self, began: Instant, time: Duration) {
        // Do not count from the current time. Otherwise each upload to an unresponsive cluster
        // would extend the deadline of the next upload.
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
