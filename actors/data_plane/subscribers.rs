//! The subscriptions that other nodes hold at this node.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::AbortHandle;
use troupe_base::ids::NodeId;
use troupe_base::lock;

/// The tasks that notify other nodes of commits. A task ends when its node unsubscribes, or when
/// the link that carried its request goes down.
#[derive(Default)]
pub(crate) struct Subscribers {
    links_lost: AtomicU64,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

/// The number of links to any peer that had gone down when a request arrived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct LinkEpoch(u64);

/// A subscription that another node has requested.
#[derive(Clone, Copy)]
pub(crate) struct RemotePoll {
    pub(crate) node: NodeId,
    /// The number that `node` has given the subscription.
    pub(crate) poll: u64,
    pub(crate) epoch: LinkEpoch,
}

#[derive(Default)]
struct Peer {
    /// The epoch that began when the last link to this peer went down.
    link_lost: LinkEpoch,
    tasks: BTreeMap<u64, AbortHandle>,
}

impl Subscribers {
    /// Returns the current epoch. Call this as soon as a request arrives.
    pub(crate) fn link_epoch(&self) -> LinkEpoch {
        LinkEpoch(self.links_lost.load(Ordering::Acquire))
    }

    /// Keeps `task` running until the subscription ends, and aborts any earlier task of the same
    /// subscription.
    ///
    /// Aborts `task` instead if the link went down while the request was being served, because the
    /// other node has then forgotten the subscription and would never end it.
    pub(crate) fn insert(&self, remote: RemotePoll, task: AbortHandle) {
        let mut peers = lock(&self.peers);
        let peer = peers.entry(remote.node).or_default();
        if remote.epoch < peer.link_lost {
            task.abort();
        } else if let Some(earlier) = peer.tasks.insert(remote.poll, task) {
            earlier.abort();
        }
    }

    pub(crate) fn remove(&self, node: NodeId, poll: u64) {
        let mut peers = lock(&self.peers);
        if let Some(task) = peers
            .get_mut(&node)
            .and_then(|peer| peer.tasks.remove(&poll))
        {
            task.abort();
        }
    }

    /// Ends all subscriptions of `node`, including those that are still being set up.
    pub(crate) fn link_lost(&self, node: NodeId) {
        let mut peers = lock(&self.peers);
        let peer = peers.entry(node).or_default();
        peer.link_lost = LinkEpoch(self.links_lost.fetch_add(1, Ordering::AcqRel) + 1);
        std::mem::take(&mut peer.tasks)
            .values()
            .for_each(AbortHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_subscription_whose_link_went_down_during_its_request_ends_and_no_other_does() {
        let subscribers = Subscribers::default();
        let [lost, other] = [1, 2].map(|byte| NodeId([byte; 32]));
        let before = subscribers.link_epoch();
        subscribers.link_lost(lost);
        let after = subscribers.link_epoch();

        let tasks = [(lost, after), (lost, before), (other, before)].map(|(node, epoch)| {
            let task = tokio::spawn(std::future::pending::<()>());
            let remote = RemotePoll {
                node,
                poll: 7,
                epoch,
            };
            subscribers.insert(remote, task.abort_handle());
            task
        });
        tokio::task::yield_now().await;
        assert_eq!(tasks.map(|task| task.is_finished()), [false, true, false]);
    }
}
