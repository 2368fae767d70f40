//! What the gateway holds of the replicas of all shards: reads and writes that any node can serve.
//!
//! Nothing here decides: the cores of this module say whom to ask and what follows, and this file asks. Every wait on
//! another node has a deadline.

use crate::causality::{Context, Item};
use crate::ids::{ItemKey, NodeId, Partition, ShardIndex, SortKey};
use crate::layout::Layout;
use crate::limits::{HEDGE_MS, HEDGE_MS_DEFAULT, REPLICA_READ_TIMEOUT_S};
use crate::replication::actor::{Layouts, ReplicaService};
use crate::replication::item_read::core::{self as read, ItemRead};
use crate::replication::item_read::state::{ReplicaItem, answered};
use crate::replication::message::{DigestAnswer, Message};
use crate::replication::nearest::nearest_first;
use crate::replication::poll::remote::Watches;
use crate::replication::range_read::cursor::weight;
use crate::replication::stats::{Counts, ReplicaCounts};
use crate::shard::{Shards, View};
use crate::store::Snapshot;
use crate::transport::{Link, Peers, RequestError, Subsystem};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Nothing was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Too few replicas answer.
    #[error("too few replicas can be reached: try again")]
    Unavailable,
    /// The item, or the first one of a page, has so many bytes: more than the reader has room for.
    #[error("there is no room for an item of {0} bytes: try again")]
    NeedsRoom(usize),
}

/// What a replica shows of an item, unless it is too large.
type Shown = Result<read::Event, ReadError>;

/// The replicas of all shards, as one node reaches them. Cheap to clone.
#[derive(Clone)]
pub struct Replicas {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) node: NodeId,
    pub(super) shards: Shards,
    pub(super) peers: Peers,
    pub(super) layouts: Layouts,
    pub(super) watches: Watches,
    pub(super) runtime: Handle,
    pub(super) counts: Counts,
}

impl Replicas {
    /// The replicas as `node` reaches them over `peers`, and what it answers to other nodes. Tasks that nobody waits for
    /// run on the present Tokio runtime.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn new(node: NodeId, shards: Shards, peers: Peers, layouts: Layouts) -> (Replicas, ReplicaService) {
        let runtime = Handle::current();
        let watches = Watches::new(Arc::clone(&peers), runtime.clone());
        let service = ReplicaService::new(
            node,
            shards.clone(),
            Arc::clone(&layouts),
            Arc::clone(&peers),
            watches.clone(),
            runtime.clone(),
        );
        let counts = Counts::default();
        let inner = Inner { node, shards, peers, layouts, watches, runtime, counts };
        (Replicas { inner: Arc::new(inner) }, service)
    }

    /// The present layout. A change of the layout waits for its holders, so a long answer takes it anew for each page.
    pub fn layout(&self) -> Layout {
        (self.inner.layouts)()
    }

    /// Whether this node is the only one that is asked about a shard: then its store is read directly. Whatever it may have
    /// lost, no other one has it.
    pub fn is_sole(&self, layout: &Layout, shard: ShardIndex) -> bool {
        layout.is_sole_holder(self.inner.node, shard)
    }

    /// An item as a quorum of its replicas holds it; one without a live value does not exist.
    ///
    /// # Errors
    /// [`ReadError`]. A replica whose state has more than `bytes_max` bytes of values does not show it; what several states
    /// have together may be more.
    pub async fn item(
        &self,
        layout: &Layout,
        partition: &Partition,
        sort_key: &SortKey,
        bytes_max: usize,
    ) -> Result<Item<'static>, ReadError> {
        let key = ItemKey { partition: partition.hash, sort_key: sort_key.clone() };
        let set = layout.read_set(partition.shard());
        let candidates = self.nearest(&set.nodes);
        self.prepare_own(&candidates, partition.shard()).await;
        let hedge = self.hedge(&candidates);
        let others = layout.other_sets(partition.shard());
        let (mut read, mut effects) = ItemRead::start(candidates, set, others);
        let mut pending: FuturesUnordered<BoxFuture<'static, Shown>> = FuturesUnordered::new();
        let mut own = Vec::new();
        loop {
            for effect in effects {
                match effect {
                    read::Effect::AskState(node) if node == self.inner.node => {
                        own.push(self.own_state(&key, bytes_max));
                    }
                    read::Effect::AskHash(node) if node == self.inner.node => own.push(self.own_hash(&key)),
                    read::Effect::AskState(node) => pending.push(self.state_at(node, &key, bytes_max)),
                    read::Effect::AskHash(node) => pending.push(self.hash_at(node, &key)),
                    read::Effect::Hedge => pending.push(Box::pin(async move {
                        tokio::time::sleep(hedge).await;
                        Ok(read::Event::Late)
                    })),
                    read::Effect::Repair(nodes, item) => {
                        self.inner.counts.repaired(nodes.len());
                        let states = [(sort_key.clone(), item)];
                        for node in nodes {
                            // It goes on when the answer waits no more.
                            let mended = self.inner.runtime.spawn(self.mend(node, partition, &states));
                            pending.push(Box::pin(async move {
                                Ok(read::Event::Repaired(node, mended.await.unwrap_or(false)))
                            }));
                        }
                    }
                    read::Effect::RepairLater(nodes, item) => {
                        self.inner.counts.repaired(nodes.len());
                        let states = [(sort_key.clone(), item)];
                        for node in nodes {
                            self.inner.runtime.spawn(self.mend(node, partition, &states));
                        }
                    }
                    read::Effect::Answer(item) => return Ok(item),
                    read::Effect::Unavailable => {
                        self.inner.counts.no_quorum();
                        return Err(ReadError::Unavailable);
                    }
                }
            }
            let event = match own.pop() {
                Some(event) => event?,
                None => pending.next().await.ok_or(ReadError::Unavailable)??,
            };
            let is_late = matches!(event, read::Event::Late);
            effects = read.step(event);
            let asks = |effect: &read::Effect| {
                matches!(effect, read::Effect::AskState(_) | read::Effect::AskHash(_))
            };
            if is_late && effects.iter().any(asks) {
                self.inner.counts.hedged();
            }
        }
    }

    /// What was counted since the start.
    pub fn counts(&self) -> ReplicaCounts {
        self.inner.counts.now()
    }

    /// Gives this node's replica a little time to be looked through, if it is among those that are asked.
    pub(super) async fn prepare_own(&self, asked: &[NodeId], shard: ShardIndex) {
        if asked.contains(&self.inner.node) {
            self.inner.shards.is_soon_looked_through(shard).await;
        }
    }

    fn own_state(&self, key: &ItemKey, bytes_max: usize) -> Shown {
        self.own_event(key, |node, item, clock| match weight("", &item) {
            bytes if bytes > bytes_max => Err(ReadError::NeedsRoom(bytes)),
            _ => Ok(read::Event::State(node, ReplicaItem { item: item.into_owned(), clock })),
        })
    }

    fn own_hash(&self, key: &ItemKey) -> Shown {
        self.own_event(key, |node, item, _| Ok(read::Event::Hash(node, item.state_hash())))
    }

    fn own_event(&self, key: &ItemKey, show: impl FnOnce(NodeId, Item<'_>, Context) -> Shown) -> Shown {
        let (node, shard) = (self.inner.node, key.partition.shard());
        let view = self.inner.shards.view(shard);
        // Asked afterwards: a replica that loses its vote does so before it shows less.
        if !self.inner.shards.may_vote(shard) || !self.inner.shards.is_looked_through(shard) {
            return Ok(read::Event::Failed(node));
        }
        let shown = view.and_then(|View { snapshot, clock, .. }| {
            let item = snapshot.item(key)?.unwrap_or_default();
            Ok(show(node, item, clock))
        });
        shown.unwrap_or_else(|error| {
            log::error!("an item is read at other replicas: {error}");
            Ok(read::Event::Failed(node))
        })
    }

    pub(super) fn state_at(
        &self,
        node: NodeId,
        key: &ItemKey,
        bytes_max: usize,
    ) -> BoxFuture<'static, Shown> {
        let (partition, sort_key) = (key.partition.0, key.sort_key.as_str());
        let answer = self.ask(node, &Message::ItemState { partition, sort_key, bytes_max: bytes_max as u64 });
        Box::pin(async move {
            let shown = answer.await.ok().map_or(Ok(None), |body| answered(&body));
            Ok(match shown.map_err(ReadError::NeedsRoom)? {
                Some((state, true)) => read::Event::State(node, state),
                Some((_, false)) | None => read::Event::Failed(node),
            })
        })
    }

    /// What a replica holds of an item, and whether it votes; `None` if it does not say.
    pub(super) async fn held_at(&self, node: NodeId, key: &ItemKey) -> Option<(ReplicaItem, bool)> {
        let (partition, sort_key) = (key.partition.0, key.sort_key.as_str());
        let answer = self.ask(node, &Message::ItemState { partition, sort_key, bytes_max: u64::MAX });
        answered(&answer.await.ok()?).ok()?
    }

    fn hash_at(&self, node: NodeId, key: &ItemKey) -> BoxFuture<'static, Shown> {
        let (partition, sort_key) = (key.partition.0, key.sort_key.as_str());
        let answer = self.ask(node, &Message::ItemDigest { partition, sort_key });
        Box::pin(async move {
            let answer = answer.await.ok().and_then(|body| DigestAnswer::decode(&body).ok());
            Ok(match answer.filter(|answer| answer.may_vote) {
                Some(answer) => read::Event::Hash(node, answer.hash.map_or(0, |hash| hash.0)),
                None => read::Event::Failed(node),
            })
        })
    }

    /// The replicas that a read of the shard may ask, and how many of them it needs.
    pub(super) fn readers(&self, layout: &Layout, shard: ShardIndex) -> (Vec<NodeId>, usize) {
        let set = layout.read_set(shard);
        (self.nearest(&set.nodes), set.read_quorum)
    }

    pub(super) fn nearest(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nearest_first(self.inner.node, nodes, &self.inner.peers.links())
    }

    /// How long an answer usually takes at most: then another replica is asked as well.
    pub(super) fn hedge(&self, candidates: &[NodeId]) -> Duration {
        let links = self.inner.peers.links();
        let usual = candidates.iter().take(2).filter_map(|node| links.get(node)?.answer_p95_us);
        let usual_ms = usual.max().map_or(HEDGE_MS_DEFAULT, |time_us| time_us.div_ceil(1000));
        Duration::from_millis(usual_ms.clamp(*HEDGE_MS.start(), *HEDGE_MS.end()))
    }

    pub(super) fn ask(
        &self,
        node: NodeId,
        message: &Message<'_>,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let body = Bytes::from(message.encode());
        let deadline = Duration::from_secs(REPLICA_READ_TIMEOUT_S);
        self.inner.peers.request(node, Link::Request, Subsystem::Replication, body, deadline)
    }
}
