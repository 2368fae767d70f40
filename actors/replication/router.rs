//! How this node reaches the replicas of a shard: which ones, in which order, and with which deadline.

use super::calls::Calls;
use super::message::Message;
use super::nearest::nearest_first;
use super::poll::remote::RemoteSubscriptions;
use super::stats::Counts;
use super::transact::core::leaders;
use super::write::core::reaches_write_quorum;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use troupe_base::ids::{NodeId, PartitionHash, ShardIndex};
use troupe_base::limits::{HEDGE_MS, HEDGE_MS_DEFAULT, REPLICA_READ_TIMEOUT_S};
use troupe_control::layout::{CurrentLayout, Layout};
use troupe_shard::Shards;
use troupe_store::segments::SegmentSet;
use troupe_transport::{Link, Peers, RequestError, Subsystem};

/// What the shells of all operations share.
pub(crate) struct Router {
    node: NodeId,
    shards: Shards,
    peers: Peers,
    layouts: CurrentLayout,
    subscriptions: RemoteSubscriptions,
    runtime: Handle,
    counts: Counts,
    calls: Calls,
}

impl Router {
    /// Background tasks run on the current Tokio runtime.
    pub(super) fn new(node: NodeId, shards: Shards, peers: Peers, layouts: CurrentLayout) -> Router {
        let runtime = Handle::current();
        let subscriptions = RemoteSubscriptions::new(Arc::clone(&peers), runtime.clone());
        Router {
            node,
            shards,
            peers,
            layouts,
            subscriptions,
            runtime,
            counts: Counts::default(),
            calls: Calls::default(),
        }
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    pub(super) fn shards(&self) -> &Shards {
        &self.shards
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn layout(&self) -> Layout {
        (self.layouts)()
    }

    pub(super) fn subscriptions(&self) -> &RemoteSubscriptions {
        &self.subscriptions
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.counts
    }

    pub(super) fn calls(&self) -> &Calls {
        &self.calls
    }

    /// Runs a task that continues when the request that started it is dropped.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }

    /// Whether this node is the only replica of the shard in every live layout version. A sole replica is read even if it
    /// lost data, because no other node has a copy.
    pub(super) fn is_sole(&self, layout: &Layout, shard: ShardIndex) -> bool {
        layout.is_sole_holder(self.node, shard)
    }

    /// Whether this node has links to a write quorum of the shard. A sole replica does not need to consult the links.
    pub(super) fn has_write_quorum(&self, layout: &Layout, shard: ShardIndex) -> bool {
        self.is_sole(layout, shard) || reaches_write_quorum(layout, self.node, shard, &self.peers.links())
    }

    /// The reachable replicas that a read of the shard may ask, the nearest first, and the read quorum.
    pub(super) fn readers(&self, layout: &Layout, shard: ShardIndex) -> (Vec<NodeId>, usize) {
        let set = layout.read_set(shard);
        (self.nearest(&set.nodes), set.read_quorum)
    }

    /// The reachable replicas that may lead the shard's conditional writes, in the order in which all nodes try them.
    /// Those that have stopped answering pings come last.
    pub(super) fn leaders(&self, layout: &Layout, shard: ShardIndex) -> Vec<NodeId> {
        let links = self.peers.links();
        let is_up = |node: &NodeId| *node == self.node || links.get(node).is_some_and(|link| link.is_up);
        let mut leaders: Vec<NodeId> = leaders(layout, shard).filter(is_up).collect();
        leaders.sort_by_key(|node| links.get(node).is_some_and(|link| link.is_suspected));
        leaders
    }

    pub(super) fn nearest(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nearest_first(self.node, nodes, &self.peers.links())
    }

    /// How long a read waits before it asks one more replica: the 95th percentile of the two nearest candidates.
    pub(super) fn hedge_delay(&self, candidates: &[NodeId]) -> Duration {
        let links = self.peers.links();
        let usual = candidates.iter().take(2).filter_map(|node| links.get(node)?.answer_p95_us);
        let usual_ms = usual.max().map_or(HEDGE_MS_DEFAULT, |time_us| time_us.div_ceil(1000));
        Duration::from_millis(usual_ms.clamp(*HEDGE_MS.start(), *HEDGE_MS.end()))
    }

    /// Waits briefly for the row check of this node's replica, if this node is among `nodes`.
    pub(super) async fn await_row_check(&self, nodes: &[NodeId], partition: PartitionHash) {
        if nodes.contains(&self.node) {
            self.shards.is_soon_verified(partition.shard(), SegmentSet::of([partition])).await;
        }
    }

    /// Sends a read request to another node. It fails after [`REPLICA_READ_TIMEOUT_S`].
    pub(super) fn ask(
        &self,
        node: NodeId,
        message: &Message<'_>,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let body = Bytes::from(message.encode());
        let deadline = Duration::from_secs(REPLICA_READ_TIMEOUT_S);
        self.peers.request(node, Link::Request, Subsystem::Replication, body, deadline)
    }
}
