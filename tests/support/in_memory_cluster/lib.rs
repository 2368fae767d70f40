//! A cluster of engines with in-memory stores and an in-memory network, all on one thread.
//!
//! This is not part of `tests/support/fakes`, because the unit tests of every crate would then have
//! to wait for the engine to compile.

mod slow_disk;

pub use slow_disk::SlowDisk;

use actix::prelude::{Arbiter, ArbiterHandle, System};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item, Value};
use troupe_control::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use troupe_control::{Command, Control};
use troupe_data_plane::Replicas;
use troupe_engine::{Engine, EngineSettings, EngineStores, EngineTransport};
use troupe_membership::incarnation::actor::OpenedIncarnation;
use troupe_membership::{About, MemberId};
use troupe_quorum::ReadError;
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_shard::{ItemWrite, ShardLimits, Shards, WriteError, WritePlan};
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;
use troupe_store::{Epoch, Snapshot};
use troupe_test_fakes::layouts::held_by;
use troupe_test_fakes::network::MemoryNetwork;
use troupe_test_fakes::store::{MemoryStore, memory_store};
use troupe_transport::{Environment, Peers};

pub const BUCKET: BucketId = BucketId([1; 32]);

/// A timeout that only a hanging test reaches.
pub const TIME_LIMIT: Duration = Duration::from_secs(20);

pub struct Node {
    pub id: NodeId,
    pub control: Control,
    pub shards: Shards,
    pub replicas: Replicas,
    pub engine: Engine,
    pub store: Arc<MemoryStore>,
    pub disk: SlowDisk,
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub network: MemoryNetwork,
    pub layout: Layout,
}

/// Runs a test with three replicas, and a fourth node that is a gateway only.
pub fn with_cluster(scenario: impl AsyncFnOnce(Cluster)) {
    with_nodes(3, 4, async |cluster| {
        tokio::time::timeout(TIME_LIMIT * 15, scenario(cluster))
            .await
            .expect("the scenario ends");
    });
}

/// The same with this many nodes, of which the first ones have a capacity. Three replicas, or one
/// of a single node.
pub fn with_nodes(storage: u8, nodes: u8, scenario: impl AsyncFnOnce(Cluster)) {
    with_paused_time(async { scenario(Cluster::start(storage, nodes).await).await });
}

/// Time passes only while all actors wait. So the machine's speed decides no deadline, and not
/// which replica is nearest.
pub fn with_paused_time<T>(scenario: impl Future<Output = T>) -> T {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without threads")
    };
    System::with_tokio_rt(runtime).block_on(async {
        simulate_clocks(WallMs(1_000_000));
        scenario.await
    })
}

fn layout(storage: u8, nodes: u8) -> Layout {
    layout_of_copies(storage, nodes, storage.min(3))
}

pub fn layout_of_copies(storage: u8, nodes: u8, copies: u8) -> Layout {
    let role = |number| NodeRole {
        zone: format!("zone{number}"),
        capacity_bytes: (number < storage).then_some(1_000_000_000),
        tags: Vec::new(),
    };
    let roles: BTreeMap<NodeId, StagedRole> = (0..nodes)
        .map(|number| (node_id(number), StagedRole::Assign(role(number))))
        .collect();
    Layout::new(Arc::new(
        LayoutVersion::empty()
            .next(&roles, LayoutParameters::replicated(copies))
            .expect("an assignment"),
    ))
}

fn node_id(number: u8) -> NodeId {
    NodeId([number + 1; 32])
}

impl Cluster {
    pub async fn start(storage: u8, nodes: u8) -> Cluster {
        Cluster::start_with_limits(storage, nodes, ShardLimits::default()).await
    }

    pub async fn start_with_limits(storage: u8, nodes: u8, limits: ShardLimits) -> Cluster {
        Cluster::without_background(layout(storage, nodes), nodes, limits).await
    }

    pub async fn with_layout(layout: Layout, nodes: u8) -> Cluster {
        Cluster::without_background(layout, nodes, ShardLimits::default()).await
    }

    /// The thread of anti-entropy, tombstone collection and expiry has ended, so replicas differ
    /// for as long as a test wants.
    async fn without_background(layout: Layout, nodes: u8, limits: ShardLimits) -> Cluster {
        let thread = Arbiter::new();
        let background = thread.handle();
        thread.stop();
        thread.join().expect("an idle thread ends");
        Cluster::found(layout, nodes, limits, background, |network, id| {
            network.node(id)
        })
        .await
    }

    /// Each node sends through the transport that `links` makes for it.
    pub async fn start_with_anti_entropy(
        storage: u8,
        nodes: u8,
        links: impl Fn(&MemoryNetwork, NodeId) -> Peers,
    ) -> Cluster {
        Cluster::found(
            layout(storage, nodes),
            nodes,
            ShardLimits::default(),
            Arbiter::current(),
            links,
        )
        .await
    }

    /// Three replicas with all their background work, which collects tombstones after
    /// `tombstone_delay_ms`.
    pub async fn start_with_collection(tombstone_delay_ms: u64) -> Cluster {
        let limits = ShardLimits {
            tombstone_delay_ms,
            ..ShardLimits::default()
        };
        Cluster::found(
            layout(3, 3),
            3,
            limits,
            Arbiter::current(),
            |network, id| network.node(id),
        )
        .await
    }

    /// Starts the nodes, applies the layout's versions as an operator does, and waits until every
    /// replica votes.
    async fn found(
        layout: Layout,
        count: u8,
        limits: ShardLimits,
        background: ArbiterHandle,
        links: impl Fn(&MemoryNetwork, NodeId) -> Peers,
    ) -> Cluster {
        let network = MemoryNetwork::new();
        let parameters = layout.version().parameters.clone();
        let mut nodes = Vec::new();
        let mut engines = Vec::new();
        for id in (0..count).map(node_id) {
            let (node, engine) = Node::start(
                id,
                1,
                &network,
                parameters.clone(),
                limits,
                links(&network, id),
                background.clone(),
            )
            .await;
            nodes.push(node);
            engines.push(engine);
        }
        until(|| engines.iter().all(|engine| engine.control.serves())).await;
        for version in layout.live_versions() {
            let before = nodes[0].replicas.layout().version().roles.clone();
            let mut roles: BTreeMap<_, _> = before
                .into_keys()
                .map(|id| (id, StagedRole::Remove))
                .collect();
            roles.extend(
                version
                    .roles
                    .iter()
                    .map(|(id, role)| (*id, StagedRole::Assign(role.clone()))),
            );
            let stage = Command::StageLayout {
                roles: roles.into_iter().collect(),
                parameters: None,
            };
            for command in [
                stage,
                Command::ApplyLayout {
                    version: version.number,
                },
            ] {
                nodes[0]
                    .control
                    .change(command)
                    .await
                    .expect("the layout is valid");
            }
            let is_ready = |engine: &Engine| {
                engine.replicas.layout().version().number == version.number
                    && engine.data_loss.warning().is_none()
            };
            until(|| engines.iter().all(is_ready)).await;
        }
        let applied = nodes[0].replicas.layout();
        assert!(
            applied.version().assignment == layout.version().assignment,
            "the same roles, the same shards"
        );
        Cluster {
            nodes,
            network,
            layout,
        }
    }

    /// Starts node `at` again on an empty store, with anti-entropy. A node can be replaced once.
    /// The former engine keeps running, so the caller must first disable that engine's transport.
    pub async fn replace_disk(&mut self, at: usize) {
        let id = self.nodes[at].id;
        let (node, _) = Node::start(
            id,
            2,
            &self.network,
            self.layout.version().parameters.clone(),
            ShardLimits::default(),
            self.network.node(id),
            Arbiter::current(),
        )
        .await;
        self.nodes[at] = node;
    }

    /// Cuts node `at` off from all others.
    pub fn sever(&self, at: usize) {
        for other in self
            .nodes
            .iter()
            .filter(|other| other.id != self.nodes[at].id)
        {
            self.network.sever(self.nodes[at].id, other.id);
        }
    }

    pub fn reconnect(&self, at: usize) {
        for other in self
            .nodes
            .iter()
            .filter(|other| other.id != self.nodes[at].id)
        {
            self.network.reconnect(self.nodes[at].id, other.id);
        }
    }

    /// Writes through node `at`.
    pub async fn write(
        &self,
        at: usize,
        sort_key: &str,
        context: Context,
        value: &str,
    ) -> Result<(), WriteError> {
        self.write_to(
            at,
            "pk",
            sort_key,
            context,
            Value::Bytes(value.as_bytes().to_vec().into()),
        )
        .await
    }

    pub async fn write_to(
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
        };
        self.nodes[at]
            .replicas
            .write(&self.layout, shard, Arc::new(vec![write]))
            .await
            .map(drop)
    }

    /// Writes at one replica only.
    pub async fn write_only_at(&self, at: usize, sort_key: &str, context: Context, value: &str) {
        let partition = partition("pk");
        let node = &self.nodes[at];
        let shard = partition.shard();
        let value = Value::Bytes(value.as_bytes().to_vec().into());
        let write = ItemWrite {
            partition,
            sort_key: SortKey::new(sort_key).expect("nothing fails here"),
            context,
            value,
        };
        node.shards
            .write(
                shard,
                Arc::new(vec![write]),
                WritePlan::new(held_by(&[node.id])),
            )
            .await
            .expect("nothing fails here");
    }

    /// Reads an item through node `at`.
    pub async fn item(&self, at: usize, sort_key: &str) -> Result<Item<'static>, ReadError> {
        self.item_of(at, "pk", sort_key).await
    }

    /// The same in any partition.
    pub async fn item_of(
        &self,
        at: usize,
        partition_key: &str,
        sort_key: &str,
    ) -> Result<Item<'static>, ReadError> {
        let partition = partition(partition_key);
        let sort_key = SortKey::new(sort_key).expect("it is short");
        let key = ItemKey {
            partition: partition.hash,
            sort_key,
        };
        self.nodes[at]
            .replicas
            .read_item(&partition, &key, usize::MAX, |item| {
                item.clone().into_owned()
            })
            .await
            .map(|(item, _)| item)
    }

    /// The values of an item, read through node `at`.
    pub async fn values(&self, at: usize, sort_key: &str) -> Result<Vec<String>, ReadError> {
        Ok(texts(&self.item(at, sort_key).await?))
    }

    /// What one replica holds of an item.
    pub fn held(&self, at: usize, sort_key: &str) -> Vec<String> {
        texts(&self.held_of(at, "pk", sort_key))
    }

    /// The same in any partition.
    pub fn held_of(&self, at: usize, partition_key: &str, sort_key: &str) -> Item<'static> {
        let key = ItemKey {
            partition: partition(partition_key).hash,
            sort_key: SortKey::new(sort_key).expect("nothing fails here"),
        };
        let store = self.nodes[at].shards.store();
        let snapshot = store.snapshot().expect("nothing fails here");
        let item = snapshot.item(&key).expect("nothing fails here");
        item.map_or_default(Item::into_owned)
    }

    /// Reads a range through node `at`, a few items at a time.
    pub async fn range(
        &self,
        at: usize,
        range: KeyRange,
    ) -> Result<Vec<(String, Vec<String>)>, ReadError> {
        let limits = PageLimits {
            items_max: 3,
            ..PageLimits::default()
        };
        let filter = ItemFilter {
            with_tombstones: false,
            ..ItemFilter::default()
        };
        let mut reader = ItemsReader::new(Selection::Range(range), filter, None);
        let mut returned = Vec::new();
        loop {
            let mut budget = PageBudget::new(limits);
            let mut emit =
                |key: &str, item: &Item<'_>| returned.push((key.to_owned(), texts(item)));
            let replicas = &self.nodes[at].replicas;
            let progress = replicas
                .read_range(
                    &partition("pk"),
                    &mut reader,
                    limits,
                    &mut budget,
                    &mut emit,
                )
                .await?;
            if progress != ReadProgress::More {
                return Ok(returned);
            }
        }
    }

    /// Reads the index through node `at`.
    pub async fn index(&self, at: usize) -> Result<Vec<(String, PartitionCounters)>, ReadError> {
        let mut pages = self.nodes[at].replicas.index(BUCKET, KeyRange::all(), None);
        let mut listed = Vec::new();
        loop {
            match pages.next().await? {
                IndexEntry::Partition(key, counters, _) => listed.push((key, counters)),
                IndexEntry::End(_) => return Ok(listed),
            }
        }
    }
}

impl Node {
    async fn start(
        id: NodeId,
        boot: u64,
        network: &MemoryNetwork,
        first_parameters: LayoutParameters,
        limits: ShardLimits,
        peers: Peers,
        background_thread: ArbiterHandle,
    ) -> (Node, Engine) {
        // Each boot has a new store, with an id of its own.
        let number = u64::from(id.0[0]) + ((boot - 1) << u8::BITS);
        let store = Arc::new(memory_store(Epoch(number)));
        let on_broken = Box::new(|failure: &_| panic!("{failure}"));
        let committer =
            CommitterActor::start_on(&Arbiter::current(), Arc::clone(&store) as _, on_broken);
        let (disk, committer) = SlowDisk::before(committer.recipient());
        let positions = move || Environment {
            id: number,
            sequence: 0,
        };
        let stores = EngineStores {
            store: Arc::clone(&store) as _,
            committer: CommitterHandle::new(committer),
            positions: Arc::new(positions),
            incarnation: OpenedIncarnation::in_memory(positions(), boot, number),
        };
        let transport = EngineTransport {
            peers,
            own: MemberId::new(id, boot, None),
            on_cluster: Box::new(|_, _| ()),
        };
        let settings = EngineSettings {
            node_key: id.0,
            seed: id.0,
            about: About::default(),
            has_peers: id != node_id(0) || boot > 1,
            first_parameters,
            limits,
            shard_threads: vec![Arbiter::current()],
            background_thread,
        };
        let started = Engine::start(stores, transport, ClusterClock::start(), settings).await;
        let (engine, services) = started.expect("a store in memory can be read");
        network.start(id, boot, services);
        let Engine {
            control,
            shards,
            replicas,
            ..
        } = engine.clone();
        (
            Node {
                id,
                control,
                shards,
                replicas,
                engine: engine.clone(),
                store,
                disk,
            },
            engine,
        )
    }
}

/// Polls a condition that depends on several nodes.
pub async fn until(is_so: impl Fn() -> bool) {
    let polling = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIME_LIMIT * 3, polling)
        .await
        .expect("the condition comes true");
}

pub fn partition(key: &str) -> Partition {
    Partition::new(BUCKET, PartitionKey::new(key).expect("nothing fails here"))
}

pub fn texts(item: &Item<'_>) -> Vec<String> {
    let values = item.values().into_iter();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("nothing fails here");
    let mut texts: Vec<_> = values
        .map(|value| value.bytes().map_or("(deleted)".to_owned(), text))
        .collect();
    texts.sort();
    texts
}
