//! What has changed in a shard, and subscriptions to its next changes.

use super::Shards;
use crate::actor::RequestSender;
use crate::change_log::ChangeLogs;
use crate::request::ShardRequest;
use crate::{Changes, PollError, PollId, Watched};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::mpsc::error::TrySendError;
use troupe_base::ids::PartitionHash;
use troupe_causality::SeenMarker;
use troupe_store::range::KeyRange;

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
