//! Nodes with memory stores and a memory network, all on one thread.

// The benchmark `scale` includes this file too.
#[path = "slow_disk.rs"]
mod slow_disk;

use actix::prelude::{Arbiter, System};
use rand::SeedableRng;
use slow_disk::SlowDisk;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use troupe_actors::antientropy::{self, Entropy, EntropyParts};
use troupe_actors::causality::{Context, Item, Value};
use troupe_actors::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_actors::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use troupe_actors::replication::index::shell::IndexEntry;
use troupe_actors::replication::range_read::core::{ItemFilter, ItemsReader, ReadProgress};
use troupe_actors::replication::range_read::cursor::{PageBudget, PageLimits, Selection};
use troupe_actors::replication::{ReadError, Replicas};
use troupe_actors::shard::{ItemWrite, MergeServer, ShardLimits, Shards, WriteError, WritePlan};
use troupe_actors::store::counters::PartitionCounters;
use troupe_actors::store::lane::LaneHandle;
use troupe_actors::store::lane::actor::LaneActor;
use troupe_actors::store::memory::MemoryStore;
use troupe_actors::store::range::KeyRange;
use troupe_actors::store::{Epoch, Snapshot, Store};
use troupe_actors::transport::memory::MemoryNetwork;
use troupe_actors::transport::{Peers, Services, Subsystem};

pub(crate) const BUCKET: BucketId = BucketId([1; 32]);

/// A timeout that only a hanging test reaches.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) shards: Shards,
    pub(crate) replicas: Replicas,
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) disk: SlowDisk,
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: MemoryNetwork,
    pub(crate) layout: Layout,
}

/// Runs a test with three replicas, and a fourth node that is a gateway only.
pub(crate) fn with_cluster(story: impl AsyncFnOnce(Cluster)) {
    with_nodes(3, 4, async |cluster| {
        tokio::time::timeout(PATIENCE * 3, story(cluster)).await.expect("the story ends");
    });
}

/// The same with this many nodes, of which the first ones have a capacity. Three replicas, or one of a single node.
pub(crate) fn with_nodes(storage: u8, nodes: u8, story: impl AsyncFnOnce(Cluster)) {
    System::new().block_on(async { story(Cluster::start(storage, nodes)).await });
}

fn layout(storage: u8, nodes: u8) -> Layout {
    layout_of_copies(storage, nodes, storage.min(3))
}

pub(crate) fn layout_of_copies(storage: u8, nodes: u8, copies: u8) -> Layout {
    let role = |number| NodeRole {
        zone: format!("zone{number}"),
        capacity_bytes: (number < storage).then_some(1_000_000_000),
        tags: Vec::new(),
    };
    let roles: BTreeMap<NodeId, StagedRole> =
        (0..nodes).map(|number| (node_id(number), StagedRole::Assign(role(number)))).collect();
    Layout::new(Arc::new(
        LayoutVersion::empty().next(&roles, LayoutParameters::replicated(copies)).expect("an assignment"),
    ))
}

fn node_id(number: u8) -> NodeId {
    NodeId([number + 1; 32])
}

impl Cluster {
    pub(crate) fn start(storage: u8, nodes: u8) -> Cluster {
        Cluster::with_layout(layout(storage, nodes), nodes)
    }

    /// Starts the first `nodes` nodes.
    pub(crate) fn with_layout(layout: Layout, nodes: u8) -> Cluster {
        let network = MemoryNetwork::new();
        let start = |id| Node::start(id, &network, &layout, network.node(id), Services::default());
        let nodes = (0..nodes).map(node_id).map(start).collect();
        Cluster { nodes, network, layout }
    }

    /// Starts nodes that also run anti-entropy. Each node sends through the transport that `links` makes for it.
    pub(crate) fn start_with_anti_entropy(
        storage: u8,
        nodes: u8,
        links: impl Fn(&MemoryNetwork, NodeId) -> Peers,
    ) -> Cluster {
        let (network, layout) = (MemoryNetwork::new(), layout(storage, nodes));
        let start = |id| {
            let (peers, (service, inbox)) = (links(&network, id), antientropy::inbox());
            let services = Services::default().with(Subsystem::AntiEntropy, Arc::new(service));
            let node = Node::start(id, &network, &layout, Arc::clone(&peers), services);
            let current = layout.clone();
            let parts = EntropyParts {
                node: id,
                boot: 1,
                shards: node.shards.clone(),
                peers,
                layout: Arc::new(move || current.clone()),
                voided_by: Arc::new(BTreeSet::new),
                on_synced: Arc::new(|_, _| ()),
            };
            Entropy::start(inbox, parts, &Arbiter::current()).expect("a store in memory can be read");
            node
        };
        let nodes = (0..nodes).map(node_id).map(start).collect();
        Cluster { nodes, network, layout }
    }

    /// Cuts node `at` off from all others.
    pub(crate) fn sever(&self, at: usize) {
        for other in self.nodes.iter().filter(|other| other.id != self.nodes[at].id) {
            self.network.sever(self.nodes[at].id, other.id);
        }
    }

    pub(crate) fn heal(&self, at: usize) {
        for other in self.nodes.iter().filter(|other| other.id != self.nodes[at].id) {
            self.network.heal(self.nodes[at].id, other.id);
        }
    }

    /// Writes through node `at`.
    pub(crate) async fn write(
        &self,
        at: usize,
        sort_key: &str,
        context: Context,
        value: &str,
    ) -> Result<(), WriteError> {
        self.write_to(at, "pk", sort_key, context, Value::Bytes(value.as_bytes().to_vec().into())).await
    }

    pub(crate) async fn write_to(
        &self,
        at: usize,
        partition_key: &str,
        sort_key: &str,
        context: Context,
        value: Value<'static>,
    ) -> Result<(), WriteError> {
        let partition = partition(partition_key);
        let shard = partition.shard();
        let write = ItemWrite {
            partition,
            sort_key: SortKey::new(sort_key).expect("nothing fails here"),
            context,
            value,
            condition: None,
        };
        self.nodes[at].replicas.write(&self.layout, shard, Arc::new(vec![write])).await.map(drop)
    }

    /// Writes at one replica only.
    pub(crate) async fn write_only_at(&self, at: usize, sort_key: &str, context: Context, value: &str) {
        let (partition, node) = (partition("pk"), &self.nodes[at]);
        let shard = partition.shard();
        let value = Value::Bytes(value.as_bytes().to_vec().into());
        let write = ItemWrite {
            partition,
            sort_key: SortKey::new(sort_key).expect("nothing fails here"),
            context,
            value,
            condition: None,
        };
        node.shards
            .write(shard, Arc::new(vec![write]), WritePlan::sole_replica(node.id))
            .await
            .expect("nothing fails here");
    }

    /// Reads an item through node `at`.
    pub(crate) async fn item(&self, at: usize, sort_key: &str) -> Result<Item<'static>, ReadError> {
        self.item_of(at, "pk", sort_key).await
    }

    /// The same in any partition.
    pub(crate) async fn item_of(
        &self,
        at: usize,
        partition_key: &str,
        sort_key: &str,
    ) -> Result<Item<'static>, ReadError> {
        let (partition, sort_key) = (partition(partition_key), SortKey::new(sort_key).expect("it is short"));
        let key = ItemKey { partition: partition.hash, sort_key };
        self.nodes[at]
            .replicas
            .read_item(&partition, &key, usize::MAX, |item| item.clone().into_owned())
            .await
            .map(|(item, _)| item)
    }

    /// The values of an item, read through node `at`.
    pub(crate) async fn values(&self, at: usize, sort_key: &str) -> Result<Vec<String>, ReadError> {
        Ok(texts(&self.item(at, sort_key).await?))
    }

    /// What one replica holds of an item.
    pub(crate) fn held(&self, at: usize, sort_key: &str) -> Vec<String> {
        texts(&self.held_of(at, "pk", sort_key))
    }

    /// The same in any partition.
    pub(crate) fn held_of(&self, at: usize, partition_key: &str, sort_key: &str) -> Item<'static> {
        let key = ItemKey {
            partition: partition(partition_key).hash,
            sort_key: SortKey::new(sort_key).expect("nothing fails here"),
        };
        let store = self.nodes[at].shards.store(key.partition.shard());
        let snapshot = store.snapshot().expect("nothing fails here");
        let item = snapshot.item(&key).expect("nothing fails here");
        item.map(Item::into_owned).unwrap_or_default()
    }

    /// Reads a range through node `at`, a few items at a time.
    pub(crate) async fn range(
        &self,
        at: usize,
        range: KeyRange,
    ) -> Result<Vec<(String, Vec<String>)>, ReadError> {
        let limits = PageLimits { items_max: 3, ..PageLimits::default() };
        let filter = ItemFilter { with_tombstones: false, ..ItemFilter::default() };
        let mut reader = ItemsReader::new(Selection::Range(range), filter, None);
        let mut returned = Vec::new();
        loop {
            let mut budget = PageBudget::new(limits);
            let mut emit = |key: &str, item: &Item<'_>| returned.push((key.to_owned(), texts(item)));
            let replicas = &self.nodes[at].replicas;
            let progress =
                replicas.read_range(&partition("pk"), &mut reader, limits, &mut budget, &mut emit).await?;
            if progress != ReadProgress::More {
                return Ok(returned);
            }
        }
    }

    /// Reads the index through node `at`.
    pub(crate) async fn index(&self, at: usize) -> Result<Vec<(String, PartitionCounters)>, ReadError> {
        let mut pages = self.nodes[at].replicas.index(BUCKET, KeyRange::all(), None);
        let mut listed = Vec::new();
        loop {
            match pages.next().await? {
                IndexEntry::Partition(key, counters) => listed.push((key, counters)),
                IndexEntry::End(_) => return Ok(listed),
            }
        }
    }
}

impl Node {
    fn start(id: NodeId, network: &MemoryNetwork, layout: &Layout, peers: Peers, services: Services) -> Node {
        let store = Arc::new(MemoryStore::new(Epoch(u64::from(id.0[0]))));
        let on_broken = Box::new(|failure: &_| panic!("{failure}"));
        let lane = LaneActor::start_on(&Arbiter::current(), Arc::clone(&store) as _, on_broken);
        let (disk, lane) = SlowDisk::before(lane.recipient());
        let lanes = [(Arc::clone(&store) as Arc<dyn Store>, LaneHandle::new(lane))];
        let mut rng = rand::rngs::StdRng::seed_from_u64(u64::from(id.0[0]));
        let shards =
            Shards::start(id, &peers, ShardLimits::default(), &mut rng, &lanes, &[Arbiter::current()])
                .expect("nothing fails here");
        let (layouts, holds) = (layout.clone(), layout.clone());
        let layouts = Arc::new(move || layouts.clone());
        let holds = Arc::new(move |shard: ShardIndex| holds.holders(shard).contains(&id));
        let (replicas, service) = Replicas::new(id, shards.clone(), peers, layouts);
        let services = services
            .with(Subsystem::Merge, Arc::new(MergeServer::new(shards.clone(), holds)))
            .with(Subsystem::Replication, Arc::new(service));
        network.start(id, 1, services);
        Node { id, shards, replicas, store, disk }
    }
}

pub(crate) fn partition(key: &str) -> Partition {
    Partition::new(BUCKET, PartitionKey::new(key).expect("nothing fails here"))
}

pub(crate) fn texts(item: &Item<'_>) -> Vec<String> {
    let values = item.values().into_iter();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("nothing fails here");
    let mut texts: Vec<_> = values.map(|value| value.bytes().map_or("(deleted)".to_owned(), text)).collect();
    texts.sort();
    texts
}
