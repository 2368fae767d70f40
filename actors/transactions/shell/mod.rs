//! The leader's shell: a queue for each shard, and a task that decides it group by group.

pub(crate) mod changes;
mod effects;
pub(crate) mod finder;
mod leader;
pub(crate) mod resolution;

use self::finder::LeaderFinder;
use self::leader::Leader;
use self::resolution::PassedOn;
use crate::apply::LeaderTime;
use crate::backlog::{Backlog, BacklogEntry};
use crate::candidates::TakeCandidates;
use crate::core::LeaderTerm;
use crate::early::Forwarder;
use crate::group::QueuedTransaction;
use crate::idempotency::{IdempotencyBudget, IdempotencyReservation};
use crate::leader_selection::{LeaderRole, QueueTerms, YieldPolicy};
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{RwLock, oneshot};
use tokio::time::{Instant, sleep_until};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{Partition, ShardIndex};
use troupe_base::limits::{
    CONDITIONAL_QUEUE_MAX, JOB_TIME_BACKWARD_STEP_MS_MAX, PROBATION_S, STALL_CHECK_MS,
    TAKEOVER_MS_MAX, TAKEOVER_PHASES,
};
use troupe_base::lock;
use troupe_base::request_context::{CorrelationIds, RequestOrigin};
use troupe_quorum::message::transaction::{RequestResult, Resolution, TakeKind, Transaction};
use troupe_quorum::router::Router;
use troupe_shard::{Quota, Register, WriteError};

/// The queues of the shards that this node leads. Clones share them.
#[derive(Clone)]
pub struct LeaderQueues(Arc<Leadership>);

struct Leadership {
    /// By shard index.
    queues: Vec<Mutex<LeaderQueue>>,
    finder: LeaderFinder,
    idempotency_records: IdempotencyBudget,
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

    /// Forgets the waits if the leader has been idle for as long as a probation. They may be from a
    /// fault that has healed, and would have it pause for seconds when it returns.
    fn forget_old_waits(&mut self, now_ms: u64) {
        if now_ms >= self.ended_ms + PROBATION_S[0] * 1000 {
            self.waits_ms = Default::default();
        }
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
    resolutions: VecDeque<QueuedResolution>,
    /// The settlements that this node is passing on to better leaders.
    passed_on: PassedOn,
    /// Alive while the queue's task waits for another leader to settle its proposal.
    hand_over: Weak<()>,
    /// `None` while a task decides the queue.
    term: Option<LeaderTerm>,
    /// The candidates that follow the leader's proposals.
    candidates: Vec<Weak<SharedCandidates>>,
    /// The time of the newest finished proposal that they can have followed.
    finished_time: u64,
    pace: Pace,
    yield_policy: YieldPolicy,
}

impl LeaderQueue {
    /// Refuses the queued work that this node leaves to other replicas in its present
    /// `leader_role`.
    fn shed(&mut self, leader_role: LeaderRole) {
        self.yield_policy.observe(leader_role);
        if leader_role == LeaderRole::Preferred {
            return;
        }

        let yield_policy = self.yield_policy;
        self.resolutions
            .retain(|queued| yield_policy.refusal(leader_role, queued.terms).is_none());
        self.refuse(|client| yield_policy.refusal(leader_role, client.terms));
    }

    /// Refuses all settlements until the result is dropped. The leader that this node waits for may
    /// pass a settlement on to this node, and then each would wait for the other.
    fn begin_hand_over(&mut self) -> Arc<()> {
        let hand_over = Arc::new(());
        self.hand_over = Arc::downgrade(&hand_over);
        self.resolutions.clear();
        hand_over
    }

    fn takes_resolution(&self) -> bool {
        self.hand_over.strong_count() == 0 && self.resolutions.len() < CONDITIONAL_QUEUE_MAX
    }

    fn refuse(&mut self, refusal: impl Fn(&Client) -> Option<WriteError>) {
        for waiting in self.waiting.extract(|client| refusal(client).is_some()) {
            if let Some(error) = refusal(&waiting.client) {
                let _ = waiting.client.answer.send(Err(error));
            }
        }
    }
}

/// A request to settle the open proposal of `register`. Dropping it reports [`Resolution::Failed`].
struct QueuedResolution {
    register: Register,
    terms: QueueTerms,
    answer: oneshot::Sender<Resolution>,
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
    terms: QueueTerms,
    /// The node that would use an early outcome.
    forwarder: Option<Forwarder>,
    candidates: Option<Arc<SharedCandidates>>,
    idempotency_room: Option<IdempotencyReservation>,
    answer: oneshot::Sender<RequestResult>,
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
            finder: LeaderFinder::default(),
            idempotency_records: IdempotencyBudget::default(),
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
        let is_small_step_back = (now.0..now.0 + JOB_TIME_BACKWARD_STEP_MS_MAX).contains(&last.0);
        if !is_small_step_back {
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
    fn record_commit(&self, took: Duration) {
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

    pub fn finder(&self) -> &LeaderFinder {
        &self.0.finder
    }

    pub fn idempotency_records(&self) -> &IdempotencyBudget {
        &self.0.idempotency_records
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
    fn answer(&self, waiting: Waiting, result: RequestResult) {
        if let Some(room) = waiting.client.idempotency_room {
            self.idempotency_records()
                .record(room, &waiting.request.transaction, &result);
        }
        // The client may have hung up.
        let _ = waiting.client.answer.send(result);
    }
}

/// Queues a transaction with this node as its leader. Dropping the receiver withdraws it, unless it
/// is proposed already.
pub(super) fn enqueue(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    RequestOrigin { tenant, ids }: RequestOrigin,
    transaction: &Arc<Transaction>,
    candidates: Option<Arc<SharedCandidates>>,
    waits_for_disk: bool,
    forwarder: Option<Forwarder>,
) -> oneshot::Receiver<RequestResult> {
    let of_bucket = router.shards().quota(transaction.partition.bucket);
    let of_bucket = of_bucket.map(|quota| quota.times(transaction.quota_factor()));
    let quota = of_bucket
        .into_iter()
        .chain(transaction.quota)
        .reduce(Quota::and);

    // A request without room for its outcome is queued all the same: it may be a repetition.
    let store = router.shards().store();
    let idempotency_room = queues.idempotency_records().reserve(
        tenant,
        transaction,
        quota,
        store.free_bytes(),
        store.idempotency_bytes(),
    );
    let may_record = idempotency_room.is_some();
    let request = QueuedTransaction {
        transaction: Arc::clone(transaction),
        candidates: None,
        quota,
        may_record,
    };

    let (answer, answered) = oneshot::channel();
    let shard = transaction.partition.shard();
    let is_first = queues.finder().is_first(router, shard);
    submit(router, queues, shard, |queue| {
        let client = Client {
            ids,
            terms: queue.yield_policy.admit(is_first, waits_for_disk),
            forwarder,
            candidates,
            idempotency_room,
            answer,
        };
        let waiting = Waiting {
            tenant,
            request,
            client,
        };
        if let Some(refused) = queue.waiting.push(waiting) {
            let _ = refused.client.answer.send(Err(WriteError::QueueFull));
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

/// Waits while `holds` returns true, but no longer than `limit`.
pub(super) async fn wait_at_most(limit: Duration, holds: impl Fn() -> bool) {
    wait_while(Instant::now() + limit, holds).await;
}

/// Waits until `end` at most.
pub(super) async fn wait_while(end: Instant, holds: impl Fn() -> bool) {
    while Instant::now() < end && holds() {
        sleep_until(end.min(Instant::now() + Duration::from_millis(STALL_CHECK_MS))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_resolution_is_queued_behind_a_hand_over() {
        let mut queue = LeaderQueue::default();
        let hand_over = queue.begin_hand_over();
        assert!(!queue.takes_resolution());
        drop(hand_over);
        assert!(queue.takes_resolution());
    }

    /// Regression: a leader whose disk had recovered met its substitute, and paused for seconds.
    #[test]
    fn a_leader_that_returns_from_probation_does_not_go_by_its_slow_commits() {
        let mut pace = Pace {
            ended_ms: 5000,
            ..Pace::default()
        };
        pace.note(800);
        pace.note(800);

        pace.forget_old_waits(6000);
        assert_eq!(pace.takeover_ms(), TAKEOVER_MS_MAX);
        pace.forget_old_waits(5000 + PROBATION_S[0] * 1000);
        assert_eq!(pace.takeover_ms(), 0);
    }
}
