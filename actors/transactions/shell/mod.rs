//! The I/O side of the leader: a transaction queue for each shard, and a task that decides the
//! queued transactions group by group.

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

/// The per-shard queues of the transactions that this node decides as leader. Clones share the same
/// queues.
#[derive(Clone)]
pub struct LeaderQueues(Arc<Leadership>);

struct Leadership {
    /// The queue of each shard, by shard index.
    queues: Vec<Mutex<LeaderQueue>>,
    finder: LeaderFinder,
    idempotency_budget: IdempotencyBudget,
    started: Instant,
    /// The last result of [`LeaderQueues::job_time`].
    job_time: Mutex<WallMs>,
    /// A lock that each running decision holds for reading. On shutdown, the node acquires it for
    /// writing and never releases it.
    leading: RwLock<()>,
    /// An estimate of how many microseconds a local replica takes to accept a proposal when it is
    /// not busy.
    commit_us: AtomicU64,
    /// The deadline until which leader tasks wait for this node to be allowed to vote after its
    /// start. Set once, by the first task that finds that the node may not vote yet.
    vote_awaited_until: OnceLock<Instant>,
}

/// Recent latency measurements of one shard's decisions.
#[derive(Clone, Copy, Default)]
struct Pace {
    /// The durations of the last eight successful replica requests and Store phases, newest first.
    waits_ms: [u16; 8],
    /// When the last decision ended, in milliseconds since the queues were created.
    ended_ms: u64,
}

impl Pace {
    fn record(&mut self, wait_ms: u64) {
        self.waits_ms.rotate_right(1);
        self.waits_ms[0] = u16::try_from(wait_ms).unwrap_or(u16::MAX);
    }

    /// Clears the measured durations if the leader has been idle for the shortest probation period.
    /// They may stem from a fault that has since ended, and would make the leader back off for
    /// seconds when it resumes.
    fn forget_old_waits(&mut self, now_ms: u64) {
        if now_ms >= self.ended_ms + PROBATION_S[0] * 1000 {
            self.waits_ms = Default::default();
        }
    }

    /// Estimates how many milliseconds another leader needs to decide its first group, from this
    /// leader's recent latencies. The longest measurement is ignored, because a disk may have
    /// stalled.
    fn takeover_ms(mut self) -> u64 {
        self.waits_ms.sort_unstable_by_key(|wait| Reverse(*wait));
        (TAKEOVER_PHASES * u64::from(self.waits_ms[1])).min(TAKEOVER_MS_MAX)
    }
}

#[derive(Default)]
struct LeaderQueue {
    waiting: Backlog<Client>,
    /// The proposals that this node has been asked to resolve (finish or abort). They are processed
    /// before queued transactions.
    resolutions: VecDeque<QueuedResolution>,
    /// The resolution requests that this node is currently forwarding to better-ranked replicas.
    passed_on: PassedOn,
    /// Can be upgraded while the queue's task waits for another leader to resolve its proposal.
    hand_over: Weak<()>,
    /// The leader's Paxos state while the queue is idle. `None` while a task is processing the
    /// queue, because the task owns the state.
    term: Option<LeaderTerm>,
    /// The take candidate lists that must be updated with the keys of each proposal that this
    /// leader finishes.
    candidates: Vec<Weak<SharedCandidates>>,
    /// The logical time of the newest proposal that this leader knew to be finished when its last
    /// decision ended. New candidate lists start from this time.
    finished_time: u64,
    pace: Pace,
    yield_policy: YieldPolicy,
}

impl LeaderQueue {
    /// Rejects the queued transactions and resolution requests that other replicas should handle,
    /// given this node's current `leader_role`.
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

    /// Rejects all queued and new resolution requests until the returned guard is dropped. Called
    /// while this node hands a proposal over: the other leader may forward a resolution request
    /// back to this node, and each node would then wait for the other.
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

/// A queued request to resolve (finish or abort) the open proposal in `register`. If it is dropped,
/// the requester gets [`Resolution::Failed`].
struct QueuedResolution {
    register: Register,
    terms: QueueTerms,
    answer: oneshot::Sender<Resolution>,
}

/// The candidate keys that several takes share. The list exists from the start of its quorum read,
/// and is updated as proposals finish. A transaction group uses a snapshot from the moment when the
/// group is formed.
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
    /// The node that forwarded the transaction, if it is far enough away to benefit from an early
    /// result.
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
            idempotency_budget: IdempotencyBudget::default(),
            started,
            job_time: Mutex::new(WallMs(0)),
            leading: RwLock::default(),
            commit_us: AtomicU64::new(0),
            vote_awaited_until: OnceLock::new(),
        }))
    }
}

impl LeaderQueues {
    /// Waits for the decisions in progress to end, for a graceful shutdown. After its current
    /// decision, each shard rejects the requests that another replica can accept, so that the next
    /// leader does not compete with this node.
    pub async fn drain(&self) {
        std::mem::forget(self.0.leading.write().await);
    }

    /// Returns the time that decides which queued jobs are due. This is the earliest cluster time,
    /// which also hides expired values, except that small backward steps are ignored.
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
        let (cluster, step) = router.shards().time().now_with_step();
        LeaderTime {
            wall: cluster.estimate,
            cluster,
            jobs: self.job_time_at(cluster),
            step,
        }
    }

    /// Updates the estimate of the local commit latency with a commit that `took` this long. The
    /// estimate drops immediately to a faster sample, and rises only gradually towards slower
    /// samples.
    fn record_commit(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before_us = self.0.commit_us.load(Ordering::Relaxed);
        let raised_us = before_us + took_us.saturating_sub(before_us) / 32;
        self.0
            .commit_us
            .store(took_us.min(raised_us), Ordering::Relaxed);
    }

    /// Creates an empty take candidate list, and registers it so that it receives the keys of the
    /// proposals that this leader finishes from now on. The quorum read for the list must start
    /// after this call. `now` determines which jobs are due.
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

    pub fn idempotency_budget(&self) -> &IdempotencyBudget {
        &self.0.idempotency_budget
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.0.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the estimated cost of `transaction`, for admission control. The estimate includes
    /// the bytes that were recently read in its partition.
    pub(super) fn cost(&self, transaction: &Transaction) -> usize {
        self.of(transaction.partition.shard())
            .waiting
            .cost(transaction)
    }

    /// Sends `result` to the request's client. If the result is stored as an idempotency record,
    /// also charges the record to the budget. A retry is charged again.
    fn answer(&self, waiting: Waiting, result: RequestResult) {
        if let Some(room) = waiting.client.idempotency_room {
            self.idempotency_budget()
                .record(room, &waiting.request.transaction, &result);
        }
        // The client may have disconnected.
        let _ = waiting.client.answer.send(result);
    }
}

/// Queues a transaction with this node as the leader, and returns a receiver for its result.
/// Dropping the receiver cancels the transaction, unless it has already been proposed.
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

    // A request is queued even if there is no space for its idempotency record, because it may be a
    // retry whose record already exists.
    let store = router.shards().store();
    let idempotency_room = queues.idempotency_budget().reserve(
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
    let is_preferred = queues.finder().is_preferred(router, shard);
    submit(router, queues, shard, |queue| {
        let client = Client {
            ids,
            terms: queue.yield_policy.admit(is_preferred, waits_for_disk),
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

/// Calls `add` to add work to the queue of `shard`, and starts the shard's leader task if it is not
/// running. The task skips work whose receiver has been dropped.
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
        // Run on the shard's thread: half of a leader's requests go to the local shard, and then
        // need not wake another thread.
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

/// Waits while `holds` returns true, but not beyond `end`. Polls every [`STALL_CHECK_MS`].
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
        pace.record(800);
        pace.record(800);

        pace.forget_old_waits(6000);
        assert_eq!(pace.takeover_ms(), TAKEOVER_MS_MAX);
        pace.forget_old_waits(5000 + PROBATION_S[0] * 1000);
        assert_eq!(pace.takeover_ms(), 0);
    }
}
