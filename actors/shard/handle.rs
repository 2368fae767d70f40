//! The handle through which the rest of the node reaches its shards.

use super::acceptor::read_for_leader;
use super::actor::{RequestSender, ShardActor, ShardServices};
use super::batch_sender::BatchSender;
use super::change_log::ChangeLogs;
use super::clock::Moment;
use super::completeness::ReplicaStatus;
use super::published::{PublishedShard, Publisher, View};
use super::register::Register;
use super::request::{ReplyTo, ShardRequest, Tally, WriteOutcome};
use super::row_check::{HasPeers, RowChecker};
use super::{
    Acceptors, BatchPart, Changes, Event, HeadScan, ItemState, ItemWrite, PollError, PollId,
    ProposalId, Quota, QuotaLookup, RegisterPromise, RegisterReply, RegisterRequest, Removal,
    RoundEnd, ShardCore, ShardLimits, States, Transition, UnknownCause, Watched, WriteError,
    WritePlan, WrittenVersion,
};
use actix::ArbiterHandle;
use rand::Rng;
use siphasher::sip::SipHasher13;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;
use troupe_base::change_signal::{ChangeListener, ChangeSignal};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{
    ROW_CHECK_WAIT_MS, SHARD_REQUESTS_MAX, WATERMARK_STEP_MS, WRITE_TIMEOUT_S,
};
use troupe_base::request_context::TimedWrite;
use troupe_causality::{Context, SeenMarker};
use troupe_control::layout::{Layout, ReplicaSet};
use troupe_store::committer::CommitterHandle;
use troupe_store::integrity::row_check::Findings;
use troupe_store::range::KeyRange;
use troupe_store::readers::{Fetch, Readers};
use troupe_store::schedule::ScheduleKey;
use troupe_store::segments::SegmentSet;
use troupe_store::totals::Growth;
use troupe_store::{
    FailureCause, SerialNumber, ShardMeta, Snapshot, Store, StoreError, StoreSnapshot, outcomes,
    prefetch_writes,
};
use troupe_transport::{Peers, wait_for_peers};

/// The shards of this node. Cheap to clone, and usable from any thread.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<ShardsInner>,
}

struct ShardsInner {
    /// By shard index.
    queues: Vec<RequestSender>,
    /// How many requests each shard has taken out of its queue to sort them.
    sorted: Vec<Arc<AtomicUsize>>,
    /// By shard index.
    published: Vec<Arc<PublishedShard>>,
    /// The threads of the shards.
    arbiters: Vec<ArbiterHandle>,
    status_changed: ChangeSignal,
    store: Arc<dyn Store>,
    committer: CommitterHandle,
    peers: Peers,
    pollers: Arc<AtomicUsize>,
    next_poll: AtomicU64,
    change_logs: Arc<ChangeLogs>,
    may_vote: Votes,
    may_read: Votes,
    quotas: QuotaLookup,
    row_checker: Arc<RowChecker>,
    readers: Readers,
    time: ClusterClock,
    limits: ShardLimits,
    proposal_accepted: Arc<Notify>,
    /// Hashes `drawn` into random numbers.
    random: SipHasher13,
    drawn: AtomicU64,
    /// Boxed, so that it shares no cache line with the fields that every request reads.
    client_requests: Box<AtomicU64>,
}

/// What the shards depend on.
pub struct ShardParts {
    pub node: NodeId,
    /// Reaches the other replicas.
    pub peers: Peers,
    /// The cluster's time.
    pub clock: ClusterClock,
    pub limits: ShardLimits,
    pub store: Arc<dyn Store>,
    /// The committer that commits to it.
    pub committer: CommitterHandle,
    /// The threads that the shards are spread over.
    pub threads: Vec<ArbiterHandle>,
    /// Consulted by [`Shards::may_vote`], because the node knows of data losses that its shards do
    /// not.
    pub may_vote: Votes,
    /// The same for [`Shards::may_read`].
    pub may_read: Votes,
    /// A shard that has other replicas gets a row check before its first use.
    pub has_peers: HasPeers,
    /// The quotas of the writes that this node coordinates. Merges are exempt.
    pub quotas: QuotaLookup,
}

/// Whether the node allows its replica of a shard to count towards read quorums.
pub type Votes = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// Which of `threads` runs the shard.
fn thread_of(shard: ShardIndex, threads: usize) -> usize {
    shard.index() % threads
}

impl Shards {
    /// Starts every shard of the ring. `rng` seeds the shards' writer ids.
    ///
    /// # Errors
    /// [`StoreError`] if a shard's row cannot be read.
    pub fn start(parts: ShardParts, rng: &mut dyn Rng) -> Result<Shards, StoreError> {
        let mut inner = ShardsInner::new(&parts, rng);
        let services = inner.services();
        let threads = parts.threads;

        let mut by_arbiter: Vec<Vec<_>> = threads.iter().map(|_| Vec::new()).collect();
        for shard in ShardIndex::all() {
            let core = inner.open_core(shard, parts.node, rng)?;
            let publisher = Publisher::new(
                &core,
                inner.status_changed.clone(),
                Arc::clone(&inner.proposal_accepted),
            );
            inner.published.push(Arc::clone(publisher.shared()));

            let sorted = Arc::clone(&inner.sorted[shard.index()]);
            let (queue, start) =
                ShardActor::prepare(shard, core, services.clone(), publisher, sorted);
            inner.queues.push(queue);
            by_arbiter[thread_of(shard, threads.len())].push(start);
        }

        inner.change_logs.seed(rng.next_u64());

        // The shards of one thread share a sender.
        for (arbiter, starts) in threads.iter().zip(by_arbiter) {
            let peers = Arc::clone(&parts.peers);
            let committer = parts.committer.clone();
            arbiter.spawn_fn(move || {
                let sender = Rc::new(BatchSender::new(peers, committer));
                for start in starts {
                    start(Rc::clone(&sender));
                }
            });
        }

        Ok(Shards {
            inner: Arc::new(inner),
        })
    }
}

impl ShardsInner {
    /// All that the shards share. The caller adds the queue and the published state of each.
    fn new(parts: &ShardParts, rng: &mut dyn Rng) -> ShardsInner {
        let readers = Readers::default();
        let row_checker = RowChecker::new(Arc::clone(&parts.has_peers), readers.clone());

        ShardsInner {
            queues: Vec::new(),
            sorted: ShardIndex::all().map(|_| Arc::default()).collect(),
            published: Vec::new(),
            arbiters: parts.threads.clone(),
            store: Arc::clone(&parts.store),
            committer: parts.committer.clone(),
            peers: Arc::clone(&parts.peers),
            pollers: Arc::default(),
            status_changed: ChangeSignal::default(),
            next_poll: AtomicU64::new(0),
            change_logs: Arc::default(),
            may_vote: Arc::clone(&parts.may_vote),
            may_read: Arc::clone(&parts.may_read),
            quotas: Arc::clone(&parts.quotas),
            row_checker: Arc::new(row_checker),
            readers,
            time: parts.clock.clone(),
            limits: parts.limits,
            proposal_accepted: Arc::default(),
            random: SipHasher13::new_with_keys(rng.next_u64(), rng.next_u64()),
            drawn: AtomicU64::new(0),
            client_requests: Box::default(),
        }
    }

    fn services(&self) -> ShardServices {
        ShardServices {
            store: Arc::clone(&self.store),
            committer: self.committer.clone(),
            poller_gauge: Arc::clone(&self.pollers),
            row_checker: Arc::clone(&self.row_checker),
            change_logs: Arc::clone(&self.change_logs),
            time: self.time.clone(),
        }
    }

    /// Opens a shard from its stored row and register, either of which may be damaged.
    fn open_core(
        &self,
        shard: ShardIndex,
        node: NodeId,
        rng: &mut dyn Rng,
    ) -> Result<ShardCore, StoreError> {
        let store = &*self.store;
        let (meta, is_damaged) = match store.snapshot()?.shard_meta(shard) {
            Err(error @ StoreError::Corrupt { .. }) => {
                log::error!("{error}: the shard is compared with its other replicas");
                // Above every serial number that the shard can have used. Serial numbers may run
                // ahead of the wall clock.
                let watermark = self.time.now().estimate.0 + WATERMARK_STEP_MS;
                let meta = ShardMeta::new(store.epoch(), Vec::new(), watermark);
                (Some(meta), true)
            }
            meta => (meta?, false),
        };

        let mut seed = [0; 32];
        rng.fill_bytes(&mut seed);
        let fence = self.committer.fresh_fence();
        let mut core = ShardCore::open(shard, node, meta, store.epoch(), self.limits, fence, seed);
        core.restore_register(stored_register(store, shard)?);
        if is_damaged {
            core.step(Event::Distrusted);
        }

        // An empty shard needs no row check. A damaged one may still have items that no
        // partition accounts for.
        if !is_damaged && !store.digests().holds_any(shard) {
            self.row_checker.set_verified(shard, SegmentSet::ALL);
        }
        Ok(core)
    }
}

/// Writes, merges and removals.
impl Shards {
    /// Writes items of one shard in one transaction, and returns once the plan's quorum is durable.
    /// A write that times out, or whose future is dropped, may still be stored.
    pub async fn write(
        &self,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
    ) -> Result<Vec<WrittenVersion>, WriteError> {
        self.count_client_request();
        self.admit_write(shard, ItemWrite::segments(&writes))
            .await?;
        in_memory(self.fetch_writes(&writes)).await?;

        let expiry_time = self.time().now();
        let plan = WritePlan {
            quota: self.quota_of(&writes, plan.quota),
            expiry_time,
            ..plan
        };

        let timing = TimedWrite::begin();
        let request = |answer| ShardRequest::Write {
            writes,
            plan,
            timing: timing.clone(),
            answer,
        };
        let outcome = self.commit(shard, request).await;
        if let Some(timing) = timing {
            timing.answered();
        }
        outcome
    }

    /// Like [`Shards::write`] for each part of one client's batch, but wakes the caller only once.
    /// Returns the outcomes in the order of the parts.
    pub async fn write_all(
        &self,
        parts: &[BatchPart],
        plan: WritePlan,
    ) -> Vec<Result<Vec<WrittenVersion>, WriteError>> {
        self.count_client_request();
        let fetches = parts
            .iter()
            .map(|part| self.fetch_writes(&part.writes))
            .collect();
        if let Err(error) = all_in_memory(fetches).await {
            return parts.iter().map(|_| Err(error.clone())).collect();
        }

        let quota = parts
            .first()
            .and_then(|part| self.quota_of(&part.writes, plan.quota));
        let plan = WritePlan {
            quota,
            expiry_time: self.time().now(),
            ..plan
        };

        let (tally, answers) = Tally::new(parts.len());
        let timing = TimedWrite::begin();
        for (BatchPart { shard, writes }, answer) in parts.iter().zip(answers) {
            let writes = Arc::clone(writes);
            let plan = plan.clone();
            let timing = timing.clone();
            self.send_or_refuse(*shard, answer, |answer| ShardRequest::Write {
                writes,
                plan,
                timing,
                answer,
            });
        }
        // The plan holds a layout, which would delay a layout change for as long as this waits.
        drop(plan);

        let outcomes = tally.outcomes(&*self.inner.peers).await;
        if let Some(timing) = timing {
            timing.answered();
        }
        outcomes
    }

    /// A dry run of [`Shards::write`], which a batch over several shards does at all of them first.
    /// Returns how much of the bucket's quota the writes need.
    ///
    /// # Errors
    /// The error that [`Shards::write`] would return.
    pub async fn check(
        &self,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
    ) -> Result<Growth, WriteError> {
        self.admit_write(shard, ItemWrite::segments(&writes))
            .await?;
        in_memory(self.fetch_writes(&writes)).await?;

        let (answer, answered) = oneshot::channel();
        let plan = WritePlan {
            quota: self.quota_of(&writes, plan.quota),
            expiry_time: self.time().now(),
            ..plan
        };
        self.reserve(shard)?.send(Box::new(ShardRequest::Check {
            writes,
            plan,
            answer,
        }));
        answered.await.unwrap_or(Err(WriteError::Stopping))
    }

    /// For each part of one client's batch, whether a dry run could find no reason to refuse it:
    /// its items have no rows, its shard's queue is not full, and its bucket has no quota.
    pub async fn can_skip_check(&self, parts: &[&BatchPart]) -> Vec<bool> {
        let fetches = parts
            .iter()
            .map(|part| self.fetch_writes(&part.writes))
            .collect();
        if all_in_memory(fetches).await.is_err() {
            return vec![false; parts.len()];
        }

        let has_quota = parts
            .first()
            .is_some_and(|part| self.quota_of(&part.writes, None).is_some());
        // One snapshot, so that the batch is read as of one moment.
        let snapshot = self.store().snapshot().ok();
        let is_new = |write: &ItemWrite| {
            let item = snapshot.as_ref()?.stored_item(&write.key()).ok()?;
            Some(item.is_none())
        };

        let can_skip = |part: &&BatchPart| {
            let has_capacity = self.queue(part.shard).capacity() > 0;
            !has_quota
                && has_capacity
                && part
                    .writes
                    .iter()
                    .all(|write| is_new(write).unwrap_or(false))
        };
        parts.iter().map(can_skip).collect()
    }

    /// The quota of the one bucket that a request writes to, together with that of its `caller`.
    pub fn quota_of(&self, writes: &[ItemWrite], caller: Option<Quota>) -> Option<Quota> {
        self.quota(writes.first()?.partition.bucket)
            .into_iter()
            .chain(caller)
            .reduce(Quota::and)
    }

    /// The quota of a bucket, if it has one.
    pub fn quota(&self, bucket: BucketId) -> Option<Quota> {
        (self.inner.quotas)(bucket)
    }

    /// Merges another replica's states of one shard in one transaction, and returns once they are
    /// durable.
    ///
    /// # Errors
    /// [`WriteError`]. The caps on the values and bytes of an item never refuse a merge.
    pub async fn merge(&self, shard: ShardIndex, states: States) -> Result<(), WriteError> {
        in_memory(self.fetch_states(&states)).await?;
        self.commit(shard, |answer| ShardRequest::Merge { states, answer })
            .await
            .map(drop)
    }

    /// Like [`Shards::merge`] for several shards, but wakes the caller only once. Returns the
    /// outcomes in the order of the merges.
    pub(super) async fn merge_all(
        &self,
        merges: Vec<(ShardIndex, States)>,
    ) -> Vec<Result<(), WriteError>> {
        self.count_client_request();
        let fetches = merges
            .iter()
            .map(|(_, states)| self.fetch_states(states))
            .collect();
        if let Err(error) = all_in_memory(fetches).await {
            return merges.iter().map(|_| Err(error.clone())).collect();
        }

        let (tally, answers) = Tally::new(merges.len());
        for ((shard, states), answer) in merges.into_iter().zip(answers) {
            self.send_or_refuse(shard, answer, |answer| ShardRequest::Merge {
                states,
                answer,
            });
        }

        tally
            .outcomes(&*self.inner.peers)
            .await
            .into_iter()
            .map(|outcome| outcome.map(drop))
            .collect()
    }

    /// Replaces damaged rows of one shard in one transaction, and returns once that is durable.
    /// [`ShardCore::stage_replacement`] has the requirements on `states`.
    ///
    /// # Errors
    /// As [`Shards::merge`].
    pub async fn replace_damaged_rows(
        &self,
        shard: ShardIndex,
        states: States,
    ) -> Result<(), WriteError> {
        in_memory(self.fetch_states(&states)).await?;
        self.commit(shard, |answer| ShardRequest::Replace { states, answer })
            .await
            .map(drop)
    }

    /// Removes those of the rows that [`Removal`] allows, and returns once they are gone from the
    /// disk.
    pub async fn remove(
        &self,
        shard: ShardIndex,
        why: Removal,
        rows: Vec<(Partition, SortKey)>,
    ) -> Result<(), WriteError> {
        let prefetch = |rows: &Vec<(Partition, SortKey)>, snapshot: &StoreSnapshot<'_>| {
            prefetch_writes(
                snapshot,
                rows.iter()
                    .map(|(partition, sort_key)| (partition, sort_key)),
            );
        };
        in_memory(self.fetch(|| rows.clone(), prefetch)).await?;
        self.commit(shard, |answer| ShardRequest::Remove { why, rows, answer })
            .await
            .map(drop)
    }

    /// Deletes the values that are due at `upto` in the items that `rows` name, and returns once
    /// that is durable.
    pub async fn expire(
        &self,
        shard: ShardIndex,
        upto: WallMs,
        rows: Vec<ScheduleKey>,
    ) -> Result<(), WriteError> {
        let prefetch = |rows: &Vec<ScheduleKey>, snapshot: &StoreSnapshot<'_>| {
            for row in rows {
                let _ = snapshot.is_scheduled(row);
                let _ = snapshot.partition(row.item.partition);
                let _ = snapshot.stored_item(&row.item);
            }
        };
        in_memory(self.fetch(|| rows.clone(), prefetch)).await?;
        self.commit(shard, |answer| ShardRequest::Expire { upto, rows, answer })
            .await
            .map(drop)
    }

    /// If this replica is not verified soon, another one coordinates the write.
    async fn admit_write(&self, shard: ShardIndex, segments: SegmentSet) -> Result<(), WriteError> {
        if self.is_soon_verified(shard, segments).await {
            Ok(())
        } else {
            Err(WriteError::Overloaded)
        }
    }

    /// Sends a request that changes rows, and waits for its outcome.
    async fn commit(
        &self,
        shard: ShardIndex,
        request: impl FnOnce(ReplyTo) -> ShardRequest,
    ) -> WriteOutcome {
        let (answer, answered) = oneshot::channel();
        self.send_or_refuse(shard, answer.into(), request);

        let patience = Duration::from_secs(WRITE_TIMEOUT_S);
        match wait_for_peers(&*self.inner.peers, patience, answered).await {
            Some(Ok(outcome)) => outcome,
            Some(Err(_)) => Err(WriteError::Unknown(UnknownCause::Stopping)),
            None => Err(WriteError::Unknown(UnknownCause::Timeout)),
        }
    }

    fn send_or_refuse(
        &self,
        shard: ShardIndex,
        answer: ReplyTo,
        request: impl FnOnce(ReplyTo) -> ShardRequest,
    ) {
        match self.reserve(shard) {
            Ok(slot) => slot.send(Box::new(request(answer))),
            Err(error) => answer.send(Err(error)),
        }
    }

    /// A request that changes rows does not wait for queue capacity: if the queue is full, it is
    /// refused at once.
    fn reserve(
        &self,
        shard: ShardIndex,
    ) -> Result<mpsc::Permit<'_, Box<ShardRequest>>, WriteError> {
        self.queue(shard)
            .try_reserve()
            .map_err(|refused| match refused {
                TrySendError::Full(()) => WriteError::Overloaded,
                TrySendError::Closed(()) => WriteError::Stopping,
            })
    }

    /// Waits for queue capacity, and then for the answer to a request that changes no rows.
    async fn ask<T>(
        &self,
        shard: ShardIndex,
        request: impl FnOnce(oneshot::Sender<T>) -> ShardRequest,
    ) -> Result<T, PollError> {
        let (answer, answered) = oneshot::channel();
        self.queue(shard)
            .send(Box::new(request(answer)))
            .await
            .map_err(|_| PollError::Stopping)?;
        answered.await.map_err(|_| PollError::Stopping)
    }

    pub(super) fn queue(&self, shard: ShardIndex) -> &RequestSender {
        &self.inner.queues[shard.index()]
    }
}

/// Transactions.
impl Shards {
    /// Has the shard's register answer a leader. [`ShardCore::stage_register`] explains `is_sole`.
    ///
    /// # Errors
    /// [`WriteError`]. A node that may have lost data refuses, because its register may have
    /// forgotten a promise.
    pub async fn ask_register(
        &self,
        shard: ShardIndex,
        request: RegisterRequest,
        is_sole: bool,
    ) -> Result<RegisterReply, WriteError> {
        self.count_client_request();
        self.admit_write(shard, request.segments()).await?;

        // Bring the rows that the answer needs into memory.
        match &request {
            RegisterRequest::Prepare {
                items, ids, heads, ..
            } => {
                let fetch = self.fetch(
                    || (shard, items.clone(), ids.clone(), heads.clone()),
                    |(shard, items, ids, heads), snapshot| {
                        HeadScan::new(snapshot).unlisted(heads);
                        for item in items {
                            let _ = snapshot.stored_item(&item.key);
                        }
                        for id in ids {
                            let _ = outcomes::lookup(snapshot, *shard, *id);
                        }
                    },
                );
                in_memory(fetch).await?;
            }
            RegisterRequest::Accept { proposal, .. } if is_sole => {
                in_memory(self.fetch_states(&proposal.states)).await?;
            }
            RegisterRequest::Accept { .. } => {}
        }

        if !is_sole && self.is_held_back(shard) {
            return Err(WriteError::NoCoordinator);
        }
        if let Some(promise) = self.standing_promise(shard, &request)? {
            return Ok(RegisterReply::Promised(Box::new(promise)));
        }

        let (reply, mut replied) = oneshot::channel();
        self.commit(shard, |answer| ShardRequest::Register {
            request: Box::new(request),
            is_sole,
            reply,
            answer,
        })
        .await?;
        replied
            .try_recv()
            .map_err(|_| WriteError::Unknown(UnknownCause::Stopping))
    }

    /// Answers a leader that only reads under the ballot which is promised already. That changes
    /// nothing, so like any read it uses a snapshot and not the shard's actor. A write that the
    /// snapshot lacks is not acknowledged here, and a promise that is still on its way rejects the
    /// leader's proposal later.
    fn standing_promise(
        &self,
        shard: ShardIndex,
        request: &RegisterRequest,
    ) -> Result<Option<RegisterPromise>, StoreError> {
        let RegisterRequest::Prepare {
            ballot,
            finished,
            items,
            ids,
            heads,
            offer: None,
            ..
        } = request
        else {
            return Ok(None);
        };
        // Only the actor knows that the keys of the last take are about to be deleted.
        if !heads.is_empty() {
            return Ok(None);
        }

        let Some(register) = self.published(shard).register_if_promised(*ballot) else {
            return Ok(None);
        };
        if !request.reads() || !self.may_vote(shard) {
            return Ok(None);
        }

        let View {
            snapshot, clock, ..
        } = self.view(shard, request.segments())?;
        let outcome = &|id| outcomes::lookup(&snapshot, shard, id);
        let rows = read_for_leader(
            items,
            ids,
            self.inner.limits.proposal_bytes_max,
            outcome,
            |query| Ok(query.answer(snapshot.item(&query.key)?.unwrap_or_default())),
        )?;

        // The replica may have lost rows, or begun to remove them, before the snapshot was taken.
        if !self.may_vote(shard) {
            return Ok(None);
        }
        let promise = RegisterPromise::new(register, *finished, self.finished(shard), rows, clock);
        Ok(Some(promise))
    }

    /// Merges the states that this node has decided as a leader, and returns once they are durable
    /// at a majority of each live version of `layout`.
    pub async fn store_decided(
        &self,
        shard: ShardIndex,
        states: Arc<States>,
        acceptors: Option<Acceptors>,
        layout: Layout,
    ) -> Result<(), WriteError> {
        in_memory(self.fetch_states(&states)).await?;
        let timing = TimedWrite::begin();
        let request = |answer| ShardRequest::Decided {
            states,
            acceptors,
            layout,
            timing,
            answer,
        };
        self.commit(shard, request).await.map(drop)
    }

    /// Returns once this node's replica has durably stored the states of a chosen proposal. Only
    /// the last one is remembered, so it may never return: the caller needs another way to end.
    pub async fn proposal_stored(&self, shard: ShardIndex, id: ProposalId) {
        self.published(shard).proposal_stored(id).await;
    }

    /// The committer that commits the writes of all shards.
    pub fn committer(&self) -> &CommitterHandle {
        &self.inner.committer
    }

    /// The register of a shard, with everything that it has answered.
    pub fn register(&self, shard: ShardIndex) -> Register {
        self.published(shard).register()
    }

    /// Runs `task` on the thread of a shard. It is dropped if that thread has stopped.
    pub fn spawn_beside(&self, shard: ShardIndex, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.arbiters[thread_of(shard, self.inner.arbiters.len())].spawn(task);
    }

    /// Notifies one task when any shard has accepted a proposal.
    pub fn proposal_accepted(&self) -> Arc<Notify> {
        Arc::clone(&self.inner.proposal_accepted)
    }

    /// How often other replicas of the shard have reported a loss of data. It changes before
    /// [`Shards::peer_lost_data`] returns.
    pub fn peer_losses(&self, shard: ShardIndex) -> u64 {
        self.published(shard).peer_losses()
    }

    /// The limits that every shard enforces.
    pub fn limits(&self) -> ShardLimits {
        self.inner.limits
    }

    /// A random number, derived from the generator that the shards were started with.
    pub fn random(&self) -> u64 {
        let drawn = self.inner.drawn.fetch_add(1, Ordering::Relaxed);
        self.inner.random.hash(&drawn.to_be_bytes())
    }
}

/// The stored register of a shard; `None` if its row is damaged.
fn stored_register(store: &dyn Store, shard: ShardIndex) -> Result<Option<Register>, StoreError> {
    let register = match store.snapshot()?.register(shard) {
        Ok(row) => row.map_or(Some(Register::default()), Register::decode),
        Err(StoreError::Corrupt { .. }) => None,
        Err(error) => return Err(error),
    };
    if register.is_none() {
        log::error!(
            "the register of shard {shard} is damaged: the shard is compared with its other replicas"
        );
    }
    Ok(register)
}

/// Reads, which never wait for a shard's actor.
impl Shards {
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.inner.store
    }

    /// The cluster's time, by which values expire.
    pub fn time(&self) -> &ClusterClock {
        &self.inner.time
    }

    /// A snapshot of a shard, with the clock that fills its states when they are sent to another
    /// node.
    ///
    /// # Errors
    /// [`StoreError`] if no snapshot can be taken, or the `segments` to be read are not verified
    /// yet ([`Shards::verify_rows`]).
    pub fn view(
        &self,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        self.ensure_verified(shard, segments)?;
        let store = self.store();
        self.published(shard).view(|| store.snapshot())
    }

    /// A snapshot for reading a partition, without the clock.
    ///
    /// # Errors
    /// As [`Shards::view`].
    pub fn rows(&self, partition: PartitionHash) -> Result<StoreSnapshot<'_>, StoreError> {
        self.ensure_verified(partition.shard(), SegmentSet::of([partition]))?;
        self.store().snapshot()
    }

    /// The clock of a shard. A value that it covers and no row holds is dead here. To read rows
    /// with it, use [`Shards::view`].
    pub fn clock(&self, shard: ShardIndex) -> Context {
        self.published(shard).clock()
    }

    /// Whether this node's replica counts towards the quorum of a client's read. In the modes whose
    /// reads may miss writes, it can do so without [`Shards::may_vote`].
    pub fn may_read(&self, shard: ShardIndex) -> bool {
        (self.inner.may_read)(shard) && self.status(shard).may_vote()
    }

    /// Whether this node's replica is known to have everything that it ever acknowledged.
    pub fn may_vote(&self, shard: ShardIndex) -> bool {
        !self.is_held_back(shard) && self.status(shard).may_vote()
    }

    /// Whether the node keeps this replica from voting, because its disk is unverified or has lost
    /// data.
    pub fn is_held_back(&self, shard: ShardIndex) -> bool {
        !(self.inner.may_vote)(shard)
    }

    /// The status that the shard has published. Reads must use [`Shards::may_read`], which also
    /// asks the node.
    pub fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        self.published(shard).status()
    }

    /// Signals whenever any shard publishes a new status.
    pub fn status_changes(&self) -> ChangeListener {
        self.inner.status_changed.subscribe()
    }

    /// Waits until no shard is recovering.
    pub async fn recovered(&self) {
        let mut changes = self.status_changes();
        while ShardIndex::all().any(|shard| self.status(shard).is_recovering()) {
            changes.changed().await;
        }
    }

    /// The number of queued requests: of all shards together, and of the shard with the most.
    pub fn waiting(&self) -> (usize, usize) {
        let shards = self.inner.queues.iter().zip(&self.inner.sorted);
        let waiting = shards.map(|(queue, sorted)| {
            SHARD_REQUESTS_MAX - queue.capacity() + sorted.load(Ordering::Relaxed)
        });
        waiting.fold((0, 0), |(sum, most), waiting| {
            (sum + waiting, most.max(waiting))
        })
    }

    /// Records that a replica of this node works for a client, of this node or of another one.
    pub fn count_client_request(&self) {
        self.inner.client_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of such requests since the start. Anti-entropy yields while it grows.
    pub fn client_requests(&self) -> u64 {
        self.inner.client_requests.load(Ordering::Relaxed)
    }

    pub(super) fn published(&self, shard: ShardIndex) -> &PublishedShard {
        &self.inner.published[shard.index()]
    }
}

/// Rows that are not in memory. They are fetched before a request reaches a thread that serves
/// others.
impl Shards {
    /// The threads that wait for the disk.
    pub fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    /// Brings the rows of a shard's store that `prefetch` reads into memory ([`Readers::fetch`]).
    /// `request` is called only if that may be needed.
    pub fn fetch<R: Send + 'static>(
        &self,
        request: impl FnOnce() -> R,
        prefetch: fn(&R, &StoreSnapshot<'_>),
    ) -> Fetch {
        self.readers().fetch(self.store(), || {
            let request = request();
            move |snapshot: &StoreSnapshot<'_>| prefetch(&request, snapshot)
        })
    }

    fn fetch_writes(&self, writes: &Arc<Vec<ItemWrite>>) -> Fetch {
        let prefetch = |writes: &Arc<Vec<ItemWrite>>, snapshot: &StoreSnapshot<'_>| {
            prefetch_writes(
                snapshot,
                writes
                    .iter()
                    .map(|write| (&write.partition, &write.sort_key)),
            );
        };
        self.fetch(|| Arc::clone(writes), prefetch)
    }

    fn fetch_states(&self, states: &States) -> Fetch {
        let prefetch = |items: &Vec<ItemState>, snapshot: &StoreSnapshot<'_>| {
            prefetch_writes(
                snapshot,
                items
                    .iter()
                    .map(|state| (&state.partition, &state.sort_key)),
            );
        };
        self.fetch(|| states.items.clone(), prefetch)
    }
}

/// A write whose rows the disk does not deliver is not applied, so another replica may take it.
async fn in_memory(fetch: Fetch) -> Result<(), WriteError> {
    fetch.done().await.map_err(|error| {
        log::warn!("a write was refused: {error}");
        WriteError::Overloaded
    })
}

async fn all_in_memory(fetches: Vec<Fetch>) -> Result<(), WriteError> {
    for fetch in fetches {
        in_memory(fetch).await?;
    }
    Ok(())
}

/// Row checks.
impl Shards {
    /// Whether segments may be read: their row check has passed, or none is due.
    pub fn is_verified(&self, shard: ShardIndex, segments: SegmentSet) -> bool {
        self.inner.row_checker.due(shard, || segments).is_empty()
    }

    /// Waits briefly for the row check of segments, and returns whether it ended in time. If not,
    /// other replicas can serve the request.
    pub async fn is_soon_verified(&self, shard: ShardIndex, segments: SegmentSet) -> bool {
        let patience = Duration::from_millis(ROW_CHECK_WAIT_MS);
        self.is_verified(shard, segments)
            || timeout(patience, self.verify_rows(shard, segments))
                .await
                .is_ok()
    }

    /// Runs the row check of segments if it is due. Returns once the check has ended or the shard
    /// has stopped.
    pub async fn verify_rows(&self, shard: ShardIndex, segments: SegmentSet) {
        if !self.is_verified(shard, segments) {
            // A shard that has stopped stays unverified, so its reads keep failing.
            let _ = self
                .ask(shard, |answer| ShardRequest::VerifyRows(segments, answer))
                .await;
        }
    }

    /// Like [`Shards::verify_rows`], for a thread that may wait for the disk. It does not wait for
    /// a repair, so segments with a fault stay unverified for a while.
    pub fn verify_rows_here(&self, shard: ShardIndex, segments: SegmentSet) {
        let checker = &self.inner.row_checker;
        let due = checker.due(shard, || segments);
        if !due.is_empty() && !checker.verify_here(&**self.store(), shard, due) {
            let (answer, _) = oneshot::channel();
            let request = Box::new(ShardRequest::VerifyRows(due, answer));
            // If the queue is full, the caller's next attempt asks again.
            let _ = self.queue(shard).try_send(request);
        }
    }

    /// Checks the next few of `segments` and their partitions' rows in the index, whether or not a
    /// check is due. The shard's requests wait only if it has a fault, which is repaired when this
    /// returns.
    pub async fn verify_some_rows(&self, shard: ShardIndex, segments: SegmentSet) -> Findings {
        let store = Arc::clone(self.store());
        let (findings, needs_repair) = self
            .inner
            .row_checker
            .verify_some(store, shard, segments)
            .await;
        if !needs_repair {
            return findings;
        }

        // After a failure, the segments with a fault stay unverified.
        let _ = self.ask(shard, ShardRequest::RepairRows).await;
        Findings {
            checked: SegmentSet::ALL,
            ..findings
        }
    }

    fn ensure_verified(&self, shard: ShardIndex, segments: SegmentSet) -> Result<(), StoreError> {
        match self.is_verified(shard, segments) {
            true => Ok(()),
            false => Err(StoreError::Unreadable(FailureCause::RowsNotVerified.into())),
        }
    }
}

/// Polls.
impl Shards {
    /// The changes in a range since `marker`, and a new marker that any snapshot taken afterwards
    /// covers.
    ///
    /// # Errors
    /// [`PollError::MarkerExpired`], [`PollError::Stopping`].
    pub async fn changes(
        &self,
        partition: PartitionHash,
        range: KeyRange,
        marker: SeenMarker,
    ) -> Result<Changes, PollError> {
        self.ask(partition.shard(), |answer| ShardRequest::Changes {
            partition,
            range,
            marker,
            answer,
        })
        .await?
    }

    /// The keys of this node's commits, for the buckets that are watched.
    pub fn change_logs(&self) -> &Arc<ChangeLogs> {
        &self.inner.change_logs
    }

    pub fn poller_count(&self) -> usize {
        self.inner.pollers.load(Ordering::Relaxed)
    }

    /// Subscribes to an item or a range. Every commit to it after this returns notifies the
    /// subscription.
    pub async fn subscribe(&self, watched: Watched) -> Result<Subscription, PollError> {
        let shard = watched.shard();
        let poll = PollId(self.inner.next_poll.fetch_add(1, Ordering::Relaxed));
        let signal = Arc::new(Notify::new());
        // Created before the request is sent, so that a poller that hangs up meanwhile is still
        // unsubscribed.
        let subscription = Subscription {
            poll,
            queue: self.queue(shard).clone(),
            signal: Arc::clone(&signal),
        };
        self.ask(shard, |answer| ShardRequest::Subscribe {
            poll,
            watched,
            signal,
            answer,
        })
        .await??;
        Ok(subscription)
    }
}

/// Events about a shard's replicas. Each returns once the shard has handled it.
impl Shards {
    /// Raises the shard's clock, because everything that a round of anti-entropy brought is stored
    /// here.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn round_is_stored(&self, shard: ShardIndex, end: RoundEnd) -> Result<(), PollError> {
        self.notify(shard, Event::RoundStored(end)).await
    }

    /// Voids a peer's acknowledgements of the shard's unanswered writes, because the peer has lost
    /// data. The round that ends the peer's recovery must begin after this returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn peer_lost_data(&self, shard: ShardIndex, peer: NodeId) -> Result<(), PollError> {
        self.published(shard).count_peer_loss();
        self.notify(shard, Event::PeerLostData { peer }).await
    }

    /// Reports an event that may change whether the replica is complete. The outcome is published
    /// when this returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn transition(
        &self,
        shard: ShardIndex,
        transition: Transition,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::Transition(transition)).await
    }

    /// Has a shard compared with every other replica, because part of what it stored is damaged or
    /// missing.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn distrust(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.notify(shard, Event::Distrusted).await
    }

    /// Allows the collection of the tombstones that this replica stored up to `upto`, and so
    /// expires older seen markers. A sole replica also closes the writer ids that have ended.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn allow_collection(
        &self,
        shard: ShardIndex,
        upto: SerialNumber,
        is_sole_replica: bool,
    ) -> Result<(), PollError> {
        self.notify(
            shard,
            Event::AllowCollection {
                upto,
                is_sole_replica,
            },
        )
        .await
    }

    /// Sends [`Event::TombstonesOverdue`].
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn report_overdue(
        &self,
        shard: ShardIndex,
        time: u64,
        read_set: ReplicaSet,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::TombstonesOverdue { time, read_set })
            .await
    }

    /// Resets the clock of a shard that this node is dropping, once its last row has been removed.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn finish_removal(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.notify(shard, Event::Removed).await
    }

    async fn notify(&self, shard: ShardIndex, event: Event) -> Result<(), PollError> {
        self.ask(shard, |answer| ShardRequest::Replica {
            event: Box::new(event),
            answer,
        })
        .await
    }
}

/// A poller's subscription at a shard. Dropping it unsubscribes.
pub struct Subscription {
    poll: PollId,
    queue: RequestSender,
    signal: Arc<Notify>,
}

impl Subscription {
    /// Waits for the next commit. Returns at once if there was one since the last return, or since
    /// subscribing.
    pub async fn changed(&self) {
        self.signal.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let request = Box::new(ShardRequest::Unsubscribe(self.poll));
        if let Err(TrySendError::Full(request)) = self.queue.try_send(request) {
            let queue = self.queue.clone();
            // Another node's subscription is dropped on a thread without actors. Without a runtime,
            // the node has stopped.
            if let Ok(runtime) = Handle::try_current() {
                // A shard that has stopped has no pollers left.
                runtime.spawn(async move { queue.send(request).await.ok() });
            }
        }
    }
}

/// A node's shards and their stores.
pub trait StoredShards {
    fn store(&self) -> &dyn Store;

    /// A snapshot of a shard with the clock that belongs to it.
    ///
    /// # Errors
    /// [`StoreError`] if no snapshot can be taken, or the row check finds a fault. After a start,
    /// that check reads the whole shard first.
    fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError>;

    /// Like [`StoredShards::view`], for a caller that relies on the absence of rows only in some
    /// segments.
    ///
    /// # Errors
    /// As [`StoredShards::view`].
    fn view_of(
        &self,
        shard: ShardIndex,
        _: SegmentSet,
    ) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        self.view(shard)
    }

    /// The [`RoundEnd::began`] of a round that begins now.
    fn moment(&self, shard: ShardIndex) -> Moment;

    /// Whether the shard's answers count towards a read's quorum.
    fn may_vote(&self, shard: ShardIndex) -> bool;

    /// The status that the shard has published.
    fn status(&self, shard: ShardIndex) -> ReplicaStatus;

    /// The writer ids with values in flight to or from this replica.
    fn under_way(&self, shard: ShardIndex) -> BTreeSet<WriterId>;

    /// The shard's register, with everything that it has promised or accepted.
    fn register(&self, shard: ShardIndex) -> Register;

    /// A time up to which all conditional writes are known to be finished.
    fn finished(&self, shard: ShardIndex) -> u64;
}

impl StoredShards for Shards {
    fn store(&self) -> &dyn Store {
        &**Shards::store(self)
    }

    fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        self.view_of(shard, SegmentSet::ALL)
    }

    fn view_of(
        &self,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        self.verify_rows_here(shard, segments);
        Shards::view(self, shard, segments)
    }

    fn moment(&self, shard: ShardIndex) -> Moment {
        self.published(shard).moment()
    }

    fn may_vote(&self, shard: ShardIndex) -> bool {
        Shards::may_vote(self, shard)
    }

    fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        Shards::status(self, shard)
    }

    fn under_way(&self, shard: ShardIndex) -> BTreeSet<WriterId> {
        self.published(shard).under_way()
    }

    fn register(&self, shard: ShardIndex) -> Register {
        Shards::register(self, shard)
    }

    fn finished(&self, shard: ShardIndex) -> u64 {
        self.published(shard).finished()
    }
}
