//! The shell of a shard: turns messages into events and carries effects out.

use super::courier::Courier;
use super::inbox::{Gate, Inbox, Turn};
use super::looks::Looks;
use super::lookup::Lookup;
use super::mail::{ChangesSince, Input, Mail, PeerAnswered, Request, Subscribe};
use super::shown::Shown;
use super::tally::Answer;
use super::{
    BatchId, Effect, Event, Fence, ItemWrite, PollId, RequestId, ShardCore, Staged, StagedMerge, States,
    WriteError, WritePlan,
};
use crate::clock::wall_now;
use crate::ids::{NodeId, ShardIndex};
use crate::limits::PEER_TICK_MS;
use crate::request_timing::TimedWrite;
use crate::store::lane::{LaneHandle, LanePermit, Owner, Persist, PersistError, Persisted};
use crate::store::totals::Growth;
use crate::store::{Snapshot, Store, Write};
use actix::prelude::*;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// One shard at work.
pub(super) struct ShardActor {
    shard: ShardIndex,
    core: ShardCore,
    parts: ShardParts,
    /// The way to the lane and the other replicas.
    courier: Rc<Courier>,
    requests: BTreeMap<RequestId, (Answer, Option<TimedWrite>)>,
    next_request: RequestId,
    polls: BTreeMap<PollId, Arc<Notify>>,
    /// In the lane, for the batch that is about to be made: a batch that was merged is never turned away.
    permit: Option<LanePermit>,
    /// To be scheduled once the event was handled.
    wants_tick: bool,
    mail: Arc<Mail>,
    shown: Arc<Shown>,
    turn: Turn,
    gate: Gate,
    /// Whether what other replicas answer has to be heard of at once.
    awaited: Rc<Cell<bool>>,
    /// Taken when the actor starts.
    inbox: Option<Inbox>,
}

/// What a shard is plugged into.
#[derive(Clone)]
pub(super) struct ShardParts {
    /// The store that its snapshots come from.
    pub(super) store: Arc<dyn Store>,
    /// The lane that commits to that store.
    pub(super) lane: LaneHandle,
    /// The node's gauge of pollers.
    pub(super) poller_gauge: Arc<AtomicUsize>,
    /// Looks for rows that the disk lost.
    pub(super) looks: Arc<Looks>,
}

impl ShardActor {
    /// A shard around `core`, ready to start.
    pub(super) fn new(
        shard: ShardIndex,
        core: ShardCore,
        parts: ShardParts,
        courier: Rc<Courier>,
        shown: Arc<Shown>,
        mail: Arc<Mail>,
    ) -> ShardActor {
        let (turn, gate, awaited) = (Turn::default(), Gate::default(), Rc::default());
        ShardActor {
            shard,
            core,
            parts,
            courier,
            requests: BTreeMap::new(),
            next_request: RequestId(0),
            polls: BTreeMap::new(),
            permit: None,
            wants_tick: false,
            mail: Arc::clone(&mail),
            shown,
            turn: turn.clone(),
            gate: gate.clone(),
            awaited: Rc::clone(&awaited),
            inbox: Some(Inbox { mail, awaited, turn, gate }),
        }
    }

    fn step(&mut self, event: Event) {
        let answered_by = if let Event::PeerAnswered { peer, .. } = event { Some(peer) } else { None };
        let effects = self.core.step(event);
        self.awaited.set(self.core.awaits_answers());
        self.shown.publish(&self.core);
        for effect in effects {
            self.run(effect, answered_by);
        }
    }

    /// `answered_by`: the replica whose answer caused the effect.
    fn run(&mut self, effect: Effect, answered_by: Option<NodeId>) {
        match effect {
            Effect::Persist { batch, fence, writes } => self.persist(batch, fence, writes),
            Effect::SendMerge { batch, peers, states } => {
                self.courier.send(self.shard, states, batch, peers, &self.mail);
            }
            Effect::Answer { request, outcome } => {
                if let Some((client, followed)) = self.requests.remove(&request) {
                    if let Some((followed, peer)) = followed.zip(answered_by) {
                        followed.decided_by(peer);
                    }
                    client.send(outcome);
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
        let Some(permit) = self.permit.take() else { return self.lane_is_gone(batch) };
        let (owner, done) = (Owner::Shard(self.shard), Arc::<Mail>::clone(&self.mail));
        self.courier.persist(&self.parts.lane, Persist { owner, fence, batch, writes, permit, done });
    }

    fn lane_is_gone(&mut self, batch: BatchId) {
        self.persisted(batch, Err(PersistError::Stopping));
    }

    fn persisted(&mut self, batch: BatchId, outcome: Result<(), PersistError>) {
        if outcome == Err(PersistError::Stopping) {
            // Dots were minted that no disk will remember.
            self.parts.store.end_epoch();
        }
        self.step(Event::Persisted { batch, outcome });
    }

    /// Stages writes on what a snapshot shows that is taken now, after every earlier event.
    fn stage(&mut self, writes: &[ItemWrite], plan: WritePlan) -> Result<Staged, WriteError> {
        let snapshot = self.parts.store.snapshot().map_err(WriteError::NotRead)?;
        let mut lookup = Lookup::new(&snapshot, writes.len());
        self.core.stage(wall_now(), writes, plan, &mut |key| lookup.item(key))
    }

    fn schedule_tick(&mut self, ctx: &mut Context<Self>) {
        if std::mem::take(&mut self.wants_tick) {
            ctx.run_later(Duration::from_millis(PEER_TICK_MS), |shard, ctx| {
                shard.step(Event::Tick);
                shard.schedule_tick(ctx);
            });
        }
    }

    /// Looks whether rows are gone before the request goes by what is not there. Whatever comes after it waits, too.
    fn look_first(&mut self, request: Request, ctx: &mut Context<Self>) {
        self.gate.close();
        let (parts, shard) = (self.parts.clone(), self.shard);
        let look = async move {
            let recounts = parts.looks.look(parts.store, shard).await?;
            let permit = parts.lane.reserve_next(recounts.iter().map(Write::bytes).sum()).await;
            Some((recounts, permit.ok()))
        };
        ctx.spawn(look.into_actor(self).map(|lacking, shard, ctx| match lacking {
            None => shard.is_looked_through(request, ctx),
            Some((recounts, permit)) => shard.lacks(recounts, permit, request, ctx),
        }));
    }

    /// Once it is stored that the shard lacks something, it may be used again.
    fn lacks(
        &mut self,
        recounts: Vec<Write>,
        permit: Option<LanePermit>,
        held: Request,
        ctx: &mut Context<Self>,
    ) {
        let partitions = recounts.len();
        log::error!(
            "shard {} lacks rows of {partitions} partitions: it is compared with its other replicas",
            self.shard
        );
        self.permit = permit;
        let (answer, stored) = oneshot::channel();
        let request = self.register(answer.into(), None);
        self.step(Event::Lacking { request, recounts });
        ctx.spawn(stored.into_actor(self).map(|stored, shard, ctx| match stored {
            Ok(Ok(())) => shard.is_looked_through(held, ctx),
            // The next request has it looked through again; who asked for this one hears that it came to nothing.
            Ok(Err(_)) | Err(_) => shard.gate.open(),
        }));
    }

    fn is_looked_through(&mut self, held: Request, ctx: &mut Context<Self>) {
        self.shown.looked_through();
        self.gate.open();
        self.handle_request(held);
        self.schedule_tick(ctx);
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            Request::Write { writes, plan, followed, answer } => self.write(&writes, plan, followed, answer),
            Request::Check { writes, plan, answer } => send(answer, self.check(&writes, &plan)),
            Request::Merge { states, answer } => self.merge(&states, answer),
            Request::Heal { states, answer } => {
                let staged = match self.parts.store.snapshot() {
                    Ok(snapshot) => {
                        self.core.stage_healing(wall_now(), &states, &mut |key| snapshot.stored_item(key))
                    }
                    Err(error) => Err(WriteError::NotRead(error)),
                };
                self.take_effect(staged, answer);
            }
            Request::Remove { why, rows, answer } => {
                let staged = match self.parts.store.snapshot() {
                    Ok(snapshot) => {
                        self.core.stage_removal(wall_now(), why, &rows, &mut |key| snapshot.stored_item(key))
                    }
                    Err(error) => Err(WriteError::NotRead(error)),
                };
                self.take_effect(staged, answer);
            }
            Request::Replica(event) => {
                let (event, answer) = *event;
                self.step(event);
                self.store_row();
                send(answer, ());
            }
            Request::Subscribe(subscribe) => self.subscribe(*subscribe),
            Request::Unsubscribe(poll) => self.unsubscribe(poll),
            Request::Changes(question) => {
                let ChangesSince { partition, range, marker, answer } = *question;
                send(answer, self.core.changes(wall_now(), partition, &range, &marker));
            }
            Request::LookThrough(answer) => send(answer, ()),
        }
    }

    fn write(&mut self, writes: &[ItemWrite], plan: WritePlan, followed: Option<TimedWrite>, answer: Answer) {
        let staged = match self.stage(writes, plan) {
            Ok(staged) => staged,
            Err(error) => return answer.send(Err(error)),
        };
        self.turn.spend(staged.bytes());
        self.permit =
            self.parts.lane.reserve(staged.bytes()).map(|permit| permit.for_write(followed.clone()));
        if self.permit.is_none() {
            return answer.send(Err(WriteError::Overloaded));
        }
        let request = self.register(answer, followed);
        self.step(Event::Write { request, staged });
    }

    fn merge(&mut self, states: &States, answer: Answer) {
        let staged = match self.parts.store.snapshot() {
            Ok(snapshot) => {
                let mut lookup = Lookup::new(&snapshot, states.items.len());
                self.core.stage_merge(wall_now(), states, &mut |key| lookup.row(key))
            }
            Err(error) => Err(WriteError::NotRead(error)),
        };
        self.take_effect(staged, answer);
    }

    fn take_effect(&mut self, staged: Result<StagedMerge, WriteError>, answer: Answer) {
        let staged = match staged {
            Ok(staged) => staged,
            Err(error) => return answer.send(Err(error)),
        };
        self.turn.spend(staged.bytes());
        if staged.is_batch() {
            self.permit = self.parts.lane.reserve(staged.bytes());
            if self.permit.is_none() {
                return answer.send(Err(WriteError::Overloaded));
            }
        }
        let request = self.register(answer, None);
        self.step(Event::Merge { request, staged });
    }

    /// What was learned of other replicas goes to the disk by itself if there is room in the lane, or with the next batch.
    fn store_row(&mut self) {
        if self.core.has_row_to_store() {
            self.permit = self.parts.lane.reserve(0);
            if self.permit.is_some() {
                self.step(Event::StoreRow);
            }
        }
    }

    fn register(&mut self, answer: Answer, followed: Option<TimedWrite>) -> RequestId {
        let request = self.next_request;
        self.next_request = RequestId(request.0 + 1);
        self.requests.insert(request, (answer, followed));
        request
    }

    fn check(&mut self, writes: &[ItemWrite], plan: &WritePlan) -> Result<Growth, WriteError> {
        let snapshot = self.parts.store.snapshot().map_err(WriteError::NotRead)?;
        let mut lookup = Lookup::new(&snapshot, writes.len());
        self.core.check(wall_now(), writes, plan, &mut |key| lookup.item(key))
    }

    fn subscribe(&mut self, subscribe: Subscribe) {
        let Subscribe { poll, watched, signal, answer } = subscribe;
        let admitted = self.core.admit_poller();
        if admitted.is_ok() {
            self.polls.insert(poll, signal);
            self.parts.poller_gauge.fetch_add(1, Ordering::Relaxed);
            self.step(Event::Subscribe { poll, watched });
        }
        send(answer, admitted);
    }

    fn unsubscribe(&mut self, poll: PollId) {
        if self.polls.remove(&poll).is_some() {
            self.parts.poller_gauge.fetch_sub(1, Ordering::Relaxed);
            self.step(Event::Unsubscribe { poll });
        }
    }
}

/// Whoever asked may have hung up; a write stands all the same.
fn send<T>(answer: oneshot::Sender<T>, outcome: T) {
    let _ = answer.send(outcome);
}

impl Actor for ShardActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if let Some(inbox) = self.inbox.take() {
            ctx.add_stream(inbox);
        }
    }
}

impl StreamHandler<Input> for ShardActor {
    fn handle(&mut self, input: Input, ctx: &mut Context<Self>) {
        match input {
            Input::Persisted(Persisted { batch, outcome, permit }) => {
                self.persisted(batch, outcome);
                drop(permit);
            }
            Input::PeerAnswered(PeerAnswered { batch, peer, durable }) => {
                self.step(Event::PeerAnswered { batch, peer, durable });
            }
            Input::Request(request)
                if request.goes_by_rows() && self.parts.looks.are_due(self.shard, &self.shown) =>
            {
                self.look_first(request, ctx);
            }
            Input::Request(request) => self.handle_request(request),
        }
        self.schedule_tick(ctx);
    }

    fn finished(&mut self, _: &mut Context<Self>) {
        // The actor holds a sender itself: the stream ends with the actor.
    }
}
