//! The entry point for all reads and writes.

use crate::quota::{CallerQuotas, QuotaReservation, QuotaScope, QuotaScopes, WriteDemand};
use crate::revocation_cache::RevocationCache;
use crate::service::ReplicaService;
use crate::totals::{self, BucketCount, RangeTotals};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::change_signal::ChangeListener;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, ShardIndex};
use troupe_causality::HistoryStamp;
use troupe_causality::{Item, SeenMarker};
use troupe_control::layout::{CurrentLayout, Layout};
use troupe_polls::bucket_watch::{LoggedChanges, WatchedBuckets};
use troupe_polls::feed::{BucketFeed, BucketPosition, PartitionPosition, PartitionsFeed};
use troupe_polls::poll::ReadSetSubscription;
use troupe_polls::range_poll::{RangeChanges, marker_renewal};
use troupe_polls::stamps::fresh_stamp;
use troupe_quorum::index::IndexPages;
use troupe_quorum::item_read;
use troupe_quorum::message::transaction::{IdempotencyPool, RequestResult, TakeKind, Transaction};
use troupe_quorum::page::items::{ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits};
use troupe_quorum::repair::RepairTime;
use troupe_quorum::router::{ReplicaCounts, Router};
use troupe_quorum::subscription::QuorumSubscription;
use troupe_quorum::write::Writer;
use troupe_quorum::{ReadError, range_read};
use troupe_shard::{
    BatchPart, ItemWrite, LogPosition, Quota, Shards, Watched, WriteError, WrittenVersion,
};
use troupe_store::range::KeyRange;
use troupe_transactions::batch_gate::RunningBatch;
use troupe_transactions::{AdmittedWrite, HealthRank, TakeWaiter, Transactions};
use troupe_transport::Peers;

/// The replicas of all shards, as one node reaches them. Cheap to clone. Every wait for another
/// node has a deadline.
#[derive(Clone)]
pub struct Replicas {
    operations: Arc<Operations>,
    repair_time: RepairTime,
    quota: Option<Arc<Quota>>,
}

struct Operations {
    router: Arc<Router>,
    transactions: Arc<Transactions>,
    watched_buckets: WatchedBuckets,
    quotas: QuotaScopes,
    revocations: Arc<RevocationCache>,
}

impl Replicas {
    /// Returns the handle for this node's requests, and the service that answers other nodes.
    /// Background tasks run on the current Tokio runtime.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn new(
        node: NodeId,
        shards: Shards,
        peers: Peers,
        layouts: CurrentLayout,
    ) -> (Replicas, ReplicaService) {
        let router = Arc::new(Router::new(node, shards, peers, layouts));
        let transactions = Arc::new(Transactions::start(Arc::clone(&router)));
        let revocations = Arc::default();
        let service = ReplicaService::new(
            Arc::clone(&router),
            Arc::clone(&transactions),
            Arc::clone(&revocations),
        );

        let operations = Arc::new(Operations {
            router,
            transactions,
            watched_buckets: WatchedBuckets::default(),
            quotas: QuotaScopes::default(),
            revocations,
        });
        let replicas = Replicas {
            operations,
            repair_time: RepairTime::BeforeAnswer,
            quota: None,
        };
        (replicas, service)
    }

    /// A handle whose reads of items and ranges do not wait for their repairs. They include every
    /// acknowledged write, but a later read may lack any other write that they return.
    #[must_use]
    pub fn non_monotonic(&self) -> Replicas {
        Replicas {
            repair_time: RepairTime::Background,
            ..self.clone()
        }
    }

    /// A handle whose plain writes must also fit the quota of a reservation.
    #[must_use]
    pub fn within(self, reservation: Option<&QuotaReservation>) -> Replicas {
        Replicas {
            quota: reservation.map(|reservation| Arc::new(reservation.quota())),
            ..self
        }
    }

    /// Reserves room for a write, as far as there is any. It refuses nothing, because only the
    /// coordinator knows whether the write grows its items. It may wait for a count of what the
    /// caller stores.
    pub async fn reserve(&self, caller: &CallerQuotas, demand: WriteDemand) -> QuotaReservation {
        self.operations
            .quotas
            .reserve(&self.operations.router, caller, demand)
            .await
    }

    /// Waits for a new count of a key's scope, unless the scope is large and has been counted
    /// before.
    pub async fn recount_key(&self, scope: &QuotaScope) {
        self.operations
            .quotas
            .recount_key(&self.operations.router, scope)
            .await;
    }

    /// The bytes in a key's scope by the last count, or zero before the first. An old count is
    /// renewed in the background.
    pub fn stored_bytes_of_key(&self, scope: &QuotaScope) -> u64 {
        self.operations
            .quotas
            .stored_bytes_of_key(&self.operations.router, scope)
    }

    /// The totals and the largest of a bucket's partitions. Each node that is asked reads at most
    /// `rows_max`.
    pub async fn largest_partitions(&self, bucket: BucketId, rows_max: u64) -> RangeTotals {
        totals::of_prefix(self.router(), bucket, "", rows_max).await
    }

    /// The current layout. A layout change waits until older values are dropped, so take a new one
    /// for each page of a long response.
    pub fn layout(&self) -> Layout {
        self.router().layout()
    }

    /// The cluster's time, by which values expire.
    pub fn time(&self) -> &ClusterClock {
        self.router().shards().time()
    }

    /// See [`marker_renewal`].
    pub fn marker_renewal(&self) -> std::time::Duration {
        marker_renewal(self.router())
    }

    /// Writes items of one shard in one transaction, at the nearest replica that can coordinate
    /// them. Returns an item version for each write, in their order.
    ///
    /// # Errors
    /// [`WriteError`] says whether the write may have been stored.
    pub async fn write(
        &self,
        layout: &Layout,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
    ) -> Result<Vec<WrittenVersion>, WriteError> {
        self.writer().write(layout, shard, writes).await
    }

    /// Writes each part of a batch as [`Replicas::write`] does. Returns the outcomes in the order
    /// of the parts, with item versions only if `wants_item_versions`.
    pub async fn write_all(
        &self,
        layout: &Layout,
        parts: Vec<BatchPart>,
        wants_item_versions: bool,
    ) -> Vec<Result<Vec<WrittenVersion>, WriteError>> {
        self.writer()
            .write_all(layout, parts, wants_item_versions)
            .await
    }

    /// Checks, without writing, that no part of a batch would be refused now and that the whole
    /// fits the quotas.
    ///
    /// # Errors
    /// The error that [`Replicas::write`] would return.
    pub async fn check_all(&self, layout: &Layout, parts: &[BatchPart]) -> Result<(), WriteError> {
        self.writer().check_all(layout, parts).await
    }

    /// Has the leader of the partition's shard decide a transaction. Dropping the future withdraws
    /// it, unless it is proposed already. A take has no results only if every item that it could
    /// get when it began has been deleted or moved.
    ///
    /// # Errors
    /// [`WriteError`] says whether this copy of the request may have taken effect.
    pub async fn transact(&self, transaction: Arc<Transaction>) -> RequestResult {
        let result = self.operations.transactions.run(&transaction).await;

        let has_condition = transaction
            .operations()
            .iter()
            .any(|operation| operation.condition.is_some());
        if has_condition {
            let mut counts = self.router().counts();
            counts.conditional_writes += 1;
            counts.conditions_failed +=
                u64::from(matches!(result, Err(WriteError::ConditionFailed(_))));
        }
        result
    }

    /// A way to wait for an item, for a take that has found none.
    pub fn take_waiter(&self, partition: &Partition, kind: &TakeKind) -> TakeWaiter {
        self.operations.transactions.take_waiter(partition, kind)
    }

    /// Reads an item at a quorum and passes it to `render`, which may borrow from a snapshot. An
    /// item without siblings does not exist. `key` lies in `partition`. Also returns the replicas
    /// that were read, for [`Replicas::subscribe_at_readers`].
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if one replica's state has more than `bytes_max` bytes of values. A
    /// merge of several states may exceed the limit.
    pub async fn read_item<T>(
        &self,
        partition: &Partition,
        key: &ItemKey,
        bytes_max: usize,
        render: impl FnOnce(&Item<'_>) -> T,
    ) -> Result<(T, Vec<NodeId>), ReadError> {
        let read = item_read::read(
            self.router(),
            partition,
            key,
            bytes_max,
            self.repair_time,
            render,
        )
        .await;
        read.map(|(rendered, sources)| (rendered, sources.readers))
    }

    /// The read of a poll: as [`Replicas::read_item`], but it ends early, and names no replicas, if
    /// the signals of `subscription` prove a state that `is_wanted`. That state includes what the
    /// last read with this subscription returned, and is stored at a write quorum. It may lack a
    /// write that was acknowledged after that read began.
    ///
    /// # Errors
    /// As [`Replicas::read_item`].
    pub async fn poll_item<T>(
        &self,
        subscription: &mut QuorumSubscription,
        partition: &Partition,
        key: &ItemKey,
        bytes_max: usize,
        is_wanted: impl Fn(&Item<'_>) -> bool,
        render: impl Fn(&Item<'_>) -> T,
    ) -> Result<(T, Vec<NodeId>), ReadError> {
        let router = self.router();
        let repair_time = self.repair_time;
        let render_wanted = |item: &Item<'_>| is_wanted(item).then(|| render(item));

        let (rendered, sources) = tokio::select! {
            biased;
            // Boxed, so that a waiting poll does not carry the memory for it.
            proven = Box::pin(subscription.proven(router, key, bytes_max, render_wanted)) => {
                return Ok((proven, Vec::new()));
            }
            read = item_read::read(router, partition, key, bytes_max, repair_time, &render) => {
                read?
            }
        };

        subscription.has_read(sources.is_held_here);
        Ok((rendered, sources.readers))
    }

    /// Advances `reader` at a quorum and passes its items to `emit`, until `budget` is spent or the
    /// range ends.
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if the next item exceeds `limits.item_bytes_max`.
    pub async fn read_range(
        &self,
        partition: &Partition,
        reader: &mut ItemsReader,
        limits: PageLimits,
        budget: &mut PageBudget,
        emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
    ) -> Result<ReadProgress, ReadError> {
        let router = self.router();
        let repair_time = self.repair_time;
        range_read::read_one(router, partition, reader, limits, repair_time, budget, emit).await
    }

    /// Advances `readers` one after the other as [`Replicas::read_range`] does, and passes each
    /// item to `emit` with its reader's position. Returns the progress of the first readers, of at
    /// least one. Only the last of them may have more.
    ///
    /// With a whole budget and at most [`troupe_base::limits::PAGE_ITEMS_MAX`] readers whose rows,
    /// tombstones included, fit into one page together, all items come from one snapshot of each
    /// replica.
    ///
    /// # Errors
    /// As [`Replicas::read_range`]. After [`ReadError::TooLarge`], no reader but the first has
    /// advanced.
    pub async fn read_ranges(
        &self,
        partition: &Partition,
        readers: &mut [ItemsReader],
        limits: PageLimits,
        budget: &mut PageBudget,
        emit: &mut (dyn FnMut(usize, &str, &Item<'_>) + Send),
    ) -> Result<Vec<ReadProgress>, ReadError> {
        range_read::read(
            self.router(),
            partition,
            readers,
            limits,
            self.repair_time,
            budget,
            emit,
        )
        .await
    }

    /// Reads at most [`troupe_base::limits::PAGE_ITEMS_MAX`] numbered queries at the same time.
    /// Each partition gets an equal part of `budget`. Returns, by number, what `render` made of a
    /// query's items and how the query ended.
    ///
    /// The queries of a partition are answered together, from one snapshot of each replica. They
    /// are left out, and cost no budget, if they exceed their part or their read fails:
    /// [`Replicas::read_ranges`] then reads them, or says why not.
    pub async fn read_side_by_side<T: Send>(
        &self,
        queries: Vec<(usize, &Partition, ItemsReader)>,
        budget: &mut PageBudget,
        render: impl Fn(usize, &str, &Item<'_>) -> T + Sync,
    ) -> BTreeMap<usize, (Vec<T>, ReadProgress)> {
        range_read::read_side_by_side(self.router(), queries, self.repair_time, budget, &render)
            .await
    }

    /// Lets other tasks run, and then reads as [`Replicas::read_range`] does, with a whole budget.
    /// A loop over it yields once for each budget, however little it finds.
    ///
    /// # Errors
    /// As [`Replicas::read_range`].
    pub async fn read_page(
        &self,
        partition: &Partition,
        reader: &mut ItemsReader,
        limits: PageLimits,
        emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
    ) -> Result<ReadProgress, ReadError> {
        tokio::task::yield_now().await;
        self.read_range(
            partition,
            reader,
            limits,
            &mut PageBudget::new(limits),
            emit,
        )
        .await
    }

    /// Lists at most `limit` partitions of a bucket.
    pub fn index(&self, bucket: BucketId, range: KeyRange, limit: Option<u64>) -> IndexPages {
        IndexPages::new(Arc::clone(self.router()), bucket, range, limit)
    }

    /// The totals of buckets in the whole cluster, as far as a complete replica of each shard
    /// responds.
    pub async fn bucket_totals(&self, buckets: &[BucketId]) -> BucketCount {
        totals::collect(self.router(), buckets).await
    }

    /// The bytes of a pool's outcomes that this node has recorded as a leader, and that are not
    /// purged yet.
    pub fn own_idempotency_bytes(&self, pool: IdempotencyPool) -> u64 {
        self.operations
            .transactions
            .leaders
            .idempotency_records()
            .bytes(pool)
    }

    /// The same for all nodes that respond.
    pub async fn idempotency_bytes(&self, pool: IdempotencyPool) -> u64 {
        totals::idempotency_records_of_others(self.router(), pool)
            .await
            .saturating_add(self.own_idempotency_bytes(pool))
    }

    /// A bucket in which this node has lately refused an outcome, because a pool had no room for
    /// it.
    pub fn short_of_idempotency_records(&self) -> Option<BucketId> {
        self.operations
            .transactions
            .leaders
            .idempotency_records()
            .short_bucket()
    }

    /// Subscribes at a read quorum. Every write that is acknowledged after this returns wakes the
    /// subscription.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], or [`ReadError::Poll`] if this node's shard refuses.
    pub async fn subscribe(&self, watched: Watched) -> Result<QuorumSubscription, ReadError> {
        QuorumSubscription::new(self.router(), watched).await
    }

    /// A poller calls this before it waits, with the replicas of its last read. It adds
    /// subscriptions until a read quorum of those is subscribed. [`QuorumSubscription::wait`]
    /// reports the outcome. If this is cancelled, call it again.
    pub async fn subscribe_at_readers(
        &self,
        subscription: &mut QuorumSubscription,
        watched: &Watched,
        readers: &[NodeId],
    ) {
        subscription.extend(self.router(), watched, readers).await;
    }

    /// Starts to read what changed in a range since `seen`.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], or [`ReadError::Poll`] if the marker has expired.
    pub async fn changes(
        &self,
        partition: &Partition,
        range: KeyRange,
        seen: SeenMarker,
    ) -> Result<RangeChanges, ReadError> {
        RangeChanges::new(self.router(), partition, range, seen).await
    }

    /// See [`fresh_stamp`].
    pub async fn stamp(&self, partition: &Partition) -> Result<HistoryStamp, ReadError> {
        fresh_stamp(self.router(), [partition.shard()].into_iter().collect()).await
    }

    /// See [`ReadSetSubscription::new`].
    pub async fn subscribe_at_read_set(
        &self,
        layout_changes: ChangeListener,
        watched: &Watched,
    ) -> Result<ReadSetSubscription, ReadError> {
        ReadSetSubscription::new(self.router(), layout_changes, watched).await
    }

    /// See [`BucketFeed::new`].
    pub fn bucket_feed(
        &self,
        bucket: BucketId,
        prefix: String,
        position: BucketPosition,
    ) -> BucketFeed {
        BucketFeed::new(
            Arc::clone(self.router()),
            &self.operations.watched_buckets,
            bucket,
            prefix,
            position,
        )
    }

    /// See [`PartitionsFeed::new`].
    pub fn partitions_feed(
        &self,
        layout_changes: ChangeListener,
        partitions: impl IntoIterator<Item = (Partition, PartitionPosition)>,
        prunes: bool,
    ) -> PartitionsFeed {
        PartitionsFeed::new(
            Arc::clone(self.router()),
            layout_changes,
            partitions,
            prunes,
        )
    }

    /// What has changed in a bucket since `positions`, up to about `bytes_max` of keys. Unlike a
    /// feed, it costs writers no message between two calls.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`].
    pub async fn logged_changes(
        &self,
        bucket: BucketId,
        positions: &[LogPosition],
        bytes_max: usize,
    ) -> Result<LoggedChanges, ReadError> {
        self.operations
            .watched_buckets
            .watch(self.router(), bucket, String::new(), positions)
            .collect(bytes_max)
            .await
    }

    /// Reads a page of the items that [`Replicas::logged_changes`] has named, at every replica: a
    /// quorum may still lack the commit that one of them has logged. Adds the replicas that did not
    /// answer to `unread`.
    ///
    /// # Errors
    /// As [`Replicas::read_range`].
    pub async fn read_logged(
        &self,
        partition: &Partition,
        reader: &mut ItemsReader,
        limits: PageLimits,
        unread: &mut BTreeSet<NodeId>,
        emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
    ) -> Result<ReadProgress, ReadError> {
        range_read::read_logged(self.router(), partition, reader, limits, unread, emit).await
    }

    /// Waits until a batch without conditions is admitted. Keep the result until the batch is
    /// written.
    ///
    /// # Errors
    /// [`WriteError::Overloaded`].
    pub async fn admit(&self, parts: &[BatchPart]) -> Result<Option<AdmittedWrite>, WriteError> {
        self.operations.transactions.admit_batch(parts).await
    }

    /// Call it before writes that a backup must hold together. It waits while the bucket's batches
    /// are held, at most for [`troupe_transactions::batch_gate::BATCH_PAUSE`].
    pub async fn begin_batch(&self, bucket: BucketId) -> RunningBatch {
        self.operations.transactions.batch_gate.enter(bucket).await
    }

    /// Whether this node was cut off since `batch` began, and has returned. A backup may then have
    /// read a part of a plain batch, so that must not be acknowledged.
    pub fn was_cut_off(&self, batch: &RunningBatch) -> bool {
        batch.was_cut_off(self.router().node(), &self.layout())
    }

    /// Holds back a bucket's new batches at those of `nodes` that can be reached, and returns
    /// whether the running ones have ended. `batch_pause` is a random number. Release it also after a
    /// failure.
    pub async fn pause_batches(
        &self,
        nodes: &[NodeId],
        bucket: BucketId,
        batch_pause: u64,
    ) -> bool {
        self.operations
            .transactions
            .set_pause(nodes, bucket, batch_pause, true)
            .await
    }

    /// Ends a hold, and returns whether it has lasted at all of `nodes` that can be reached, while
    /// none of their links changed.
    pub async fn release_batches(
        &self,
        nodes: &[NodeId],
        bucket: BucketId,
        batch_pause: u64,
    ) -> bool {
        self.operations
            .transactions
            .set_pause(nodes, bucket, batch_pause, false)
            .await
    }

    /// Whether requests are sent to this node at present.
    pub fn reaches(&self, node: NodeId) -> bool {
        !self.router().nearest(&[node]).is_empty()
    }

    /// Sends other nodes' writes and transactions to other replicas from now on, and waits for
    /// those that have begun here. A node calls this before it closes its links, so that its stop
    /// leaves no outcome unknown.
    pub async fn drain(&self) {
        self.router()
            .calls()
            .drain_after(self.operations.transactions.leaders.drain())
            .await;
    }

    /// The reachable replicas that lead last, as this node sees them, each with the reason.
    pub fn demoted_leaders(&self) -> BTreeMap<NodeId, HealthRank> {
        let finder = self.operations.transactions.leaders.finder();
        finder.passed_over(self.router())
    }

    /// Counters since the node started.
    pub fn counts(&self) -> ReplicaCounts {
        *self.router().counts()
    }

    fn writer(&self) -> Writer<'_> {
        Writer {
            router: self.router(),
            quota: self.quota.as_deref().copied(),
        }
    }

    pub(crate) fn revocation_cache(&self) -> &RevocationCache {
        &self.operations.revocations
    }

    /// How this node reaches the replicas.
    pub fn router(&self) -> &Arc<Router> {
        &self.operations.router
    }
}
