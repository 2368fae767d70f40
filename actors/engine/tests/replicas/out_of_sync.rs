//! Tests of what a replica must not do before it is in sync.

use crate::conditional::{Leading, write_if};
use crate::transactions::Transacting;
use futures_util::future::join;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_causality::{Context, SeenMarker};
use troupe_control::Command;
use troupe_control::layout::{Layout, LayoutParameters, ParameterChanges, ShardSet, StagedRole};
use troupe_in_memory_cluster::{
    Cluster, layout_of_copies, partition, until, with_cluster, with_paused_time,
};
use troupe_integrity::{adoption, data_loss};
use troupe_membership::incarnation::actor::OpenedIncarnation;
use troupe_quorum::ReadError;
use troupe_shard::{Condition, Transition};
use troupe_store::range::KeyRange;
use troupe_transport::Environment;

#[test]
fn a_replica_that_lost_a_write_confirms_no_read_of_one_that_missed_it() {
    with_cluster(async |cluster| {
        // Node 0 has missed the write, and node 1 has lost it. So their hashes are equal.
        cluster.write_only_at(2, "key", Context::empty(), "v").await;
        let pk = partition("pk");
        let shards = &cluster.nodes[1].shards;
        let lost = shards.transition(pk.shard(), Transition::DataLost).await;
        lost.expect("the shard runs");
        until(|| !shards.may_read(pk.shard())).await;
        cluster.sever(2);

        for at in [0, 1, 3] {
            let replicas = &cluster.nodes[at].replicas;
            let changes = replicas.changes(&pk, KeyRange::all(), SeenMarker::default());
            let errors = [
                cluster.item(at, "key").await.err(),
                cluster.range(at, KeyRange::all()).await.err(),
                cluster.index(at).await.err(),
                changes.await.err(),
            ];
            assert_eq!(
                errors,
                [const { Some(ReadError::Unavailable) }; 4],
                "through node {at}"
            );
        }
    });
}

#[test]
fn a_new_replica_waits_for_the_history_of_a_silent_source() {
    with_paused_time(async {
        // The gateway gets a capacity.
        let first = layout_of_copies(3, 4, 3).version().clone();
        let (gateway, role) = first.roles.last_key_value().expect("there are four");
        let mut role = role.clone();
        role.capacity_bytes = Some(1_000_000_000);
        let change = [(gateway, &StagedRole::Assign(role))];
        let next = first.next(change, LayoutParameters::replicated(3));
        let versions = [first, next.expect("an assignment")].map(Arc::new);
        let cluster = Cluster::with_layout(Layout::of(versions, BTreeMap::new(), 0), 4).await;
        let router = cluster.nodes[3].replicas.router();

        cluster.sever(0);
        assert!(!adoption::after_sync(router, 2, &ShardSet::ALL).await);

        cluster.reconnect(0);
        sleep(Duration::from_secs(1)).await;
        assert!(adoption::after_sync(router, 2, &ShardSet::ALL).await);
    });
}

#[test]
fn transactions_wait_for_the_first_votes_of_the_nodes_that_a_single_one_grows_by() {
    with_paused_time(async {
        let cluster = Cluster::with_layout(layout_of_copies(1, 1, 1), 3).await;

        let grown = layout_of_copies(3, 3, 3).version().clone();
        let roles = grown.roles.into_iter();
        let stage = Command::StageLayout {
            roles: roles
                .map(|(id, role)| (id, StagedRole::Assign(role)))
                .collect(),
            parameters: Some(ParameterChanges {
                replication_factor: Some(3),
                ..ParameterChanges::default()
            }),
        };
        let control = &cluster.nodes[0].control;
        let grow = async {
            for command in [stage, Command::ApplyLayout { version: 2 }] {
                control.change(command).await.expect("the layout is valid");
            }
        };

        let transact = async {
            for key in 0..20 {
                let create = write_if(&key.to_string(), Condition::Absent, "new");
                assert_eq!(cluster.decide(0, vec![create]).await.err(), None, "{key}");
                sleep(Duration::from_millis(10)).await;
            }
        };
        join(grow, transact).await;
        assert_eq!(cluster.nodes[0].replicas.layout().version().number, 2);
    });
}

#[test]
fn a_vote_does_not_count_if_its_replica_loses_data_while_it_is_on_its_way() {
    with_cluster(async |cluster| {
        let [leader, peer, third] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        cluster.sever(third);
        cluster.spread(Duration::from_millis(50));
        cluster.network.measure_delays();
        let create = |key| cluster.decide(leader, vec![write_if(key, Condition::Absent, "new")]);
        create("first").await.expect("a majority is up");

        // The peer accepts the offer after 50 ms, and the leader has its vote after 100.
        let lose = async {
            sleep(Duration::from_millis(75)).await;
            let shard = partition("pk").shard();
            let peer = &cluster.nodes[peer];
            assert!(peer.shards.register(shard).open.is_some());
            let lost = peer.shards.transition(shard, Transition::DataLost);
            lost.await.expect("the shard runs");
            let reported = cluster.nodes[leader].shards.peer_lost_data(shard, peer.id);
            reported.await.expect("the shard runs");
        };
        let (answer, ()) = join(create("second"), lose).await;
        assert!(answer.is_err(), "only the leader is sure to have accepted");
    });
}

#[test]
fn a_disk_that_no_peer_has_verified_answers_no_read_in_the_consistent_mode() {
    with_cluster(async |cluster| {
        let node = &cluster.nodes[0];
        let store = Environment { id: 1, sequence: 1 };
        let unverified = OpenedIncarnation::in_memory(store, 2, 1).handle();
        let may_read = data_loss::may_read(node.id, node.control.clone(), unverified);
        assert!(!may_read(partition("pk").shard()));
    });
}
