//! Connects data loss detection ([`incarnation`]) to this node's shards and control plane.

use super::NodeError;
use super::rpc::Rpc;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use troupe_actors::control::{self, Control, ControlSnapshot};
use troupe_actors::ids::{NodeId, ShardIndex};
use troupe_actors::incarnation::actor::{IncarnationParts, OpenedIncarnation};
use troupe_actors::incarnation::{self, DataState, IncarnationHandle, LocalShards};
use troupe_actors::layout::Layout;
use troupe_actors::membership::{MembershipService, Message};
use troupe_actors::shard::{PollError, Shards, Transition};

/// The shortest time between two checks of this node's shards and peers. A layout change takes many small steps.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often a node that lost data checks whether it has joined the cluster.
const JOINING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of shards that are notified concurrently.
const NOTIFICATIONS_MAX: usize = 64;

/// The running incarnation actor, and the task that keeps it up to date.
pub(super) struct DataLossWatch {
    pub(super) status: DataLossStatus,
    forwarder: JoinHandle<()>,
}

/// The data loss status, for the admin API.
#[derive(Clone)]
pub(super) struct DataLossStatus {
    pub(super) incarnation: IncarnationHandle,
    shards: ShardsOfNode,
}

impl DataLossStatus {
    /// How many shards are recovering from data loss.
    pub(super) fn recovering_shards(&self) -> usize {
        ShardIndex::all().filter(|shard| self.shards.shards.status(*shard).is_recovering()).count()
    }

    /// Why this node does not vote in some or all reads. `None` if it votes, or shares no shard with another node.
    pub(super) fn warning(&self) -> Option<String> {
        let data = self.incarnation.status().data;
        if data != DataState::Intact {
            let shares_shards = self.shards.other_replicas().iter().any(|others| !others.is_empty());
            return shares_shards.then(|| format!("this node {data}; until then it votes in no read"));
        }
        let recovering = self.recovering_shards();
        (recovering > 0).then(|| {
            format!(
                "this node's disk lost rows of {recovering} of its shards; it votes in no read of them until they were compared with \
                 every other replica"
            )
        })
    }
}

impl DataLossWatch {
    /// Records that this node is verifying its data. Must be called before any commit.
    pub(super) fn open(home: &Path, rpc: &Rpc) -> Result<OpenedIncarnation, NodeError> {
        Ok(OpenedIncarnation::open(home, rpc.stores(), rpc.boot(), rand::rng().next_u64())?)
    }

    /// Starts verification. From now on a shared shard votes only while the node's data is intact.
    pub(super) async fn start(
        opened: OpenedIncarnation,
        rpc: &Rpc,
        service: &MembershipService,
        shards: ShardsOfNode,
    ) -> DataLossWatch {
        let (port, inbox) = incarnation::inbox();
        service.forward_to(port);
        let parts = IncarnationParts {
            peers: rpc.peers(),
            wrap: |message| Message::Incarnation(message).encode(),
            stores: rpc.watched_stores(),
            shards: Arc::new(shards.clone()),
        };
        let incarnation = opened.start(inbox, parts);
        incarnation.set_replicas(shards.other_replicas()).await;
        let (votes, of) = (incarnation.clone(), shards.clone());
        let may_vote = move |shard| votes.may_vote() || of.holds_alone(shard);
        shards.shards.hold_votes(Arc::new(may_vote));
        let of = shards.clone();
        shards.shards.require_row_checks(Arc::new(move |shard| !of.holds_alone(shard)));
        // The control plane must know this before it contacts any peer.
        let forwarded = Forwarded::of(&shards, &incarnation, None);
        shards.control.set_data_intact(forwarded.remembers).await;
        let forwarder = actix_rt::spawn(forward_changes(shards.clone(), incarnation.clone(), forwarded));
        DataLossWatch { status: DataLossStatus { incarnation, shards }, forwarder }
    }

    pub(super) fn stop(&self) {
        self.forwarder.abort();
    }
}

/// Forwards layout changes to the incarnation actor, and its verdict to the control plane.
async fn forward_changes(shards: ShardsOfNode, incarnation: IncarnationHandle, mut forwarded: Forwarded) {
    let (mut layouts, mut statuses) = (shards.control.layout_changes(), incarnation.status_changes());
    loop {
        let now = Forwarded::of(&shards, &incarnation, Some(&forwarded));
        if now.held != forwarded.held {
            incarnation.set_replicas(shards.other_replicas()).await;
        }
        if now.remembers != forwarded.remembers {
            shards.control.set_data_intact(now.remembers).await;
        }
        forwarded = now;
        tokio::time::sleep(CHECK_INTERVAL).await;
        // Neither channel closes: the handles that are held here keep their senders.
        tokio::select! {
            _ = layouts.changed() => {}
            _ = statuses.changed() => {}
        }
    }
}

/// What was last forwarded to the incarnation actor and the control plane.
struct Forwarded {
    snapshot: Arc<ControlSnapshot>,
    /// Every shard here with its other replicas.
    held: Arc<BTreeMap<ShardIndex, BTreeSet<NodeId>>>,
    /// Whether this node has every control plane row that it ever acknowledged.
    remembers: bool,
}

impl Forwarded {
    fn of(shards: &ShardsOfNode, incarnation: &IncarnationHandle, before: Option<&Forwarded>) -> Forwarded {
        let snapshot = shards.control.snapshot();
        let same = before.filter(|before| Arc::ptr_eq(&before.snapshot, &snapshot));
        let held = match same {
            Some(before) => Arc::clone(&before.held),
            None => Arc::new(held(shards.node, &snapshot.layout).collect()),
        };
        // An empty disk has no layout, and a node that shares no shard has no peers to verify it.
        let shares_shards = held.values().any(|others| !others.is_empty());
        let is_intact = incarnation.status().data == DataState::Intact || !shares_shards;
        let remembers = is_intact && snapshot.layout.version().number > 0;
        Forwarded { snapshot, held, remembers }
    }
}

/// The shards that the layout gives this node.
#[derive(Clone)]
pub(super) struct ShardsOfNode {
    pub(super) node: NodeId,
    pub(super) control: Control,
    pub(super) shards: Shards,
}

impl ShardsOfNode {
    /// The distinct sets of other replicas of this node's shards.
    fn other_replicas(&self) -> BTreeSet<BTreeSet<NodeId>> {
        let snapshot = self.control.snapshot();
        held(self.node, &snapshot.layout).map(|(_, others)| others).collect()
    }

    fn transition(&self, shards: Vec<ShardIndex>, transition: Transition) -> BoxFuture<'static, ()> {
        let all = self.shards.clone();
        notify_each(shards, move |shard| {
            let all = all.clone();
            async move { all.transition(shard, transition).await }
        })
    }

    fn is_joining(&self) -> bool {
        self.control.status().readiness == control::Readiness::Joining
    }

    /// Whether the shard has no other replica, so that data loss cannot be detected.
    fn holds_alone(&self, shard: ShardIndex) -> bool {
        self.control.snapshot().layout.is_sole_holder(self.node, shard)
    }
}

/// Every shard that a live version assigns to `node`, with its other replicas.
fn held(node: NodeId, layout: &Layout) -> impl Iterator<Item = (ShardIndex, BTreeSet<NodeId>)> + '_ {
    let mine = ShardIndex::all().filter(move |shard| layout.is_holder(node, *shard));
    mine.map(move |shard| (shard, layout.holders(shard).into_iter().filter(|other| *other != node).collect()))
}

/// Notifies shards concurrently. In sequence, each of a thousand shards would wait for a busy thread in turn.
fn notify_each<T: Future<Output = Result<(), PollError>> + Send + 'static>(
    shards: Vec<ShardIndex>,
    notify: impl Fn(ShardIndex) -> T + Send + 'static,
) -> BoxFuture<'static, ()> {
    let notifying = stream::iter(shards).for_each_concurrent(NOTIFICATIONS_MAX, move |shard| {
        // An error only means that the shard is stopping; it acknowledges nothing more.
        notify(shard).map(drop)
    });
    notifying.boxed()
}

impl LocalShards for ShardsOfNode {
    fn void_acks(&self, peer: NodeId) -> BoxFuture<'static, ()> {
        let (all, layout) = (self.shards.clone(), self.control.snapshot().layout.clone());
        let shared = held(self.node, &layout).filter(|(_, others)| others.contains(&peer));
        notify_each(shared.map(|(shard, _)| shard).collect(), move |shard| {
            let all = all.clone();
            async move { all.peer_lost_data(shard, peer).await }
        })
    }

    fn recover(&self) -> BoxFuture<'static, ()> {
        let layout = self.control.snapshot().layout.clone();
        let shared = held(self.node, &layout).filter(|(_, others)| !others.is_empty());
        let reported = self.transition(shared.map(|(shard, _)| shard).collect(), Transition::DataLost);
        let node = self.clone();
        Box::pin(async move {
            reported.await;
            node.shards.recovered().await;
            // A joining node may not know all its shards yet.
            while node.is_joining() {
                tokio::time::sleep(JOINING_INTERVAL).await;
                node.shards.recovered().await;
            }
        })
    }

    fn accept_loss(&self) -> BoxFuture<'static, ()> {
        self.transition(ShardIndex::all().collect(), Transition::LossAccepted)
    }
}
