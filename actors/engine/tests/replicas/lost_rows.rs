//! Tests of shards that have lost rows, for example in a salvage: what they serve, and how they get
//! back in sync.

use crate::conditional::{operation, transaction};
use crate::transactions::{Transacting, add, lease, once};
use std::ops::Bound::Unbounded;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::wall_now;
use troupe_base::limits::IDEMPOTENCY_KEY_AHEAD_MS_MAX;
use troupe_causality::{Context, SeenMarker, Value};
use troupe_control::Command;
use troupe_control::layout::{ParameterChanges, StagedRole};
use troupe_in_memory_cluster::{
    Cluster, Node, layout_of_copies, partition, until, with_paused_time,
};
use troupe_quorum::ReadError;
use troupe_quorum::message::transaction::{Transaction, TransactionBody};
use troupe_quorum::subscription::QuorumSubscription;
use troupe_shard::{
    Lineage, ProposalId, Register, RegisterRequest, Transition, Watched, WriteError,
};
use troupe_store::committer::Owner;
use troupe_store::idempotency::{self, IdempotencyRecords, IdempotencyState, TransactionId};
use troupe_store::range::KeyRange;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;
use troupe_store::{Snapshot, Write};

const MINUTE: Duration = Duration::from_secs(60);

/// Runs a test with anti-entropy. The first `storage` nodes store all shards.
fn with_background(storage: u8, nodes: u8, scenario: impl AsyncFnOnce(Cluster)) {
    with_paused_time(async {
        let cluster = Cluster::start_with_anti_entropy(storage, nodes, |links, id| links.node(id));
        scenario(cluster.await).await;
    });
}

/// Removes all idempotency records of a node, and makes the shard of "pk" `Clockless`.
async fn lose_records(node: &Node) {
    node.store.checkpoint().expect("the tree has space");
    let tree = node.store.tree();
    let view = tree.view().expect("it is in memory");
    let keyspace = Keyspace::IdempotencyRecords;
    let rows = view.range(keyspace, (Unbounded, Unbounded), false);
    let mut removals = rows.expect("it is in memory").map(|row| RowChange {
        keyspace,
        key: row.expect("it is in memory").0,
        value: None,
    });
    tree.apply(&mut removals).expect("the tree has space");

    let distrusted = node.shards.distrust(partition("pk").shard());
    distrusted.await.expect("the shard runs");
}

async fn accept_loss(node: &Node) {
    let accepted = node.engine.data_loss.accept(wall_now());
    accepted.await.expect("the store works");
    until(|| node.shards.may_vote(partition("pk").shard())).await;
}

fn increment(number: u8) -> Transaction {
    once(number, TransactionBody::Operations(vec![add("n", 1)]))
}

#[test]
fn a_sole_replica_that_lost_rows_serves_their_shard_only_after_the_loss_is_accepted() {
    with_background(1, 2, async |cluster| {
        let node = &cluster.nodes[0];
        let pk = partition("pk");
        cluster
            .write(0, "key", Context::empty(), "v")
            .await
            .unwrap();
        lose_records(node).await;
        sleep(MINUTE).await;

        let watched = Watched::Range(pk.hash, KeyRange::all());
        let changes = node
            .replicas
            .changes(&pk, KeyRange::all(), SeenMarker::default());
        let errors = [
            cluster.item(0, "key").await.err(),
            cluster.range(0, KeyRange::all()).await.err(),
            cluster.index(0).await.err(),
            changes.await.err(),
            QuorumSubscription::new(node.replicas.router(), watched)
                .await
                .err(),
        ];
        assert_eq!(errors, [const { Some(ReadError::DataLost) }; 5]);
        assert_eq!(cluster.item(1, "key").await, Err(ReadError::Unavailable));
        assert_eq!(cluster.index(1).await, Err(ReadError::Unavailable));

        let read = TransactionBody::Operations(vec![operation("key", None)]);
        for request in [increment(1), transaction(read), transaction(lease(false))] {
            for at in [0, 1] {
                assert_eq!(cluster.send(at, &request).await, Err(WriteError::DataLost));
            }
        }
        assert_eq!(node.engine.data_loss.unrecoverable_shards(), 1);
        assert!(node.engine.data_loss.warning().is_some());

        // Other shards are not affected.
        let other = partition("other");
        let value = Value::Bytes(b"v".as_slice().into());
        cluster
            .write_to(0, "other", "key", Context::empty(), value)
            .await
            .unwrap();
        assert!(cluster.item_of(0, "other", "key").await.is_ok());
        let changes = node
            .replicas
            .changes(&other, KeyRange::all(), SeenMarker::default());
        assert!(changes.await.is_ok());
        let elsewhere = Transaction {
            partition: other,
            ..increment(2)
        };
        assert!(cluster.send(0, &elsewhere).await.is_ok());

        accept_loss(node).await;
        assert_eq!(cluster.values(1, "key").await.unwrap(), ["v"]);
        assert_eq!(node.engine.data_loss.warning(), None);
    });
}

#[test]
fn a_sole_replica_that_is_only_recovering_keeps_serving() {
    with_background(1, 1, async |cluster| {
        let shards = &cluster.nodes[0].shards;
        let lost = shards.transition(partition("pk").shard(), Transition::DataLost);
        lost.await.unwrap();

        assert!(cluster.item(0, "key").await.is_ok());
        assert!(cluster.send(0, &increment(1)).await.is_ok());
    });
}

#[test]
fn new_replicas_of_a_shard_that_lost_rows_are_complete_only_after_the_loss_is_accepted() {
    with_background(1, 2, async |cluster| {
        let shard = partition("pk").shard();
        let node = &cluster.nodes[0];
        cluster
            .write(0, "key", Context::empty(), "v")
            .await
            .unwrap();
        lose_records(node).await;

        let roles = layout_of_copies(2, 2, 2)
            .version()
            .roles
            .clone()
            .into_iter();
        let stage = Command::StageLayout {
            roles: roles
                .map(|(id, role)| (id, StagedRole::Assign(role)))
                .collect(),
            parameters: Some(ParameterChanges {
                replication_factor: Some(2),
                ..ParameterChanges::default()
            }),
        };
        for command in [stage, Command::ApplyLayout { version: 2 }] {
            node.control.change(command).await.unwrap();
        }
        sleep(MINUTE).await;
        for at in [0, 1] {
            assert!(!cluster.nodes[at].shards.may_vote(shard), "node {at}");
            assert!(cluster.item(at, "key").await.is_err(), "node {at}");
        }
        assert_eq!(node.engine.data_loss.unrecoverable_shards(), 1);

        accept_loss(node).await;
        until(|| cluster.nodes[1].shards.may_vote(shard)).await;
        assert_eq!(cluster.held(1, "key"), ["v"]);
    });
}

#[test]
fn a_retry_whose_record_was_lost_is_rejected_after_the_loss_is_accepted() {
    with_paused_time(async {
        let began_ms = wall_now().0;
        let cluster = Cluster::start(1, 1).await;
        let node = &cluster.nodes[0];
        let mut ahead = increment(2);
        ahead.once.as_mut().unwrap().id.time_ms = began_ms + IDEMPOTENCY_KEY_AHEAD_MS_MAX;
        let requests = [increment(1), ahead];
        for request in &requests {
            cluster.send(0, request).await.unwrap();
        }

        // The operator comes late enough for new ids to work at once.
        lose_records(node).await;
        sleep(Duration::from_millis(IDEMPOTENCY_KEY_AHEAD_MS_MAX) + MINUTE).await;
        accept_loss(node).await;

        for request in &requests {
            assert_eq!(cluster.send(0, request).await, Err(WriteError::IdExpired));
        }
        assert_eq!(cluster.values(0, "n").await.unwrap(), ["2"]);
        assert!(cluster.send(0, &increment(3)).await.is_ok());
    });
}

/// The shard has no items, so the replicas have equal digests although this one is `Clockless`.
#[test]
fn a_recovery_copies_records_forgotten_ids_and_the_register_although_the_digests_are_equal() {
    with_background(3, 3, async |cluster| {
        let shard = partition("pk").shard();
        let recorded = TransactionId {
            time_ms: wall_now().0,
            hash: [1; 16],
        };
        let purged = TransactionId {
            time_ms: 5,
            hash: [2; 16],
        };
        let mut promised = Register::default().promised;
        promised.round = 77;

        // Only the peers have the rows and the promise, as if node 0 had lost them.
        for peer in &cluster.nodes[1..] {
            let added = IdempotencyRecords {
                recorded: vec![(recorded, b"record".to_vec().into())],
                ..IdempotencyRecords::default()
            };
            let write = Write::IdempotencyRecords {
                shard,
                added,
                purged: vec![purged],
                grows: false,
            };
            peer.shards
                .committer()
                .store(Owner::Repair, vec![write])
                .await
                .unwrap();
            let prepare = RegisterRequest::Prepare {
                ballot: promised,
                finished: ProposalId::default(),
                lineage: Lineage::default(),
                items: Vec::new(),
                ids: Vec::new(),
                heads: Vec::new(),
                offer: None,
            };
            peer.shards
                .ask_register(shard, prepare, false)
                .await
                .unwrap();
        }

        let node = &cluster.nodes[0];
        let mut statuses = node.shards.status_changes();
        lose_records(node).await;
        assert!(!node.shards.may_vote(shard));
        statuses.wait_for(|| node.shards.may_vote(shard)).await;

        let snapshot = node.store.snapshot().unwrap();
        let known = [recorded, purged].map(|id| idempotency::lookup(&snapshot, shard, id).unwrap());
        let record = IdempotencyState::Recorded(b"record".to_vec().into());
        assert_eq!(known, [record, IdempotencyState::Forgotten]);
        assert_eq!(node.shards.register(shard).promised, promised);
        until(|| {
            node.store
                .snapshot()
                .unwrap()
                .register(shard)
                .unwrap()
                .is_some()
        })
        .await;
    });
}

#[test]
fn two_replicas_that_lost_rows_recover_together_and_record_the_possible_loss() {
    with_background(3, 3, async |cluster| {
        let shard = partition("pk").shard();
        let request = increment(1);
        cluster.send(0, &request).await.unwrap();
        let knows_new_keys = |node: &Node| {
            let id = TransactionId {
                time_ms: request.once.as_ref().unwrap().id.time_ms,
                hash: [9; 16],
            };
            let state = idempotency::lookup(&node.store.snapshot().unwrap(), shard, id);
            state.unwrap() != IdempotencyState::Forgotten
        };

        // One replica alone recovers without a loss.
        lose_records(&cluster.nodes[0]).await;
        sleep(MINUTE).await;
        assert!(cluster.nodes[0].shards.may_vote(shard));
        assert!(cluster.nodes.iter().all(knows_new_keys));

        tokio::join!(
            lose_records(&cluster.nodes[0]),
            lose_records(&cluster.nodes[1])
        );
        until(|| cluster.nodes.iter().all(|it| it.shards.may_vote(shard))).await;
        assert_eq!(cluster.values(1, "n").await.unwrap(), ["1"]);
        assert!(!cluster.nodes.iter().all(knows_new_keys));
    });
}
