//! Subscribing to commits at a read quorum.

use super::remote::Subscriber;
use crate::ids::ShardIndex;
use crate::layout::Layout;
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
            // Boxed, so that a waiting poll does not carry the memory for it.
            Box::pin(subscription.join_quorum(router, &layout, shard, watched)).await?;
        }
        Ok(subscription)
    }

    /// Waits for the next reason to read again. Returns at once if there has been one since the last call.
    pub async fn wait(&self) -> WakeReason {
        loop {
            if self.remote.iter().any(Subscriber::is_lost) {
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

    /// Subscribes at the nearest replicas, and replaces each one that fails by the next.
    async fn join_quorum(
        &mut self,
        router: &Router,
        layout: &Layout,
        shard: ShardIndex,
        watched: Watched,
    ) -> Result<(), ReadError> {
        let (candidates, quorum) = router.readers(layout, shard);
        let mut candidates = candidates.into_iter();
        let mut deadline = std::pin::pin!(tokio::time::sleep(Duration::from_millis(SUBSCRIBE_TIMEOUT_MS)));
        loop {
            self.remote.retain(|subscriber| !subscriber.is_lost());
            while usize::from(self.local.is_some()) + self.remote.len() < quorum {
                let node = candidates.next().ok_or(ReadError::Unavailable)?;
                if node != router.node() {
                    let watched = WireWatched::of(&watched);
                    self.remote.push(router.subscriptions().join(node, watched, &self.notify));
                } else if router.shards().may_vote(shard) {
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
