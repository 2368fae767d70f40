//! Methods that query a shard's past changes and subscribe to its future changes.

use super::Shards;
use crate::actor::RequestSender;
use crate::change_log::ChangeLogs;
use crate::request::ShardRequest;
use crate::{Changes, PollError, PollId, Watched};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::mpsc::error::TrySendError;
use troupe_base::ids::PartitionHash;
use troupe_causality::SeenMarker;
use troupe_store::range::KeyRange;

impl Shards {
    /// Returns which items of a range have changed since `marker`, and a new marker. Any snapshot
    /// taken afterwards contains every change that the new marker covers.
    ///
    /// # Errors
    /// [`PollError::MarkerExpired`] if a tombstone that the reader has not seen may have been
    /// collected, or [`PollError::Stopping`] if the node is stopping.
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

    /// Returns the change logs, which list the keys that this node has committed in watched
    /// buckets.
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
        // Create the subscription before sending the request, so that it unsubscribes even if this
        // future is dropped while waiting.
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
    /// Waits for the next commit to the watched item or range. Returns immediately if there has
    /// been such a commit since the previous call returned, or since subscribing.
    pub async fn changed(&self) {
        self.signal.notified().await;
    }

    /// Like [`Subscription::changed`], but returns whether there has been a commit instead of waiting.
    pub fn take_signal(&self) -> bool {
        pin!(self.signal.notified()).enable()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let request = Box::new(ShardRequest::Unsubscribe(self.poll));
        if let Err(TrySendError::Full(request)) = self.queue.try_send(request) {
            let queue = self.queue.clone();
            // Use tokio directly, because the subscription of a remote node is dropped on a thread
            // without an actix system. If there is no runtime, the node has stopped.
            if let Ok(runtime) = Handle::try_current() {
                // A shard that has stopped has no pollers left.
                runtime.spawn(async move { queue.send(request).await.ok() });
            }
        }
    }
}
