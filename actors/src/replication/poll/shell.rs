//! Subscribing to commits at a read quorum.

use super::core::may_wait;
use super::remote::Subscriber;
use crate::ids::NodeId;
use crate::limits::SUBSCRIBE_TIMEOUT_MS;
use crate::replication::error::ReadError;
use crate::replication::message::WireWatched;
use crate::replication::router::Router;
use crate::shard::{Subscription, Watched};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A poller's subscriptions at the replicas of a read quorum. Dropping it ends them.
#[derive(Default)]
pub struct QuorumSubscription {
    local: Option<Subscription>,
    remote: Vec<Subscriber>,
    /// Shared by all of `remote`.
    notify: Arc<Notify>,
}

/// Why a poller woke up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WakeReason {
    /// A replica committed a write since the last wake-up.
    Signalled,
    /// A subscription ended: the poller must subscribe and read again.
    Lost,
}

impl QuorumSubscription {
    pub(crate) async fn new(router: &Router, watched: Watched) -> Result<QuorumSubscription, ReadError> {
        let (layout, shard) = (router.layout(), watched.shard());
        let mut subscription = QuorumSubscription::default();
        if router.is_sole(&layout, shard) {
            subscription.local = Some(router.shards().subscribe(watched).await?);
        } else {
            let (candidates, quorum) = router.readers(&layout, shard);
            // Boxed, so that a waiting poll does not carry the memory for it.
            Box::pin(subscription.join(router, &watched, &candidates, quorum)).await?;
        }
        Ok(subscription)
    }

    /// See [`crate::replication::Replicas::subscribe_at_readers`].
    pub(crate) async fn extend(
        &mut self,
        router: &Router,
        watched: &Watched,
        readers: &[NodeId],
    ) -> Result<bool, ReadError> {
        let is_subscribed_at = |node| {
            (node == router.node() && self.local.is_some())
                || self.remote.iter().any(|subscriber| subscriber.peer() == node)
        };
        // After a loss the poller subscribes and reads again anyway.
        if self.is_lost() || may_wait(readers, is_subscribed_at) {
            return Ok(false);
        }
        let wanted = self.count() + 1;
        Box::pin(self.join(router, watched, readers, wanted)).await?;
        Ok(true)
    }

    /// Waits for the next reason to read again. Returns at once if there has been one since the last call.
    pub async fn wait(&self) -> WakeReason {
        loop {
            if self.is_lost() {
                return WakeReason::Lost;
            }
            // No short circuit: every signal is consumed.
            if self.remote.iter().map(Subscriber::take_signal).fold(false, |any, signal| any | signal) {
                return WakeReason::Signalled;
            }
            match &self.local {
                Some(local) => tokio::select! {
                    biased;
                    () = local.changed() => return WakeReason::Signalled,
                    () = self.notify.notified() => {}
                },
                None => self.notify.notified().await,
            }
        }
    }

    fn is_lost(&self) -> bool {
        self.remote.iter().any(Subscriber::is_lost)
    }

    fn count(&self) -> usize {
        usize::from(self.local.is_some()) + self.remote.len()
    }

    /// Subscribes at the first candidates until there are `wanted` subscriptions. One that fails is replaced by the next.
    async fn join(
        &mut self,
        router: &Router,
        watched: &Watched,
        candidates: &[NodeId],
        wanted: usize,
    ) -> Result<(), ReadError> {
        let mut candidates = candidates.iter().copied();
        let mut deadline = std::pin::pin!(tokio::time::sleep(Duration::from_millis(SUBSCRIBE_TIMEOUT_MS)));
        loop {
            self.remote.retain(|subscriber| !subscriber.is_lost());
            while self.count() < wanted {
                let node = candidates.next().ok_or(ReadError::Unavailable)?;
                if node != router.node() {
                    let watched = WireWatched::of(watched);
                    self.remote.push(router.subscriptions().join(node, watched, &self.notify));
                } else if router.shards().may_vote(watched.shard()) {
                    self.local = Some(router.shards().subscribe(watched.clone()).await?);
                }
            }
            if self.remote.iter().all(Subscriber::is_subscribed) {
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
