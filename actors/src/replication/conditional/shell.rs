//! The leader's shell: a queue for each shard, and a task that decides it group by group.

use super::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm, PhaseId, leaders};
use super::group::{ConditionalRequest, LeaderTime, RequestOutcome, group_size};
use crate::clock::wall_now;
use crate::ids::{NodeId, ShardIndex};
use crate::layout::Layout;
use crate::limits::{
    CONDITIONAL_ITEMS_MAX, CONDITIONAL_PAUSES_MS, CONDITIONAL_QUEUE_MAX, PROPOSAL_IDLE_MS,
    PROPOSAL_KEPT_BYTES_MAX, PROPOSAL_TAKE_OVER_TICKS, REGISTER_TIMEOUT_S, WRITE_TIMEOUT_S,
};
use crate::replication::message::{Message, RegisterAnswer};
use crate::replication::router::Router;
use crate::replication::write::core::write_plan;
use crate::shard::{ItemWrite, ProposalId, RegisterRequest, UnknownCause, WriteError, WritePlan};
use crate::transport::{Link, Subsystem};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The queues of the shards that this node leads.
pub(crate) struct LeaderQueues(Vec<Mutex<LeaderQueue>>);

#[derive(Default)]
struct LeaderQueue {
    waiting: VecDeque<Waiting>,
    /// `None` while a task decides the queue.
    term: Option<LeaderTerm>,
}

struct Waiting {
    /// Without writes, it only asks for the open proposal to be finished.
    request: ConditionalRequest,
    answer: oneshot::Sender<RequestOutcome>,
}

impl Default for LeaderQueues {
    fn default() -> LeaderQueues {
        let queue =
            |_| Mutex::new(LeaderQueue { waiting: VecDeque::new(), term: Some(LeaderTerm::default()) });
        LeaderQueues(ShardIndex::all().map(queue).collect())
    }
}

impl LeaderQueues {
    fn of(&self, shard: ShardIndex) -> MutexGuard<'_, LeaderQueue> {
        self.0[shard.index()].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decides writes of which at least one has a condition, with this node as their leader.
pub(crate) async fn write(
    router: &Arc<Router>,
    shard: ShardIndex,
    writes: Arc<Vec<ItemWrite>>,
    plan: WritePlan,
) -> RequestOutcome {
    if !router.is_sole(&plan.layout, shard) {
        return enqueue(router, shard, writes).await;
    }
    match router.shards().write(shard, Arc::clone(&writes), plan.clone()).await {
        // A proposal is left from the time when the shard had other replicas.
        Err(WriteError::Contended) => {
            enqueue(router, shard, Arc::default()).await?;
            router.shards().write(shard, writes, plan).await
        }
        outcome => outcome,
    }
}

async fn enqueue(router: &Arc<Router>, shard: ShardIndex, writes: Arc<Vec<ItemWrite>>) -> RequestOutcome {
    let answered = submit(router, shard, writes)?;
    match timeout(Duration::from_secs(WRITE_TIMEOUT_S), answered).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(WriteError::Unknown(UnknownCause::Stopping)),
        Err(_) => Err(WriteError::Unknown(UnknownCause::Replicas)),
    }
}

/// Queues a request, and starts the shard's task unless it runs. The request is dropped if the receiver is.
fn submit(
    router: &Arc<Router>,
    shard: ShardIndex,
    writes: Arc<Vec<ItemWrite>>,
) -> Result<oneshot::Receiver<RequestOutcome>, WriteError> {
    debug_assert!(writes.len() <= CONDITIONAL_ITEMS_MAX, "the gateway and the wire enforce this");
    let request = ConditionalRequest { quota: router.shards().quota_of(&writes), writes };
    let (answer, answered) = oneshot::channel();
    let mut queue = router.leader_queues().of(shard);
    if queue.waiting.len() >= CONDITIONAL_QUEUE_MAX {
        return Err(WriteError::Contended);
    }
    queue.waiting.push_back(Waiting { request, answer });
    let idle = queue.term.take();
    drop(queue);
    if let Some(term) = idle {
        // Half of a leader's requests go to its own shard, and then wake no other thread.
        router
            .shards()
            .spawn_beside(shard, Leader { router: Arc::clone(router), shard, term: Some(term) }.run());
    }
    Ok(answered)
}

/// The task that decides the queue of one shard.
struct Leader {
    router: Arc<Router>,
    shard: ShardIndex,
    /// `None` once it is back in the queue.
    term: Option<LeaderTerm>,
}

impl Leader {
    async fn run(mut self) {
        let mut pauses = CONDITIONAL_PAUSES_MS.iter();
        while let Some(mut group) = self.next_group() {
            let requests = group.iter().map(|waiting| waiting.request.clone()).collect();
            let outcomes = self.decide(requests).await;
            let is_outbid = outcomes.iter().all(|outcome| *outcome == Err(WriteError::Contended));
            let pause_ms = if is_outbid { pauses.next() } else { None };
            let answered = if pause_ms.is_some() { 0 } else { outcomes.len() };
            let deferred = group.split_off(answered);
            // A client may have hung up.
            group.into_iter().zip(outcomes).for_each(|(waiting, outcome)| _ = waiting.answer.send(outcome));
            for waiting in deferred.into_iter().rev() {
                self.router.leader_queues().of(self.shard).waiting.push_front(waiting);
            }
            match pause_ms {
                // Another node takes itself for the leader. Pauses of different lengths let one of the two finish.
                Some(pause_ms) => {
                    sleep(Duration::from_millis(self.router.shards().random() % pause_ms)).await;
                }
                None => pauses = CONDITIONAL_PAUSES_MS.iter(),
            }
            if self.router.shards().register(self.shard).bytes() > PROPOSAL_KEPT_BYTES_MAX {
                self.decide(Vec::new()).await;
            }
        }
    }

    /// The next requests that still have a client. If there are none, the task has to end.
    fn next_group(&mut self) -> Option<Vec<Waiting>> {
        let mut queue = self.router.leader_queues().of(self.shard);
        queue.waiting.retain(|waiting| !waiting.answer.is_closed());
        if queue.waiting.is_empty() {
            *queue = LeaderQueue { waiting: VecDeque::new(), term: self.term.take() };
            return None;
        }
        let size = group_size(queue.waiting.iter().map(|waiting| &waiting.request));
        Some(queue.waiting.drain(..size).collect())
    }

    async fn decide(&mut self, requests: Vec<ConditionalRequest>) -> Vec<RequestOutcome> {
        let (router, shard) = (&*self.router, self.shard);
        let (layout, shards) = (router.layout(), router.shards());
        if let Err(error) = write_plan(&layout, router.node(), shard) {
            return vec![Err(error); requests.len()];
        }
        let others: Vec<NodeId> =
            layout.holders(shard).into_iter().filter(|node| *node != router.node()).collect();
        let peers = router.nearest(&others);
        // Most replies that are timed need no commit, so a leader waits longer than a read does.
        let hedge_delay = 3 * router.hedge_delay(&peers);
        let (node, leader, limits) = (router.node(), shards.random().max(1), shards.limits());
        let plan = DecisionPlan { node, shard, layout: layout.clone(), peers, leader, limits };
        let mut losses = shards.peer_losses(shard);
        let (mut decision, mut effects) = Decision::start(self.term.unwrap_or_default(), plan, requests);
        let mut pending = FuturesUnordered::<BoxFuture<'_, Event>>::new();
        let mut hedge_at = None;
        loop {
            for effect in effects {
                match effect {
                    Effect::Ask { phase, node, request } => {
                        hedge_at = (node != router.node()).then(|| Instant::now() + hedge_delay);
                        pending.push(ask(router, &layout, shard, phase, node, request));
                    }
                    Effect::Store(states) => {
                        hedge_at = None;
                        let stored = shards.store_decided(shard, states, layout.clone());
                        pending.push(Box::pin(async move { Event::Stored(stored.await) }));
                    }
                    Effect::Finish(outcomes) => {
                        self.term = Some(decision.term());
                        return outcomes;
                    }
                }
            }
            let next = match hedge_at {
                Some(at) => timeout_at(at, pending.next()).await.unwrap_or_else(|_| {
                    hedge_at = None;
                    Some(Event::Late)
                }),
                None => pending.next().await,
            };
            let now = LeaderTime { wall: wall_now(), cluster: shards.time().now() };
            let has_lost = std::mem::replace(&mut losses, shards.peer_losses(shard)) != losses;
            effects = if has_lost { decision.step(now, Event::PeerLostData) } else { Vec::new() };
            effects.extend(decision.step(now, next.expect("an unfinished decision waits for a reply")));
        }
    }
}

/// A task that is dropped with its thread leaves the queue to the next one, which begins with a new ballot.
impl Drop for Leader {
    fn drop(&mut self) {
        if self.term.is_some() {
            let mut queue = self.router.leader_queues().of(self.shard);
            queue.waiting.drain(..).for_each(|waiting| _ = waiting.answer.send(Err(WriteError::Stopping)));
            queue.term = Some(LeaderTerm::default());
        }
    }
}

/// Sends a request to a replica. One to another node is on its way when this returns.
fn ask<'r>(
    router: &'r Router,
    layout: &Layout,
    shard: ShardIndex,
    phase: PhaseId,
    node: NodeId,
    request: RegisterRequest,
) -> BoxFuture<'r, Event> {
    if node == router.node() {
        let replied = router.shards().ask_register(shard, request);
        return Box::pin(async move { Event::Replied { phase, node, reply: replied.await } });
    }
    let body = Message::Register { version: layout.version().number, shard, request }.encode();
    let deadline = Duration::from_secs(REGISTER_TIMEOUT_S);
    let answer = router.peers().request(node, Link::Request, Subsystem::Replication, body.into(), deadline);
    Box::pin(async move {
        let answer = answer.await.ok().and_then(|body| RegisterAnswer::decode(&body).ok());
        let reply = answer.map_or(Err(WriteError::Unknown(UnknownCause::Remote)), |answer| answer.0);
        Event::Replied { phase, node, reply }
    })
}

/// Finishes the proposals that stay open at this node: those of a leader that has failed, and each last one before a
/// shard falls idle. The task sleeps while there is none, and ends with the router.
pub(crate) async fn finish_idle_proposals(router: Weak<Router>, accepted: Arc<Notify>) {
    let mut open = BTreeMap::<ShardIndex, (ProposalId, u32)>::new();
    loop {
        sleep(Duration::from_millis(PROPOSAL_IDLE_MS)).await;
        let Some(router) = router.upgrade() else { return };
        let (layout, before) = (router.layout(), std::mem::take(&mut open));
        for shard in ShardIndex::all() {
            let register = router.shards().register(shard);
            if register.open.is_none() {
                continue;
            }
            let unchanged = before.get(&shard).filter(|(id, _)| *id == register.accepted);
            let ticks = unchanged.map_or(0, |(_, ticks)| ticks + 1);
            // The usual leader goes first, so that the others need not take its place.
            let rank = leaders(&layout, shard).position(|node| node == router.node());
            let is_due = rank.is_some_and(|rank| ticks > PROPOSAL_TAKE_OVER_TICKS * rank as u32);
            open.insert(shard, (register.accepted, if is_due { 0 } else { ticks }));
            if is_due && router.leader_queues().of(shard).term.is_some() {
                // A failure leaves the proposal open, and it is tried again.
                submit(&router, shard, Arc::default()).map(tokio::spawn).ok();
            }
        }
        drop((router, layout));
        if open.is_empty() {
            accepted.notified().await;
        }
    }
}
