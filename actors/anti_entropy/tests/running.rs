//! Tests of anti-entropy as running actors, with real shards, committers and stores, and in-memory
//! links.

use super::world::id;
use crate::AntiEntropyParts;
use crate::{AntiEntropy, CompareNow, PeerProgress, Rate};
use actix::prelude::{Arbiter, ArbiterHandle, System};
use rand::SeedableRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;
use troupe_base::clock::{simulate_clocks, wall_now};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::{ANTI_ENTROPY_INTERVAL_MS, SHARD_COUNT};
use troupe_causality::{Context, Value};
use troupe_control::layout::{
    Layout, LayoutParameters, LayoutVersion, NodeProgress, NodeRole, ShardSet, StagedRole,
    ZoneRedundancy,
};
use troupe_shard::{ItemWrite, MergeServer, ShardLimits, ShardParts, Shards, WritePlan};
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_store::{Epoch, ShardState, Snapshot, Store};
use troupe_test_fakes::layouts::held_by;
use troupe_test_fakes::network::MemoryNetwork;
use troupe_test_fakes::store::{MemoryStore, memory_store};
use troupe_transport::{Peers, Services, Subsystem};

const NODES: usize = 3;

const ITEMS: usize = 300;

const INTERVAL: Duration = Duration::from_millis(ANTI_ENTROPY_INTERVAL_MS);

/// A timeout that is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

struct RunningNode {
    shards: Shards,
    store: Arc<MemoryStore>,
    entropy: AntiEntropy,
    /// The shards that it has last reported as synced.
    synced: Arc<Mutex<ShardSet>>,
}

/// The layout that all nodes share.
type Shared = Arc<RwLock<Layout>>;

/// `nodes` hold every shard.
fn version(nodes: &[usize], before: &LayoutVersion) -> LayoutVersion {
    let role = || {
        StagedRole::Assign(NodeRole {
            zone: "a".to_owned(),
            capacity_bytes: Some(1 << 40),
            tags: Vec::new(),
        })
    };
    let mut roles: BTreeMap<NodeId, StagedRole> = before
        .roles
        .keys()
        .map(|node| (*node, StagedRole::Remove))
        .collect();
    roles.extend(nodes.iter().map(|node| (id(*node), role())));
    let copies = u8::try_from(nodes.len()).unwrap();
    let parameters = LayoutParameters {
        zone_redundancy: ZoneRedundancy::AtLeast(1),
        ..LayoutParameters::replicated(copies)
    };
    before.next(&roles, parameters).unwrap()
}

fn start(network: &MemoryNetwork, node: usize, layout: &Shared) -> RunningNode {
    start_with_shards_on(&Arbiter::current(), network, node, layout)
}

fn start_with_shards_on(
    arbiter: &ArbiterHandle,
    network: &MemoryNetwork,
    node: usize,
    layout: &Shared,
) -> RunningNode {
    let peers: Peers = network.node(id(node));
    let here = Arbiter::current();
    let store = Arc::new(memory_store(Epoch(node as u64 + 1)));
    let committer = CommitterActor::start_on(&here, Arc::clone(&store) as _, Box::new(|_| ()));
    let committer = CommitterHandle::new(committer.recipient());
    let mut rng = rand::rngs::StdRng::seed_from_u64(node as u64);
    let parts = ShardParts {
        node: id(node),
        peers: Arc::clone(&peers),
        clock: ClusterClock::start(),
        limits: ShardLimits::default(),
        store: Arc::clone(&store) as _,
        committer,
        threads: vec![arbiter.clone()],
        may_vote: Arc::new(|_| true),
        may_read: Arc::new(|_| true),
        quotas: Arc::new(|_| None),
    };
    let shards = Shards::start(parts, &mut rng).unwrap();
    let replica_nodes = Arc::clone(layout);
    let holds = Arc::new(move |shard| replica_nodes.read().unwrap().is_replica(id(node), shard));
    let layout = Arc::clone(layout);
    let layout = Arc::new(move || layout.read().unwrap().clone());
    let synced = Arc::new(Mutex::default());
    let reported = Arc::clone(&synced);
    let parts = AntiEntropyParts {
        node: id(node),
        boot: node as u64,
        shards: shards.clone(),
        peers,
        layout,
        invalidated_by: Arc::new(BTreeSet::new),
        on_synced: Arc::new(move |_, shards| *reported.lock().unwrap() = shards),
    };
    let (entropy, service) = AntiEntropy::start(parts, &here).unwrap();
    let services = Services::default()
        .with(
            Subsystem::Merge,
            Arc::new(MergeServer::new(shards.clone(), holds)),
        )
        .with(Subsystem::AntiEntropy, Arc::new(service));
    network.start(id(node), 1, services);
    RunningNode {
        shards,
        store,
        entropy,
        synced,
    }
}

fn write(number: usize) -> ItemWrite {
    let key = PartitionKey::new(&format!("partition {}", number / 4)).unwrap();
    ItemWrite {
        partition: Partition::new(BucketId([1; 32]), key),
        sort_key: SortKey::new(&format!("item {number}")).unwrap(),
        context: Context::empty(),
        value: Value::Bytes(b"value".to_vec().into()),
    }
}

async fn write_all(node: &RunningNode, plan: &WritePlan) {
    for number in 0..ITEMS {
        let write = write(number);
        let shard = write.partition.shard();
        node.shards
            .write(shard, Arc::new(vec![write]), plan.clone())
            .await
            .unwrap();
    }
}

/// Polls a condition, because it depends on several nodes.
async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let looking = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(
        tokio::time::timeout(TIMEOUT, looking).await.is_ok(),
        "{what}"
    );
}

/// Anti-entropy reads the layout on a timer. It never learns of a version that is replaced before
/// its first tick.
async fn until_layout_is_seen(nodes: &[RunningNode]) {
    until("the layout is not seen", || {
        nodes.iter().all(|node| node.entropy.progress().held > 0)
    })
    .await;
}

/// Runs a test whose actors share one thread. Time jumps ahead when all of them wait, as for a
/// request that was lost.
fn with_paused_time(test: impl Future<Output = ()>) {
    System::new().block_on(async {
        tokio::time::pause();
        simulate_clocks(wall_now());
        test.await;
    });
}

fn are_equal(a: &RunningNode, b: &RunningNode) -> bool {
    ShardIndex::all().all(|shard| a.store.digests().shard(shard) == b.store.digests().shard(shard))
}

fn holds(node: &RunningNode, write: &ItemWrite) -> bool {
    let key: ItemKey = write.key();
    node.store.snapshot().unwrap().item(&key).unwrap().is_some()
}

#[test]
fn a_node_that_was_cut_off_while_others_wrote_catches_up() {
    with_paused_time(async {
        let network = MemoryNetwork::new();
        let version = Arc::new(version(&[0, 1, 2], &LayoutVersion::empty()));
        let layout: Shared = Arc::new(RwLock::new(Layout::new(version)));
        let nodes: Vec<RunningNode> = (0..NODES)
            .map(|node| start(&network, node, &layout))
            .collect();
        network.cut(id(0), id(2));
        network.cut(id(1), id(2));
        until_layout_is_seen(&nodes).await;
        let plan = WritePlan::new(held_by(&[id(0), id(1), id(2)]));
        write_all(&nodes[0], &plan).await;
        assert!(!holds(&nodes[2], &write(0)));
        let served = || {
            nodes
                .iter()
                .map(|node| node.shards.client_requests() > 0)
                .collect::<Vec<_>>()
        };
        assert_eq!(served(), [true, true, false]);
        let slow = Rate { bytes_per_s: 1 };
        nodes.iter().for_each(|node| node.entropy.set_rate(slow));
        network.reconnect(id(0), id(2));
        network.reconnect(id(1), id(2));
        until("the rate is not kept", || {
            nodes
                .iter()
                .any(|node| node.entropy.progress().throttled_ms > 1000)
        })
        .await;
        assert!(!are_equal(&nodes[0], &nodes[2]));
        nodes
            .iter()
            .for_each(|node| node.entropy.set_rate(Rate::UNLIMITED));
        until("the node does not catch up", || {
            are_equal(&nodes[0], &nodes[2])
        })
        .await;
        until(
            "the progress does not show that everything is compared",
            || {
                let progress = nodes[2].entropy.progress();
                let is_done = |peer: &PeerProgress| {
                    peer.is_up && peer.equal == SHARD_COUNT && peer.differing == 0
                };
                progress.peers.len() == 2 && progress.peers.values().all(is_done)
            },
        )
        .await;
        assert!((0..ITEMS).all(|number| holds(&nodes[2], &write(number))));
        assert_eq!(
            served(),
            [true, true, false],
            "anti-entropy would yield to itself"
        );
        until("nobody repaired anything", || {
            nodes
                .iter()
                .map(|node| node.entropy.progress().items)
                .sum::<u64>()
                >= ITEMS as u64
        })
        .await;
    });
}

/// Three nodes that hold every shard, 50 ms apart, once they have compared the items of
/// [`write_all`].
async fn three_sites() -> (Vec<RunningNode>, MemoryNetwork, WritePlan) {
    let network = MemoryNetwork::new();
    let layout = held_by(&[id(0), id(1), id(2)]);
    let shared: Shared = Arc::new(RwLock::new(layout.clone()));
    let nodes: Vec<RunningNode> = (0..NODES)
        .map(|node| start(&network, node, &shared))
        .collect();
    let plan = WritePlan::new(layout);
    until_layout_is_seen(&nodes).await;
    write_all(&nodes[0], &plan).await;
    delay_all(&network);
    tokio::time::sleep(3 * INTERVAL).await;
    (nodes, network, plan)
}

fn delay_all(network: &MemoryNetwork) {
    for (from, to) in (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))) {
        network.delay(id(from), id(to), Duration::from_millis(25));
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn idle_replicas_compare_all_shards_with_one_hash_and_still_find_a_lost_write_in_one_interval() {
    with_paused_time(async {
        let (nodes, network, _) = three_sites().await;
        let before = network.traffic();
        tokio::time::sleep(3 * INTERVAL).await;
        let messages = network.traffic().messages - before.messages;
        let bytes = network.traffic().bytes - before.bytes;
        println!("{messages} messages of {bytes} bytes in three intervals");
        assert!(
            messages <= 3 * 12 && bytes <= 3 * 6 * 200,
            "{messages} messages of {bytes} bytes"
        );

        let lost = write(ITEMS);
        let alone = WritePlan::new(held_by(&[id(1)]));
        nodes[1]
            .shards
            .write(lost.partition.shard(), Arc::new(vec![lost.clone()]), alone)
            .await
            .unwrap();
        tokio::time::sleep(INTERVAL + Duration::from_secs(2)).await;
        assert!(nodes.iter().all(|node| holds(node, &lost)));
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn no_state_is_sent_to_a_peer_for_which_writes_queue_up() {
    with_paused_time(async {
        let (nodes, network, _) = three_sites().await;
        network.set_backlogged(true);
        let queued = write(ITEMS);
        let alone = WritePlan::new(held_by(&[id(1)]));
        nodes[1]
            .shards
            .write(
                queued.partition.shard(),
                Arc::new(vec![queued.clone()]),
                alone,
            )
            .await
            .unwrap();
        tokio::time::sleep(2 * INTERVAL).await;
        assert!(!holds(&nodes[0], &queued) && !holds(&nodes[2], &queued));
        network.set_backlogged(false);
        tokio::time::sleep(INTERVAL + Duration::from_secs(2)).await;
        assert!(nodes.iter().all(|node| holds(node, &queued)));
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_node_that_was_away_receives_what_it_missed_once() {
    const VALUE_BYTES: usize = 16 << 10;
    with_paused_time(async {
        let (nodes, network, plan) = three_sites().await;
        (0..2).for_each(|other| network.sever(id(other), id(2)));
        // Half of the items exist already, and the other half is new.
        let missed = (ITEMS / 2..ITEMS * 3 / 2).map(|number| {
            let write = ItemWrite {
                value: Value::Bytes(vec![1; VALUE_BYTES].into()),
                ..write(number)
            };
            nodes[number % 2].shards.write(
                write.partition.shard(),
                Arc::new(vec![write]),
                plan.clone(),
            )
        });
        futures_util::future::try_join_all(missed).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = network.traffic().bytes;
        (0..2).for_each(|other| network.reconnect(id(other), id(2)));
        delay_all(&network);
        until("the node does not catch up", || {
            are_equal(&nodes[0], &nodes[2])
        })
        .await;
        tokio::time::sleep(INTERVAL).await;
        let bytes = network.traffic().bytes - before;
        let missed_bytes = (ITEMS * VALUE_BYTES) as u64;
        println!("{bytes} bytes for {missed_bytes}");
        assert!(
            bytes <= missed_bytes * 13 / 10,
            "all nodes sent {bytes} bytes for {missed_bytes}"
        );
    });
}

#[test]
fn a_replica_that_will_be_read_alone_is_synced_only_once_it_has_what_it_missed() {
    with_paused_time(async {
        let network = MemoryNetwork::new();
        let three = Arc::new(version(&[0, 1, 2], &LayoutVersion::empty()));
        let two = Arc::new(version(&[0, 1], &three));
        let layout: Shared = Arc::new(RwLock::new(Layout::new(Arc::clone(&three))));
        let nodes: Vec<RunningNode> = (0..NODES)
            .map(|node| start(&network, node, &layout))
            .collect();
        network.sever(id(0), id(1));
        network.sever(id(0), id(2));
        until_layout_is_seen(&nodes).await;
        let shard = write(0).partition.shard();
        let plan = WritePlan::new(layout.read().unwrap().clone());
        let written = nodes[1].shards.write(shard, Arc::new(vec![write(0)]), plan);
        written.await.unwrap();

        let mut acked = NodeProgress::default();
        acked.tracker.acked = two.number;
        let progress = (0..NODES).map(|node| (id(node), acked.clone())).collect();
        *layout.write().unwrap() = Layout::of([three, two], progress, 0);
        let is_synced = |node: usize| nodes[node].synced.lock().unwrap().contains(shard);
        tokio::time::sleep(INTERVAL).await;
        assert!(!is_synced(0), "it has compared with no replica");

        network.reconnect(id(0), id(1));
        network.reconnect(id(0), id(2));
        until("the shard is not synced", || is_synced(0)).await;
        assert!(holds(&nodes[0], &write(0)));
    });
}

#[test]
fn a_shard_that_the_layout_takes_away_is_removed_whole_and_begins_anew() {
    with_paused_time(async {
        let network = MemoryNetwork::new();
        let first = version(&[0, 1], &LayoutVersion::empty());
        let second = Arc::new(version(&[1, 2], &first));
        let layout: Shared = Arc::new(RwLock::new(Layout::new(Arc::new(first))));
        let nodes: Vec<RunningNode> = (0..NODES)
            .map(|node| start(&network, node, &layout))
            .collect();
        until_layout_is_seen(&nodes[..2]).await;
        write_all(&nodes[0], &WritePlan::new(held_by(&[id(0), id(1)]))).await;
        let shard = write(0).partition.shard();
        let minting = nodes[0].shards.view(shard).unwrap().writer;
        *layout.write().unwrap() = Layout::new(second);
        until("the shard's row is left", || !holds(&nodes[0], &write(0))).await;
        until("the shard does not begin anew", || {
            let meta = nodes[0]
                .store
                .snapshot()
                .unwrap()
                .shard_meta(shard)
                .unwrap();
            meta.is_some_and(|meta| {
                meta.clock == Context::empty() && meta.state == ShardState::Receiving
            })
        })
        .await;
        assert_ne!(nodes[0].shards.view(shard).unwrap().writer, minting);
        assert!(
            (0..ITEMS).all(|number| holds(&nodes[1], &write(number))),
            "the other replica keeps it"
        );
    });
}

/// Regression: every comparison queued a message for the shard. On a busy node they arrived faster
/// than it handled them.
#[test]
fn a_busy_shard_receives_only_the_last_comparison() {
    System::new().block_on(async {
        let network = MemoryNetwork::new();
        let version = Arc::new(version(&[0, 1], &LayoutVersion::empty()));
        let layout: Shared = Arc::new(RwLock::new(Layout::new(version)));
        let arbiter = Arbiter::new();
        let busy = start_with_shards_on(&arbiter.handle(), &network, 0, &layout);
        let _other = start(&network, 1, &layout);
        let (go_on, is_over) = std::sync::mpsc::channel::<()>();
        arbiter.spawn_fn(move || _ = is_over.recv());
        for repair in 1..=4 {
            busy.entropy.compare_now(CompareNow::All);
            until("nothing is compared", || {
                busy.entropy.progress().comparisons >= repair * SHARD_COUNT as u64
            })
            .await;
        }
        let (waiting, _) = busy.shards.waiting();
        assert!(
            (1..=SHARD_COUNT).contains(&waiting),
            "{waiting} messages wait for {SHARD_COUNT} shards"
        );
        drop(go_on);
        until("the shards do not receive their updates", || {
            busy.shards.waiting().0 == 0
        })
        .await;
    });
}
