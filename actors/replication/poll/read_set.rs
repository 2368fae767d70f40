//! A poller's subscriptions, for as long as the layout leaves the shard's reads where they are.

use super::core::Event;
use super::shell::{QuorumSubscription, WakeReason};
use crate::{ReadError, Replicas};
use std::sync::Arc;
use tokio::sync::watch;
use troupe_base::ids::NodeId;
use troupe_shard::Watched;

/// Subscriptions, and the read set that they were made for.
pub struct ReadSetSubscription {
    subscription: QuorumSubscription,
    read_set: Arc<[NodeId]>,
    layout_changes: watch::Receiver<()>,
}

impl ReadSetSubscription {
    /// Subscribes at a read quorum. `layout_changes` signals each new layout.
    ///
    /// # Errors
    /// As [`Replicas::subscribe`].
    pub async fn new(
        replicas: &Replicas,
        layout_changes: watch::Receiver<()>,
        watched: &Watched,
    ) -> Result<ReadSetSubscription, ReadError> {
        let read_set = read_set_of(replicas, watched);
        let subscription = replicas.subscribe(watched.clone()).await?;
        Ok(ReadSetSubscription { subscription, read_set, layout_changes })
    }

    /// Waits for a commit or a lost subscription, after a read at `readers`. A new read set counts as lost: writes will soon
    /// stop reaching the old one. Cancelling it loses nothing.
    pub async fn next_event(&mut self, replicas: &Replicas, watched: &Watched, readers: &[NodeId]) -> Event {
        if read_set_of(replicas, watched) == self.read_set {
            replicas.subscribe_at_readers(&mut self.subscription, watched, readers).await;
        }
        let moved = async {
            while read_set_of(replicas, watched) == self.read_set {
                if self.layout_changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::select! {
            biased;
            reason = self.subscription.wait() => match reason {
                WakeReason::Signalled => Event::Signalled,
                WakeReason::Lost => Event::Lost,
            },
            () = moved => Event::Lost,
        }
    }
}

fn read_set_of(replicas: &Replicas, watched: &Watched) -> Arc<[NodeId]> {
    Arc::clone(&replicas.layout().read_set(watched.shard()).nodes)
}
