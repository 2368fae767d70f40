//! Follows all changes in a bucket through the change logs of the nodes that store it. A change log
//! is a node's in-memory list of the keys that it has committed.
//!
//! For each watched bucket, one task reads the new entries of all nodes' logs and marks the
//! affected watchers in a table. Each [`BucketWatch`] then reads the log entries for its own
//! prefix.

mod comparison;
mod core;
#[cfg(test)]
mod tests;

pub use comparison::PartitionSummary;
pub(crate) use comparison::{Compared, ComparedPartition, Comparison};

use self::core::{WatchPlan, WatchTable, WatcherId};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, NodeId, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::{
    CHANGE_BYTES_FIXED, CHANGE_LOG_LINGER_S, CHANGE_PAGE_BYTES_MAX, WATCH_CHECK_MS,
    WATCH_COMPARISON_BACKOFF_MS_MAX,
};
use troupe_base::lock;
use troupe_quorum::ReadError;
use troupe_quorum::index::read_sets;
use troupe_quorum::message::{Message, WireWatched, decode};
use troupe_quorum::router::Router;
use troupe_quorum::router::signals::Subscriber;
use troupe_shard::{LogPage, LogPosition};
use troupe_store::range::KeyRange;

/// One client's watch of a bucket. It reports the keys of changed items. It holds no `Layout`
/// between calls, so it does not delay layout changes.
pub struct BucketWatch {
    watched: Arc<WatchedBucket>,
    id: WatcherId,
    prefix: String,
    wake: Arc<Notify>,
    /// The log pages that the last [`WatchStep::Changed`] was built from, with their lists of
    /// changes removed. They are used to advance the cursors once the items have been delivered.
    undelivered: Vec<(NodeId, LogPosition, LogPage)>,
    /// The maximum bytes of log entries to read in the next step.
    ///
    /// The watch's positions advance only between steps. The first step therefore reads one change
    /// from each log, and the limit grows with the number of changes read, so that a client with
    /// short-lived connections still makes progress.
    step_bytes: usize,
    /// The replicas that have failed to return logged items, and have not succeeded since. A step
    /// reads only one change from their logs, so that a step that fails again repeats little work.
    failing: BTreeSet<NodeId>,
    join: Option<Box<Join>>,
    /// The end and the length of the backoff after a [`Join`] in which a node has failed.
    join_backoff: Option<(Instant, Duration)>,
}

/// A comparison of the replicas whose logs are new to a watch with the replicas of its usable logs.
struct Join {
    comparison: Comparison,
    /// The nodes that have taken part in every step so far.
    nodes: BTreeSet<NodeId>,
    /// The watch's pending cursors at the new nodes among `nodes`.
    pending: BTreeMap<NodeId, LogPosition>,
}

/// The result of one step of a [`BucketWatch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum WatchStep {
    /// Changes may have been missed, so the client must list the bucket again. A listing that
    /// begins now and uses [`BucketWatch::compare`], together with the later steps, misses nothing.
    Reset,
    /// The keys of the changed items, by partition. The map may be empty. Read and deliver the
    /// items, then call [`BucketWatch::delivered`].
    Changed(BTreeMap<PartitionKey, LoggedItems>),
    /// The watch has caught up. Wait for [`BucketWatch::changed`] before the next step.
    Idle,
}

/// The changed items of one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LoggedItems {
    pub(crate) sort_keys: BTreeSet<SortKey>,
    /// The nodes whose change logs contain at least one of `sort_keys`.
    nodes: Vec<NodeId>,
}

/// The keys that the nodes' change logs of a bucket contain after given positions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LoggedChanges {
    /// Whether the logs could be read without a gap. If `false`, changes may have been missed and
    /// `keys` is empty. The caller must then list the bucket, and continue from the new
    /// `positions`.
    pub is_continuous: bool,
    /// Whether `keys` includes every write that was acknowledged before the logs were queried.
    pub is_caught_up: bool,
    pub keys: BTreeMap<PartitionKey, BTreeSet<SortKey>>,
    /// The position in each node's log at which the next call continues. The caller may use a
    /// node's position only after reading the changed items at that node. Otherwise, or if the
    /// node is absent here, the caller must keep its old position in that log.
    pub positions: BTreeMap<NodeId, LogPosition>,
}

/// The buckets that clients are watching through this node.
#[derive(Default)]
pub struct WatchedBuckets(Mutex<BTreeMap<BucketId, Weak<WatchedBucket>>>);

/// The state shared by all watches of one bucket. It is dropped with the last watch, which stops
/// the task that follows the logs and ends its subscriptions.
struct WatchedBucket {
    shared: Arc<Shared>,
    task: AbortHandle,
}

struct Shared {
    router: Arc<Router>,
    bucket: BucketId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    table: WatchTable,
    wakers: BTreeMap<WatcherId, Arc<Notify>>,
    /// The layout version that the read sets in `table` were taken from.
    reads_by: Option<u64>,
    nodes: BTreeSet<NodeId>,
}

/// A subscription to one node's change log.
enum LogSignals {
    Local(Arc<Notify>),
    Remote(Subscriber, Arc<Notify>),
}

impl BucketWatch {
    fn new(watched: Arc<WatchedBucket>, prefix: String, positions: &[LogPosition]) -> BucketWatch {
        let wake = Arc::new(Notify::new());
        let mut state = watched.shared.state();
        let id = state.table.add(prefix.clone(), positions);
        state.wakers.insert(id, Arc::clone(&wake));
        drop(state);
        BucketWatch {
            watched,
            id,
            prefix,
            wake,
            undelivered: Vec::new(),
            step_bytes: 0,
            failing: BTreeSet::new(),
            join: None,
            join_backoff: None,
        }
    }

    /// Creates a new watch of the same partitions without any log positions, so that its first step
    /// is a reset.
    pub(crate) fn without_positions(&self) -> BucketWatch {
        BucketWatch::new(Arc::clone(&self.watched), self.prefix.clone(), &[])
    }

    /// Returns the next step of the watch. Changes are returned again until
    /// [`BucketWatch::delivered`] is called for them.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`]. The watch keeps its positions, so the call can be retried.
    pub(crate) async fn next_step(&mut self) -> Result<WatchStep, ReadError> {
        let shared = &self.watched.shared;
        self.undelivered.clear();
        let logs = loop {
            shared.apply_layout();
            let plan = shared.state().table.plan(self.id);
            match plan {
                WatchPlan::Wait => self.wake.notified().await,
                WatchPlan::Unavailable => return Err(ReadError::Unavailable),
                WatchPlan::Reset => {
                    self.join = None;
                    return Ok(WatchStep::Reset);
                }
                WatchPlan::Idle => return Ok(WatchStep::Idle),
                WatchPlan::Read(logs) => break logs,
            }
        };

        let bytes_max = self.step_bytes / logs.len();
        let reads = logs.iter().map(|(node, from)| {
            let bytes_max = if self.failing.contains(node) {
                0
            } else {
                bytes_max
            };
            shared.read(*node, Some(*from), &self.prefix, bytes_max)
        });
        let pages: Option<Vec<LogPage>> = join_all(reads).await.into_iter().collect();

        let mut changed: BTreeMap<PartitionKey, LoggedItems> = BTreeMap::new();
        for ((node, from), mut page) in logs.into_iter().zip(pages.ok_or(ReadError::Unavailable)?) {
            // The more changes a watch finds, the larger its next step may be.
            self.step_bytes = CHANGE_PAGE_BYTES_MAX
                .min(self.step_bytes + page.changes.len() * CHANGE_BYTES_FIXED);
            for (partition_key, sort_key) in std::mem::take(&mut page.changes) {
                let logged = changed.entry(partition_key).or_default();
                logged.sort_keys.insert(sort_key);
                if logged.nodes.last() != Some(&node) {
                    logged.nodes.push(node);
                }
            }
            self.undelivered.push((node, from, page));
        }
        Ok(WatchStep::Changed(changed))
    }

    /// Performs one step of the `comparison` for a listing, at the replicas of all usable logs, and
    /// gives up the cursors at the replicas that cannot take part. After [`Compared::Failed`], the
    /// caller must call [`BucketWatch::next_step`] before it tries again.
    ///
    /// # Errors
    /// As for [`Comparison::step`]. After [`ReadError::Unavailable`], the next step may be a reset.
    pub(crate) async fn compare(
        &self,
        comparison: &mut Comparison,
        item_bytes_max: usize,
    ) -> Result<Compared, ReadError> {
        let shared = &self.watched.shared;
        let mut logs = shared.state().table.counted(self.id);
        if !shared.state().table.covers(|node| logs.contains_key(node)) {
            return Ok(Compared::Failed(BTreeSet::new()));
        }
        let nodes = logs.keys().copied().collect();
        let compared = comparison
            .step(&shared.router, &nodes, item_bytes_max)
            .await?;

        let table = &mut shared.state().table;
        if let Compared::Failed(failed) = &compared {
            // Keep the cursors if not even a reset would help.
            if !table.covers(|node| !failed.contains(node)) {
                return Err(ReadError::Unavailable);
            }
            logs.retain(|node, _| !failed.contains(node));
        }
        table.keep_only(self.id, &logs);
        Ok(compared)
    }

    /// Returns whether a read of `shard` at `readers` includes a replica that has been compared.
    /// This can be false only if two read quorums need not share a replica.
    pub(crate) fn has_compared_any(&self, shard: ShardIndex, readers: &[NodeId]) -> bool {
        let shared = &self.watched.shared;
        let layout = shared.router.layout();
        let set = layout.read_set(shard);
        set.read_quorum >= set.majority() || {
            let logs = shared.state().table.counted(self.id);
            readers.iter().any(|node| logs.contains_key(node))
        }
    }

    /// Returns whether [`BucketWatch::join_new_logs`] has work to do now.
    pub(crate) fn is_joining(&self) -> bool {
        let is_due = |(end, _): (Instant, _)| end <= Instant::from_std(monotonic_now());
        self.join.is_some() || (self.join_backoff.is_none_or(is_due) && self.has_new_logs())
    }

    fn has_new_logs(&self) -> bool {
        let state = self.watched.shared.state();
        !state.table.uncompared(self.id).is_empty()
    }

    /// Performs one step of the comparison that must precede the use of a new log, if there is such
    /// a log. The comparison covers the partitions in `range`. Returns whether this step has
    /// completed it. A comparison that fails begins again after a backoff.
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if an item exceeds `item_bytes_max`.
    pub(crate) async fn join_new_logs(
        &mut self,
        range: impl FnOnce() -> KeyRange,
        item_bytes_max: usize,
    ) -> Result<bool, ReadError> {
        if !self.is_joining() {
            return Ok(false);
        }

        let shared = Arc::clone(&self.watched.shared);
        let counted = shared.state().table.counted(self.id);
        let mut join = self.join.take().unwrap_or_else(|| {
            let pending = shared.state().table.uncompared(self.id);
            Box::new(Join {
                comparison: Comparison::new(shared.bucket, range()),
                nodes: counted.keys().chain(pending.keys()).copied().collect(),
                pending,
            })
        });

        let is_witness = |node: &NodeId| counted.contains_key(node) && join.nodes.contains(node);
        let compared = if shared.state().table.covers(is_witness) {
            let Join {
                comparison, nodes, ..
            } = &mut *join;
            comparison.step(&shared.router, nodes, item_bytes_max).await
        } else {
            Err(ReadError::Unavailable)
        };

        match compared {
            Ok(Compared::Partitions(_)) => {}
            Ok(Compared::Failed(failed)) => {
                join.nodes.retain(|node| !failed.contains(node));
                join.pending.retain(|node, _| !failed.contains(node));
            }
            Ok(Compared::End) => {
                for at in join.pending.values() {
                    shared.state().table.compared(self.id, *at);
                }
                self.end_join();
                return Ok(true);
            }
            Err(error @ ReadError::TooLarge(_)) => {
                self.join = Some(join);
                return Err(error);
            }
            // The watch can continue with its other logs.
            Err(_) => join.pending.clear(),
        }

        if join.pending.is_empty() {
            self.end_join();
        } else {
            self.join = Some(join);
        }
        Ok(false)
    }

    /// Begins a backoff, twice as long as the last, if a log is still waiting for its comparison.
    fn end_join(&mut self) {
        let length = self
            .join_backoff
            .map_or(Duration::from_millis(WATCH_CHECK_MS), |(_, last)| 2 * last)
            .min(Duration::from_millis(WATCH_COMPARISON_BACKOFF_MS_MAX));
        let end = Instant::from_std(monotonic_now()) + length;
        self.join_backoff = self.has_new_logs().then_some((end, length));
    }

    /// Returns the bytes of memory that the watch uses for a comparison.
    pub(crate) fn pending_bytes(&self) -> usize {
        let join = self.join.as_ref();
        join.map_or(0, |join| join.comparison.pending_bytes())
    }

    /// Collects changed keys until the watch has caught up, the keys reach `bytes_max` bytes, or a
    /// gap in the logs is found.
    ///
    /// This call must be brief, so it uses a new log without comparing the log's replica.
    pub async fn collect(mut self, bytes_max: usize) -> Result<LoggedChanges, ReadError> {
        let mut changes = LoggedChanges {
            is_continuous: true,
            ..LoggedChanges::default()
        };
        let mut bytes = 0;
        self.step_bytes = CHANGE_PAGE_BYTES_MAX;

        while changes.is_continuous && !changes.is_caught_up && bytes < bytes_max {
            let step = self.next_step().await?;
            {
                let table = &mut self.watched.shared.state().table;
                for at in table.uncompared(self.id).into_values() {
                    table.compared(self.id, at);
                }
            }

            match step {
                WatchStep::Reset => changes = LoggedChanges::default(),
                WatchStep::Idle => changes.is_caught_up = true,
                WatchStep::Changed(changed) => {
                    for (partition, logged) in changed {
                        let fixed = CHANGE_BYTES_FIXED + partition.as_str().len();
                        let keys = changes.keys.entry(partition).or_default();
                        let new = logged
                            .sort_keys
                            .iter()
                            .filter(|key| keys.insert((*key).clone()));
                        bytes += new.map(|key| fixed + key.as_str().len()).sum::<usize>();
                    }
                    changes.is_caught_up = self.is_caught_up();
                    self.delivered();
                }
            }
        }

        let positions = self.positions();
        let state = self.watched.shared.state();
        let of_node = |node: &NodeId| {
            let log = state.table.head(*node)?.log;
            Some((
                *node,
                *positions.iter().find(|position| position.log == log)?,
            ))
        };
        Ok(LoggedChanges {
            positions: state.nodes.iter().filter_map(of_node).collect(),
            ..changes
        })
    }

    /// Returns whether `readers`, the replicas at which a partition's changed items were read,
    /// include every replica that logged those changes.
    ///
    /// If not, this records a failure for the logs of the missing replicas, and the caller must
    /// abandon the step. The `readers` may lack a write that is still in flight, and advancing the
    /// cursors would skip that write.
    pub(crate) fn confirm_readers(
        &mut self,
        shard: ShardIndex,
        logged: &LoggedItems,
        readers: &[NodeId],
    ) -> bool {
        let shared = &self.watched.shared;
        let layout = shared.router.layout();
        if shared.router.is_sole(&layout, shard) {
            return true;
        }
        let replicas = &layout.read_set(shard).nodes;
        let is_unread = |node| {
            logged.nodes.contains(node) && replicas.contains(node) && !readers.contains(node)
        };
        let mut is_confirmed = true;
        for (node, from, _) in self.undelivered.iter().filter(|(node, ..)| is_unread(node)) {
            shared.state().table.failed(self.id, from.log);
            self.failing.insert(*node);
            is_confirmed = false;
        }
        is_confirmed
    }

    /// Advances the log positions past the changes of the last [`WatchStep::Changed`]. Call this
    /// after the items have been sent to the client.
    pub(crate) fn delivered(&mut self) {
        let mut state = self.watched.shared.state();
        for (node, from, page) in self.undelivered.drain(..) {
            state.table.delivered(self.id, node, from, &page);
            self.failing.remove(&node);
        }
    }

    /// Waits until there may be a new step. This method is cancel safe.
    pub(crate) async fn changed(&self) {
        match self.join_backoff.filter(|_| self.has_new_logs()) {
            Some((end, _)) => _ = timeout_at(end, self.wake.notified()).await,
            None => self.wake.notified().await,
        }
    }

    /// Returns the log positions from which a later watch can resume on any node. There is about
    /// one position per node.
    pub(crate) fn positions(&self) -> Vec<LogPosition> {
        self.watched.shared.state().table.positions(self.id)
    }

    /// Returns whether the watch has delivered every change that was acknowledged before the watch
    /// began.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.watched.shared.state().table.is_caught_up(self.id)
    }
}

impl Drop for BucketWatch {
    fn drop(&mut self) {
        let mut state = self.watched.shared.state();
        state.table.remove(self.id);
        state.wakers.remove(&self.id);
    }
}

/// Subscribes to this node's change log of `bucket`, creating the log if necessary. Returns a
/// `Notify` that fires when the log grows. The log is kept for a while after its last subscriber
/// leaves, so that clients can resume.
pub fn subscribe_to_log(router: &Router, bucket: BucketId) -> Arc<Notify> {
    let logs = Arc::clone(router.shards().change_logs());
    let (signals, is_new) = logs.subscribe(bucket);
    if is_new {
        router.spawn(async move {
            while !logs.drop_if_unused(bucket) {
                sleep(Duration::from_secs(CHANGE_LOG_LINGER_S)).await;
            }
        });
    }
    signals
}

impl WatchedBuckets {
    /// Starts a watch of the partitions of `bucket` whose keys start with `prefix`. The watch
    /// resumes from `positions`, the log positions of an earlier watch.
    pub fn watch(
        &self,
        router: &Arc<Router>,
        bucket: BucketId,
        prefix: String,
        positions: &[LogPosition],
    ) -> BucketWatch {
        BucketWatch::new(self.join(router, bucket), prefix, positions)
    }

    fn join(&self, router: &Arc<Router>, bucket: BucketId) -> Arc<WatchedBucket> {
        let mut buckets = lock(&self.0);
        if let Some(watched) = buckets.get(&bucket).and_then(Weak::upgrade) {
            return watched;
        }
        buckets.retain(|_, watched| watched.strong_count() > 0);
        let shared = Arc::new(Shared {
            router: Arc::clone(router),
            bucket,
            state: Mutex::default(),
        });
        let task = router
            .spawn(Arc::clone(&shared).follow_all())
            .abort_handle();
        let watched = Arc::new(WatchedBucket { shared, task });
        buckets.insert(bucket, Arc::downgrade(&watched));
        watched
    }
}

impl Drop for WatchedBucket {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    /// Follows the change logs of all nodes that serve reads, and updates that set of nodes when
    /// the layout changes. Runs until its task is aborted.
    async fn follow_all(self: Arc<Shared>) {
        loop {
            self.apply_layout();
            let nodes = self.state().nodes.clone();
            let other_nodes = async {
                while self.has_nodes(&nodes) {
                    sleep(Duration::from_millis(WATCH_CHECK_MS)).await;
                    self.apply_layout();
                }
            };
            tokio::select! {
                biased;
                () = other_nodes => {}
                _ = join_all(nodes.iter().map(|node| self.follow(*node))), if !nodes.is_empty() => {}
            }
        }
    }

    fn has_nodes(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.state().nodes == *nodes
    }

    fn apply_layout(&self) {
        let mut state = self.state();
        let layout = self.router.layout();
        if state.reads_by.replace(layout.reads_by()) != Some(layout.reads_by()) {
            state.nodes = state
                .table
                .set_read_sets(read_sets(&self.router, &layout).0.sets);
            state.wakers.values().for_each(|wake| wake.notify_one());
        }
    }

    /// Follows the change log of `node`: subscribes, reads new entries into the watch table, and
    /// waits for more. After a failure, marks the node as unreachable and retries. Never returns.
    async fn follow(&self, node: NodeId) {
        loop {
            let mut signals = LogSignals::subscribe(&self.router, node, self.bucket).await;
            while let Some(subscribed) = &mut signals {
                let head = self.state().table.head(node);
                let Some(page) = self.read(node, head, "", CHANGE_PAGE_BYTES_MAX).await else {
                    break;
                };
                self.update(|table| table.advance_head(node, &page));
                if !page.is_end {
                    tokio::task::yield_now().await;
                } else if !subscribed.wait().await {
                    break;
                }
            }
            drop(signals);
            self.update(|table| table.unreachable(node));
            sleep(Duration::from_millis(WATCH_CHECK_MS)).await;
        }
    }

    /// Reads a page of the change log of `node`, starting at `from` and limited to partitions that
    /// start with `prefix`. Returns `None` if the node does not return a page.
    async fn read(
        &self,
        node: NodeId,
        from: Option<LogPosition>,
        prefix: &str,
        bytes_max: usize,
    ) -> Option<LogPage> {
        if node == self.router.node() {
            return self
                .router
                .shards()
                .change_logs()
                .read(self.bucket, from, prefix, bytes_max);
        }

        let bytes_max = u32::try_from(bytes_max).ok()?;
        let answer = self.router.ask(
            node,
            &Message::ChangeLog {
                bucket: self.bucket,
                from,
                prefix,
                bytes_max,
            },
        );
        decode(&answer.await.ok()?).ok()
    }

    /// Applies `change` to the watch table, and wakes the watchers that `change` returns.
    fn update(&self, change: impl FnOnce(&mut WatchTable) -> Vec<WatcherId>) {
        let mut state = self.state();
        let woken = change(&mut state.table);
        woken
            .iter()
            .filter_map(|id| state.wakers.get(id))
            .for_each(|wake| wake.notify_one());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl LogSignals {
    /// Subscribes to the change log of `bucket` on `node`. Returns `None` if the node rejects the
    /// subscription or does not respond in time.
    async fn subscribe(router: &Router, node: NodeId, bucket: BucketId) -> Option<LogSignals> {
        if node == router.node() {
            return Some(LogSignals::Local(subscribe_to_log(router, bucket)));
        }
        let notify = Arc::new(Notify::new());
        let subscriber = router
            .subscriptions()
            .join(node, WireWatched::Bucket { bucket }, &notify);
        while !subscriber.is_subscribed() {
            if subscriber.is_lost() {
                return None;
            }
            notify.notified().await;
        }
        Some(LogSignals::Remote(subscriber, notify))
    }

    /// Waits until the log has grown since the last call. Returns `false` if the subscription has
    /// ended.
    async fn wait(&mut self) -> bool {
        match self {
            LogSignals::Local(signals) => {
                signals.notified().await;
                true
            }
            LogSignals::Remote(subscriber, notify) => {
                while !subscriber.is_lost() && !subscriber.take_signal() {
                    notify.notified().await;
                }
                !subscriber.is_lost()
            }
        }
    }
}
