//! Tests of early results, which let a node respond to a forwarded transaction before the leader's
//! response arrives. Time is paused.
//!
//! A message takes 50 ms. So the leader receives the request after 50 ms and begins to store it
//! after 150 ms. The forwarding node receives the merge after 200 ms, and the leader's response
//! after 300 ms.

use crate::conditional::{Leading, write_if};
use crate::queues::simulate;
use crate::transactions::Transacting;
use futures_util::future::{join, join_all};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_in_memory_cluster::{Cluster, partition};
use troupe_quorum::message::Message;
use troupe_quorum::message::transaction::RequestResult;
use troupe_shard::{Condition, Transition, UnknownCause, WriteError};
use troupe_store::CommitError;
use troupe_transport::{Subsystem, Transport};

const ONE_WAY: Duration = Duration::from_millis(50);
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The merges are on their way at this time.
const WHILE_STORING: Duration = Duration::from_millis(175);

/// Returns the replicas. The first one leads with a ballot, and makes its offers to the second.
async fn distant(cluster: &Cluster) -> [usize; 3] {
    let [leader, second, third] = cluster.leaders()[..] else {
        panic!("three replicas")
    };
    cluster.spread(ONE_WAY);
    let farther = ONE_WAY + Duration::from_millis(1);
    cluster
        .network
        .delay(cluster.nodes[third].id, cluster.nodes[leader].id, farther);
    cluster.network.measure_delays();

    create(cluster, leader, "first").await.expect("all are up");
    sleep(ROUND_TRIP).await;
    [leader, second, third]
}

async fn create(cluster: &Cluster, at: usize, key: &str) -> RequestResult {
    cluster
        .decide(at, vec![write_if(key, Condition::Absent, "new")])
        .await
}

/// The round trips of a creation. Returns when the leader has finished too.
async fn round_trips(cluster: &Cluster, at: usize, key: &str) -> u128 {
    let began = Instant::now();
    create(cluster, at, key).await.expect("a majority is up");
    let trips = began.elapsed().as_millis() / ROUND_TRIP.as_millis();
    sleep(2 * ROUND_TRIP).await;
    trips
}

/// The replicas that hold a new item at the moment of its answer.
async fn copies_when_answered(cluster: &Cluster, at: usize, key: &str) -> usize {
    create(cluster, at, key).await.expect("a majority is up");
    let copies = (0..3)
        .filter(|node| cluster.held(*node, key) == ["new"])
        .count();
    sleep(2 * ROUND_TRIP).await;
    copies
}

#[test]
fn a_forwarder_answers_only_when_its_own_commit_and_the_leaders_are_durable() {
    simulate(3, async |cluster| {
        let [leader, forwarder, third] = distant(&cluster).await;
        cluster.sever(third);

        for slow in [leader, forwarder] {
            cluster.nodes[slow]
                .disk
                .set_flush(Duration::from_millis(80));
            let key = format!("slow {slow}");
            let copies = copies_when_answered(&cluster, forwarder, &key).await;
            assert_eq!(copies, 2, "{key}");
            cluster.nodes[slow].disk.set_flush(Duration::ZERO);
        }
    });
}

#[test]
fn a_commit_that_the_leaders_disk_refuses_sends_no_early_result() {
    simulate(3, async |cluster| {
        let [leader, forwarder, third] = distant(&cluster).await;
        cluster.sever(third);

        // The leader accepts from 150 to 170 ms, and stores until 190.
        let leader = &cluster.nodes[leader];
        leader.disk.set_flush(Duration::from_millis(20));
        let fill = async {
            sleep(WHILE_STORING).await;
            leader.store.tree().fail(Some(CommitError::DiskFull));
        };
        let created = timeout(4 * ROUND_TRIP, create(&cluster, forwarder, "key"));
        let (answer, ()) = join(created, fill).await;
        assert_eq!(cluster.held(forwarder, "key"), ["new"]);
        assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");
    });
}

#[test]
fn a_forwarder_whose_merge_is_lost_slow_or_refused_takes_the_leaders_answer() {
    simulate(3, async |cluster| {
        let [leader, _, forwarder] = distant(&cluster).await;
        let node = &cluster.nodes[forwarder];
        assert_eq!(round_trips(&cluster, forwarder, "sound").await, 2);

        let lose = async {
            sleep(WHILE_STORING).await;
            cluster
                .network
                .lose_next(cluster.nodes[leader].id, node.id, 1);
        };
        assert_eq!(
            join(round_trips(&cluster, forwarder, "lost"), lose).await.0,
            3
        );
        assert!(cluster.held(forwarder, "lost").is_empty());

        node.disk.stall(5 * ROUND_TRIP);
        assert_eq!(round_trips(&cluster, forwarder, "slow").await, 3);

        sleep(ROUND_TRIP).await;
        node.store.tree().fail(Some(CommitError::DiskFull));
        assert_eq!(round_trips(&cluster, forwarder, "refused").await, 3);
    });
}

#[test]
fn an_early_result_is_discarded_if_the_leader_has_lost_data_meanwhile() {
    simulate(3, async |cluster| {
        let [leader, forwarder, _] = distant(&cluster).await;
        let report_loss = async {
            sleep(WHILE_STORING).await;
            let shards = &cluster.nodes[forwarder].shards;
            let reported = shards.peer_lost_data(partition("pk").shard(), cluster.nodes[leader].id);
            reported.await.expect("the shard runs");
        };

        let (trips, ()) = join(round_trips(&cluster, forwarder, "key"), report_loss).await;
        assert_eq!(trips, 3);
    });
}

#[test]
fn an_early_result_is_discarded_if_the_forwarder_has_lost_data_since_its_commit() {
    let trips = simulate(3, async |cluster| {
        let [leader, forwarder, _] = distant(&cluster).await;

        // The forwarder stores after 220 ms, and has the early result after 240.
        cluster.nodes[leader]
            .disk
            .set_flush(Duration::from_millis(20));
        let lose = async {
            sleep(Duration::from_millis(230)).await;
            assert_eq!(cluster.held(forwarder, "key"), ["new"]);
            let shards = &cluster.nodes[forwarder].shards;
            let lost = shards.transition(partition("pk").shard(), Transition::DataLost);
            lost.await.expect("the shard runs");
        };
        join(round_trips(&cluster, forwarder, "key"), lose).await.0
    });
    assert_eq!(trips, 3);
}

#[test]
fn an_early_result_for_a_call_before_the_forwarders_restart_answers_no_new_call() {
    let is_misled = simulate(3, async |cluster| {
        let [leader, forwarder, _] = distant(&cluster).await;
        let leader = &cluster.nodes[leader];
        let stale = Message::EarlyResults {
            proposal: leader.shards.register(partition("pk").shard()).accepted,
            results: vec![(0, Ok(Vec::new()))],
        };
        let to = cluster.nodes[forwarder].id;
        let peers = cluster.network.node(leader.id);
        peers
            .tell(to, Subsystem::Replication, stale.encode().into())
            .expect("the link is up");

        // The item exists, so the true answer is a refusal.
        create(&cluster, forwarder, "first").await.is_ok()
    });
    assert!(!is_misled);
}

#[test]
fn a_group_costs_one_more_message_for_a_distant_replica_and_none_for_other_forwarders() {
    simulate(3, async |cluster| {
        let [_, forwarder, _] = distant(&cluster).await;
        let further_messages = async |at: usize, key: &str| {
            let before = cluster.network.traffic().messages;
            let mut results = join_all((0..5).map(|_| create(&cluster, at, key))).await;
            results.retain(|result| !matches!(result, Err(WriteError::ConditionFailed(_))));
            assert!(matches!(results[..], [Ok(_)]), "{results:?}");

            // Five requests, an offer and two merges, each with its answer.
            sleep(2 * ROUND_TRIP).await;
            cluster.network.traffic().messages - before - 2 * (5 + 1 + 2)
        };

        assert_eq!(further_messages(forwarder, "distant").await, 1);
        assert_eq!(further_messages(3, "gateway").await, 0);
        cluster.spread(Duration::from_millis(1));
        assert_eq!(further_messages(forwarder, "near").await, 0);
    });
}

#[test]
fn a_relay_that_is_a_replica_saves_a_round_trip_too() {
    simulate(3, async |cluster| {
        let [leader, _, cut] = distant(&cluster).await;
        cluster
            .network
            .sever(cluster.nodes[leader].id, cluster.nodes[cut].id);

        // The first transaction waits until the node has found its relay.
        for key in ["a", "b", "c"] {
            round_trips(&cluster, cut, key).await;
        }
        assert_eq!(round_trips(&cluster, cut, "relayed").await, 3);
    });
}

#[test]
fn a_relay_that_loses_the_leader_during_a_transaction_leaves_its_outcome_unknown() {
    simulate(3, async |cluster| {
        let [leader, relay, cut] = distant(&cluster).await;
        let cut_from_leader = |at: usize| {
            let [one, other] = [leader, at].map(|at| cluster.nodes[at].id);
            cluster.network.sever(one, other);
        };
        cut_from_leader(cut);
        for key in ["a", "b", "c"] {
            round_trips(&cluster, cut, key).await;
        }

        // The leader has the request after 100 ms, and the relay accepts its offer after 150.
        let fault = async {
            sleep(Duration::from_millis(175)).await;
            cut_from_leader(relay);
        };
        let (result, ()) = join(create(&cluster, cut, "key"), fault).await;
        assert_eq!(result, Err(WriteError::Unknown(UnknownCause::Remote)));
    });
}
