//! Subscriptions to commits at a read quorum. Polls and takes use them to wait for changes.

pub mod core;
#[cfg(test)]
mod tests;

pub use self::core::WakeReason;

use self::core::{RemoteState, WaitStep, WakeCore, if_unexpired, is_proven, missing_subscriptions};
use crate::error::ReadError;
use crate::local_replica;
use crate::message::WireWatched;
use crate::router::Router;
use crate::router::signals::Subscriber;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{ItemKey, NodeId};
use troupe_base::limits::SUBSCRIBE_TIMEOUT_MS;
use troupe_causality::Item;
use troupe_shard::{Subscription, Watched};

/// One poller's subscriptions to commits at a read quorum of replicas. Dropping this value ends the
/// subscriptions.
#[derive(Default)]
pub struct QuorumSubscription {
    local: Option<Subscription>,
    remote: Vec<Subscriber>,
    /// Wakes the poller when any subscription in `remote` changes or is signalled.
    notify: Arc<Notify>,
    core: WakeCore,
}

impl QuorumSubscription {
    pub async fn new(router: &Router, watched: Watched) -> Result<QuorumSubscription, ReadError> {
        let layout = router.layout();
        let shard = watched.shard();
        let mut subscription = QuorumSubscription::default();
        if router.reads_alone(&layout, shard)? {
            subscription.local = Some(router.shards().subscribe(watched).await?);
        } else {
            let (candidates, quorum) = router.readers(&layout, shard);
            // Boxed to keep the future of a waiting poll small.
            Box::pin(subscription.join_quorum(router, &watched, candidates, quorum)).await?;
        }
        Ok(subscription)
    }

    /// Adds subscriptions until they cover a read quorum of `readers`, the replicas that served the
    /// poller's last read. Does not wait for remote replicas to confirm.
    pub async fn extend(&mut self, router: &Router, watched: &Watched, readers: &[NodeId]) {
        let is_subscribed_at = |node| {
            (node == router.node() && self.local.is_some())
                || self
                    .remote
                    .iter()
                    .any(|subscriber| subscriber.peer() == node)
        };
        let read_quorum = router.layout().read_set(watched.shard()).read_quorum;
        let missing = missing_subscriptions(readers, read_quorum, is_subscribed_at);
        let remote = self.remote_state();
        if missing.is_empty() || !self.core.begin_extension(monotonic_now(), remote) {
            return;
        }

        for node in missing {
            // Boxed to keep the future of a waiting poll small.
            if !matches!(Box::pin(self.join(router, watched, node)).await, Ok(true)) {
                self.core.refuse_extension();
            }
        }
    }

    /// Waits until the poller must read again, and returns the reason. Returns immediately if such
    /// a reason has occurred since the last call. This method is cancel safe.
    pub async fn wait(&mut self) -> WakeReason {
        if self.core.take_kept_signal(self.remote_state()) {
            return WakeReason::Signalled;
        }
        self.next_reason().await
    }

    /// Waits until the hashes in commit signals prove that a write quorum stores the local
    /// replica's state of the item, and `render` returns `Some` for that state. Returns the
    /// rendered value.
    ///
    /// This may never complete, so race it against a quorum read. The signals that it consumes
    /// still wake [`QuorumSubscription::wait`].
    pub async fn proven<T>(
        &mut self,
        router: &Router,
        key: &ItemKey,
        bytes_max: usize,
        render: impl Fn(&Item<'_>) -> Option<T>,
    ) -> T {
        while self.core.may_prove() {
            let signalled = self
                .remote
                .iter()
                .filter_map(|subscriber| Some((subscriber.peer(), subscriber.hash()?)));
            let signalled: BTreeMap<NodeId, u64> = signalled.collect();
            if !signalled.is_empty() {
                let layout = router.layout();
                let mut sets = layout.other_sets(key.partition.shard());
                sets.push(layout.read_set(key.partition.shard()).clone());
                let own = local_replica::item_state(router.shards(), key, bytes_max, |vote| {
                    let item = vote.counted()?.0.ok()?;
                    if !is_proven(router.node(), item.state_hash(), &signalled, &sets) {
                        return None;
                    }

                    render(&if_unexpired(item, router.shards().time().now())?)
                });
                if let Ok(Some(rendered)) = own.await {
                    return rendered;
                }
            }

            if self.next_reason().await == WakeReason::Lost {
                break;
            }
            self.core.keep_signal();
        }

        // No signal can prove a state any more, so leave the result to the caller's quorum read.
        std::future::pending().await
    }

    /// Records that a quorum read of the item has finished. `is_result_held_here` tells whether the
    /// local replica returned the read's result. Discards the hashes signalled so far, so that no
    /// proof uses a signal from before the last read.
    pub fn has_read(&mut self, is_result_held_here: bool) {
        self.core.has_read(is_result_held_here);
        self.remote.iter().for_each(Subscriber::forget_hash);
    }

    async fn next_reason(&mut self) -> WakeReason {
        loop {
            match self.core.next_step(self.remote_state()) {
                WaitStep::Wake(reason) => return reason,
                WaitStep::LoseAt(time) => {
                    Box::pin(sleep_until(Instant::from_std(time))).await;
                    return WakeReason::Lost;
                }
                WaitStep::Listen => {}
            }

            if self.take_signals() {
                return WakeReason::Signalled;
            }

            match &self.local {
                Some(local) => tokio::select! {
                    biased;
                    () = local.changed() => {
                        self.take_signals();
                        return WakeReason::Signalled;
                    }
                    () = self.notify.notified() => {}
                },
                None => self.notify.notified().await,
            }
        }
    }

    /// Consumes the signals of all replicas, and returns whether there were any. Each replica signals
    /// the same write, and one read covers all signals that have arrived before it.
    fn take_signals(&self) -> bool {
        let mut is_signalled = self.local.as_ref().is_some_and(Subscription::take_signal);
        for subscriber in &self.remote {
            is_signalled |= subscriber.take_signal();
        }
        is_signalled
    }

    fn remote_state(&self) -> RemoteState {
        let state = |subscriber: &Subscriber| {
            if subscriber.is_subscribed() {
                RemoteState::Confirmed
            } else if subscriber.is_lost() {
                RemoteState::Lost
            } else {
                RemoteState::Unconfirmed
            }
        };
        let highest = self.remote.iter().map(state).max();
        highest.unwrap_or(RemoteState::Confirmed)
    }

    /// Subscribes at the replica `node`, without waiting for a remote replica to confirm. Returns
    /// `false` if `node` is the local replica and does not count towards read quorums.
    async fn join(
        &mut self,
        router: &Router,
        watched: &Watched,
        node: NodeId,
    ) -> Result<bool, ReadError> {
        if node != router.node() {
            self.remote.push(router.subscriptions().join(
                node,
                WireWatched::of(watched),
                &self.notify,
            ));
        } else if router.shards().may_read(watched.shard()) {
            self.local = Some(router.shards().subscribe(watched.clone()).await?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Subscribes at the first `quorum` candidates and waits for their confirmations. Replaces a
    /// candidate that fails with the next candidate. Fails with `ReadError::Unavailable` on
    /// timeout, or if no candidate is left.
    async fn join_quorum(
        &mut self,
        router: &Router,
        watched: &Watched,
        candidates: Vec<NodeId>,
        quorum: usize,
    ) -> Result<(), ReadError> {
        let links = router.peers().links();
        let transit: Duration = candidates
            .iter()
            .filter_map(|node| Some(links.get(node)?.transit()))
            .sum();
        let timeout = Duration::from_millis(SUBSCRIBE_TIMEOUT_MS) + transit;
        let mut deadline = std::pin::pin!(tokio::time::sleep(timeout));
        let mut candidates = candidates.into_iter();

        loop {
            self.remote.retain(|subscriber| !subscriber.is_lost());
            while usize::from(self.local.is_some()) + self.remote.len() < quorum {
                let node = candidates.next().ok_or(ReadError::Unavailable)?;
                self.join(router, watched, node).await?;
            }

            if self.remote_state() == RemoteState::Confirmed {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = &mut deadline => return Err(ReadError::Unavailable),
                () = self.notify.notified() => {}
            }
        }
    }
}
