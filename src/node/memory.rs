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
use troupe_actors::incarnation::actor::{IncarnationParts, Opened};
use troupe_actors::incarnation::{self, Incarnation, Remembering, Standing};
use troupe_actors::layout::Layout;
use troupe_actors::membership::{MembershipService, Message};
use troupe_actors::shard::{PollError, Shards};
use troupe_actors::store::ShardState;

/// How often the layout is checked for changes to this node's shards and peers.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The number of shards that are notified concurrently.
const TOLD_AT_A_TIME: usize = 64;

/// The running incarnation actor, and the task that keeps it up to date.
pub(super) struct Memory {
    pub(super) watched: Watched,
    follower: JoinHandle<()>,
}

/// The data loss status, for the admin API.
#[derive(Clone)]
pub(super) struct Watched {
    pub(super) incarnation: Incarnation,
    shards: ShardsOfNode,
}

impl Watched {
    /// Why this node does not vote in some or all reads. `None` if it votes, or shares no shard with another node.
    pub(super) fn warning(&self) -> Option<String> {
        let standing = self.incarnation.shown().standing;
        if standing != Standing::Whole {
            let shares_shards = self.shards.other_replicas().iter().any(|others| !others.is_empty());
            return shares_shards.then(|| format!("this node {standing}; until then it votes in no read"));
        }
        let lacking = ShardIndex::all().filter(|shard| self.shards.shards.is_amnesiac(*shard)).count();
        (lacking > 0).then(|| {
            format!(
                "this node's disk lost rows of {lacking} of its shards; it votes in no read of them until they were compared with \
                 every other replica"
            )
        })
    }
}

impl Memory {
    /// Records that this node is verifying its data. Must be called before any commit.
    pub(super) fn open(home: &Path, rpc: &Rpc) -> Result<Opened, NodeError> {
        Ok(Opened::open(home, rpc.stores(), rpc.boot(), rand::rng().next_u64())?)
    }

    /// Starts verification. From now on a shared shard votes only while the node's data is intact.
    pub(super) async fn start(
        opened: Opened,
        rpc: &Rpc,
        service: &MembershipService,
        shards: ShardsOfNode,
    ) -> Memory {
        let (port, inbox) = incarnation::inbox();
        service.hand_on(port);
        let parts = IncarnationParts {
            peers: rpc.peers(),
            wrap: |message| Message::Incarnation(message).encode(),
            stores: rpc.watched_stores(),
            remembering: Arc::new(shards.clone()),
        };
        let incarnation = opened.start(inbox, parts);
        incarnation.set_replicas(shards.other_replicas()).await;
        let (votes, of) = (incarnation.clone(), shards.clone());
        let may_vote = move |shard| votes.may_vote() || of.holds_alone(shard);
        shards.shards.hold_votes(Arc::new(may_vote));
        let of = shards.clone();
        shards.shards.look_through_first(Arc::new(move |shard| !of.holds_alone(shard)));
        // The control plane must know this before it contacts any peer.
        let told = Told::of(&shards, &incarnation, None);
        shards.control.remembers(told.remembers).await;
        let follower = actix_rt::spawn(keep_following(shards.clone(), incarnation.clone(), told));
        Memory { watched: Watched { incarnation, shards }, follower }
    }

    pub(super) fn stop(&self) {
        self.follower.abort();
    }
}

/// Forwards layout changes to the incarnation actor, and its verdict to the control plane.
async fn keep_following(shards: ShardsOfNode, incarnation: Incarnation, mut told: Told) {
    let mut interval = tokio::time::interval(LOOK_INTERVAL);
    loop {
        interval.tick().await;
        let now = Told::of(&shards, &incarnation, Some(&told));
        if now.held != told.held {
            incarnation.set_replicas(shards.other_replicas()).await;
        }
        if now.remembers != told.remembers {
            shards.control.remembers(now.remembers).await;
        }
        told = now;
    }
}

/// What was last forwarded to the incarnation actor and the control plane.
struct Told {
    snapshot: Arc<ControlSnapshot>,
    /// Every shard here with its other replicas.
    held: Arc<BTreeMap<ShardIndex, BTreeSet<NodeId>>>,
    /// Whether this node has every control plane row that it ever acknowledged.
    remembers: bool,
}

impl Told {
    fn of(shards: &ShardsOfNode, incarnation: &Incarnation, before: Option<&Told>) -> Told {
        let snapshot = shards.control.snapshot();
        let same = before.filter(|before| Arc::ptr_eq(&before.snapshot, &snapshot));
        let held = match same {
            Some(before) => Arc::clone(&before.held),
            None => Arc::new(held(shards.node, &snapshot.layout).collect()),
        };
        // An empty disk has no layout, and a node that shares no shard has no peers to verify it.
        let is_watched = held.values().any(|others| !others.is_empty());
        let is_whole = incarnation.shown().standing == Standing::Whole || !is_watched;
        let remembers = is_whole && snapshot.layout.version().number > 0;
        Told { snapshot, held, remembers }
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

    fn set_states(&self, shards: Vec<ShardIndex>, state: ShardState) -> BoxFuture<'static, ()> {
        let all = self.shards.clone();
        tell_each(shards, move |shard| {
            let all = all.clone();
            async move { all.set_state(shard, state).await }
        })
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
fn tell_each<T: Future<Output = Result<(), PollError>> + Send + 'static>(
    shards: Vec<ShardIndex>,
    tell: impl Fn(ShardIndex) -> T + Send + 'static,
) -> BoxFuture<'static, ()> {
    let telling = stream::iter(shards).for_each_concurrent(TOLD_AT_A_TIME, move |shard| {
        // An error only means that the shard is stopping; it acknowledges nothing more.
        tell(shard).map(drop)
    });
    telling.boxed()
}

impl Remembering for ShardsOfNode {
    fn peer_is_reborn(&self, peer: NodeId) -> BoxFuture<'static, ()> {
        let (all, layout) = (self.shards.clone(), self.control.snapshot().layout.clone());
        let shared = held(self.node, &layout).filter(|(_, others)| others.contains(&peer));
        tell_each(shared.map(|(shard, _)| shard).collect(), move |shard| {
            let all = all.clone();
            async move { all.peer_is_reborn(shard, peer).await }
        })
    }

    fn lost_memory(&self) -> BoxFuture<'static, ()> {
        let layout = self.control.snapshot().layout.clone();
        let shared = held(self.node, &layout).filter(|(_, others)| !others.is_empty());
        self.set_states(shared.map(|(shard, _)| shard).collect(), ShardState::Amnesiac)
    }

    fn stop_waiting(&self) -> BoxFuture<'static, ()> {
        let amnesiac = ShardIndex::all().filter(|shard| self.shards.is_amnesiac(*shard));
        self.set_states(amnesiac.collect(), ShardState::Live)
    }

    fn is_complete(&self) -> bool {
        let knows_the_cluster = self.control.status().standing != control::Standing::Joining;
        knows_the_cluster && !ShardIndex::all().any(|shard| self.shards.is_amnesiac(shard))
    }
}
