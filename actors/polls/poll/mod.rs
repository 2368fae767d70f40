//! Waiting for commits, across changes of the layout.

pub mod core;
#[cfg(test)]
mod tests;

use self::core::Event;
use std::sync::Arc;
use troupe_base::change_signal::ChangeListener;
use troupe_base::ids::NodeId;
use troupe_quorum::ReadError;
use troupe_quorum::router::Router;
use troupe_quorum::subscription::{QuorumSubscription, WakeReason};
use troupe_shard::Watched;

/// Subscriptions, and the read set that they were made for.
pub struct ReadSetSubscription {
    router: Arc<Router>,
    subscription: QuorumSubscription,
    read_set: Arc<[NodeId]>,
    layout_changes: ChangeListener,
}

impl ReadSetSubscription {
    /// Subscribes at a read quorum. `layout_changes` signals each new layout.
    pub async fn new(
        router: &Arc<Router>,
        layout_changes: ChangeListener,
        watched: &Watched,
    ) -> Result<ReadSetSubscription, ReadError> {
        let read_set = read_set_of(router, watched);
        let subscription = QuorumSubscription::new(router, watched.clone()).await?;
        Ok(ReadSetSubscription {
            router: Arc::clone(router),
            subscription,
            read_set,
            layout_changes,
        })
    }

    pub fn signals(&mut self) -> &mut QuorumSubscription {
        &mut self.subscription
    }

    /// Waits for a commit or a lost subscription, after a read at `readers`. A new read set counts
    /// as lost: writes will soon stop reaching the old one. Cancelling it loses nothing.
    pub async fn next_event(&mut self, watched: &Watched, readers: &[NodeId]) -> Event {
        let router = &*self.router;
        if read_set_of(router, watched) == self.read_set {
            self.subscription.extend(router, watched, readers).await;
        }
        let moved = async {
            while read_set_of(router, watched) == self.read_set {
                self.layout_changes.changed().await;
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

fn read_set_of(router: &Router, watched: &Watched) -> Arc<[NodeId]> {
    Arc::clone(&router.layout().read_set(watched.shard()).nodes)
}
