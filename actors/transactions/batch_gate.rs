//! Holds back the batches of one bucket for a moment, so that a backup can read each of them whole
//! or not at all.
//!
//! A batch counts at the node that received it, from before its first write until its answer. So
//! while every node keeps a hold, each batch that is ever acknowledged has either ended or not
//! begun. Writes of single items pass.
//!
//! A transaction whose client has hung up, or whose outcome is unknown, may be committed after it
//! has ceased to count. So a hold also reads through the leader of its shard, which answers only
//! when all earlier proposals are decided.
//!
//! A hold is relayed, so it reaches every node that has a path to the backup's node. A node without
//! one has no write quorum. If it returns in the middle of a batch, it does not acknowledge that
//! batch.
//!
//! A node that dies forgets its transactions, which the others may still finish. So any change of a
//! link breaks the holds at its ends, and the next hold there takes all shards that have ever had a
//! transaction for undecided.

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

/// How long a hold lasts unless it is released. It is below the deadline of a request between
/// nodes. A backup whose hold has expired tries again later.
pub const BATCH_PAUSE: Duration = Duration::from_secs(3);

/// How long holds wait for a transaction of unknown outcome. A shard that cannot decide must not
/// stop backups for ever.
const UNDECIDED_WAIT: Duration = Duration::from_secs(2 * COORDINATE_TIMEOUT_S);

/// Undecided shards that a hold reads at the same time. They leave room in the committers for
/// clients.
const UNDECIDED_READS_MAX: usize = 128;

/// The batches and the holds at one node.
#[derive(Default)]
pub struct BatchGate {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Numbers batches, changes of links and unknown outcomes in their order.
    sequence: u64,
    /// When each batch began, by its bucket and its number.
    running: BTreeMap<(BucketId, u64), Instant>,
    /// The number of each link that is up.
    links: BTreeMap<NodeId, u64>,
    /// When each hold expires.
    holds: BTreeMap<(BucketId, u64), Instant>,
    /// The number and the time of each shard's last transaction that ended without a known outcome.
    undecided: BTreeMap<ShardIndex, (u64, Instant)>,
    /// The same of the last change of a link, until a hold has dealt with it.
    relinked: Option<(u64, Instant)>,
}

/// Counts a batch as running until it is dropped.
#[must_use]
pub struct RunningBatch {
    gate: Arc<BatchGate>,
    bucket: BucketId,
    number: u64,
    undecided: Option<ShardIndex>,
}

impl BatchGate {
    /// Waits until the bucket has no hold, but at most for [`BATCH_PAUSE`]: it then breaks the holds
    /// that have followed.
    pub async fn enter(self: &Arc<BatchGate>, bucket: BucketId) -> RunningBatch {
        let of_bucket = (bucket, 0)..=(bucket, u64::MAX);
        let deadline = now() + BATCH_PAUSE;

        loop {
            // Subscribing before the check ensures that no release is missed.
            let changed = self.changed.notified();
            let expires = {
                let mut state = self.state();
                match state.holds.range(of_bucket.clone()).next() {
                    Some((_, expires)) if now() < deadline => deadline.min(*expires),
                    Some(_) | None => {
                        // Removing an expired hold lets its release report that it has not lasted.
                        state
                            .holds
                            .retain(|batch_pause, _| !of_bucket.contains(batch_pause));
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

    /// Whether the bucket's new batches wait.
    pub(crate) fn is_held(&self, bucket: BucketId) -> bool {
        self.state().holds.keys().any(|(held, _)| *held == bucket)
    }

    /// With `is_held`, begins a hold and returns whether the running batches have ended in time.
    /// Otherwise ends it, and returns whether it has lasted.
    async fn set(&self, bucket: BucketId, batch_pause: u64, is_held: bool) -> bool {
        if !is_held {
            let has_lasted = self.state().holds.remove(&(bucket, batch_pause)).is_some();
            self.changed.notify_waiters();
            return has_lasted;
        }

        let expires = *self
            .state()
            .holds
            .entry((bucket, batch_pause))
            .or_insert(now() + BATCH_PAUSE);

        loop {
            let changed = self.changed.notified();
            let Some(oldest) = self.state().oldest_batch(bucket) else {
                return true;
            };

            // The deletion of a range can take minutes. Other batches must not wait for it again
            // and again.
            if timeout_at(expires.min(oldest + BATCH_PAUSE), changed)
                .await
                .is_err()
            {
                return false;
            }
        }
    }

    /// The shards that may have a transaction of unknown outcome.
    fn undecided(&self, shards: &Shards) -> BTreeMap<ShardIndex, (u64, Instant)> {
        let mut state = self.state();

        // A node whose link has changed may have left a proposal in any shard.
        if let Some(relinked) = state.relinked.take() {
            // No proposal is sent before a majority has promised its ballot.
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

    /// Returns whether all transactions of unknown outcome are decided now.
    async fn await_undecided<F: Future<Output = RequestResult>>(
        &self,
        shards: &Shards,
        bucket: BucketId,
        transact: &impl Fn(Transaction) -> F,
    ) -> bool {
        let deadline = now() + BATCH_PAUSE;
        let mut undecided = self.undecided(shards);
        let count = undecided.len();

        // A read through a shard's leader settles its open proposal. Any partition of the shard
        // will do, so keys are tried until each shard has one.
        let keys = (0_u64..).filter_map(|number| PartitionKey::new(&number.to_string()).ok());
        let partitions = keys.map(|key| Partition::new(bucket, key));
        let one_of_each = partitions
            .filter_map(|partition| Some((undecided.remove(&partition.shard())?, partition)));
        let reads = one_of_each
            .take(count)
            .map(|(noted, partition)| async move {
                let shard = partition.shard();
                let is_decided = transact(any_read(partition)).await.is_ok();
                let mut state = self.state();
                if is_decided && state.undecided.get(&shard) == Some(&noted) {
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

    /// [`BatchGate::set`] at those of `nodes` that can be reached, also through each other. Returns
    /// whether it succeeded at all of them.
    pub(crate) async fn set_at<F: Future<Output = RequestResult>>(
        &self,
        router: &Router,
        transact: impl Fn(Transaction) -> F,
        nodes: &[NodeId],
        bucket: BucketId,
        batch_pause: u64,
        is_held: bool,
    ) -> bool {
        let reached = router.nearest(nodes);
        let set = reached.iter().map(async |&node| {
            if node == router.node() {
                return self.set(bucket, batch_pause, is_held).await
                    && (!is_held
                        || self
                            .await_undecided(router.shards(), bucket, &transact)
                            .await);
            }

            // Each peer passes the hold on to the nodes that this one does not reach.
            let nodes = nodes
                .iter()
                .copied()
                .filter(|other| *other == node || !reached.contains(other))
                .collect();
            // A node that is reached by several paths has a hold for each, because each path
            // releases one.
            let batch_pause = batch_pause.rotate_left(1)
                ^ u64::from_be_bytes(std::array::from_fn(|at| node.0[at]));
            let answer = router
                .ask(
                    node,
                    &Message::PauseBatches {
                        bucket,
                        batch_pause,
                        is_held,
                        nodes,
                    },
                )
                .await;
            answer.is_ok_and(|answer| decode(&answer) == Ok(true))
        });
        !join_all(set).await.contains(&false)
    }

    /// The link to `peer` came up or went down.
    pub fn link(&self, peer: NodeId, is_up: bool) {
        let mut state = self.state();
        let number = state.next_number();
        state.links.remove(&peer);
        state.links.extend(is_up.then_some((peer, number)));
        state.relinked = Some((number, now()));
        state.holds.clear();
        drop(state);
        self.changed.notify_waiters();
    }

    /// A transaction of `shard` has ended here without a known outcome.
    pub fn record_undecided(&self, shard: ShardIndex) {
        let mut state = self.state();
        let number = state.next_number();
        state.undecided.insert(shard, (number, now()));
    }

    /// Without the holds that have expired.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        state.holds.retain(|_, expires| now() < *expires);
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
    /// Awaits the `result` of a transaction. If that is unknown, or if this future is dropped,
    /// holds wait for the decision.
    ///
    /// # Errors
    /// Those of `result`.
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

    /// Whether a hold may have missed it. A backup reads a quorum of every shard. So its hold was
    /// relayed to `node` if that has kept its links to a majority of any shard.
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

    const HELD: BucketId = BucketId([1; 32]);

    fn gate() -> Arc<BatchGate> {
        simulate_clocks(WallMs(0));
        Arc::default()
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_waits_for_running_batches_and_new_ones_of_its_bucket_wait_for_its_release() {
        let gate = gate();
        let running = [gate.enter(HELD).await, gate.enter(HELD).await];
        let mut batch_pause = pin!(gate.set(HELD, 7, true));
        let mut later = pin!(gate.enter(HELD));
        for batch in running {
            assert_eq!(batch_pause.as_mut().now_or_never(), None);
            drop(batch);
        }
        assert_eq!(batch_pause.now_or_never(), Some(true));
        assert!(later.as_mut().now_or_never().is_none());
        assert!(gate.enter(BucketId([2; 32])).now_or_never().is_some());
        assert!(gate.set(HELD, 7, false).await);
        assert!(later.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_outwaits_forgotten_and_overlapping_holds_and_their_release_reports_that() {
        let gate = gate();
        assert!(gate.set(HELD, 1, true).await);
        let mut batch = pin!(gate.enter(HELD));
        assert!(
            tokio::time::timeout(BATCH_PAUSE * 2 / 3, &mut batch)
                .await
                .is_err()
        );
        assert!(gate.set(HELD, 2, true).await);
        let _running = tokio::time::timeout(BATCH_PAUSE / 2, batch).await.unwrap();
        assert!(!gate.set(HELD, 1, false).await && !gate.set(HELD, 2, false).await);
        assert!(!gate.set(HELD, 3, true).await, "the batch still runs");
        assert_eq!(
            gate.set(HELD, 4, true).now_or_never(),
            Some(false),
            "no hold waits for a long batch"
        );
    }
}
