//! Briefly pauses the batch writes of one bucket, so that a backup captures each batch either
//! completely or not at all.
//!
//! A batch counts as running on the node that received it, from before its first write until its
//! response. So while a pause is active on every node, each batch that is ever acknowledged has
//! either ended or not yet started. Writes of single items are not paused.
//!
//! A transaction whose client has disconnected, or whose outcome is unknown, may still commit after
//! it has stopped counting as running. So starting a pause also sends a read to the leader of that
//! transaction's shard, which responds only when all earlier proposals are decided.
//!
//! Nodes relay a pause to each other, so it reaches every node that has a network path to the node
//! that runs the backup. A node without such a path has no write quorum. If that node reconnects in
//! the middle of a batch, it does not acknowledge the batch.
//!
//! A node that crashes forgets its transactions, although other nodes may still finish them. So
//! whenever a link goes up or down, the nodes at both ends cancel their pauses. The next pause on
//! those nodes treats every shard that has ever had a transaction as undecided.

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::{COORDINATE_TIMEOUT_S, PAGE_BYTES_MAX};
use troupe_base::lock;
use troupe_control::layout::Layout;
use troupe_quorum::message::transaction::{
    ItemOperation, RequestResult, Transaction, TransactionBody,
};
use troupe_quorum::message::{Message, decode};
use troupe_quorum::router::Router;
use troupe_shard::{Register, Shards, WriteError};

/// How long a pause of batch writes lasts unless it is released earlier. This is shorter than the
/// timeout of a request between nodes. If the pause expires, the backup tries again later.
pub const BATCH_PAUSE_MAX: Duration = Duration::from_secs(3);

/// How long after a transaction ended with an unknown outcome a pause still waits for it to be
/// decided. The limit keeps a shard that cannot decide from blocking backups forever.
const UNDECIDED_WAIT: Duration = Duration::from_secs(2 * COORDINATE_TIMEOUT_S);

/// The maximum number of shards with undecided transactions that a pause reads concurrently. The
/// limit leaves committer capacity for client requests.
const UNDECIDED_READS_MAX: usize = 128;

/// Tracks the running batch writes of one node, and blocks new batches of a bucket while a backup
/// has paused them.
#[derive(Default)]
pub struct BatchGate {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// A counter that orders the starts of batches, link changes and unknown outcomes.
    sequence: u64,
    /// The start time of each running batch, by bucket and sequence number.
    running: BTreeMap<(BucketId, u64), Instant>,
    /// For each connected peer, the sequence number at which its link came up.
    links: BTreeMap<NodeId, u64>,
    /// The expiry time of each active pause, by bucket and pause id.
    pauses: BTreeMap<(BucketId, u64), Instant>,
    /// For each shard, the sequence number and time of the last transaction that ended with an
    /// unknown outcome.
    undecided: BTreeMap<ShardIndex, (u64, Instant)>,
    /// The sequence number and time of the last link change. Cleared when the next pause has marked
    /// the affected shards as undecided.
    relinked: Option<(u64, Instant)>,
}

/// A guard that counts a batch write as running until it is dropped.
#[must_use]
pub struct RunningBatch {
    gate: Arc<BatchGate>,
    bucket: BucketId,
    number: u64,
    undecided: Option<ShardIndex>,
}

impl BatchGate {
    /// Waits until batch writes to `bucket` are not paused, and registers a running batch.
    ///
    /// Waits for at most [`BATCH_PAUSE_MAX`]. Any pauses that are still active then are cancelled,
    /// so that consecutive pauses cannot block the batch for longer.
    pub async fn enter(self: &Arc<BatchGate>, bucket: BucketId) -> RunningBatch {
        let of_bucket = (bucket, 0)..=(bucket, u64::MAX);
        let deadline = now() + BATCH_PAUSE_MAX;

        loop {
            // Subscribe before the check, so that no release is missed.
            let changed = self.changed.notified();
            let expires = {
                let mut state = self.state();
                match state.pauses.range(of_bucket.clone()).next() {
                    Some((_, expires)) if now() < deadline => deadline.min(*expires),
                    Some(_) | None => {
                        // Remove any remaining pauses, so that releasing them reports that they
                        // were interrupted.
                        state.pauses.retain(|key, _| !of_bucket.contains(key));
                        let number = state.next_number();
                        state.running.insert((bucket, number), now());
                        let gate = Arc::clone(self);
                        return RunningBatch {
                            gate,
                            bucket,
                            number,
                            undecided: None,
                        };
                    }
                }
            };

            let _ = timeout_at(expires, changed).await;
        }
    }

    /// Returns whether batch writes to `bucket` are currently paused.
    pub(crate) fn is_held(&self, bucket: BucketId) -> bool {
        self.state()
            .pauses
            .keys()
            .any(|(paused, _)| *paused == bucket)
    }

    /// Starts or ends the pause with the id `pause_id` on this node.
    ///
    /// If `is_held` is true, starts the pause and returns whether the bucket's running batches
    /// ended in time. Otherwise ends the pause and returns whether it was still active, that is,
    /// neither expired nor cancelled.
    async fn set(&self, bucket: BucketId, pause_id: u64, is_held: bool) -> bool {
        if !is_held {
            let has_lasted = self.state().pauses.remove(&(bucket, pause_id)).is_some();
            self.changed.notify_waiters();
            return has_lasted;
        }

        let expires = *self
            .state()
            .pauses
            .entry((bucket, pause_id))
            .or_insert(now() + BATCH_PAUSE_MAX);

        loop {
            let changed = self.changed.notified();
            let Some(oldest) = self.state().oldest_batch(bucket) else {
                return true;
            };

            // Deleting a range can take minutes. Fail at once if a batch is that old, so that
            // repeated pauses do not keep blocking other batches.
            if timeout_at(expires.min(oldest + BATCH_PAUSE_MAX), changed)
                .await
                .is_err()
            {
                return false;
            }
        }
    }

    /// Returns the shards that may have a transaction whose outcome is unknown, each with the
    /// sequence number and time at which that was recorded.
    fn undecided(&self, shards: &Shards) -> BTreeMap<ShardIndex, (u64, Instant)> {
        let mut state = self.state();

        // A peer whose link went up or down may have left an open proposal in any shard.
        if let Some(relinked) = state.relinked.take() {
            // A shard with an empty register is skipped, because a proposal is only sent after a
            // majority has promised its ballot.
            for shard in
                ShardIndex::all().filter(|shard| shards.register(*shard) != Register::default())
            {
                let last = state.undecided.entry(shard).or_insert(relinked);
                *last = relinked.max(*last);
            }
        }

        state
            .undecided
            .retain(|_, (_, ended)| now() < *ended + UNDECIDED_WAIT);
        state.undecided.clone()
    }

    /// Sends a read through the leader of each shard that may have a transaction with an unknown
    /// outcome, which forces a decision. Returns whether all reads succeeded within
    /// [`BATCH_PAUSE_MAX`].
    async fn await_undecided<F: Future<Output = RequestResult>>(
        &self,
        shards: &Shards,
        bucket: BucketId,
        transact: &impl Fn(Transaction) -> F,
    ) -> bool {
        let deadline = now() + BATCH_PAUSE_MAX;
        let mut undecided = self.undecided(shards);
        let count = undecided.len();

        // A read through a shard's leader resolves the shard's open proposal. Any partition of the
        // shard will do, so try partition keys until each shard has one.
        let keys = (0_u64..).filter_map(|number| PartitionKey::new(&number.to_string()).ok());
        let partitions = keys.map(|key| Partition::new(bucket, key));
        let one_of_each = partitions
            .filter_map(|partition| Some((undecided.remove(&partition.shard())?, partition)));
        let reads = one_of_each
            .take(count)
            .map(|(recorded, partition)| async move {
                let shard = partition.shard();
                let is_decided = transact(any_read(partition)).await.is_ok();
                let mut state = self.state();
                if is_decided && state.undecided.get(&shard) == Some(&recorded) {
                    state.undecided.remove(&shard);
                }
                is_decided
            });

        let reads: Vec<_> = reads.collect();
        let results = stream::iter(reads)
            .buffer_unordered(UNDECIDED_READS_MAX)
            .collect::<Vec<_>>();
        timeout_at(deadline, results)
            .await
            .is_ok_and(|results| !results.contains(&false))
    }

    /// Starts or ends a pause, as [`BatchGate::set`] does, on all `nodes` that can be reached
    /// directly or through another node. When starting a pause, each node also waits for its
    /// undecided transactions. Returns whether all reached nodes succeeded.
    pub(crate) async fn set_at<F: Future<Output = RequestResult>>(
        &self,
        router: &Router,
        transact: impl Fn(Transaction) -> F,
        nodes: &[NodeId],
        bucket: BucketId,
        pause_id: u64,
        is_held: bool,
    ) -> bool {
        let reached = router.nearest(nodes);
        let set = reached.iter().map(async |&node| {
            if node == router.node() {
                return self.set(bucket, pause_id, is_held).await
                    && (!is_held
                        || self
                            .await_undecided(router.shards(), bucket, &transact)
                            .await);
            }

            // Each peer relays the pause to the nodes that this node cannot reach.
            let nodes = nodes
                .iter()
                .copied()
                .filter(|other| *other == node || !reached.contains(other))
                .collect();
            // A node that is reached over several paths gets a separate pause id for each path,
            // because each path releases its own pause.
            let pause_id =
                pause_id.rotate_left(1) ^ u64::from_be_bytes(std::array::from_fn(|at| node.0[at]));
            let answer = router
                .ask(
                    node,
                    &Message::PauseBatches {
                        bucket,
                        batch_pause: pause_id,
                        is_held,
                        nodes,
                    },
                )
                .await;
            answer.is_ok_and(|answer| decode(&answer) == Ok(true))
        });
        !join_all(set).await.contains(&false)
    }

    /// Records that the link to `peer` came up or went down, and cancels all pauses on this node.
    pub fn link(&self, peer: NodeId, is_up: bool) {
        let mut state = self.state();
        let number = state.next_number();
        state.links.remove(&peer);
        state.links.extend(is_up.then_some((peer, number)));
        state.relinked = Some((number, now()));
        state.pauses.clear();
        drop(state);
        self.changed.notify_waiters();
    }

    /// Records that a transaction on `shard` ended on this node with an unknown outcome, so that
    /// the next pause waits for it to be decided.
    pub fn record_undecided(&self, shard: ShardIndex) {
        let mut state = self.state();
        let number = state.next_number();
        state.undecided.insert(shard, (number, now()));
    }

    /// Locks the state, and removes the pauses that have expired.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        state.pauses.retain(|_, expires| now() < *expires);
        state
    }
}

impl State {
    fn next_number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn oldest_batch(&self, bucket: BucketId) -> Option<Instant> {
        self.running
            .range((bucket, 0)..=(bucket, u64::MAX))
            .next()
            .map(|(_, began)| *began)
    }
}

impl RunningBatch {
    /// Awaits the `result` of `transaction`. If the outcome is unknown, or if this future is
    /// dropped, the shard is recorded as undecided when the guard is dropped. Later pauses then
    /// wait until the transaction is decided.
    ///
    /// # Errors
    /// Returns the error of `result`.
    pub async fn decide(
        &mut self,
        transaction: &Transaction,
        result: impl Future<Output = RequestResult>,
    ) -> RequestResult {
        self.undecided = Some(transaction.partition.shard());
        let result = result.await;
        if result
            .as_ref()
            .err()
            .is_none_or(WriteError::is_certainly_not_stored)
        {
            self.undecided = None;
        }
        result
    }

    /// Returns whether a backup's pause may have missed this batch, because the local `node` was
    /// disconnected while the batch ran. Such a batch must not be acknowledged.
    ///
    /// This is the case if a link came up after the batch started, and `node` has not stayed
    /// connected to a majority of any shard's replicas. A backup reads a quorum of every shard, so
    /// any such majority would have relayed the pause.
    pub fn was_cut_off(&self, node: NodeId, layout: &Layout) -> bool {
        let state = self.gate.state();
        let has_lasted = |peer: &&NodeId| {
            **peer == node
                || state
                    .links
                    .get(peer)
                    .is_some_and(|link| *link < self.number)
        };
        let mut sets = ShardIndex::all().map(|shard| layout.read_set(shard));
        state.links.values().any(|link| *link > self.number)
            && sets.all(|set| set.nodes.iter().filter(has_lasted).count() < set.majority())
    }
}

impl Drop for RunningBatch {
    fn drop(&mut self) {
        if let Some(shard) = self.undecided {
            self.gate.record_undecided(shard);
        }
        self.gate
            .state()
            .running
            .remove(&(self.bucket, self.number));
        self.gate.changed.notify_waiters();
    }
}

fn any_read(partition: Partition) -> Transaction {
    let read = |sort_key| ItemOperation {
        sort_key,
        condition: None,
        wants_values: false,
        action: None,
    };
    let body = TransactionBody::Operations(SortKey::new("0").map(read).into_iter().collect());
    Transaction {
        partition,
        once: None,
        body,
        answer_bytes_max: PAGE_BYTES_MAX,
        quota: None,
    }
}

fn now() -> Instant {
    monotonic_now().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;
    use troupe_base::clock::{WallMs, simulate_clocks};

    const PAUSED: BucketId = BucketId([1; 32]);

    fn gate() -> Arc<BatchGate> {
        simulate_clocks(WallMs(0));
        Arc::default()
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_waits_for_running_batches_and_new_ones_of_its_bucket_wait_for_its_release() {
        let gate = gate();
        let running = [gate.enter(PAUSED).await, gate.enter(PAUSED).await];
        let mut pause = pin!(gate.set(PAUSED, 7, true));
        let mut later = pin!(gate.enter(PAUSED));
        for batch in running {
            assert_eq!(pause.as_mut().now_or_never(), None);
            drop(batch);
        }
        assert_eq!(pause.now_or_never(), Some(true));
        assert!(later.as_mut().now_or_never().is_none());
        assert!(gate.enter(BucketId([2; 32])).now_or_never().is_some());
        assert!(gate.set(PAUSED, 7, false).await);
        assert!(later.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_outwaits_forgotten_and_overlapping_holds_and_their_release_reports_that() {
        let gate = gate();
        assert!(gate.set(PAUSED, 1, true).await);
        let mut batch = pin!(gate.enter(PAUSED));
        assert!(
            tokio::time::timeout(BATCH_PAUSE_MAX * 2 / 3, &mut batch)
                .await
                .is_err()
        );
        assert!(gate.set(PAUSED, 2, true).await);
        let _running = tokio::time::timeout(BATCH_PAUSE_MAX / 2, batch)
            .await
            .unwrap();
        assert!(!gate.set(PAUSED, 1, false).await && !gate.set(PAUSED, 2, false).await);
        assert!(!gate.set(PAUSED, 3, true).await, "the batch still runs");
        assert_eq!(
            gate.set(PAUSED, 4, true).now_or_never(),
            Some(false),
            "no hold waits for a long batch"
        );
    }
}
