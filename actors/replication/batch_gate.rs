//! Holds back the batches of one bucket for a moment, so that a backup can read each of them whole or not at all.
//!
//! A batch counts at the node that received it, from before its first write until its answer. So while every node keeps a
//! hold, each batch that is ever acknowledged has either ended or not begun. Writes of single items pass.
//!
//! A transaction whose client has hung up, or whose outcome is unknown, may be committed after it has ceased to count. So
//! a hold also reads through the leader of its shard, which answers only when all earlier proposals are decided.
//!
//! A hold is relayed, so it reaches every node that has a path to the backup's node. A node without one has no write quorum.
//! If it returns in the middle of a batch, it does not acknowledge that batch.

use super::message::{Message, decode};
use super::router::Router;
use super::transact::{ItemOperation, RequestOutcome, Transaction, TransactionBody};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, NodeId, Partition, ShardIndex, SortKey};
use troupe_base::limits::{COORDINATE_TIMEOUT_S, PAGE_BYTES_MAX};
use troupe_shard::WriteError;

/// How long a hold lasts unless it is released. It is below the deadline of a request between nodes. A backup whose hold
/// has expired tries again later.
pub const BATCH_HOLD: Duration = Duration::from_secs(3);

/// How long holds wait for a transaction of unknown outcome. A shard that cannot decide must not stop backups for ever.
const UNDECIDED_WAIT: Duration = Duration::from_secs(2 * COORDINATE_TIMEOUT_S);

/// The batches and the holds at one node.
#[derive(Default)]
pub(crate) struct BatchGate {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Numbers batches and links in the order in which they begin.
    sequence: u64,
    /// When each batch began, by its bucket and its number.
    running: BTreeMap<(BucketId, u64), Instant>,
    /// The number of each link that is up.
    links: BTreeMap<NodeId, u64>,
    /// When each hold expires.
    holds: BTreeMap<(BucketId, u64), Instant>,
    /// The last transaction of each shard that ended without a known outcome: its number, its end and its partition.
    undecided: BTreeMap<ShardIndex, (u64, Instant, Partition)>,
}

/// Counts a batch as running until it is dropped.
#[must_use]
pub struct RunningBatch {
    gate: Arc<BatchGate>,
    bucket: BucketId,
    number: u64,
    had_links: bool,
    undecided: Option<Arc<Transaction>>,
}

impl BatchGate {
    /// Waits until the bucket has no hold, but at most for [`BATCH_HOLD`]: it then breaks the holds that have followed.
    pub(crate) async fn enter(self: &Arc<BatchGate>, bucket: BucketId) -> RunningBatch {
        let of_bucket = (bucket, 0)..=(bucket, u64::MAX);
        let deadline = now() + BATCH_HOLD;
        loop {
            let changed = self.changed.notified();
            let expires = {
                let mut state = self.state();
                match state.holds.range(of_bucket.clone()).next() {
                    Some((_, expires)) if now() < deadline => deadline.min(*expires),
                    Some(_) | None => {
                        state.holds.retain(|hold, _| !of_bucket.contains(hold));
                        let number = state.next_number();
                        let had_links = !state.links.is_empty();
                        state.running.insert((bucket, number), now());
                        let gate = Arc::clone(self);
                        return RunningBatch { gate, bucket, number, had_links, undecided: None };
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

    /// With `is_held`, begins a hold and returns whether the running batches have ended in time. Otherwise ends it, and
    /// returns whether it has lasted.
    async fn set(&self, bucket: BucketId, hold: u64, is_held: bool) -> bool {
        if !is_held {
            let has_lasted = self.state().holds.remove(&(bucket, hold)).is_some();
            self.changed.notify_waiters();
            return has_lasted;
        }
        let expires = *self.state().holds.entry((bucket, hold)).or_insert(now() + BATCH_HOLD);
        loop {
            let changed = self.changed.notified();
            let Some(oldest) = self.state().oldest_batch(bucket) else { return true };
            // The deletion of a range can take minutes. Other batches must not wait for it again and again.
            if timeout_at(expires.min(oldest + BATCH_HOLD), changed).await.is_err() {
                return false;
            }
        }
    }

    /// Returns whether all transactions of unknown outcome are decided now.
    async fn await_undecided<F: Future<Output = RequestOutcome>>(
        &self,
        transact: &impl Fn(Transaction) -> F,
    ) -> bool {
        let deadline = now() + BATCH_HOLD;
        let mut undecided = self.state().undecided.clone();
        undecided.retain(|_, (_, ended, _)| now() < *ended + UNDECIDED_WAIT);
        let reads = undecided.into_iter().map(|(shard, (number, _, partition))| async move {
            let is_decided = matches!(timeout_at(deadline, transact(any_read(partition))).await, Ok(Ok(_)));
            let mut state = self.state();
            if is_decided && state.undecided.get(&shard).is_some_and(|(last, ..)| *last == number) {
                state.undecided.remove(&shard);
            }
            is_decided
        });
        !join_all(reads).await.contains(&false)
    }

    /// [`BatchGate::set`] at those of `nodes` that can be reached, also through each other. Returns whether it succeeded at all of them.
    pub(crate) async fn set_at<F: Future<Output = RequestOutcome>>(
        &self,
        router: &Router,
        transact: impl Fn(Transaction) -> F,
        nodes: &[NodeId],
        bucket: BucketId,
        hold: u64,
        is_held: bool,
    ) -> bool {
        let reached = router.nearest(nodes);
        let set = reached.iter().map(async |&node| {
            if node == router.node() {
                return self.set(bucket, hold, is_held).await
                    && (!is_held || self.await_undecided(&transact).await);
            }
            let nodes =
                nodes.iter().copied().filter(|other| *other == node || !reached.contains(other)).collect();
            // A node that is reached by several paths has a hold for each, because each path releases one.
            let hold = hold.rotate_left(1) ^ u64::from_be_bytes(std::array::from_fn(|at| node.0[at]));
            let answer = router.ask(node, &Message::HoldBatches { bucket, hold, is_held, nodes }).await;
            answer.is_ok_and(|answer| decode(&answer) == Ok(true))
        });
        !join_all(set).await.contains(&false)
    }

    /// The link to `peer` came up or went down.
    pub(crate) fn link(&self, peer: NodeId, is_up: bool) {
        let mut state = self.state();
        let number = state.next_number();
        state.links.remove(&peer);
        state.links.extend(is_up.then_some((peer, number)));
    }

    /// Without the holds that have expired.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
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
        self.running.range((bucket, 0)..=(bucket, u64::MAX)).next().map(|(_, began)| *began)
    }
}

impl RunningBatch {
    /// Awaits the `outcome` of a transaction. If that is unknown, or if this future is dropped, holds wait for the decision.
    ///
    /// # Errors
    /// Those of `outcome`.
    pub async fn decide(
        &mut self,
        transaction: &Arc<Transaction>,
        outcome: impl Future<Output = RequestOutcome>,
    ) -> RequestOutcome {
        self.undecided = Some(Arc::clone(transaction));
        let outcome = outcome.await;
        if outcome.as_ref().err().is_none_or(WriteError::is_certainly_not_stored) {
            self.undecided = None;
        }
        outcome
    }

    /// Whether the node has lost all its links since the batch began, and has new ones. A backup may then have read a part of
    /// the batch, so it must not be acknowledged.
    pub fn was_cut_off(&self) -> bool {
        self.had_links && self.gate.state().links.values().min().is_some_and(|oldest| *oldest > self.number)
    }
}

impl Drop for RunningBatch {
    fn drop(&mut self) {
        let mut state = self.gate.state();
        state.running.remove(&(self.bucket, self.number));
        if let Some(Transaction { partition, .. }) = self.undecided.as_deref() {
            state.undecided.insert(partition.shard(), (self.number, now(), partition.clone()));
        }
        drop(state);
        self.gate.changed.notify_waiters();
    }
}

fn any_read(partition: Partition) -> Transaction {
    let read = |sort_key| ItemOperation { sort_key, condition: None, wants_values: false, action: None };
    let body = TransactionBody::Operations(SortKey::new("0").map(read).into_iter().collect());
    Transaction { partition, once: None, body, answer_bytes_max: PAGE_BYTES_MAX, quota: None }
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
        let mut hold = pin!(gate.set(HELD, 7, true));
        let mut later = pin!(gate.enter(HELD));
        for batch in running {
            assert_eq!(hold.as_mut().now_or_never(), None);
            drop(batch);
        }
        assert_eq!(hold.now_or_never(), Some(true));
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
        assert!(tokio::time::timeout(BATCH_HOLD * 2 / 3, &mut batch).await.is_err());
        assert!(gate.set(HELD, 2, true).await);
        let _running = tokio::time::timeout(BATCH_HOLD / 2, batch).await.unwrap();
        assert!(!gate.set(HELD, 1, false).await && !gate.set(HELD, 2, false).await);
        assert!(!gate.set(HELD, 3, true).await, "the batch still runs");
        assert_eq!(gate.set(HELD, 4, true).now_or_never(), Some(false), "no hold waits for a long batch");
    }
}
