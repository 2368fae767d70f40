//! The leader's shell: a queue for each shard, and a task that decides it group by group.

use crate::apply::LeaderTime;
use crate::backlog::{Backlog, BacklogEntry};
use crate::candidates::TakeCandidates;
use crate::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm};
use crate::group::{QueuedTransaction, list_candidates};
use crate::outcomes::{OutcomeBudget, OutcomeReservation};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, RwLock, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{NodeId, Partition, ShardIndex};
use troupe_base::limits::{
    CONDITIONAL_PAUSES_MS, CONDITIONAL_QUEUE_MAX, JOB_TIME_SETBACK_MS_MAX, OFFER_DELAY_US_MAX,
    PROPOSAL_BYTES_PER_MS, PROPOSAL_IDLE_MS, PROPOSAL_KEPT_BYTES_MAX, PROPOSAL_REMINDER_TICKS,
    REGISTER_TIMEOUT_S, SETTLE_TIMEOUT_S, STALL_CHECK_MS, STALLED_AFTER_MS, TAKEOVER_MS_MAX,
    TAKEOVER_PHASES, VOTE_WAIT_MS,
};
use troupe_base::lock;
use troupe_base::request_context::{CorrelationIds, RequestContext, RequestOrigin};
use troupe_control::layout::Layout;
use troupe_quorum::message::transaction::{RequestOutcome, TakeKind, Transaction};
use troupe_quorum::message::{Message, RegisterAnswer, decode};
use troupe_quorum::router::Router;
use troupe_quorum::write::core::write_plan;
use troupe_shard::{
    Proposal, ProposalId, Quota, Register, RegisterReply, RegisterRequest, UnknownCause, Verdict,
    WriteError,
};
use troupe_store::segments::SegmentSet;

/// The queues of the shards that this node leads. Clones share them.
#[derive(Clone)]
pub struct LeaderQueues(Arc<Leadership>);

struct Leadership {
    /// By shard index.
    queues: Vec<Mutex<LeaderQueue>>,
    outcomes: OutcomeBudget,
    started: Instant,
    /// The last result of [`LeaderQueues::job_time`].
    job_time: Mutex<WallMs>,
    /// Each decision holds it for reading. A node that stops takes it for writing, for good.
    leading: RwLock<()>,
    /// How long this node's replicas take to accept a proposal, unless they are busy.
    commit_us: AtomicU64,
    /// Until when leaders wait for this node to vote. It is set when the first one finds that the
    /// node does not.
    vote_awaited_until: OnceLock<Instant>,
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

    /// How long another leader needs for its first group. The longest wait is left out, because a
    /// disk may have stalled.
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
    /// How often this node has found itself to be the first leader within reach, or has paused for
    /// a rival.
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

/// The candidates of some takes, from the beginning of their read. A group gets those of the moment
/// when it is formed.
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
    /// [`LeaderQueue::times_first`] before the request came. While that is unchanged, a better
    /// leader has refused the request and has not been away since, so it is not sent back.
    times_first: u64,
    candidates: Option<Arc<SharedCandidates>>,
    outcome_room: Option<OutcomeReservation>,
    answer: oneshot::Sender<RequestOutcome>,
}

impl Default for LeaderQueues {
    fn default() -> LeaderQueues {
        let queue = |_| {
            Mutex::new(LeaderQueue {
                term: Some(LeaderTerm::default()),
                ..LeaderQueue::default()
            })
        };
        let queues = ShardIndex::all().map(queue).collect();
        let started = Instant::now();
        LeaderQueues(Arc::new(Leadership {
            queues,
            outcomes: OutcomeBudget::default(),
            started,
            job_time: Mutex::new(WallMs(0)),
            leading: RwLock::default(),
            commit_us: AtomicU64::new(0),
            vote_awaited_until: OnceLock::new(),
        }))
    }
}

impl LeaderQueues {
    /// Waits for the decisions that are under way. After its decision, each shard refuses its
    /// requests, and so the next leader never competes with this one.
    pub async fn drain(&self) {
        std::mem::forget(self.0.leading.write().await);
    }

    /// The time by which jobs are due. It is the time that hides expired values, without small
    /// steps back.
    pub(super) fn job_time(&self, router: &Router) -> WallMs {
        self.job_time_at(router.shards().time().now())
    }

    fn job_time_at(&self, cluster: ClusterTime) -> WallMs {
        let now = cluster.earliest;
        let mut last = lock(&self.0.job_time);
        if !(now.0..now.0 + JOB_TIME_SETBACK_MS_MAX).contains(&last.0) {
            *last = now;
        }
        *last
    }

    fn leader_time(&self, router: &Router) -> LeaderTime {
        let cluster = router.shards().time().now();
        LeaderTime {
            wall: cluster.estimate,
            cluster,
            jobs: self.job_time_at(cluster),
        }
    }

    /// The estimate follows a quicker commit at once, and slower ones gradually.
    fn note_commit(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before_us = self.0.commit_us.load(Ordering::Relaxed);
        let raised_us = before_us + took_us.saturating_sub(before_us) / 32;
        self.0
            .commit_us
            .store(took_us.min(raised_us), Ordering::Relaxed);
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
        let candidates = TakeCandidates::new(
            partition.hash,
            kind,
            now,
            queue.finished_time.max(finished_here),
        );
        let shared = Arc::new(SharedCandidates(Mutex::new(Arc::new(candidates))));
        queue.candidates.retain(|shared| shared.strong_count() > 0);
        queue.candidates.push(Arc::downgrade(&shared));
        shared
    }

    fn of(&self, shard: ShardIndex) -> MutexGuard<'_, LeaderQueue> {
        lock(&self.0.queues[shard.index()])
    }

    pub fn outcomes(&self) -> &OutcomeBudget {
        &self.0.outcomes
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.0.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// What a transaction is expected to cost.
    pub(super) fn cost(&self, transaction: &Transaction) -> usize {
        self.of(transaction.partition.shard())
            .waiting
            .cost(transaction)
    }

    /// Answers a request, and charges its outcome if that is recorded. Repetitions are charged too.
    fn answer(&self, waiting: Waiting, outcome: RequestOutcome) {
        if let Some(room) = waiting.client.outcome_room {
            self.outcomes()
                .record(room, &waiting.request.transaction, &outcome);
        }
        // The client may have hung up.
        let _ = waiting.client.answer.send(outcome);
    }
}

/// Settles the open proposal of a register for the node `from`. This node leads only if no better
/// leader can, because it would interrupt that one. `None` if it cannot either. With an empty
/// register, it only finishes whatever is open.
pub async fn settle(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    from: NodeId,
    shard: ShardIndex,
    register: Register,
) -> Option<Verdict> {
    let layout = router.layout();
    let version = layout.version().number;
    let is_other = |node: &NodeId| *node != router.node();
    // Nodes may rank each other differently. A proposal that only moves forward in the layout's
    // order makes no circle.
    let is_forward = |node| {
        !is_other(&from)
            || layout
                .leaders(shard)
                .take_while(is_other)
                .any(|other| other == node)
    };
    let before = router
        .leaders(&layout, shard)
        .into_iter()
        .take_while(is_other);
    let better = before
        .filter(|node| *node != from && is_forward(*node))
        .collect();
    drop(layout);
    let pace = queues.of(shard).pace;
    if let Some(verdict) = settle_at(router, better, version, shard, pace, &register).await {
        return Some(verdict);
    }
    let (answer, answered) = oneshot::channel();
    submit(router, queues, shard, |queue| {
        if queue.settlements.len() < CONDITIONAL_QUEUE_MAX {
            queue.settlements.push_back((register, answer));
        }
    });
    answered.await.ok()
}

/// Queues a transaction with this node as its leader. Dropping the receiver withdraws it, unless it
/// is proposed already.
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
    let quota = of_bucket
        .into_iter()
        .chain(transaction.quota)
        .reduce(Quota::and);
    let store = router.shards().store();
    let outcome_room = queues.outcomes().reserve(
        account,
        transaction,
        quota,
        store.free_bytes(),
        store.outcome_bytes(),
    );
    let may_record = outcome_room.is_some();
    let request = QueuedTransaction {
        transaction: Arc::clone(transaction),
        candidates: None,
        quota,
        may_record,
    };
    let (answer, answered) = oneshot::channel();
    let is_first = router.is_first_leader(transaction.partition.shard());
    submit(router, queues, transaction.partition.shard(), |queue| {
        let client = Client {
            ids,
            waits_for_disk,
            times_first: queue.times_first,
            candidates,
            outcome_room,
            answer,
        };
        queue.times_first += u64::from(is_first);
        if let Some(refused) = queue.waiting.push(Waiting {
            account,
            request,
            client,
        }) {
            let _ = refused.client.answer.send(Err(WriteError::Contended));
        }
    });
    answered
}

/// Adds work to a shard's queue, and starts the shard's task unless it runs. The work is dropped if
/// its receiver is.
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
        let leader = Leader {
            router: Arc::clone(router),
            queues: queues.clone(),
            shard,
            term: Some(term),
            pace,
        };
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
        self.await_vote().await;
        loop {
            let leading = queues.0.leading.try_read();
            if leading.is_err() {
                queues
                    .of(self.shard)
                    .step_down(&WriteError::Stopping, |client| !client.waits_for_disk);
            }
            let Some(work) = self.next_work() else { return };
            match work {
                LeaderWork::Group(mut group) => {
                    while !group.is_empty() {
                        // The other replicas serve a group on the account whose turn it is.
                        let ids = group
                            .iter()
                            .flat_map(|waiting| waiting.client.ids.iter())
                            .collect();
                        let context = RequestContext::from(RequestOrigin {
                            account: group[0].account,
                            ids,
                        });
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
            if shards.register(self.shard).bytes() > PROPOSAL_KEPT_BYTES_MAX
                && !shards.lane().is_stalled()
            {
                // A failure leaves the proposal to `finish_idle_proposals`.
                let _ = self.decide(&[], None).await;
            }
        }
    }

    /// A node that has just started does not vote until its peers have verified its disk. If it
    /// refused its requests meanwhile, the next replica would begin to lead them just when this one
    /// is ready, and the two would compete.
    async fn await_vote(&self) {
        let shards = self.router.shards();
        let is_held_back = || !shards.may_vote(self.shard) && shards.status(self.shard).may_vote();
        if is_held_back() {
            let end = || Instant::now() + Duration::from_millis(VOTE_WAIT_MS);
            wait_while(
                *self.queues.0.vote_awaited_until.get_or_init(end),
                is_held_back,
            )
            .await;
        }
    }

    /// Decides a group. Returns the reads and deletions that a full disk has refused because of
    /// other requests.
    async fn answer(&mut self, mut group: Vec<Waiting>) -> Vec<Waiting> {
        let outcomes = match self.decide(&group, None).await {
            Ok((outcomes, _)) => outcomes,
            Err(error) => vec![Err(error); group.len()],
        };
        self.queues
            .of(self.shard)
            .waiting
            .put_back(group.split_off(outcomes.len()));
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
        let group = queue.waiting.next_group(
            |Waiting {
                 request, client, ..
             }| {
                request.candidates = client
                    .candidates
                    .as_ref()
                    .map(|shared| Arc::clone(&lock(&shared.0)));
            },
        );
        if group.is_empty() {
            queue.term = self.term.take();
            queue.settlements = VecDeque::new();
            return None;
        }
        Some(LeaderWork::Group(group))
    }

    /// If this node is unfit or a better leader has returned, refuses the queued work that another
    /// replica can do, and returns that as an event.
    fn step_down_if_needed(&self) -> Option<Event> {
        if self.router.is_unfit(self.shard) {
            self.queues
                .of(self.shard)
                .step_down(&WriteError::Overloaded, |client| !client.waits_for_disk);
            return Some(Event::Stalled);
        }
        let is_first = self.router.is_first_leader(self.shard);
        let mut queue = self.queues.of(self.shard);
        if is_first {
            queue.times_first += 1;
            return None;
        }
        let times_first = queue.times_first;
        queue.refuse(&WriteError::NotHere, |client| {
            client.times_first < times_first
        });
        Some(Event::Superseded)
    }

    /// Whether all of `group` may go back to a better leader.
    fn may_yield(&self, group: &[Waiting]) -> bool {
        let times_first = self.queues.of(self.shard).times_first;
        !group.is_empty()
            && group
                .iter()
                .all(|waiting| waiting.client.times_first < times_first)
    }

    /// Notes how long the decision has waited for an event, and what was read for its requests.
    fn measure(
        &mut self,
        group: &[Waiting],
        decision: &Decision,
        event: &Event,
        waits_since_ms: &mut u64,
    ) {
        let now_ms = self.queues.now_ms();
        match event {
            Event::Late | Event::Stalled | Event::Superseded => return,
            Event::Replied {
                reply: Ok(reply), ..
            } if !matches!(reply, RegisterReply::Rejected(_)) => {
                self.pace.note(now_ms - *waits_since_ms);
            }
            Event::Stored(_, Ok(())) => self.pace.note(now_ms - *waits_since_ms),
            _ => {}
        }
        *waits_since_ms = now_ms;
        let Some(read) = decision.bytes_read(event) else {
            return;
        };
        let mut queue = self.queues.of(self.shard);
        for (waiting, bytes) in group.iter().zip(read) {
            queue
                .waiting
                .has_read(now_ms, &waiting.request.transaction, bytes);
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
        let Some(register) = decision.last_finished() else {
            return;
        };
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
        let round_trip_us = peers
            .first()
            .and_then(|peer| self.router.peers().links().get(peer)?.round_trip_us);
        let commit_us = self.queues.0.commit_us.load(Ordering::Relaxed);
        let may_offer = commit_us <= round_trip_us.unwrap_or(0) + OFFER_DELAY_US_MAX;
        Ok(DecisionPlan {
            node,
            shard,
            layout: layout.clone(),
            peers,
            leader,
            limits: shards.limits(),
            may_offer,
        })
    }

    /// The requests of a group. Its takes get the candidates of this node's replica, unless they
    /// have some.
    async fn requests(&self, group: &[Waiting], term: LeaderTerm) -> Vec<QueuedTransaction> {
        let mut requests: Vec<_> = group
            .iter()
            .map(|waiting| waiting.request.clone())
            .collect();
        let takes = requests
            .iter()
            .filter(|take| take.candidates.is_none() && take.transaction.takes_max() > 0);
        let segments = SegmentSet::of(takes.map(|take| take.transaction.partition.hash));
        if segments.is_empty() {
            return requests;
        }
        let shards = self.router.shards();
        let now = self.queues.leader_time(&self.router);
        let finished = term
            .finished_time()
            .max(shards.register(self.shard).finished_time());
        let fetch = shards.fetch(
            || (requests.clone(), now),
            |(requests, now), snapshot| list_candidates(snapshot, &mut requests.clone(), *now, 0),
        );
        if timeout(Duration::from_millis(STALLED_AFTER_MS), fetch.done()).await == Ok(Ok(()))
            && shards.may_vote(self.shard)
            && let Ok(view) = shards.view(self.shard, segments)
            && shards.may_vote(self.shard)
        {
            list_candidates(&view.snapshot, &mut requests, now, finished);
        }
        requests
    }

    async fn decide(
        &mut self,
        group: &[Waiting],
        settled: Option<Register>,
    ) -> Result<(Vec<RequestOutcome>, Option<Verdict>), WriteError> {
        let router = &*Arc::clone(&self.router);
        let queues = &self.queues.clone();
        let shard = self.shard;
        let mut waits_since_ms = self.queues.now_ms();
        let is_busy = waits_since_ms <= self.pace.ended_ms + self.pace.takeover_ms();
        let term = self
            .term
            .map(|term| if is_busy { term } else { term.after_idling() })
            .unwrap_or_default();
        let layout = router.layout();
        let shards = router.shards();
        let plan = self.plan(&layout)?;
        // Most replies that are timed need no commit, so a leader waits longer than a read does.
        let hedge_delay = 3 * router.hedge_delay(&plan.peers);
        let mut losses = shards.peer_losses(shard);
        let (mut decision, mut effects) = match settled {
            Some(register) => Decision::settle(term, plan, register),
            None => Decision::start(term, plan, self.requests(group, term).await),
        };
        let mut pending = FuturesUnordered::<BoxFuture<'_, Event>>::new();
        let mut hedge = pin!(sleep(hedge_delay));
        let mut hedges = false;
        let mut stall_check = pin!(sleep(Duration::from_millis(STALL_CHECK_MS)));
        // A decision reports a stall once. If no other leader settles its proposal, the proposal
        // waits for the disk.
        let mut may_stall = !group.iter().any(|waiting| waiting.client.waits_for_disk);
        loop {
            for effect in std::mem::take(&mut effects) {
                hedges = false;
                if let Effect::Ask { node, request, .. } = &effect
                    && *node != router.node()
                {
                    hedges = true;
                    hedge
                        .as_mut()
                        .reset(Instant::now() + hedge_delay + sending_time(request));
                }
                if let Effect::Finish(outcomes) = effect {
                    self.conclude(&decision);
                    return Ok((outcomes, decision.verdict()));
                }
                pending.extend(carry_out(router, queues, &layout, shard, self.pace, effect));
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
            let now = queues.leader_time(router);
            let has_lost = std::mem::replace(&mut losses, shards.peer_losses(shard)) != losses;
            let abandoned = (0..group.len())
                .filter(|at| group[*at].client.answer.is_closed())
                .map(Event::Abandoned);
            for event in abandoned
                .chain(has_lost.then_some(Event::PeerLostData))
                .chain([event])
            {
                effects.extend(decision.step(now, event));
            }
        }
    }
}

/// The other replicas of all live layout versions that can be reached, the nearest first.
fn peers(router: &Router, layout: &Layout, shard: ShardIndex) -> Vec<NodeId> {
    let others: Vec<NodeId> = layout
        .holders(shard)
        .into_iter()
        .filter(|node| *node != router.node())
        .collect();
    router.nearest(&others)
}

/// How much longer than others a request may take, because of the proposal in it.
fn sending_time(request: &RegisterRequest) -> Duration {
    let time_ms = request.proposal().map_or(0, Proposal::bytes) / PROPOSAL_BYTES_PER_MS;
    Duration::from_millis((time_ms as u64).min(STALLED_AFTER_MS))
}

/// Starts an effect, and returns the event that it will lead to.
fn carry_out<'r>(
    router: &'r Router,
    queues: &'r LeaderQueues,
    layout: &'r Layout,
    shard: ShardIndex,
    pace: Pace,
    effect: Effect,
) -> Option<BoxFuture<'r, Event>> {
    Some(match effect {
        Effect::Ask {
            phase,
            node,
            request,
        } if node == router.node() => {
            let began = Instant::now();
            let replied =
                router
                    .shards()
                    .ask_register(shard, request, router.is_sole(layout, shard));
            Box::pin(async move {
                let reply = replied.await;
                if matches!(reply, Ok(RegisterReply::Accepted { .. })) {
                    queues.note_commit(began.elapsed());
                }
                Event::Replied { phase, node, reply }
            })
        }
        Effect::Ask {
            phase,
            node,
            request,
        } => {
            let message = Message::Register {
                version: layout.version().number,
                shard,
                request,
            };
            let answer = router.ask_within(node, &message, Duration::from_secs(REGISTER_TIMEOUT_S));
            Box::pin(async move {
                let answer = answer
                    .await
                    .ok()
                    .and_then(|body| RegisterAnswer::decode(&body).ok());
                let reply = answer
                    .map_or(Err(WriteError::Unknown(UnknownCause::Remote)), |answer| {
                        answer.0
                    });
                Event::Replied { phase, node, reply }
            })
        }
        Effect::Store(phase, states, acceptors) => {
            let stored = router
                .shards()
                .store_decided(shard, states, acceptors, layout.clone());
            Box::pin(async move { Event::Stored(phase, stored.await) })
        }
        Effect::HandOver(register) => Box::pin(async move {
            let mut others = router.leaders(layout, shard);
            others.retain(|node| *node != router.node());
            Event::Settled(
                settle_at(
                    router,
                    others,
                    layout.version().number,
                    shard,
                    pace,
                    &register,
                )
                .await,
            )
        }),
        Effect::Pause(pause_ms) => Box::pin(async move {
            let was_first = router.is_first_leader(shard);
            // The rival of the first leader has mostly gone, or gives way.
            let takeover_ms = if was_first && pause_ms == CONDITIONAL_PAUSES_MS[0] {
                0
            } else {
                pace.takeover_ms()
            };
            if takeover_ms > STALL_CHECK_MS {
                // A better leader may be at work, so the requests that it has refused go back to it
                // too.
                queues.of(shard).times_first += 1;
            }
            let random_ms = router.shards().random() % pause_ms.max(takeover_ms / 2);
            let end = Instant::now() + Duration::from_millis(takeover_ms + random_ms);
            wait_while(end, || was_first || !router.is_first_leader(shard)).await;
            Event::Resumed(peers(router, layout, shard))
        }),
        Effect::Finish(_) => return None,
    })
}

/// Waits until `end` at most.
async fn wait_while(end: Instant, holds: impl Fn() -> bool) {
    while Instant::now() < end && holds() {
        sleep_until(end.min(Instant::now() + Duration::from_millis(STALL_CHECK_MS))).await;
    }
}

/// Asks other nodes in turn to [`settle`] a proposal. One behind a cut link is left to the next,
/// which passes it on.
async fn settle_at(
    router: &Router,
    nodes: Vec<NodeId>,
    version: u64,
    shard: ShardIndex,
    pace: Pace,
    register: &Register,
) -> Option<Verdict> {
    let deadline =
        Duration::from_secs(SETTLE_TIMEOUT_S) + Duration::from_millis(2 * pace.takeover_ms());
    for node in nodes
        .into_iter()
        .filter(|node| router.relay_to(*node).is_none())
    {
        let settle = Message::Settle {
            version,
            shard,
            register: Box::new(register.clone()),
        };
        let answer = router.ask_within(node, &settle, deadline);
        if let Some(verdict) = answer.await.ok().and_then(|answer| decode(&answer).ok()?) {
            return Some(verdict);
        }
    }
    None
}

/// A task that is dropped with its thread leaves the queue to the next one, which begins with a new
/// ballot.
impl Drop for Leader {
    fn drop(&mut self) {
        if self.term.is_some() {
            let mut queue = self.queues.of(self.shard);
            queue.step_down(&WriteError::Stopping, |_| true);
            queue.term = Some(LeaderTerm::default());
        }
    }
}

/// Finishes the proposals that stay open at this node: those of a leader that has failed, and each
/// last one before a shard falls idle. The task sleeps while there is none, and ends with the
/// router.
pub(crate) async fn finish_idle_proposals(
    router: Weak<Router>,
    queues: LeaderQueues,
    accepted: Arc<Notify>,
) {
    let mut open = BTreeMap::<ShardIndex, (ProposalId, u32)>::new();
    loop {
        sleep(Duration::from_millis(PROPOSAL_IDLE_MS)).await;
        let Some(router) = router.upgrade() else {
            return;
        };
        let layout = router.layout();
        let before = std::mem::take(&mut open);
        for shard in ShardIndex::all() {
            let register = router.shards().register(shard);
            if register.open.is_none() {
                continue;
            }
            let unchanged = before
                .get(&shard)
                .filter(|(id, _)| *id == register.accepted);
            let ticks = unchanged.map_or(0, |(_, ticks)| ticks + 1);
            // Only the leader runs a ballot. Another replica that did would interrupt it.
            let leader = router.leaders(&layout, shard).first().copied();
            let is_leader = leader == Some(router.node());
            let is_due = ticks
                > if is_leader {
                    0
                } else {
                    PROPOSAL_REMINDER_TICKS
                };
            open.insert(shard, (register.accepted, if is_due { 0 } else { ticks }));
            // A leader that answers through a third node finishes or outranks the proposal itself.
            // A failure leaves it open.
            let is_direct = leader.is_some_and(|leader| router.relay_to(leader).is_none());
            if is_due && is_direct && queues.of(shard).term.is_some() {
                let register = if is_leader {
                    Register::default()
                } else {
                    register
                };
                let router = Arc::clone(&router);
                let queues = queues.clone();
                tokio::spawn(async move {
                    settle(&router, &queues, router.node(), shard, register).await
                });
            }
        }
        drop((router, layout));
        if open.is_empty() {
            accepted.notified().await;
        }
    }
}
