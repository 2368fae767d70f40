//! The leader's shell: a queue for each shard, and a task that decides it group by group.

use super::apply::LeaderTime;
use super::backlog::{Backlog, BacklogEntry};
use super::candidates::TakeCandidates;
use super::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm, PhaseId};
use super::group::QueuedTransaction;
use super::outcomes::{OutcomeBudget, OutcomeReservation};
use super::request::{RequestOutcome, TakeKind, Transaction};
use crate::message::{Message, RegisterAnswer, decode};
use crate::router::Router;
use crate::write::core::write_plan;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{Notify, RwLock, oneshot};
use tokio::time::{Instant, sleep};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ExpiryTime;
use troupe_base::ids::{NodeId, Partition, ShardIndex};
use troupe_base::limits::{
    CONDITIONAL_QUEUE_MAX, JOB_TIME_SETBACK_MS_MAX, PROPOSAL_IDLE_MS, PROPOSAL_KEPT_BYTES_MAX,
    PROPOSAL_REMINDER_TICKS, REGISTER_TIMEOUT_S, SETTLE_TIMEOUT_S, STALL_CHECK_MS, TAKEOVER_MS_MAX,
    TAKEOVER_PHASES,
};
use troupe_base::mutation::{Mutation, is_on};
use troupe_base::request_context::CorrelationIds;
use troupe_base::request_context::{RequestContext, RequestOrigin};
use troupe_control::layout::Layout;
use troupe_shard::{
    ProposalId, Quota, Register, RegisterReply, RegisterRequest, UnknownCause, Verdict, WriteError,
};
use troupe_transport::{Link, Subsystem};

/// The queues of the shards that this node leads. Clones share them.
#[derive(Clone)]
pub(crate) struct LeaderQueues(Arc<Leadership>);

struct Leadership {
    /// By shard index.
    queues: Vec<Mutex<LeaderQueue>>,
    outcomes: OutcomeBudget,
    started: Instant,
    /// The last result of [`LeaderQueues::job_time`].
    job_time: Mutex<WallMs>,
    /// Each decision holds it for reading. A node that stops takes it for writing, for good.
    leading: RwLock<()>,
}

/// How fast the decisions of one shard have been lately.
#[derive(Clone, Copy, Default)]
struct Pace {
    /// The last waits for a replica that did what it was asked.
    waits_ms: [u16; 8],
    /// When the last decision ended.
    ended_ms: u64,
}

impl Pace {
    fn note(&mut self, wait_ms: u64) {
        self.waits_ms.rotate_right(1);
        self.waits_ms[0] = u16::try_from(wait_ms).unwrap_or(u16::MAX);
    }

    /// How long another leader needs for its first group. The longest wait is left out, because a disk may have stalled.
    fn takeover_ms(mut self) -> u64 {
        self.waits_ms.sort_unstable_by_key(|wait| Reverse(*wait));
        (TAKEOVER_PHASES * u64::from(self.waits_ms[1])).min(TAKEOVER_MS_MAX)
    }
}

#[derive(Default)]
struct LeaderQueue {
    waiting: Backlog<Client>,
    /// Proposals that other nodes want settled. They go first.
    settlements: VecDeque<(Register, oneshot::Sender<Verdict>)>,
    /// `None` while a task decides the queue.
    term: Option<LeaderTerm>,
    /// The candidates that follow the leader's proposals.
    candidates: Vec<Weak<SharedCandidates>>,
    /// The time of the newest finished proposal that they can have followed.
    finished_time: u64,
    pace: Pace,
    /// How often this node has found itself to be the first leader within reach.
    times_first: u64,
}

impl LeaderQueue {
    /// Refuses some transactions, and all settlements.
    fn step_down(&mut self, cause: &WriteError, is_refused: fn(&Client) -> bool) {
        self.settlements.clear();
        self.refuse(cause, is_refused);
    }

    fn refuse(&mut self, cause: &WriteError, is_refused: impl Fn(&Client) -> bool) {
        for waiting in self.waiting.extract(is_refused) {
            let _ = waiting.client.answer.send(Err(cause.clone()));
        }
    }
}

/// The candidates of some takes, from the beginning of their read. A group gets those of the moment when it is formed.
pub(super) struct SharedCandidates(Mutex<Arc<TakeCandidates>>);

impl SharedCandidates {
    pub(super) fn change(&self, change: impl FnOnce(&mut TakeCandidates)) {
        change(Arc::make_mut(&mut lock(&self.0)));
    }
}

type Waiting = BacklogEntry<Client>;

struct Client {
    ids: CorrelationIds,
    /// Whether it stays here if the disk stalls, because no other replica can lead.
    waits_for_disk: bool,
    /// [`LeaderQueue::times_first`] before the request came. While that is unchanged, a better leader has refused the request
    /// and has not been away since, so it is not sent back.
    times_first: u64,
    candidates: Option<Arc<SharedCandidates>>,
    outcome_room: Option<OutcomeReservation>,
    answer: oneshot::Sender<RequestOutcome>,
}

impl Default for LeaderQueues {
    fn default() -> LeaderQueues {
        let queue =
            |_| Mutex::new(LeaderQueue { term: Some(LeaderTerm::default()), ..LeaderQueue::default() });
        let queues = ShardIndex::all().map(queue).collect();
        let started = Instant::now();
        LeaderQueues(Arc::new(Leadership {
            queues,
            outcomes: OutcomeBudget::default(),
            started,
            job_time: Mutex::new(WallMs(0)),
            leading: RwLock::default(),
        }))
    }
}

impl LeaderQueues {
    /// Waits for the decisions that are under way. After its decision, each shard refuses its requests, and so the next
    /// leader never competes with this one.
    pub(crate) async fn drain(&self) {
        std::mem::forget(self.0.leading.write().await);
    }

    /// The time by which jobs are due. It is the time that hides expired values, without small steps back.
    pub(super) fn job_time(&self, router: &Router) -> WallMs {
        self.job_time_at(router.shards().time().now())
    }

    fn job_time_at(&self, cluster: ExpiryTime) -> WallMs {
        let now = cluster.hides_upto;
        let mut last = lock(&self.0.job_time);
        if !(now.0..now.0 + JOB_TIME_SETBACK_MS_MAX).contains(&last.0) {
            *last = now;
        }
        *last
    }

    /// Empty candidates for a read at `now`, which must begin after this call.
    pub(super) fn begin_candidates(
        &self,
        router: &Router,
        partition: &Partition,
        kind: TakeKind,
        now: WallMs,
    ) -> Arc<SharedCandidates> {
        let finished_here = router.shards().register(partition.shard()).finished_time();
        let mut queue = self.of(partition.shard());
        let candidates =
            TakeCandidates::new(partition.hash, kind, now, queue.finished_time.max(finished_here));
        let shared = Arc::new(SharedCandidates(Mutex::new(Arc::new(candidates))));
        queue.candidates.retain(|shared| shared.strong_count() > 0);
        queue.candidates.push(Arc::downgrade(&shared));
        shared
    }

    fn of(&self, shard: ShardIndex) -> MutexGuard<'_, LeaderQueue> {
        lock(&self.0.queues[shard.index()])
    }

    pub(crate) fn outcomes(&self) -> &OutcomeBudget {
        &self.0.outcomes
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.0.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// What a transaction is expected to cost.
    pub(super) fn cost(&self, transaction: &Transaction) -> usize {
        self.of(transaction.partition.shard()).waiting.cost(transaction)
    }

    /// Answers a request, and charges its outcome if that is recorded. Repetitions are charged too.
    fn answer(&self, waiting: Waiting, outcome: RequestOutcome) {
        if let Some(room) = waiting.client.outcome_room {
            self.outcomes().record(room, &waiting.request.transaction, &outcome);
        }
        // The client may have hung up.
        let _ = waiting.client.answer.send(outcome);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Settles the open proposal of another node's register, with this node as the leader. `None` if it cannot. With an
/// empty register, it only finishes whatever is open.
pub(crate) async fn settle(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    shard: ShardIndex,
    register: Register,
) -> Option<Verdict> {
    let (answer, answered) = oneshot::channel();
    submit(router, queues, shard, |queue| {
        if queue.settlements.len() < CONDITIONAL_QUEUE_MAX {
            queue.settlements.push_back((register, answer));
        }
    });
    answered.await.ok()
}

/// Queues a transaction with this node as its leader. Dropping the receiver withdraws it, unless it is proposed already.
pub(super) fn enqueue(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    RequestOrigin { account, ids }: RequestOrigin,
    transaction: &Arc<Transaction>,
    candidates: Option<Arc<SharedCandidates>>,
    waits_for_disk: bool,
) -> oneshot::Receiver<RequestOutcome> {
    let of_bucket = router.shards().quota(transaction.partition.bucket);
    let of_bucket = of_bucket.map(|quota| quota.times(transaction.quota_factor()));
    let quota = of_bucket.into_iter().chain(transaction.quota).reduce(Quota::and);
    let outcome_room =
        queues.outcomes().reserve(account, transaction, quota, router.shards().store().free_bytes());
    let may_record = outcome_room.is_some();
    let request =
        QueuedTransaction { transaction: Arc::clone(transaction), candidates: None, quota, may_record };
    let (answer, answered) = oneshot::channel();
    let is_first = router.is_first_leader(transaction.partition.shard());
    submit(router, queues, transaction.partition.shard(), |queue| {
        let client =
            Client { ids, waits_for_disk, times_first: queue.times_first, candidates, outcome_room, answer };
        queue.times_first += u64::from(is_first);
        if let Some(refused) = queue.waiting.push(Waiting { account, request, client }) {
            let _ = refused.client.answer.send(Err(WriteError::Contended));
        }
    });
    answered
}

/// Adds work to a shard's queue, and starts the shard's task unless it runs. The work is dropped if its receiver is.
fn submit(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    shard: ShardIndex,
    add: impl FnOnce(&mut LeaderQueue),
) {
    let mut queue = queues.of(shard);
    add(&mut queue);
    let idle = queue.term.take();
    let pace = queue.pace;
    drop(queue);
    if let Some(term) = idle {
        // Half of a leader's requests go to its own shard, and then wake no other thread.
        let leader =
            Leader { router: Arc::clone(router), queues: queues.clone(), shard, term: Some(term), pace };
        router.shards().spawn_beside(shard, leader.run());
    }
}

/// The task that decides the queue of one shard.
struct Leader {
    router: Arc<Router>,
    queues: LeaderQueues,
    shard: ShardIndex,
    /// `None` once it is back in the queue.
    term: Option<LeaderTerm>,
    pace: Pace,
}

/// What one decision is about.
enum LeaderWork {
    Group(Vec<Waiting>),
    Settlement(Box<Register>, oneshot::Sender<Verdict>),
}

impl Leader {
    async fn run(mut self) {
        let queues = self.queues.clone();
        loop {
            let leading = queues.0.leading.try_read();
            if leading.is_err() {
                queues.of(self.shard).step_down(&WriteError::Stopping, |client| !client.waits_for_disk);
            }
            let Some(work) = self.next_work() else { return };
            match work {
                LeaderWork::Group(mut group) => {
                    while !group.is_empty() {
                        // The other replicas serve a group on the account whose turn it is.
                        let ids = group.iter().flat_map(|waiting| waiting.client.ids.iter()).collect();
                        let context = RequestContext::from(RequestOrigin { account: group[0].account, ids });
                        group = context.scope(self.answer(group)).await;
                    }
                }
                LeaderWork::Settlement(register, answer) => {
                    if let Ok((_, Some(verdict))) = self.decide(&[], Some(*register)).await {
                        let _ = answer.send(verdict);
                    }
                }
            }
            let shards = self.router.shards();
            if shards.register(self.shard).bytes() > PROPOSAL_KEPT_BYTES_MAX && !shards.is_stalled() {
                // A failure leaves the proposal to `finish_idle_proposals`.
                let _ = self.decide(&[], None).await;
            }
        }
    }

    /// Decides a group. Returns the reads and deletions that a full disk has refused because of other requests.
    async fn answer(&mut self, mut group: Vec<Waiting>) -> Vec<Waiting> {
        let outcomes = match self.decide(&group, None).await {
            Ok((outcomes, _)) => outcomes,
            Err(error) => vec![Err(error); group.len()],
        };
        self.queues.of(self.shard).waiting.put_back(group.split_off(outcomes.len()));
        let needs_space = |waiting: &Waiting| !waiting.request.transaction.adds_no_value();
        let is_mixed = group.iter().any(needs_space);
        let mut again = Vec::new();
        for (waiting, outcome) in group.into_iter().zip(outcomes) {
            match outcome {
                Err(WriteError::InsufficientStorage(_)) if is_mixed && !needs_space(&waiting) => {
                    again.push(waiting);
                }
                outcome => self.queues.answer(waiting, outcome),
            }
        }
        again
    }

    /// The next work that still has a client. If there is none, the task has to end.
    fn next_work(&mut self) -> Option<LeaderWork> {
        self.step_down_if_needed();
        let mut queue = self.queues.of(self.shard);
        queue.settlements.retain(|(_, answer)| !answer.is_closed());
        if let Some((register, answer)) = queue.settlements.pop_front() {
            return Some(LeaderWork::Settlement(Box::new(register), answer));
        }
        queue.waiting.extract(|client| client.answer.is_closed());
        let group = queue.waiting.next_group(|Waiting { request, client, .. }| {
            request.candidates = client.candidates.as_ref().map(|shared| Arc::clone(&lock(&shared.0)));
        });
        if group.is_empty() {
            queue.term = self.term.take();
            queue.settlements = VecDeque::new();
            return None;
        }
        Some(LeaderWork::Group(group))
    }

    /// If the disk has stalled or a better leader has returned, refuses the queued work that another replica can do, and
    /// returns that as an event.
    fn step_down_if_needed(&self) -> Option<Event> {
        if self.router.shards().is_stalled() && !is_on(Mutation::StalledLeaderStays) {
            self.queues.of(self.shard).step_down(&WriteError::Overloaded, |client| !client.waits_for_disk);
            return Some(Event::Stalled);
        }
        let is_first = self.router.is_first_leader(self.shard);
        let mut queue = self.queues.of(self.shard);
        if is_first {
            queue.times_first += 1;
            return None;
        }
        let times_first = queue.times_first;
        queue.refuse(&WriteError::NotHere, |client| client.times_first < times_first);
        Some(Event::Superseded)
    }

    /// Whether all of `group` may go back to a better leader.
    fn may_yield(&self, group: &[Waiting]) -> bool {
        let times_first = self.queues.of(self.shard).times_first;
        !group.is_empty() && group.iter().all(|waiting| waiting.client.times_first < times_first)
    }

    /// Notes how long the decision has waited for an event, and what was read for its requests.
    fn measure(&mut self, group: &[Waiting], decision: &Decision, event: &Event, waits_since_ms: &mut u64) {
        let now_ms = self.queues.now_ms();
        match event {
            Event::Late | Event::Stalled | Event::Superseded => return,
            Event::Replied { reply: Ok(reply), .. } if !matches!(reply, RegisterReply::Rejected(_)) => {
                self.pace.note(now_ms - *waits_since_ms);
            }
            Event::Stored(_, Ok(())) => self.pace.note(now_ms - *waits_since_ms),
            _ => {}
        }
        *waits_since_ms = now_ms;
        let Some(read) = decision.bytes_read(event) else { return };
        let mut queue = self.queues.of(self.shard);
        for (waiting, bytes) in group.iter().zip(read) {
            queue.waiting.has_read(now_ms, &waiting.request.transaction, bytes);
        }
    }

    /// Keeps what the next decision needs of one that has finished.
    fn conclude(&mut self, decision: &Decision) {
        self.term = Some(decision.term());
        let now = self.queues.job_time(&self.router);
        let mut queue = self.queues.of(self.shard);
        self.pace.ended_ms = self.queues.now_ms();
        queue.pace = self.pace;
        queue.finished_time = decision.term().finished_time();
        queue.candidates.retain(|shared| shared.strong_count() > 0);
        let Some(register) = decision.last_finished() else { return };
        for shared in queue.candidates.iter().filter_map(Weak::upgrade) {
            shared.change(|candidates| candidates.follow(register, now));
        }
    }

    fn plan(&self, layout: &Layout) -> Result<DecisionPlan, WriteError> {
        let node = self.router.node();
        let shard = self.shard;
        let shards = self.router.shards();
        write_plan(layout, node, shard)?;
        let peers = peers(&self.router, layout, shard);
        let leader = shards.random().max(1);
        Ok(DecisionPlan { node, shard, layout: layout.clone(), peers, leader, limits: shards.limits() })
    }

    async fn decide(
        &mut self,
        group: &[Waiting],
        settled: Option<Register>,
    ) -> Result<(Vec<RequestOutcome>, Option<Verdict>), WriteError> {
        let router = &*Arc::clone(&self.router);
        let shard = self.shard;
        let mut waits_since_ms = self.queues.now_ms();
        let is_busy = waits_since_ms <= self.pace.ended_ms + self.pace.takeover_ms();
        let term = self.term.map(|term| if is_busy { term } else { term.after_idling() }).unwrap_or_default();
        let layout = router.layout();
        let shards = router.shards();
        let plan = self.plan(&layout)?;
        // Most replies that are timed need no commit, so a leader waits longer than a read does.
        let hedge_delay = 3 * router.hedge_delay(&plan.peers);
        let mut losses = shards.peer_losses(shard);
        let (mut decision, mut effects) = match settled {
            Some(register) => Decision::settle(term, plan, register),
            None => {
                Decision::start(term, plan, group.iter().map(|waiting| waiting.request.clone()).collect())
            }
        };
        let mut pending = FuturesUnordered::<BoxFuture<'_, Event>>::new();
        let mut hedge = pin!(sleep(hedge_delay));
        let mut hedges = false;
        let mut stall_check = pin!(sleep(Duration::from_millis(STALL_CHECK_MS)));
        // A decision reports a stall once. If no other leader settles its proposal, the proposal waits for the disk.
        let mut may_stall = !group.iter().any(|waiting| waiting.client.waits_for_disk);
        loop {
            for effect in std::mem::take(&mut effects) {
                hedges = matches!(&effect, Effect::Ask { node, .. } if *node != router.node());
                if hedges {
                    hedge.as_mut().reset(Instant::now() + hedge_delay);
                }
                if let Effect::Finish(outcomes) = effect {
                    self.conclude(&decision);
                    return Ok((outcomes, decision.verdict()));
                }
                pending.extend(carry_out(router, &layout, shard, self.pace, effect));
            }
            let event = tokio::select! {
                biased;
                Some(event) = pending.next() => event,
                () = &mut hedge, if hedges => {
                    hedges = false;
                    Event::Late
                }
                () = &mut stall_check => {
                    stall_check.as_mut().reset(Instant::now() + Duration::from_millis(STALL_CHECK_MS));
                    match self.step_down_if_needed() {
                        Some(Event::Stalled) if std::mem::take(&mut may_stall) => Event::Stalled,
                        Some(Event::Superseded) if self.may_yield(group) => Event::Superseded,
                        Some(_) | None => continue,
                    }
                }
            };
            self.measure(group, &decision, &event, &mut waits_since_ms);
            let cluster = shards.time().now();
            let now = LeaderTime {
                wall: shards.time().corrected(),
                cluster,
                jobs: self.queues.job_time_at(cluster),
            };
            let has_lost = std::mem::replace(&mut losses, shards.peer_losses(shard)) != losses;
            let abandoned =
                (0..group.len()).filter(|at| group[*at].client.answer.is_closed()).map(Event::Abandoned);
            for event in abandoned.chain(has_lost.then_some(Event::PeerLostData)).chain([event]) {
                effects.extend(decision.step(now, event));
            }
        }
    }
}

/// The other replicas of all live layout versions that can be reached, the nearest first.
fn peers(router: &Router, layout: &Layout, shard: ShardIndex) -> Vec<NodeId> {
    let others: Vec<NodeId> =
        layout.holders(shard).into_iter().filter(|node| *node != router.node()).collect();
    router.nearest(&others)
}

/// Starts an effect, and returns the event that it will lead to.
fn carry_out<'r>(
    router: &'r Router,
    layout: &'r Layout,
    shard: ShardIndex,
    pace: Pace,
    effect: Effect,
) -> Option<BoxFuture<'r, Event>> {
    Some(match effect {
        Effect::Ask { phase, node, request } => ask(router, layout, shard, phase, node, request),
        Effect::Store(phase, states) => {
            let stored = router.shards().store_decided(shard, states, layout.clone());
            Box::pin(async move { Event::Stored(phase, stored.await) })
        }
        Effect::HandOver(register) => Box::pin(async move {
            let others = router.leaders(layout, shard).into_iter().filter(|node| *node != router.node());
            for node in others {
                if let Some(verdict) =
                    settle_at(router, node, layout.version().number, shard, pace, &register).await
                {
                    return Event::Settled(Some(verdict));
                }
            }
            Event::Settled(None)
        }),
        Effect::Pause(pause_ms) => Box::pin(async move {
            let takeover_ms = pace.takeover_ms();
            let random_ms = router.shards().random() % pause_ms.max(takeover_ms / 2);
            sleep(Duration::from_millis(takeover_ms + random_ms)).await;
            Event::Resumed(peers(router, layout, shard))
        }),
        Effect::Finish(_) => return None,
    })
}

/// Asks another node to [`settle`] a proposal. The request is on its way when this returns.
fn settle_at(
    router: &Router,
    node: NodeId,
    version: u64,
    shard: ShardIndex,
    pace: Pace,
    register: &Register,
) -> impl Future<Output = Option<Verdict>> + use<> {
    let body = Message::Settle { version, shard, register: Box::new(register.clone()) }.encode();
    let deadline = Duration::from_secs(SETTLE_TIMEOUT_S) + Duration::from_millis(2 * pace.takeover_ms());
    let answer = router.peers().request(node, Link::Request, Subsystem::Replication, body.into(), deadline);
    async move { decode(&answer.await.ok()?).ok()? }
}

/// A task that is dropped with its thread leaves the queue to the next one, which begins with a new ballot.
impl Drop for Leader {
    fn drop(&mut self) {
        if self.term.is_some() {
            let mut queue = self.queues.of(self.shard);
            queue.step_down(&WriteError::Stopping, |_| true);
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
        let replied = router.shards().ask_register(shard, request, router.is_sole(layout, shard));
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
pub(crate) async fn finish_idle_proposals(router: Weak<Router>, queues: LeaderQueues, accepted: Arc<Notify>) {
    let mut open = BTreeMap::<ShardIndex, (ProposalId, u32)>::new();
    loop {
        sleep(Duration::from_millis(PROPOSAL_IDLE_MS)).await;
        let Some(router) = router.upgrade() else { return };
        let layout = router.layout();
        let before = std::mem::take(&mut open);
        for shard in ShardIndex::all() {
            let register = router.shards().register(shard);
            if register.open.is_none() {
                continue;
            }
            let unchanged = before.get(&shard).filter(|(id, _)| *id == register.accepted);
            let ticks = unchanged.map_or(0, |(_, ticks)| ticks + 1);
            // Only the leader runs a ballot. Another replica that did would interrupt it.
            let leader = router.leaders(&layout, shard).first().copied();
            let is_leader = leader == Some(router.node());
            let is_due = ticks > if is_leader { 0 } else { PROPOSAL_REMINDER_TICKS };
            open.insert(shard, (register.accepted, if is_due { 0 } else { ticks }));
            // A failure leaves the proposal open, and it is tried again.
            match leader.filter(|_| is_due && queues.of(shard).term.is_some()) {
                Some(_) if is_leader => {
                    let router = Arc::clone(&router);
                    let queues = queues.clone();
                    tokio::spawn(async move { settle(&router, &queues, shard, Register::default()).await });
                }
                // A leader that answers through a third node finishes or outranks the proposal itself.
                Some(leader) if router.relay_to(leader).is_none() => {
                    tokio::spawn(remind(Arc::clone(&router), queues.clone(), leader, shard, register));
                }
                Some(_) | None => {}
            }
        }
        drop((router, layout));
        if open.is_empty() {
            accepted.notified().await;
        }
    }
}

/// Has the leader settle a proposal that stays open here, or settles it here if the leader cannot.
async fn remind(
    router: Arc<Router>,
    queues: LeaderQueues,
    leader: NodeId,
    shard: ShardIndex,
    register: Register,
) {
    let version = router.layout().version().number;
    let pace = queues.of(shard).pace;
    if settle_at(&router, leader, version, shard, pace, &register).await.is_none() {
        settle(&router, &queues, shard, register).await;
    }
}
