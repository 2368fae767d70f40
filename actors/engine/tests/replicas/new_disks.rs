//! Tests of which shards a node recovers after it has started on an empty disk.

use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::wall_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_causality::Context;
use troupe_control::Command;
use troupe_control::layout::StagedRole;
use troupe_in_memory_cluster::{Cluster, Node, partition, until, with_cluster, with_paused_time};
use troupe_shard::Transition;
use troupe_store::idempotency::{self, IdempotencyState, TransactionId};
use troupe_transport::{Link, LinkState, NotSent, OnResult, Peers, Subsystem, Transport};

/// Long enough for a node to join the cluster, and for its peers to record its commits.
const CONVERGING: Duration = Duration::from_secs(5);

/// A transport that can be disabled, which to the peers is a crash of its node.
struct Switchable {
    peers: Peers,
    is_on: AtomicBool,
}

impl Switchable {
    fn peers(&self) -> Result<&Peers, NotSent> {
        let is_on = self.is_on.load(Ordering::Relaxed);
        is_on.then_some(&self.peers).ok_or(NotSent::Stopping)
    }
}

impl Transport for Switchable {
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        on_result: OnResult,
    ) -> Result<(), NotSent> {
        self.peers()?
            .ask(to, link, subsystem, body, deadline, on_result)
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        self.peers()?.tell(to, subsystem, body)
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        self.peers().map_or_default(|peers| peers.links())
    }
}

/// Five storage nodes with anti-entropy. Each shard has three replicas.
struct Scene {
    cluster: Cluster,
    transports: Vec<Arc<Switchable>>,
}

impl Scene {
    /// Starts the nodes, and writes the item "key".
    async fn start() -> Scene {
        let transports = RefCell::new(Vec::new());
        let cluster = Cluster::start_with_anti_entropy(5, 5, |network, id| {
            let transport = Arc::new(Switchable {
                peers: network.node(id),
                is_on: AtomicBool::new(true),
            });
            transports.borrow_mut().push(Arc::clone(&transport));
            transport
        })
        .await;
        let written = cluster.write(0, "key", Context::empty(), "v").await;
        written.expect("all nodes are up");
        sleep(CONVERGING).await;

        Scene {
            cluster,
            transports: transports.into_inner(),
        }
    }

    fn stop(&self, at: usize) {
        self.transports[at].is_on.store(false, Ordering::Relaxed);
        self.cluster.network.stop(self.cluster.nodes[at].id);
    }

    /// Applies a layout version in which `nodes` store shards, or else are gateways. The node
    /// `through` runs the commands.
    async fn assign(&self, through: usize, nodes: &[usize], stores: bool) {
        let assign = |at: &usize| {
            let id = self.cluster.nodes[*at].id;
            let mut role = self.cluster.layout.version().roles[&id].clone();
            role.capacity_bytes = role.capacity_bytes.filter(|_| stores);
            (id, StagedRole::Assign(role))
        };
        let stage = Command::StageLayout {
            roles: nodes.iter().map(assign).collect(),
            parameters: None,
        };
        let control = &self.cluster.nodes[through].control;
        let version = control.snapshot().layout.version().number + 1;
        for command in [stage, Command::ApplyLayout { version }] {
            control.change(command).await.expect("a majority is up");
        }
    }

    /// Waits until `version` has taken over everywhere, and every replica serves reads.
    async fn until_served_by(&self, version: u64) {
        let is_done = |node: &Node| {
            let snapshot = node.control.snapshot();
            let is_served =
                |shard| !snapshot.layout.is_replica(node.id, shard) || node.shards.may_vote(shard);
            snapshot.voter_version == version && ShardIndex::all().all(is_served)
        };
        until(|| self.cluster.nodes.iter().all(is_done)).await;
    }
}

/// Regression: both nodes marked the shards that they had just received as recovering, and each
/// then waited for the other.
#[test]
fn drained_nodes_with_new_disks_do_not_recover_the_shards_that_they_gain() {
    with_paused_time(async {
        let mut scene = Scene::start().await;
        scene.assign(0, &[3, 4], false).await;
        scene.until_served_by(2).await;
        for at in [3, 4] {
            scene.stop(at);
            scene.cluster.replace_disk(at).await;
        }
        sleep(CONVERGING).await;

        let losses = || {
            let of_node = |node: &Node| -> u64 {
                let statuses = ShardIndex::all().map(|shard| node.shards.status(shard));
                statuses.map(|status| status.losses.0).sum()
            };
            [3, 4].map(|at| of_node(&scene.cluster.nodes[at]))
        };
        let before = losses();
        scene.assign(0, &[3, 4], true).await;
        scene.until_served_by(3).await;
        assert_eq!(losses(), before);
        assert_eq!(scene.cluster.values(3, "key").await.unwrap(), ["v"]);
    });
}

#[test]
fn drained_nodes_with_new_disks_may_get_a_capacity_before_they_start() {
    with_paused_time(async {
        let mut scene = Scene::start().await;
        scene.assign(0, &[3, 4], false).await;
        scene.until_served_by(2).await;
        scene.stop(3);
        scene.stop(4);

        scene.assign(0, &[3, 4], true).await;
        for at in [3, 4] {
            scene.cluster.replace_disk(at).await;
        }
        scene.until_served_by(3).await;
        assert_eq!(scene.cluster.values(3, "key").await.unwrap(), ["v"]);
    });
}

#[test]
fn a_node_that_gets_a_new_disk_while_it_is_drained_recovers_the_shards_of_the_older_version() {
    with_paused_time(async {
        let mut scene = Scene::start().await;
        let shard = partition("pk").shard();
        let holds = |at: &usize| {
            let id = scene.cluster.nodes[*at].id;
            scene.cluster.layout.is_replica(id, shard)
        };
        let [wiped, absent, third] = (0..5).filter(holds).collect::<Vec<_>>()[..] else {
            panic!("three replicas")
        };

        // The absent replica keeps the older version live, and the recovery from ending.
        scene.cluster.sever(absent);
        scene.assign(third, &[wiped], false).await;
        scene.stop(wiped);
        scene.cluster.replace_disk(wiped).await;
        sleep(CONVERGING * 2).await;
        let node = &scene.cluster.nodes[wiped];
        assert!(node.control.is_current());
        assert!(node.shards.status(shard).is_recovering());
        assert!(!node.shards.may_vote(shard));

        scene.cluster.reconnect(absent);
        scene.until_served_by(2).await;
        assert_eq!(scene.cluster.values(wiped, "key").await.unwrap(), ["v"]);
    });
}

/// Regression test: accepting a data loss discarded the commit history and the idempotency keys of
/// a shard of which the node was not a replica.
#[test]
fn accepting_a_loss_ignores_a_recovering_shard_that_has_moved_away() {
    with_cluster(async |cluster| {
        // Node 3 is a gateway. It is intact once it has accepted a loss.
        let node = &cluster.nodes[3];
        let shard = partition("pk").shard();
        node.engine.data_loss.accept(wall_now()).await.unwrap();
        sleep(CONVERGING).await;
        let marked = node.shards.transition(shard, Transition::DataLost);
        marked.await.unwrap();
        until(|| node.shards.status(shard).is_recovering()).await;

        node.engine.data_loss.accept(wall_now()).await.unwrap();
        let id = TransactionId {
            time_ms: wall_now().0,
            hash: [1; 16],
        };
        let known = idempotency::lookup(&node.store.snapshot().unwrap(), shard, id);
        assert_ne!(known.unwrap(), IdempotencyState::Forgotten);
    });
}
