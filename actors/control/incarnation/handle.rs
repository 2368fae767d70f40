use super::core::Event;
use super::data_state::DataState;
use super::message::Message;
use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use troupe_base::ids::NodeId;

/// A snapshot of what the incarnation actor knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncarnationStatus {
    /// Whether the node's data is intact.
    pub data: DataState,
    /// The id of the incarnation. Anything bound to it becomes invalid when the node loses data.
    pub incarnation: u64,
    /// The peers that replied since this start, and so have voided the acknowledgements of earlier incarnations. A
    /// comparison counts towards recovery only if it began after that.
    pub answered: BTreeSet<NodeId>,
}

/// A handle to the incarnation actor. Cheap to clone.
#[derive(Clone, Debug)]
pub struct IncarnationHandle {
    pub(super) status: Arc<ArcSwap<IncarnationStatus>>,
    pub(super) status_changed: watch::Sender<()>,
    pub(super) events: mpsc::Sender<Event>,
}

impl IncarnationHandle {
    /// The current status.
    pub fn status(&self) -> Arc<IncarnationStatus> {
        self.status.load_full()
    }

    /// Subscribes to changes of the status.
    pub fn status_changes(&self) -> watch::Receiver<()> {
        self.status_changed.subscribe()
    }

    /// Whether this node counts towards the quorum of a read.
    pub fn may_vote(&self) -> bool {
        self.status.load().data.may_vote()
    }

    /// The live layout versions changed: see [`Event::Replicas`].
    pub async fn set_replicas(&self, replicas: BTreeSet<BTreeSet<NodeId>>) {
        // An error only means that the node is stopping.
        let _ = self.events.send(Event::Replicas(replicas)).await;
    }

    /// Ends verification and recovery, because an operator accepted the possible data loss.
    pub async fn trust(&self) {
        let _ = self.events.send(Event::LossAccepted).await;
    }

    /// Delivers a peer's message. If the queue is full the message is dropped, and the peer resends it.
    pub fn deliver(&self, from: NodeId, message: Message) {
        let _ = self.events.try_send(Event::Received { from, message });
    }

    /// Reports a link change. If the queue is full, the next tick finds the change.
    pub fn link(&self, peer: NodeId, is_up: bool) {
        let _ = self.events.try_send(if is_up { Event::LinkUp(peer) } else { Event::LinkDown(peer) });
    }
}

/// The local shards, as the incarnation actor uses them.
pub trait LocalShards: Send + Sync + 'static {
    /// `peer` has restarted and may have lost data. Resolves once its acknowledgements of unanswered writes are void.
    fn void_acks(&self, peer: NodeId) -> BoxFuture<'static, ()>;

    /// Reports data loss to every shard that has other replicas, and resolves once none is recovering any more.
    fn recover(&self) -> BoxFuture<'static, ()>;

    /// Ends the recovery of every shard, because an operator accepted the loss.
    fn accept_loss(&self) -> BoxFuture<'static, ()>;
}
