//! The queues of one shard, and the order in which the shard handles them.
//!
//! An actix mailbox is drained before anything else runs: a flooded shard did not see its commits for seconds, and
//! neither did the other shards of its thread. So requests wait in a bounded queue of their own. The shard handles
//! commits first, then answers of peers, then one request at a time. A mailbox that receives input puts its shard into
//! the [`RunQueue`] of its thread.
//!
//! A node has a thousand shards, so a shard's memory is mostly out of the cache by the time it runs again. All its
//! queues therefore share one lock and reuse their few slots.

use super::change_log::ChangeLogs;
use super::reply::ReplyTo;
use super::row_check::RowCheckResult;
use super::{
    BatchId, Changes, Event, ItemWrite, PollError, PollId, RegisterReply, RegisterRequest, Removal, States,
    Watched, WriteError, WritePlan,
};
use futures_util::task::AtomicWaker;
use std::collections::VecDeque;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use tokio::sync::{Notify, oneshot};
use troupe_base::clock::WallMs;
use troupe_base::ids::{NodeId, Partition, PartitionHash, SortKey};
use troupe_base::limits::SHARD_REQUESTS_MAX;
use troupe_base::request_timing::TimedWrite;
use troupe_base::wake::wake_soon;
use troupe_causality::SeenMarker;
use troupe_control::layout::Layout;
use troupe_store::Write;
use troupe_store::lane::{OnPersisted, Persisted};
use troupe_store::range::KeyRange;
use troupe_store::schedule::ScheduleKey;
use troupe_store::totals::Growth;

/// A request to a shard, with the channel for its answer if it has one.
pub(super) enum ShardRequest {
    /// Write items, all in one transaction.
    Write { writes: Arc<Vec<ItemWrite>>, plan: WritePlan, timing: Option<TimedWrite>, answer: ReplyTo },
    /// A dry run of a write.
    Check {
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
        answer: oneshot::Sender<Result<Growth, WriteError>>,
    },
    /// Merge what another replica sent, and answer once it is durable.
    Merge { states: States, answer: ReplyTo },
    /// Merge what this node has decided as a leader, and answer once a majority has it.
    Decided { states: States, layout: Layout, answer: ReplyTo },
    /// A leader's request to the register. `reply` is valid once `answer` reports success.
    Register { request: Box<RegisterRequest>, reply: oneshot::Sender<RegisterReply>, answer: ReplyTo },
    /// A merge that replaces damaged rows.
    Replace { states: States, answer: ReplyTo },
    /// Remove rows, and answer once they are gone from the disk.
    Remove { why: Removal, rows: Vec<(Partition, SortKey)>, answer: ReplyTo },
    /// Delete the values that are due at `upto` in these items, and answer once that is durable.
    Expire { upto: WallMs, rows: Vec<ScheduleKey>, answer: ReplyTo },
    /// An event about the shard's replicas. It is answered once it is handled.
    Replica(Box<(Event, oneshot::Sender<()>)>),
    /// Add a poller.
    Subscribe(Box<SubscribeRequest>),
    /// Remove a poller.
    Unsubscribe(PollId),
    /// Return the changes in a range since a marker.
    Changes(Box<ChangesRequest>),
    /// Answer once the shard's rows are verified.
    VerifyRows(oneshot::Sender<()>),
}

impl ShardRequest {
    /// Whether it relies on the stored rows, and on what the shard clock implies about rows that are absent.
    pub(super) fn relies_on_rows(&self) -> bool {
        match self {
            ShardRequest::Write { .. }
            | ShardRequest::Check { .. }
            | ShardRequest::Merge { .. }
            | ShardRequest::Decided { .. }
            | ShardRequest::Register { .. }
            | ShardRequest::Replace { .. }
            | ShardRequest::Remove { .. }
            | ShardRequest::Expire { .. }
            | ShardRequest::Changes(_)
            | ShardRequest::VerifyRows(_) => true,
            ShardRequest::Replica(_) | ShardRequest::Subscribe(_) | ShardRequest::Unsubscribe(_) => false,
        }
    }
}

/// A new poller.
pub(super) struct SubscribeRequest {
    pub(super) poll: PollId,
    pub(super) watched: Watched,
    pub(super) signal: Arc<Notify>,
    pub(super) answer: oneshot::Sender<Result<(), PollError>>,
}

/// A request for the changes in a range.
pub(super) struct ChangesRequest {
    pub(super) partition: PartitionHash,
    pub(super) range: KeyRange,
    pub(super) marker: SeenMarker,
    pub(super) answer: oneshot::Sender<Result<Changes, PollError>>,
}

/// The next thing that a shard handles.
pub(super) enum ShardInput {
    Persisted(Persisted),
    PeerAnswered(PeerAnswered),
    RowsChecked(Box<RowCheckResult>),
    Request(ShardRequest),
}

/// Another replica has stored a batch, or has failed to.
pub(super) struct PeerAnswered {
    pub(super) batch: BatchId,
    pub(super) peer: NodeId,
    pub(super) durable: bool,
}

/// An empty queue with more capacity than this is freed, so that one burst does not pin memory.
const CAPACITY_KEPT_MAX: usize = 64;

/// The queues of one shard. Any thread may send; only the shard takes.
pub(super) struct Mailbox {
    state: Mutex<QueueState>,
    run_queue: Arc<RunQueue>,
    /// The shard's position among those of its thread.
    slot: usize,
    /// Wakes senders that found the request queue full.
    has_capacity: Notify,
    /// Receives the keys of the shard's commits.
    change_logs: Arc<ChangeLogs>,
}

#[derive(Default)]
struct QueueState {
    persisted: VecDeque<Persisted>,
    answered: VecDeque<PeerAnswered>,
    requests: VecDeque<ShardRequest>,
    /// A shard has at most one row check under way.
    rows_checked: Option<Box<RowCheckResult>>,
    /// Whether the shard is in the run queue or has its turn.
    is_scheduled: bool,
    /// Whether answers of other replicas wake it.
    awaits_answers: bool,
    is_stopped: bool,
}

/// Why a request was not queued. The request is handed back.
pub(super) enum TrySendError {
    /// The queue is full.
    Full(Box<ShardRequest>),
    /// The shard has stopped.
    Stopped(Box<ShardRequest>),
}

impl TrySendError {
    /// The error for the caller, and the request.
    pub(super) fn into_parts(self) -> (WriteError, ShardRequest) {
        match self {
            TrySendError::Full(request) => (WriteError::Overloaded, *request),
            TrySendError::Stopped(request) => (WriteError::Stopping, *request),
        }
    }
}

/// The shard has stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShardStopped;

impl Mailbox {
    pub(super) fn new(run_queue: Arc<RunQueue>, slot: usize, change_logs: Arc<ChangeLogs>) -> Mailbox {
        Mailbox { state: Mutex::default(), run_queue, slot, has_capacity: Notify::new(), change_logs }
    }

    /// Queues a request, unless the queue is full.
    pub(super) fn try_send(&self, request: ShardRequest) -> Result<(), TrySendError> {
        let mut state = self.state();
        if state.is_stopped {
            return Err(TrySendError::Stopped(Box::new(request)));
        }
        if state.requests.len() >= SHARD_REQUESTS_MAX {
            return Err(TrySendError::Full(Box::new(request)));
        }
        state.requests.push_back(request);
        self.schedule(state);
        Ok(())
    }

    /// Queues a request, and waits for capacity if the queue is full.
    pub(super) async fn send(&self, mut request: ShardRequest) -> Result<(), ShardStopped> {
        loop {
            // Register before trying, so that a slot that becomes free in between is not missed.
            let mut has_capacity = pin!(self.has_capacity.notified());
            has_capacity.as_mut().enable();
            match self.try_send(request) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Stopped(_)) => return Err(ShardStopped),
                Err(TrySendError::Full(again)) => request = *again,
            }
            has_capacity.await;
        }
    }

    /// Queues the answer of another replica.
    pub(super) fn answered(&self, answered: PeerAnswered) {
        let mut state = self.state();
        if !state.is_stopped {
            state.answered.push_back(answered);
            if state.awaits_answers {
                self.schedule(state);
            }
        }
    }

    /// Queues the result of the shard's row check.
    pub(super) fn rows_checked(&self, result: RowCheckResult) {
        let mut state = self.state();
        if !state.is_stopped {
            state.rows_checked = Some(Box::new(result));
            self.schedule(state);
        }
    }

    /// The number of queued requests.
    pub(super) fn requests(&self) -> usize {
        self.state().requests.len()
    }

    /// The next input: commits first, then answers of peers, then requests if `takes_requests`. If there is none, the
    /// shard's turn is over, and the next input schedules another.
    ///
    /// An answer does so only if `awaits_answers`. Otherwise the shard finds it when it next runs: the last replica
    /// mostly answers long after the client was answered.
    pub(super) fn take(&self, takes_requests: bool, awaits_answers: bool) -> Option<ShardInput> {
        let mut state = self.state();
        if let Some(persisted) = pop(&mut state.persisted) {
            return Some(ShardInput::Persisted(persisted));
        }
        if let Some(answered) = pop(&mut state.answered) {
            return Some(ShardInput::PeerAnswered(answered));
        }
        if let Some(result) = state.rows_checked.take() {
            return Some(ShardInput::RowsChecked(result));
        }
        let was_full = state.requests.len() >= SHARD_REQUESTS_MAX;
        if takes_requests && let Some(request) = pop(&mut state.requests) {
            drop(state);
            if was_full {
                self.has_capacity.notify_waiters();
            }
            return Some(ShardInput::Request(request));
        }
        state.is_scheduled = false;
        state.awaits_answers = awaits_answers;
        None
    }

    /// Called when the shard stops. Drops everything that is queued, and accepts nothing more.
    pub(super) fn stop(&self) {
        let left =
            std::mem::replace(&mut *self.state(), QueueState { is_stopped: true, ..QueueState::default() });
        self.has_capacity.notify_waiters();
        drop(left);
    }

    fn schedule(&self, mut state: MutexGuard<'_, QueueState>) {
        let was_scheduled = std::mem::replace(&mut state.is_scheduled, true);
        drop(state);
        if !was_scheduled {
            self.run_queue.push(self.slot);
        }
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OnPersisted for Mailbox {
    fn committed(&self, writes: &[Write]) {
        self.change_logs.record(writes);
    }

    fn persisted(&self, persisted: Persisted) {
        let mut state = self.state();
        if !state.is_stopped {
            state.persisted.push_back(persisted);
            self.schedule(state);
        }
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("requests", &self.requests()).finish_non_exhaustive()
    }
}

/// The shards of one thread that have input, in the order in which they received it.
#[derive(Default)]
pub(super) struct RunQueue {
    /// Positions among the thread's shards. Each is here at most once.
    ready: Mutex<Vec<usize>>,
    worker: Arc<AtomicWaker>,
}

impl RunQueue {
    /// Queues a shard that was idle, or whose turn ended before its input did.
    pub(super) fn push(&self, slot: usize) {
        self.ready().push(slot);
        wake_soon(&self.worker);
    }

    /// Takes all queued shards. `task` is woken for the next one.
    pub(super) fn take(&self, task: &Waker) -> Vec<usize> {
        self.worker.register(task);
        std::mem::take(&mut self.ready())
    }

    fn ready(&self) -> MutexGuard<'_, Vec<usize>> {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pop<T>(queue: &mut VecDeque<T>) -> Option<T> {
    let first = queue.pop_front();
    if queue.is_empty() && queue.capacity() > CAPACITY_KEPT_MAX {
        *queue = VecDeque::new();
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn mailbox() -> Mailbox {
        Mailbox::new(Arc::default(), 7, Arc::default())
    }

    fn answer(batch: u64) -> PeerAnswered {
        PeerAnswered { batch: BatchId(batch), peer: NodeId([1; 32]), durable: true }
    }

    fn request(number: u64) -> ShardRequest {
        ShardRequest::Unsubscribe(PollId(number))
    }

    #[test]
    fn answers_come_before_requests_and_wake_the_shard_only_if_they_are_awaited() {
        let mailbox = mailbox();
        let scheduled = || mailbox.run_queue.take(Waker::noop());
        assert!(mailbox.take(true, false).is_none());
        mailbox.answered(answer(1));
        assert_eq!(scheduled(), [0; 0]);
        assert!(mailbox.try_send(request(1)).is_ok() && mailbox.try_send(request(2)).is_ok());
        assert_eq!(scheduled(), [7], "only once until it takes again");
        assert!(matches!(mailbox.take(true, false), Some(ShardInput::PeerAnswered(_))));
        assert!(mailbox.take(false, true).is_none(), "it takes no requests now");
        mailbox.answered(answer(2));
        assert_eq!(scheduled(), [7]);
        assert!(matches!(mailbox.take(true, false), Some(ShardInput::PeerAnswered(_))));
        assert!(matches!(
            mailbox.take(true, false),
            Some(ShardInput::Request(ShardRequest::Unsubscribe(PollId(1))))
        ));
    }

    #[test]
    fn a_request_waits_for_capacity_and_fails_when_the_shard_stops() {
        let mailbox = mailbox();
        (0..SHARD_REQUESTS_MAX as u64).for_each(|number| assert!(mailbox.try_send(request(number)).is_ok()));
        assert!(matches!(mailbox.try_send(request(0)), Err(TrySendError::Full(_))));
        let (mut first, mut second) =
            (Box::pin(mailbox.send(request(1))), Box::pin(mailbox.send(request(2))));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        assert!(mailbox.take(true, false).is_some());
        assert!(matches!(first.as_mut().now_or_never(), Some(Ok(()))), "a slot is free");
        assert!(second.as_mut().now_or_never().is_none());
        mailbox.stop();
        assert!(matches!(second.as_mut().now_or_never(), Some(Err(ShardStopped))));
        assert!(matches!(mailbox.try_send(request(0)), Err(TrySendError::Stopped(_))));
        assert!(mailbox.take(true, false).is_none(), "queued requests are dropped");
    }
}
