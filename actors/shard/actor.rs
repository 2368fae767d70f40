//! The I/O shell of a shard: an actix actor that turns messages into events for the core, and
//! executes the core's effects.
//!
//! actix drains an actor's mailbox before it runs anything else on the thread, and each clone of an
//! address may exceed the mailbox's capacity. The mailbox therefore receives only the results of
//! work that the shard has started, whose number is bounded by that work. Requests wait in a
//! separate bounded channel, and the actor processes them for one time slice whenever its mailbox
//! is empty. As a result, an overloaded shard handles its commits first, and yields to the other
//! shards on its thread.

use super::batch_lookup::BatchLookup;
use super::batch_sender::{BatchSender, OutgoingMerge, PeerAnswered};
use super::change_log::ChangeLogs;
use super::in_flight::free_if_empty;
use super::inbox::Inbox;
use super::published::Publisher;
use super::request::{ReplyTo, ShardRequest};
use super::{
    Acceptors, BatchId, Effect, Event, Fence, HeadScan, ItemWrite, PollError, PollId, ProposalId,
    ReadRow, RegisterReply, RegisterRequest, RequestId, ShardCore, Staged, States, Watched,
    WriteError, WritePlan, WrittenVersion,
};
use actix::dev::channel::channel;
use actix::prelude::*;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, ready};
use std::{fmt, task};
use tokio::sync::{Notify, mpsc, oneshot};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{ItemKey, NodeId, ShardIndex};
use troupe_base::knob::Knob;
use troupe_base::limits::{
    COMMITTER_BYTES_MAX, SHARD_BYTES_IN_FLIGHT_MAX, SHARD_REQUESTS_MAX, SHARD_YIELD_BYTES,
    SHARD_YIELD_MESSAGES, SMALL_WRITE_COST_MAX,
};
use troupe_base::request_context::TimedWrite;
use troupe_base::tenant::Tenant;
use troupe_store::committer::{
    Batch, CommitterHandle, CommitterPermit, Completion, OnPersisted, Owner, PersistError,
    Persisted,
};
use troupe_store::schedule::{ScheduleKey, still_scheduled};
use troupe_store::totals::Growth;
use troupe_store::{Snapshot, Store, Write, idempotency};

pub(super) struct ShardActor {
    shard: ShardIndex,
    core: ShardCore,
    services: ShardServices,
    sender: Rc<BatchSender>,
    address: Arc<ShardAddress>,
    /// The address of this actor's own mailbox, to which the responses of other replicas are
    /// delivered.
    peer_answers: Arc<Recipient<PeerAnswered>>,
    /// The size in bytes of the new item states produced in the current time slice.
    time_slice_bytes: usize,
    publisher: Publisher,
    requests: BTreeMap<RequestId, PendingReply>,
    next_request: RequestId,
    polls: BTreeMap<PollId, Arc<Notify>>,
    /// The committer capacity reserved for the next batch. It is reserved before the batch is
    /// submitted to the core, so that the committer never has to reject a batch for lack of
    /// capacity.
    permit: Option<CommitterPermit>,
    /// The replicas that already have the chosen proposal, and the proposal's item states. Set only
    /// while that proposal is being submitted to the core.
    chosen: Option<(Acceptors, Arc<States>)>,
    /// The uncommitted batch that stores a proposal chosen by this node as the leader, and the id
    /// of that proposal.
    storing: Option<(BatchId, ProposalId)>,
}

/// The sending end of a shard's request queue. Requests are boxed to save memory, because a channel
/// allocates 32 slots at a time and a node has a thousand shards.
pub(super) type RequestSender = mpsc::Sender<Box<ShardRequest>>;

/// The address to which the results of a shard's asynchronous work, such as commits and timers, are
/// delivered.
struct ShardAddress {
    actor: Addr<ShardActor>,
    /// The node's change logs, which record the keys of the items that the shard commits.
    change_logs: Arc<ChangeLogs>,
}

/// The message that the actor receives when the timer of [`Effect::ScheduleTick`] fires.
#[derive(Message)]
#[rtype(result = "()")]
struct Tick;

/// The future that feeds queued requests to the shard actor. actix polls it after it has drained
/// the mailbox.
struct InboxTask(Inbox);

/// A submitted request whose caller is waiting for the core to emit [`Effect::Answer`].
struct PendingReply {
    answer: ReplyTo,
    timing: Option<TimedWrite>,
    /// The versions of the written items, which the caller receives if the request succeeds.
    item_versions: Vec<WrittenVersion>,
}

/// The services that all shard actors of a node share.
#[derive(Clone)]
pub(super) struct ShardServices {
    pub(super) store: Arc<dyn Store>,
    /// The committer that commits to `store`.
    pub(super) committer: CommitterHandle,
    pub(super) poller_gauge: Arc<AtomicUsize>,
    pub(super) change_logs: Arc<ChangeLogs>,
    pub(super) time: ClusterClock,
}

impl ShardAddress {
    /// Puts `result` into the actor's mailbox, which is unbounded. The message is dropped if the
    /// shard has stopped.
    fn send<M: Message<Result = ()> + Send + 'static>(&self, result: M)
    where
        ShardActor: Handler<M>,
    {
        let _ = self.actor.try_send(result);
    }
}

impl OnPersisted for ShardAddress {
    fn committed(&self, writes: &[Write]) {
        self.change_logs.record(writes);
    }

    fn persisted(&self, persisted: Persisted) {
        self.send(persisted);
    }
}

impl fmt::Debug for ShardAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardAddress").finish_non_exhaustive()
    }
}

impl Actor for ShardActor {
    type Context = Context<Self>;
}

impl ActorFuture<ShardActor> for InboxTask {
    type Output = ();

    /// Processes queued requests for one time slice, which is limited in both requests and bytes,
    /// and then yields to the other tasks on the thread.
    fn poll(
        mut self: Pin<&mut Self>,
        shard: &mut ShardActor,
        ctx: &mut Context<ShardActor>,
        task: &mut task::Context<'_>,
    ) -> Poll<()> {
        shard.time_slice_bytes = 0;
        for _ in 0..Knob::ShardYieldMessages.or(SHARD_YIELD_MESSAGES) {
            let Some(request) = ready!(self.0.poll_next(task)) else {
                return Poll::Ready(());
            };

            let tenant = request.tenant();
            let before = shard.time_slice_bytes;
            shard.handle_request(*request);
            self.0.charge(tenant, shard.time_slice_bytes - before);
            if shard.time_slice_bytes >= SHARD_YIELD_BYTES {
                break;
            }
        }

        // A task that simply woke itself would get 30 times as many time slices as a shard that
        // another thread has woken.
        ctx.wait(tokio::task::yield_now().into_actor(shard));
        Poll::Pending
    }
}

impl Handler<Persisted> for ShardActor {
    type Result = ();

    fn handle(&mut self, persisted: Persisted, _: &mut Context<Self>) {
        self.persisted(persisted.batch, persisted.result);
        // Release the batch's committer capacity only now, after the core has freed the batch's
        // item states.
        drop(persisted.permit);
    }
}

impl Handler<PeerAnswered> for ShardActor {
    type Result = ();

    fn handle(&mut self, answer: PeerAnswered, _: &mut Context<Self>) {
        self.step(Event::PeerAnswered {
            batch: answer.batch,
            peer: answer.peer,
            durable: answer.durable,
        });
    }
}

impl Handler<Tick> for ShardActor {
    type Result = ();

    fn handle(&mut self, _: Tick, _: &mut Context<Self>) {
        self.step(Event::Tick);
    }
}

impl ShardActor {
    /// Creates the shard's request queue. Returns its sender, which can be used immediately, and a
    /// function that starts the actor on the calling thread.
    ///
    /// The actor runs until that thread stops. Requests that are still queued at that point are
    /// dropped, and their callers receive an error.
    pub(super) fn prepare(
        shard: ShardIndex,
        core: ShardCore,
        services: ShardServices,
        publisher: Publisher,
        sorted: Arc<AtomicUsize>,
    ) -> (RequestSender, impl FnOnce(Rc<BatchSender>) + Send) {
        let (queue, requests) = mpsc::channel(SHARD_REQUESTS_MAX);
        let start = move |sender| {
            // A capacity of 0 makes the mailbox unbounded, because a result must never be dropped.
            let (actor, mailbox) = channel(0);
            let actor = Addr::new(actor);
            let mut ctx = Context::with_receiver(mailbox);
            ctx.spawn(InboxTask(Inbox::new(requests, sorted)));

            let change_logs = Arc::clone(&services.change_logs);
            let actor = ShardActor {
                shard,
                core,
                services,
                sender,
                peer_answers: Arc::new(actor.clone().recipient()),
                address: Arc::new(ShardAddress { actor, change_logs }),
                time_slice_bytes: 0,
                publisher,
                requests: BTreeMap::new(),
                next_request: RequestId(0),
                polls: BTreeMap::new(),
                permit: None,
                chosen: None,
                storing: None,
            };
            ctx.run(actor);
        };

        (queue, start)
    }

    fn handle_request(&mut self, request: ShardRequest) {
        let now = self.services.time.now().for_dots;
        match request {
            ShardRequest::Write {
                writes,
                plan,
                timing,
                answer,
            } => self.write(now, &writes, plan, timing, answer),
            ShardRequest::Check {
                writes,
                plan,
                answer,
            } => send(answer, self.check(now, &writes, &plan)),
            ShardRequest::Merge { states, answer } => {
                let items = states.items.len();
                let staged =
                    self.with_rows(items, |core, read| core.stage_merge(now, &states, read));
                self.submit(staged, answer, None);
            }
            ShardRequest::Decided {
                states,
                acceptors,
                layout,
                timing,
                answer,
            } => {
                let staged = self.with_rows(0, |core, read| {
                    core.stage_decided(now, &states, layout, read)
                });
                self.chosen = acceptors.map(|acceptors| (acceptors, states));
                self.submit(staged, answer, timing);
                self.chosen = None;
            }
            ShardRequest::Register {
                request,
                is_sole,
                reply,
                answer,
            } => match self.stage_register(now, &request, is_sole) {
                Ok((staged, replied)) => {
                    send(reply, replied);
                    self.submit(Ok(staged), answer, None);
                }
                Err(error) => answer.send(Err(error)),
            },
            ShardRequest::Remove { why, rows, answer } => {
                let staged =
                    self.with_rows(0, |core, read| core.stage_removal(now, why, &rows, read));
                self.submit(staged, answer, None);
            }
            ShardRequest::Expire { upto, rows, answer } => {
                let staged = self.stage_expiry(now, upto, rows);
                self.submit(staged, answer, None);
            }
            ShardRequest::Replica { event, answer } => {
                self.step(*event);
                self.store_row();
                send(answer, ());
            }
            ShardRequest::Subscribe {
                poll,
                watched,
                signal,
                answer,
            } => send(answer, self.subscribe(poll, watched, signal)),
            ShardRequest::Unsubscribe(poll) => self.unsubscribe(poll),
            ShardRequest::Changes {
                partition,
                range,
                marker,
                answer,
            } => send(answer, self.core.changes(now, partition, &range, &marker)),
        }
    }

    fn write(
        &mut self,
        now: WallMs,
        writes: &[ItemWrite],
        plan: WritePlan,
        timing: Option<TimedWrite>,
        answer: ReplyTo,
    ) {
        let staged = self.with_rows(writes.len(), |core, read| {
            core.stage(now, writes, plan, &mut |key| {
                Ok(read(key)?.map(|row| row.item))
            })
        });

        let tenant = timing.as_ref().and_then(TimedWrite::tenant);
        let bytes = staged.as_ref().map_or(0, Staged::bytes);
        let is_large_user_write =
            bytes > SMALL_WRITE_COST_MAX && tenant.is_some_and(Tenant::is_user);
        if is_large_user_write && self.is_half_full() {
            // Charge the user although the write is rejected, because staging has already done the
            // work.
            self.time_slice_bytes += bytes;
            return answer.send(Err(WriteError::Overloaded));
        }

        self.submit(staged, answer, timing);
    }

    fn check(
        &mut self,
        now: WallMs,
        writes: &[ItemWrite],
        plan: &WritePlan,
    ) -> Result<Growth, WriteError> {
        self.with_rows(writes.len(), |core, read| {
            core.check(now, writes, plan, &mut |key| {
                Ok(read(key)?.map(|row| row.item))
            })
        })
    }

    /// Takes a new snapshot, which reflects every earlier event, and calls `stage` with the core
    /// and a function that reads rows from the snapshot.
    ///
    /// `new_items` is the number of rows to be read that may not exist yet. It is only a hint for
    /// optimising the lookups.
    fn with_rows<T>(
        &mut self,
        new_items: usize,
        stage: impl FnOnce(&mut ShardCore, ReadRow<'_, '_>) -> Result<T, WriteError>,
    ) -> Result<T, WriteError> {
        let snapshot = self.services.store.snapshot()?;
        let mut lookup = BatchLookup::new(&snapshot, new_items);
        stage(&mut self.core, &mut |key| lookup.row(key))
    }

    /// Takes a snapshot, and calls [`ShardCore::stage_register`] so that all its reads use that one
    /// snapshot.
    fn stage_register(
        &mut self,
        now: WallMs,
        request: &RegisterRequest,
        is_sole: bool,
    ) -> Result<(Staged, RegisterReply), WriteError> {
        let snapshot = self.services.store.snapshot()?;
        let shard = self.shard;
        let result = &|id| idempotency::lookup(&snapshot, shard, id);
        let read = &mut |key: &ItemKey| snapshot.stored_item(key);
        let unlisted = HeadScan::new(&snapshot).unlisted(request.heads());
        self.core
            .stage_register(now, request, is_sole, read, result, unlisted.as_deref())
    }

    fn stage_expiry(
        &mut self,
        now: WallMs,
        upto: WallMs,
        rows: Vec<ScheduleKey>,
    ) -> Result<Staged, WriteError> {
        let snapshot = self.services.store.snapshot()?;
        let due = still_scheduled(&snapshot, rows)?;
        self.core
            .stage_expiry(now, upto, &due, &mut |key| snapshot.stored_item(key))
    }

    /// Reserves committer capacity for a staged request, and submits it to the core. Sends an error
    /// to `answer` instead if staging has failed or the committer has no capacity.
    fn submit(
        &mut self,
        staged: Result<Staged, WriteError>,
        answer: ReplyTo,
        timing: Option<TimedWrite>,
    ) {
        let mut staged = match staged {
            Ok(staged) => staged,
            Err(error) => return answer.send(Err(error)),
        };
        self.time_slice_bytes = self.time_slice_bytes.saturating_add(staged.bytes());

        if staged.needs_committer() {
            let Some(permit) = self.services.committer.reserve(staged.bytes()) else {
                return answer.send(Err(WriteError::Overloaded));
            };
            self.permit = Some(permit.for_write(timing.clone()));
        }

        let request = self.add_pending(PendingReply {
            answer,
            timing,
            item_versions: staged.take_item_versions(),
        });
        self.step(Event::Submit { request, staged });
    }

    /// Returns whether more than half of the shard's or the committer's in-flight byte limit is in
    /// use. Large writes of users are then rejected, because the second half is reserved for small
    /// writes and for requests signed with an access key's own credentials.
    fn is_half_full(&self) -> bool {
        self.core.bytes_in_flight() > SHARD_BYTES_IN_FLIGHT_MAX / 2
            || self.services.committer.waiting_bytes() > COMMITTER_BYTES_MAX / 2
    }

    fn add_pending(&mut self, reply: PendingReply) -> RequestId {
        let request = self.next_request;
        self.next_request = RequestId(request.0 + 1);
        self.requests.insert(request, reply);
        request
    }

    fn step(&mut self, event: Event) {
        let answered_by = if let Event::PeerAnswered { peer, .. } = event {
            Some(peer)
        } else {
            None
        };
        let submitted = if let Event::Submit { request, .. } = event {
            Some(request)
        } else {
            None
        };

        let effects = self.core.step(event);
        self.publisher.publish(&self.core);
        for effect in effects {
            self.run(effect, submitted, answered_by);
        }
    }

    /// Executes one effect of the core.
    ///
    /// `submitted` is the request whose submission caused the effect, and `answered_by` is the
    /// replica whose response caused it, if any. Both are used only for tracing and timing.
    fn run(&mut self, effect: Effect, submitted: Option<RequestId>, answered_by: Option<NodeId>) {
        match effect {
            Effect::Persist {
                batch,
                fence,
                writes,
            } => self.persist(batch, fence, writes),
            Effect::SendMerge {
                batch,
                peers,
                states,
            } => {
                let timing =
                    submitted.and_then(|request| self.requests.get(&request)?.timing.as_ref());
                let ids = timing.map_or_default(|timing| timing.context().ids().clone());
                let merge = OutgoingMerge {
                    shard: self.shard,
                    batch,
                    states,
                    chosen: self.chosen.take(),
                };
                self.sender.send(merge, peers, &ids, &self.peer_answers);
            }
            Effect::Answer { request, result } => self.answer(request, result, answered_by),
            Effect::ScheduleTick => {
                let tick = self.sender.peer_tick();
                self.send_to_self(async {
                    tick.await;
                    Tick
                });
            }
            Effect::Wake { poll } => {
                if let Some(signal) = self.polls.get(&poll) {
                    signal.notify_one();
                }
            }
        }
    }

    fn answer(
        &mut self,
        request: RequestId,
        result: Result<(), WriteError>,
        answered_by: Option<NodeId>,
    ) {
        let Some(pending) = self.requests.remove(&request) else {
            return;
        };
        free_if_empty(&mut self.requests);

        if let Some((timing, peer)) = pending.timing.zip(answered_by) {
            timing.decided_by(peer);
        }
        let result = result.map(|()| pending.item_versions);
        self.sender.answer(pending.answer, result);
    }

    fn persist(&mut self, batch: BatchId, fence: Fence, writes: Vec<Write>) {
        if let Some((acceptors, _)) = &self.chosen {
            self.storing = Some((batch, acceptors.id));
        }

        // A permit is missing only if the committer has stopped.
        let Some(permit) = self.permit.take() else {
            return self.persisted(batch, Err(PersistError::Stopping));
        };
        let completion = Completion {
            batch,
            permit,
            done: Arc::<ShardAddress>::clone(&self.address),
        };
        let batch = Batch::new(Owner::Shard(self.shard), fence, writes, completion);
        self.sender.persist(batch);
    }

    fn persisted(&mut self, batch: BatchId, result: Result<(), PersistError>) {
        if result == Err(PersistError::Stopping) {
            // The dots of this batch will not reach the disk. End the epoch, so that its writer ids
            // are not reused after a restart.
            self.services.store.end_epoch();
        }
        let is_durable = result.is_ok();
        self.step(Event::Persisted { batch, result });

        let ended = self.storing.take_if(|(storing, _)| *storing == batch);
        if is_durable && let Some((_, proposal)) = ended {
            self.publisher.shared().set_stored_proposal(proposal);
        }
    }

    /// Writes the shard's metadata row and register if they are out of date and the committer has
    /// capacity. Without capacity, they are written with the next batch.
    fn store_row(&mut self) {
        if self.core.has_row_to_store() {
            self.permit = self.services.committer.reserve(0);
            if self.permit.is_some() {
                self.step(Event::StoreRow);
            }
        }
    }

    /// Spawns `work` on the actor's thread, and delivers its result to the actor's mailbox.
    fn send_to_self<M: Message<Result = ()> + Send + 'static>(
        &self,
        work: impl Future<Output = M> + 'static,
    ) where
        Self: Handler<M>,
    {
        let address = Arc::clone(&self.address);
        actix::spawn(async move { address.send(work.await) });
    }

    fn subscribe(
        &mut self,
        poll: PollId,
        watched: Watched,
        signal: Arc<Notify>,
    ) -> Result<(), PollError> {
        self.core.admit_poller()?;
        self.polls.insert(poll, signal);
        self.services.poller_gauge.fetch_add(1, Ordering::Relaxed);
        self.step(Event::Subscribe { poll, watched });
        Ok(())
    }

    fn unsubscribe(&mut self, poll: PollId) {
        if self.polls.remove(&poll).is_some() {
            self.services.poller_gauge.fetch_sub(1, Ordering::Relaxed);
            self.step(Event::Unsubscribe { poll });
        }
    }
}

/// Sends `result` to the caller of a request. Ignores the error if the caller is no longer waiting.
fn send<T>(answer: oneshot::Sender<T>, result: T) {
    let _ = answer.send(result);
}
