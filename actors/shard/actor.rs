//! The shell of a shard, which turns messages into events and carries out effects, and the worker that gives the shards
//! of one thread their turns.
//!
//! A shard is an actor: it has a mailbox, handles one message at a time, and shares no state. But it has no task of its
//! own. One actix actor for each thread runs the shards that have input, and then sends what they all produced. A task
//! for each shard would cost a wake-up for each message.

use super::batch_sender::BatchSender;
use super::in_flight::free_if_empty;
use super::lookup::BatchLookup;
use super::mailbox::{
    ChangesRequest, Mailbox, PeerAnswered, RunQueue, ShardInput, ShardRequest, SubscribeRequest,
};
use super::published::Publisher;
use super::reply::ReplyTo;
use super::row_check::{RowCheckResult, RowChecker};
use super::{
    BatchId, Effect, Event, Fence, PollId, ReadRow, Receipt, RequestId, ShardCore, Staged, WriteError,
};
use actix::prelude::*;
use futures_util::stream::poll_fn;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use troupe_base::clock::{WallMs, wall_now};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{PEER_TICK_MS, SHARD_YIELD_BYTES, SHARD_YIELD_MESSAGES};
use troupe_base::request_timing::TimedWrite;
use troupe_store::lane::{Batch, Completion, LaneHandle, LanePermit, Owner, PersistError, Persisted};
use troupe_store::schedule::{ScheduleKey, still_scheduled};
use troupe_store::{Snapshot, Store, Write};

/// Runs the shards of one thread.
pub(super) struct ShardWorker {
    /// By the slots of their mailboxes.
    shards: Vec<ShardActor>,
    run_queue: Arc<RunQueue>,
    sender: Rc<BatchSender>,
    /// The shards that wait for an [`Event::Tick`] and have no timer yet.
    await_timer: Vec<usize>,
}

/// The slots of the shards that have input.
struct ReadyShards(Vec<usize>);

impl ShardWorker {
    pub(super) fn new(
        shards: Vec<ShardActor>,
        run_queue: Arc<RunQueue>,
        sender: Rc<BatchSender>,
    ) -> ShardWorker {
        ShardWorker { shards, run_queue, sender, await_timer: Vec::new() }
    }

    /// Shards that ask for a tick at about the same time share a timer. So a tick may come a little late, never early.
    fn schedule_tick(&mut self, slot: usize, ctx: &mut Context<Self>) {
        if !std::mem::take(&mut self.shards[slot].wants_tick) {
            return;
        }
        if self.await_timer.is_empty() {
            ctx.run_later(Duration::from_millis(PEER_TICK_MS / 10), |worker, ctx| {
                let slots = std::mem::take(&mut worker.await_timer);
                ctx.run_later(Duration::from_millis(PEER_TICK_MS), |worker, ctx| worker.tick(slots, ctx));
            });
        }
        self.await_timer.push(slot);
    }

    fn tick(&mut self, slots: Vec<usize>, ctx: &mut Context<Self>) {
        for slot in slots {
            self.shards[slot].step(Event::Tick);
            self.schedule_tick(slot, ctx);
        }
        self.sender.flush();
    }
}

impl Actor for ShardWorker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let (run_queue, mut has_run) = (Arc::clone(&self.run_queue), false);
        ctx.add_stream(poll_fn(move |task| {
            // Timers and other tasks of the thread run between two rounds. The queue wakes the task for the next one.
            let ready = if has_run { Vec::new() } else { run_queue.take(task.waker()) };
            has_run = !ready.is_empty();
            if has_run { Poll::Ready(Some(ReadyShards(ready))) } else { Poll::Pending }
        }));
    }
}

impl StreamHandler<ReadyShards> for ShardWorker {
    fn handle(&mut self, ReadyShards(slots): ReadyShards, ctx: &mut Context<Self>) {
        for slot in slots {
            if self.shards[slot].take_turn() == TurnEnd::Yielded {
                self.run_queue.push(slot);
            }
            self.schedule_tick(slot, ctx);
        }
        self.sender.flush();
    }
}

/// Why a shard's turn ended.
#[derive(PartialEq, Eq)]
enum TurnEnd {
    /// It has no more input.
    Idle,
    /// It has used up its share, and needs another turn.
    Yielded,
}

/// The actor of one shard.
pub(super) struct ShardActor {
    shard: ShardIndex,
    core: ShardCore,
    services: ShardServices,
    sender: Rc<BatchSender>,
    mailbox: Arc<Mailbox>,
    /// The request that waits for the row check. No other is taken meanwhile.
    paused: Option<Box<ShardRequest>>,
    /// Bytes of the new states that this turn has produced.
    turn_bytes: usize,
    publisher: Publisher,
    requests: BTreeMap<RequestId, PendingReply>,
    next_request: RequestId,
    polls: BTreeMap<PollId, Arc<Notify>>,
    /// Lane capacity for the next batch. It is reserved before the batch takes effect, so that the lane never turns one
    /// away.
    permit: Option<LanePermit>,
    /// Whether to ask the worker for a tick once the turn is over.
    wants_tick: bool,
}

/// A request that waits for [`Effect::Answer`].
struct PendingReply {
    answer: ReplyTo,
    timing: Option<TimedWrite>,
    /// What the caller receives on success.
    receipts: Vec<Receipt>,
}

/// What the shards of one lane share.
#[derive(Clone)]
pub(super) struct ShardServices {
    pub(super) store: Arc<dyn Store>,
    /// The lane that commits to `store`.
    pub(super) lane: LaneHandle,
    /// The number of pollers on this node.
    pub(super) poller_gauge: Arc<AtomicUsize>,
    pub(super) row_checker: Arc<RowChecker>,
}

impl ShardActor {
    pub(super) fn new(
        shard: ShardIndex,
        core: ShardCore,
        services: ShardServices,
        sender: Rc<BatchSender>,
        publisher: Publisher,
        mailbox: Arc<Mailbox>,
    ) -> ShardActor {
        ShardActor {
            shard,
            core,
            services,
            sender,
            mailbox,
            paused: None,
            turn_bytes: 0,
            publisher,
            requests: BTreeMap::new(),
            next_request: RequestId(0),
            polls: BTreeMap::new(),
            permit: None,
            wants_tick: false,
        }
    }

    /// Handles a bounded number of messages and bytes, so that a flooded shard does not starve the others.
    fn take_turn(&mut self) -> TurnEnd {
        self.turn_bytes = 0;
        for _ in 0..SHARD_YIELD_MESSAGES {
            let Some(input) = self.mailbox.take(self.paused.is_none(), self.core.awaits_answers()) else {
                return TurnEnd::Idle;
            };
            self.handle(input);
            if self.turn_bytes >= SHARD_YIELD_BYTES {
                break;
            }
        }
        TurnEnd::Yielded
    }

    fn handle(&mut self, input: ShardInput) {
        match input {
            ShardInput::Persisted(Persisted { batch, outcome, permit }) => {
                self.persisted(batch, outcome);
                drop(permit);
            }
            ShardInput::PeerAnswered(PeerAnswered { batch, peer, durable }) => {
                self.step(Event::PeerAnswered { batch, peer, durable });
            }
            ShardInput::RowsChecked(result) => self.rows_checked(*result),
            ShardInput::Request(request)
                if request.relies_on_rows() && self.services.row_checker.is_due(self.shard) =>
            {
                self.verify_rows_first(request);
            }
            ShardInput::Request(request) => self.handle_request(request),
        }
    }

    fn handle_request(&mut self, request: ShardRequest) {
        match request {
            ShardRequest::Write { writes, plan, timing, answer } => {
                let staged = self.with_rows(writes.len(), |core, read| {
                    core.stage(wall_now(), &writes, plan, &mut |key| Ok(read(key)?.map(|row| row.item)))
                });
                self.submit(staged, answer, timing);
            }
            ShardRequest::Check { writes, plan, answer } => {
                let growth = self.with_rows(writes.len(), |core, read| {
                    core.check(wall_now(), &writes, &plan, &mut |key| Ok(read(key)?.map(|row| row.item)))
                });
                send(answer, growth);
            }
            ShardRequest::Merge { states, answer } => {
                let items = states.items.len();
                let staged = self.with_rows(items, |core, read| core.stage_merge(wall_now(), &states, read));
                self.submit(staged, answer, None);
            }
            ShardRequest::Decided { states, layout, answer } => {
                let staged =
                    self.with_rows(0, |core, read| core.stage_decided(wall_now(), &states, layout, read));
                self.submit(staged, answer, None);
            }
            ShardRequest::Register { request, reply, answer } => {
                let staged = self.with_rows(0, |core, read| {
                    core.stage_register(&request, &mut |key| Ok(read(key)?.map(|row| row.item)))
                });
                let staged = staged.map(|(staged, replied)| {
                    send(reply, replied);
                    staged
                });
                self.submit(staged, answer, None);
            }
            ShardRequest::Replace { states, answer } => {
                let staged =
                    self.with_rows(0, |core, read| core.stage_replacement(wall_now(), &states, read));
                self.submit(staged, answer, None);
            }
            ShardRequest::Remove { why, rows, answer } => {
                let staged = self.with_rows(0, |core, read| core.stage_removal(wall_now(), why, &rows, read));
                self.submit(staged, answer, None);
            }
            ShardRequest::Expire { upto, rows, answer } => {
                let staged = self.stage_expiry(upto, rows);
                self.submit(staged, answer, None);
            }
            ShardRequest::Replica(event) => {
                let (event, answer) = *event;
                self.step(event);
                self.store_row();
                send(answer, ());
            }
            ShardRequest::Subscribe(subscribe) => self.subscribe(*subscribe),
            ShardRequest::Unsubscribe(poll) => self.unsubscribe(poll),
            ShardRequest::Changes(request) => {
                let ChangesRequest { partition, range, marker, answer } = *request;
                send(answer, self.core.changes(wall_now(), partition, &range, &marker));
            }
            ShardRequest::VerifyRows(answer) => send(answer, ()),
        }
    }

    /// Runs `stage` on a snapshot that is taken now, after every earlier event. Up to `new_items` of the rows that it
    /// reads may not exist yet.
    fn with_rows<T>(
        &mut self,
        new_items: usize,
        stage: impl FnOnce(&mut ShardCore, ReadRow<'_, '_>) -> Result<T, WriteError>,
    ) -> Result<T, WriteError> {
        let snapshot = self.services.store.snapshot()?;
        let mut lookup = BatchLookup::new(&snapshot, new_items);
        stage(&mut self.core, &mut |key| lookup.row(key))
    }

    fn stage_expiry(&mut self, upto: WallMs, rows: Vec<ScheduleKey>) -> Result<Staged, WriteError> {
        let snapshot = self.services.store.snapshot()?;
        let due = still_scheduled(&snapshot, rows)?;
        self.core.stage_expiry(wall_now(), upto, &due, &mut |key| snapshot.stored_item(key))
    }

    /// Reserves lane capacity for what was staged and submits it, or answers with the refusal.
    fn submit(&mut self, staged: Result<Staged, WriteError>, answer: ReplyTo, timing: Option<TimedWrite>) {
        let mut staged = match staged {
            Ok(staged) => staged,
            Err(error) => return answer.send(Err(error)),
        };
        self.turn_bytes = self.turn_bytes.saturating_add(staged.bytes());
        if staged.needs_lane() {
            let Some(permit) = self.services.lane.reserve(staged.bytes()) else {
                return answer.send(Err(WriteError::Overloaded));
            };
            self.permit = Some(permit.for_write(timing.clone()));
        }
        let request = self.register(PendingReply { answer, timing, receipts: staged.take_receipts() });
        self.step(Event::Submit { request, staged });
    }

    fn register(&mut self, reply: PendingReply) -> RequestId {
        let request = self.next_request;
        self.next_request = RequestId(request.0 + 1);
        self.requests.insert(request, reply);
        request
    }

    fn step(&mut self, event: Event) {
        let answered_by = if let Event::PeerAnswered { peer, .. } = event { Some(peer) } else { None };
        let effects = self.core.step(event);
        self.publisher.publish(&self.core);
        for effect in effects {
            self.run(effect, answered_by);
        }
    }

    /// `answered_by` is the replica whose answer caused the effect.
    fn run(&mut self, effect: Effect, answered_by: Option<NodeId>) {
        match effect {
            Effect::Persist { batch, fence, writes } => self.persist(batch, fence, writes),
            Effect::SendMerge { batch, peers, states } => {
                self.sender.send(self.shard, states, batch, peers, &self.mailbox);
            }
            Effect::Answer { request, outcome } => {
                if let Some(PendingReply { answer, timing, receipts }) = self.requests.remove(&request) {
                    free_if_empty(&mut self.requests);
                    if let Some((timing, peer)) = timing.zip(answered_by) {
                        timing.decided_by(peer);
                    }
                    self.sender.answer(answer, outcome.map(|()| receipts));
                }
            }
            Effect::ScheduleTick => self.wants_tick = true,
            Effect::Wake { poll } => {
                if let Some(signal) = self.polls.get(&poll) {
                    signal.notify_one();
                }
            }
        }
    }

    fn persist(&mut self, batch: BatchId, fence: Fence, writes: Vec<Write>) {
        // A permit is missing only if the lane has stopped.
        let Some(permit) = self.permit.take() else {
            return self.persisted(batch, Err(PersistError::Stopping));
        };
        let completion = Completion { batch, permit, done: Arc::<Mailbox>::clone(&self.mailbox) };
        let batch = Batch::new(Owner::Shard(self.shard), fence, writes, completion);
        self.sender.persist(&self.services.lane, batch);
    }

    fn persisted(&mut self, batch: BatchId, outcome: Result<(), PersistError>) {
        if outcome == Err(PersistError::Stopping) {
            // The disk will not remember the dots of this batch, so the actor ids of this epoch must not be resumed.
            self.services.store.end_epoch();
        }
        self.step(Event::Persisted { batch, outcome });
    }

    /// Stores the shard's row now if the lane has capacity. Otherwise the next batch carries it.
    fn store_row(&mut self) {
        if self.core.has_row_to_store() {
            self.permit = self.services.lane.reserve(0);
            if self.permit.is_some() {
                self.step(Event::StoreRow);
            }
        }
    }

    /// Runs the row check before `request` relies on absent rows. Later requests wait as well.
    fn verify_rows_first(&mut self, request: ShardRequest) {
        self.paused = Some(Box::new(request));
        let (services, shard, mailbox) = (self.services.clone(), self.shard, Arc::clone(&self.mailbox));
        actix::spawn(async move {
            let Some(recounts) = services.row_checker.check(services.store, shard).await else {
                return mailbox.rows_checked(RowCheckResult::Verified);
            };
            let permit = services.lane.reserve_next(recounts.iter().map(Write::bytes).sum()).await.ok();
            mailbox.rows_checked(RowCheckResult::RowsMissing { recounts, permit });
        });
    }

    fn rows_checked(&mut self, result: RowCheckResult) {
        match result {
            RowCheckResult::Verified => {
                self.services.row_checker.set_verified(self.shard);
                if let Some(request) = self.paused.take() {
                    self.handle_request(*request);
                }
            }
            RowCheckResult::RowsMissing { recounts, permit } => {
                self.permit = permit;
                self.record_missing_rows(recounts);
            }
            // Dropping the paused request fails it. The next request starts a new check.
            RowCheckResult::Failed => self.paused = None,
        }
    }

    /// The shard may be used again once the loss is recorded on disk.
    fn record_missing_rows(&mut self, recounts: Vec<Write>) {
        let partitions = recounts.len();
        log::error!(
            "shard {} lacks rows of {partitions} partitions: it is compared with its other replicas",
            self.shard
        );
        let (answer, stored) = oneshot::channel();
        let request =
            self.register(PendingReply { answer: answer.into(), timing: None, receipts: Vec::new() });
        self.step(Event::RowsMissing { request, recounts });
        let mailbox = Arc::clone(&self.mailbox);
        actix::spawn(async move {
            let is_stored = matches!(stored.await, Ok(Ok(_)));
            mailbox.rows_checked(if is_stored { RowCheckResult::Verified } else { RowCheckResult::Failed });
        });
    }

    fn subscribe(&mut self, subscribe: SubscribeRequest) {
        let SubscribeRequest { poll, watched, signal, answer } = subscribe;
        let admitted = self.core.admit_poller();
        if admitted.is_ok() {
            self.polls.insert(poll, signal);
            self.services.poller_gauge.fetch_add(1, Ordering::Relaxed);
            self.step(Event::Subscribe { poll, watched });
        }
        send(answer, admitted);
    }

    fn unsubscribe(&mut self, poll: PollId) {
        if self.polls.remove(&poll).is_some() {
            self.services.poller_gauge.fetch_sub(1, Ordering::Relaxed);
            self.step(Event::Unsubscribe { poll });
        }
    }
}

/// The caller may have hung up, which changes nothing for the shard.
fn send<T>(answer: oneshot::Sender<T>, outcome: T) {
    let _ = answer.send(outcome);
}

impl Drop for ShardActor {
    fn drop(&mut self) {
        self.mailbox.stop();
    }
}
