//! Waiting for commits, while following layout changes.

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

/// A subscription to commits at a read quorum. It remembers which replicas served reads when it was
/// created, so that it can detect a layout change.
pub struct ReadSetSubscription {
    router: Arc<Router>,
    subscription: QuorumSubscription,
    read_set: Arc<[NodeId]>,
    layout_changes: ChangeListener,
}

impl ReadSetSubscription {
    /// Subscribes to commits of `watched` at a read quorum. `layout_changes` must signal each new
    /// layout.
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

    /// Waits until a commit is signalled or the subscription is lost. First extends the
    /// subscription to a read quorum of `readers`, the replicas that served the last read.
    ///
    /// A change of the shard's read set is reported as a lost subscription, because writes will
    /// soon stop reaching the old replicas. This method is cancel safe.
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
