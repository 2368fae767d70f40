//! The writers' handle of a lane: its address and its capacity in bytes.

use super::{Batch, BatchId, Completion, Fence, Owner, PersistAll, PersistError};
use crate::Write;
use actix::Recipient;
use actix::prelude::SendError;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use troupe_base::clock::monotonic_now;
use troupe_base::limits::{LANE_BATCHES_MAX, LANE_BYTES_MAX};
use troupe_base::request_context::TimedWrite;

/// The handle that writers send batches through. Cheap to clone.
#[derive(Clone)]
pub struct LaneHandle {
    lane: Recipient<PersistAll>,
    capacity: Arc<Semaphore>,
    openings: Arc<AtomicU64>,
    wait: Arc<LaneWait>,
}

/// Since when a lane has had work and has answered nothing. It is read without a lock, so a hung disk delays no reader.
#[derive(Debug)]
struct LaneWait {
    origin: Instant,
    /// Milliseconds after `origin`, plus one. 0 while nothing waits.
    since_ms: AtomicU64,
    ended: Notify,
}

impl LaneWait {
    fn now_ms(&self) -> u64 {
        u64::try_from(monotonic_now().saturating_duration_since(self.origin).as_millis() + 1)
            .unwrap_or(u64::MAX)
    }

    fn begin(&self) {
        if self.since_ms.load(Ordering::Relaxed) == 0 {
            self.since_ms.store(self.now_ms(), Ordering::Relaxed);
        }
    }
}

/// Lane capacity for one batch, held from before the batch is built until its writer receives the outcome. Dropping it
/// frees the capacity.
#[derive(Debug)]
pub struct LanePermit {
    _bytes: OwnedSemaphorePermit,
    followed: Option<TimedWrite>,
    wait: Arc<LaneWait>,
}

impl LanePermit {
    /// Attaches the timing record of the write in the batch.
    #[must_use]
    pub fn for_write(self, followed: Option<TimedWrite>) -> LanePermit {
        LanePermit { followed, ..self }
    }

    /// Notes that the lane begins to commit the batch.
    pub(super) fn commit_begins(&self) {
        self.wait.begin();
    }

    /// Notes that the lane has answered the batch.
    pub(super) fn answered(&self) {
        if self.wait.since_ms.swap(0, Ordering::Relaxed) != 0 {
            self.wait.ended.notify_waiters();
        }
    }

    /// Notes when the batch's transaction began and ended.
    pub(super) fn committed(&self, began: Instant, ended: Instant) {
        if let Some(followed) = &self.followed {
            followed.committed(began, ended);
        }
    }
}

/// The minimum share of [`LANE_BYTES_MAX`] for a batch. It guarantees a mailbox slot for every permit.
const BATCH_BYTES_MIN: usize = LANE_BYTES_MAX / LANE_BATCHES_MAX;

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes.clamp(BATCH_BYTES_MIN, LANE_BYTES_MAX)).unwrap_or(u32::MAX)
}

impl LaneHandle {
    /// The one handle of a lane, to be cloned for each of its writers.
    pub fn new(lane: Recipient<PersistAll>) -> LaneHandle {
        LaneHandle {
            lane,
            capacity: Arc::new(Semaphore::new(LANE_BYTES_MAX)),
            openings: Arc::new(AtomicU64::new(0)),
            wait: Arc::new(LaneWait {
                origin: monotonic_now(),
                since_ms: AtomicU64::new(0),
                ended: Notify::new(),
            }),
        }
    }

    /// A fence above all earlier ones, for a new owner.
    pub fn fresh_fence(&self) -> Fence {
        Fence::first(self.openings.fetch_add(1, Ordering::Relaxed))
    }

    /// Reserves capacity for a batch of `bytes` ([`Write::bytes`]); `None` if the lane is full. A batch
    /// larger than [`LANE_BYTES_MAX`] is admitted when the lane is empty.
    pub fn reserve(&self, bytes: usize) -> Option<LanePermit> {
        let permit = Arc::clone(&self.capacity).try_acquire_many_owned(permits(bytes)).ok()?;
        Some(LanePermit { _bytes: permit, followed: None, wait: Arc::clone(&self.wait) })
    }

    /// Waits for capacity for a batch of `bytes`. Waiters are served in order.
    ///
    /// # Errors
    /// [`PersistError::Stopping`].
    pub async fn reserve_next(&self, bytes: usize) -> Result<LanePermit, PersistError> {
        let permit = Arc::clone(&self.capacity).acquire_many_owned(permits(bytes)).await;
        let permit = permit.map_err(|_| PersistError::Stopping)?;
        Ok(LanePermit { _bytes: permit, followed: None, wait: Arc::clone(&self.wait) })
    }

    /// Bytes of reserved capacity.
    pub fn waiting_bytes(&self) -> usize {
        LANE_BYTES_MAX - self.capacity.available_permits()
    }

    /// How long the lane has had work without answering any of it.
    pub fn unanswered_for(&self) -> Duration {
        match self.wait.since_ms.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since_ms => Duration::from_millis(self.wait.now_ms().saturating_sub(since_ms)),
        }
    }

    /// Waits for the lane's next answer, if [`LaneHandle::unanswered_for`] has reached `late`.
    pub async fn wait_if_late(&self, late: Duration) {
        let ended = self.wait.ended.notified();
        if self.unanswered_for() >= late {
            ended.await;
        }
    }

    /// Stores one batch that depends on no other. It waits for capacity, where a client's write would be refused.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn store(&self, owner: Owner, writes: Vec<Write>) -> Result<(), PersistError> {
        let permit = self.reserve_next(writes.iter().map(Write::bytes).sum()).await?;
        let (done, mut answered) = mpsc::unbounded_channel();
        let completion = Completion { batch: BatchId(0), permit, done: Arc::new(done) };
        self.send_all(vec![Batch::new(owner, self.fresh_fence(), writes, completion)]);
        answered.recv().await.map_or(Err(PersistError::Stopping), |persisted| persisted.outcome)
    }

    /// Sends batches of several writers, each writer's in order. If the lane has stopped, each batch is answered with
    /// [`PersistError::Stopping`].
    pub fn send_all(&self, batches: Vec<Batch>) {
        self.wait.begin();
        if let Err(SendError::Full(batches) | SendError::Closed(batches)) =
            self.lane.try_send(PersistAll(batches))
        {
            batches.0.into_iter().for_each(|batch| batch.payload.send(Err(PersistError::Stopping)));
        }
    }
}
