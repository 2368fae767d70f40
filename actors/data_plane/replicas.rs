//! The entry point for all reads and writes.

use crate::issuer_clocks::IssuerClocks;
use crate::quota::{CallerQuotas, QuotaReservation, QuotaScope, QuotaScopes, WriteDemand};
use crate::revocation_cache::RevocationCache;
use crate::service::ReplicaService;
use crate::totals::{self, BucketCount, RangeTotals};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::change_signal::ChangeListener;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::format::ActiveFormat;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, ShardIndex};
use troupe_causality::HistoryStamp;
use troupe_causality::{Item, SeenMarker};
use troupe_control::PartitionScope;
use troupe_control::layout::{CurrentLayout, Layout};
use troupe_polls::bucket_watch::{LoggedChanges, WatchedBuckets};
use troupe_polls::feed::{
    BucketFeed, BucketListed, BucketPosition, ListOptions, PartitionPosition, PartitionsFeed,
};
use troupe_polls::poll::ReadSetSubscription;
use troupe_polls::range_poll::{RangeChanges, SharedReads, marker_renewal};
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

/// A handle through which this node reads and writes the replicas of all shards. It is cheap to
/// clone. Every wait for another node has a timeout.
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
    shared_reads: SharedReads,
    quotas: QuotaScopes,
    revocations: Arc<RevocationCache>,
    issuer_clocks: IssuerClocks,
}

impl Replicas {
    /// Creates the handle for this node's own requests, and the service that handles requests from
    /// other nodes. Background tasks run on the current Tokio runtime.
    ///
    /// # Panics
    /// If called outside of a Tokio runtime.
    pub fn new(
        node: NodeId,
        shards: Shards,
        peers: Peers,
        layouts: CurrentLayout,
        format: ActiveFormat,
    ) -> (Replicas, ReplicaService) {
        let router = Arc::new(Router::new(node, shards, peers, layouts, format));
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
            shared_reads: SharedReads::default(),
            quotas: QuotaScopes::default(),
            revocations,
            issuer_clocks: IssuerClocks::default(),
        });
        let replicas = Replicas {
            operations,
            repair_time: RepairTime::BeforeAnswer,
            quota: None,
        };
        (replicas, service)
    }

    /// Returns a handle whose item and range reads do read repair in the background instead of
    /// waiting for it.
    ///
    /// These reads still include every acknowledged write. However, they may return an
    /// unacknowledged write that a later read does not return.
    #[must_use]
    pub fn non_monotonic(&self) -> Replicas {
        Replicas {
            repair_time: RepairTime::Background,
            ..self.clone()
        }
    }

    /// Returns a handle whose plain (non-transactional) writes must also fit the quota of
    /// `reservation`. With `None`, only the bucket's quota applies.
    #[must_use]
    pub fn within(self, reservation: Option<&QuotaReservation>) -> Replicas {
        Replicas {
            quota: reservation.map(|reservation| Arc::new(reservation.quota())),
            ..self
        }
    }

    /// Reserves quota for a write: as much of `demand` as the caller's quotas have room for.
    ///
    /// This never rejects the write, because only the coordinating replica knows how much the write
    /// really grows its items. It may wait until the caller's current usage has been counted.
    pub async fn reserve(&self, caller: &CallerQuotas, demand: WriteDemand) -> QuotaReservation {
        self.operations
            .quotas
            .reserve(&self.operations.router, caller, demand)
            .await
    }

    /// Recounts the usage in `scope`, the partitions that an access key may write to, and waits for
    /// the result. Skips the count if an earlier count found the scope to be large.
    pub async fn recount_key(&self, scope: &QuotaScope) {
        self.operations
            .quotas
            .recount_key(&self.operations.router, scope)
            .await;
    }

    /// Returns the bytes stored in an access key's `scope` according to the last count, or zero
    /// before the first count. Starts a new count in the background if the last count is out of
    /// date.
    pub fn stored_bytes_of_key(&self, scope: &QuotaScope) -> u64 {
        self.operations
            .quotas
            .stored_bytes_of_key(&self.operations.router, scope)
    }

    /// Returns the totals of a bucket's partitions, and its largest partitions. Each queried node
    /// reads at most `rows_max` partitions.
    pub async fn largest_partitions(&self, bucket: BucketId, rows_max: u64) -> RangeTotals {
        totals::of_range(self.router(), bucket, &KeyRange::all(), rows_max).await
    }

    /// Returns the current layout. A layout change waits until all older `Layout` values are
    /// dropped, so call this again for each page of a long response.
    pub fn layout(&self) -> Layout {
        self.router().layout()
    }

    /// Returns the clock that provides the cluster time, which decides when values expire.
    pub fn time(&self) -> &ClusterClock {
        self.router().shards().time()
    }

    /// Returns the age at which a subscriber's seen marker is replaced. See [`marker_renewal`].
    pub fn marker_renewal(&self) -> std::time::Duration {
        marker_renewal(self.router())
    }

    /// Writes items of one shard in one commit, through the nearest replica that can coordinate the
    /// write. Returns the new item version for each of `writes`, in the same order.
    ///
    /// # Errors
    /// The [`WriteError`] tells whether the write may have been stored despite the error.
    pub async fn write(
        &self,
        layout: &Layout,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
    ) -> Result<Vec<WrittenVersion>, WriteError> {
        self.writer().write(layout, shard, writes).await
    }

    /// Writes each part of a batch as [`Replicas::write`] does. Returns one result for each part,
    /// in the same order. The results contain item versions only if `wants_item_versions` is set.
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

    /// Checks, without writing anything, that no part of a batch would currently be rejected, and
    /// that all parts together fit the quotas.
    ///
    /// # Errors
    /// The error that [`Replicas::write`] would return.
    pub async fn check_all(&self, layout: &Layout, parts: &[BatchPart]) -> Result<(), WriteError> {
        self.writer().check_all(layout, parts).await
    }

    /// Runs a transaction at the leader of its partition's shard, and returns the result.
    ///
    /// Dropping the future cancels the transaction, unless the leader has already proposed it. A
    /// take (a transaction that removes or leases the first items of a range) returns no items only
    /// if every item that was available when it began has since been deleted or moved.
    ///
    /// # Errors
    /// The [`WriteError`] tells whether this attempt may have taken effect despite the error.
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

    /// Returns a waiter with which a take that found no item (for example, in an empty job queue)
    /// can wait until an item becomes available.
    pub fn take_waiter(&self, partition: &Partition, kind: &TakeKind) -> TakeWaiter {
        self.operations.transactions.take_waiter(partition, kind)
    }

    /// Reads the item `key` of `partition` at a quorum, and passes it to `render`. The item may
    /// borrow from a store snapshot. A missing item is passed as an item without siblings.
    ///
    /// Returns the result of `render`, and the replicas that were read, which a poll passes to
    /// [`Replicas::subscribe_at_readers`].
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if the values at one replica exceed `bytes_max` bytes. The merged
    /// state of several replicas may exceed the limit without an error.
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

    /// Reads an item for a poll. This works like [`Replicas::read_item`], but can finish without
    /// waiting for the quorum read.
    ///
    /// It finishes early, with an empty list of replicas, if the hashes that `subscription` has
    /// received prove that a write quorum stores the local replica's state, and `is_wanted` accepts
    /// that state. Such a state includes everything that the previous read with this subscription
    /// returned, but may lack a write that was acknowledged after that read began.
    ///
    /// # Errors
    /// The same as [`Replicas::read_item`].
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
            // Boxed to keep the future of a waiting poll small.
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

    /// Reads the next items of `reader`'s range at a quorum and passes them to `emit`, until
    /// `budget` is spent or the range ends.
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

    /// Reads several ranges of one partition in order, each as [`Replicas::read_range`] does.
    /// Passes each item to `emit` together with the index of its reader in `readers`.
    ///
    /// Returns the progress of the readers that were reached, at least one. Every returned reader
    /// except the last has finished.
    ///
    /// All items come from a single snapshot of each replica if `budget` is unused, there are at
    /// most [`troupe_base::limits::PAGE_ITEMS_MAX`] readers, and their rows, including tombstones,
    /// together fit into one page.
    ///
    /// # Errors
    /// The same as [`Replicas::read_range`]. After [`ReadError::TooLarge`], only the first reader
    /// may have advanced.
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

    /// Runs up to [`troupe_base::limits::PAGE_ITEMS_MAX`] numbered range queries concurrently. Each
    /// partition gets an equal share of `budget`. Returns a map from each query's number to its
    /// rendered items and its final progress.
    ///
    /// All queries of one partition are served together from a single snapshot of each replica. If
    /// they exceed their share or the read fails, they are omitted from the result and are not
    /// charged to `budget`. The caller should then use [`Replicas::read_ranges`], which reads them
    /// or returns the error.
    pub async fn read_side_by_side<T: Send>(
        &self,
        queries: Vec<(usize, &Partition, ItemsReader)>,
        budget: &mut PageBudget,
        render: impl Fn(usize, &str, &Item<'_>) -> T + Sync,
    ) -> BTreeMap<usize, (Vec<T>, ReadProgress)> {
        range_read::read_side_by_side(self.router(), queries, self.repair_time, budget, &render)
            .await
    }

    /// Yields to other tasks, and then reads one page as [`Replicas::read_range`] does, with a new
    /// budget. A loop that calls this therefore yields once per page, even if the pages contain no
    /// items.
    ///
    /// # Errors
    /// The same as [`Replicas::read_range`].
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

    /// Starts a listing of at most `limit` partitions of `bucket` whose keys are in `range`.
    pub fn index(&self, bucket: BucketId, range: KeyRange, limit: Option<u64>) -> IndexPages {
        IndexPages::new(Arc::clone(self.router()), bucket, range, limit)
    }

    /// Counts how much each of `buckets` stores in the whole cluster. A shard is left out of the
    /// count if none of its in-sync replicas responds.
    pub async fn bucket_totals(&self, buckets: &[BucketId]) -> BucketCount {
        totals::collect(self.router(), buckets).await
    }

    /// Returns the size in bytes of the unpurged idempotency records in `pool` that this node has
    /// recorded as a leader.
    pub fn own_idempotency_bytes(&self, pool: IdempotencyPool) -> u64 {
        self.operations
            .transactions
            .leaders
            .idempotency_budget()
            .bytes(pool)
    }

    /// Returns the size in bytes of the idempotency records in `pool`, summed over this node and
    /// all other nodes that respond.
    pub async fn idempotency_bytes(&self, pool: IdempotencyPool) -> u64 {
        totals::idempotency_records_of_others(self.router(), pool)
            .await
            .saturating_add(self.own_idempotency_bytes(pool))
    }

    /// Returns a bucket for which this node has recently rejected an idempotency record because a
    /// pool was full, or `None` if there was no such rejection.
    pub fn short_of_idempotency_records(&self) -> Option<BucketId> {
        self.operations
            .transactions
            .leaders
            .idempotency_budget()
            .short_bucket()
    }

    /// Subscribes to changes of `watched` at a read quorum of replicas. Every write to `watched`
    /// that is acknowledged after this call returns wakes the subscription.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], or [`ReadError::Poll`] if the local shard rejects the
    /// subscription.
    pub async fn subscribe(&self, watched: Watched) -> Result<QuorumSubscription, ReadError> {
        QuorumSubscription::new(self.router(), watched).await
    }

    /// Extends `subscription` until it covers a read quorum of `readers`, the replicas that served
    /// the poll's last read. A poll must call this before it waits, or it could miss a write.
    ///
    /// [`QuorumSubscription::wait`] reports whether the added subscriptions succeeded. If this call
    /// is cancelled, call it again.
    pub async fn subscribe_at_readers(
        &self,
        subscription: &mut QuorumSubscription,
        watched: &Watched,
        readers: &[NodeId],
    ) {
        subscription.extend(self.router(), watched, readers).await;
    }

    /// Starts a read of the items in `range` that have changed since the seen marker `seen`.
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

    /// Returns a history stamp that covers everything read from or written to `partition` so far.
    /// See [`fresh_stamp`].
    pub async fn stamp(&self, partition: &Partition) -> Result<HistoryStamp, ReadError> {
        fresh_stamp(self.router(), [partition.shard()].into_iter().collect()).await
    }

    /// Subscribes to changes of `watched` at a read quorum, with a subscription that also detects
    /// layout changes. See [`ReadSetSubscription::new`].
    pub async fn subscribe_at_read_set(
        &self,
        layout_changes: ChangeListener,
        watched: &Watched,
    ) -> Result<ReadSetSubscription, ReadError> {
        ReadSetSubscription::new(self.router(), layout_changes, watched).await
    }

    /// Creates a change feed for the partitions of `bucket` in `scope`, resuming from
    /// `position`. See [`BucketFeed::new`].
    pub fn bucket_feed(
        &self,
        bucket: BucketId,
        scope: PartitionScope,
        listed: BucketListed,
        position: BucketPosition,
    ) -> BucketFeed {
        BucketFeed::new(
            Arc::clone(self.router()),
            &self.operations.watched_buckets,
            bucket,
            scope,
            listed,
            position,
        )
    }

    /// Creates a change feed for a list of partitions, resuming each from its position. See
    /// [`PartitionsFeed::new`].
    pub fn partitions_feed(
        &self,
        layout_changes: ChangeListener,
        partitions: impl IntoIterator<Item = (Partition, PartitionPosition)>,
        options: ListOptions,
    ) -> PartitionsFeed {
        PartitionsFeed::new(
            Arc::clone(self.router()),
            self.operations.shared_reads.clone(),
            layout_changes,
            partitions,
            options,
        )
    }

    /// Returns the keys that have changed in `bucket` since `positions` in the nodes' change logs,
    /// up to about `bytes_max` bytes of keys. Unlike a feed, this keeps no subscription between
    /// calls, so writes cause no notification messages.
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

    /// Reads one page of the items whose keys [`Replicas::logged_changes`] returned.
    ///
    /// Reads at every reachable replica, because a quorum may not yet have a commit that one
    /// replica has already logged. Adds the replicas that did not respond to `unread`.
    ///
    /// # Errors
    /// The same as [`Replicas::read_range`].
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

    /// Waits until admission control admits a batch of unconditional writes. Keep the returned
    /// value until the batch has been written.
    ///
    /// # Errors
    /// [`WriteError::Overloaded`].
    pub async fn admit(&self, parts: &[BatchPart]) -> Result<Option<AdmittedWrite>, WriteError> {
        self.operations.transactions.admit_batch(parts).await
    }

    /// Registers a batch of writes that a backup must capture either completely or not at all. Call
    /// this before the first write of the batch.
    ///
    /// If a backup has paused the bucket's batch writes, this waits for at most
    /// [`troupe_transactions::batch_gate::BATCH_PAUSE_MAX`].
    pub async fn begin_batch(&self, bucket: BucketId) -> RunningBatch {
        self.operations.transactions.batch_gate.enter(bucket).await
    }

    /// Returns whether this node has been isolated from the cluster since `batch` began, and has
    /// reconnected. A backup may then have captured only part of the batch, so a non-transactional
    /// batch must not be acknowledged.
    pub fn was_cut_off(&self, batch: &RunningBatch) -> bool {
        batch.was_cut_off(self.router().node(), &self.layout())
    }

    /// Pauses new batch writes to `bucket` on the reachable nodes among `nodes`, and returns
    /// whether the batches in flight have finished.
    ///
    /// `pause_id` is a random number that identifies the pause. Call
    /// [`Replicas::release_batches`] afterwards, even if this returned `false`.
    pub async fn pause_batches(&self, nodes: &[NodeId], bucket: BucketId, pause_id: u64) -> bool {
        self.operations
            .transactions
            .set_pause(nodes, bucket, pause_id, true)
            .await
    }

    /// Ends the pause of batch writes that `pause_id` identifies. Returns whether the pause
    /// stayed in effect on all reachable nodes among `nodes`, and none of their links changed in
    /// the meantime.
    pub async fn release_batches(&self, nodes: &[NodeId], bucket: BucketId, pause_id: u64) -> bool {
        self.operations
            .transactions
            .set_pause(nodes, bucket, pause_id, false)
            .await
    }

    /// Returns whether this node can currently send requests to `node`.
    pub fn reaches(&self, node: NodeId) -> bool {
        !self.router().nearest(&[node]).is_empty()
    }

    /// Redirects new writes and transactions from other nodes to other replicas, and waits for the
    /// requests in flight on this node to finish.
    ///
    /// A node calls this before it closes its links, so that its shutdown leaves no request with an
    /// unknown outcome.
    pub async fn drain(&self) {
        self.router()
            .calls()
            .drain_after(self.operations.transactions.leaders.drain())
            .await;
    }

    /// Returns the reachable replicas that this node ranks behind a healthier replica when it
    /// selects a shard's leader, each with the reason.
    pub fn demoted_leaders(&self) -> BTreeMap<NodeId, HealthRank> {
        let finder = self.operations.transactions.leaders.finder();
        finder.passed_over(self.router())
    }

    /// Returns the counters of replication events since the node started.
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

    pub(crate) fn issuer_clocks(&self) -> &IssuerClocks {
        &self.operations.issuer_clocks
    }

    /// Returns the router through which this node sends requests to replicas.
    pub fn router(&self) -> &Arc<Router> {
        &self.operations.router
    }
}
