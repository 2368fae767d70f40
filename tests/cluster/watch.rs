//! Tests watches (event streams) while nodes are killed and restarted.

use crate::membership::wait_until_converged;
use serde_json::{Value, json};
use troupe_harness::absence::{SHORT_TOMBSTONE_DELAY, measure};
use troupe_harness::events::Subscriber;
use troupe_harness::{Client, Cluster, base64};

const QUERIES: [&[(&str, &str)]; 2] =
    [&[("partitions", r#"["p0","p1","p2","p3","p4","p5"]"#)], &[]];

/// Deletes one partition, and writes to two others, of which one is new in the first rounds.
fn change(client: &Client, round: usize) {
    let pk = |offset: usize| format!("p{}", (round + offset) % 6);
    let item = |offset| json!({ "pk": pk(offset), "sk": round.to_string(), "v": base64("x") });
    client
        .insert_batch(&Value::Array([1, 2].map(item).into()))
        .expect(204);
    client
        .delete_batch(&json!([{ "partitionKey": pk(0) }]))
        .expect(200);
}

fn check_follow(subscribers: &mut [Subscriber], client: &Client) {
    let contents = client.contents();
    for subscriber in subscribers {
        subscriber.until_equal(&contents);
        assert!(
            !subscriber
                .events
                .iter()
                .any(|event| event.starts_with("reset")),
            "{:?}",
            subscriber.events
        );
    }
}

fn resume(subscribers: [Subscriber; 2], client: &Client) -> [Subscriber; 2] {
    let mut queries = QUERIES.into_iter();
    subscribers.map(|subscriber| {
        let mut subscriber = subscriber.resume(client, queries.next().unwrap(), || ());
        subscriber.until("ready");
        assert_eq!(
            subscriber.copy,
            client.contents(),
            "{:?}",
            subscriber.events
        );
        subscriber
    })
}

#[test]
fn subscribers_end_up_equal_to_the_store_without_starting_over_while_nodes_are_killed_in_turn() {
    let mut cluster = Cluster::start(3);
    cluster.wait_until_all_are_linked();
    change(&cluster.client(0), 0);
    let mut subscribers = QUERIES.map(|query| cluster.client(0).watch(query));
    for subscriber in &mut subscribers {
        subscriber.until("ready");
        subscriber.events.clear();
    }
    change(&cluster.client(1), 1);
    check_follow(&mut subscribers, &cluster.client(2));

    // The node that serves the streams dies.
    cluster.kill(0);
    change(&cluster.client(2), 2);
    subscribers = resume(subscribers, &cluster.client(1));
    check_follow(&mut subscribers, &cluster.client(2));

    // It returns with an empty change log, which the next streams take up.
    cluster.start_node(0);
    cluster.wait_until_served(0);
    cluster.wait_until_all_are_linked();
    cluster.wait_until_compared(0);
    subscribers = resume(subscribers, &cluster.client(0));

    // Another replica dies under the open streams.
    cluster.kill(2);
    change(&cluster.client(1), 3);
    check_follow(&mut subscribers, &cluster.client(0));

    // Without a quorum a stream ends with an error, and does not claim to be up to date.
    cluster.kill(1);
    for subscriber in &mut subscribers {
        subscriber.until("error ServiceUnavailable");
    }
}

#[test]
fn open_streams_follow_the_shards_to_a_node_that_replaces_another() {
    let mut cluster = Cluster::start(3);
    let client = cluster.client(0);
    change(&client, 0);
    let mut subscribers = QUERIES.map(|query| client.watch(query));
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.until("ready"));
    let fourth = cluster.add_node();
    cluster.command(0, &["layout", "remove", &cluster.members[1].id]);
    cluster.assign(&[fourth]);
    change(&client, 1);
    wait_until_converged(&cluster);
    cluster.wait_until_served(fourth);
    for (round, dying) in [(2, 1), (3, 2)] {
        cluster.kill(dying);
        change(&client, round);
        let contents = client.contents();
        subscribers
            .iter_mut()
            .for_each(|subscriber| subscriber.until_equal(&contents));
    }
}

#[test]
#[ignore = "slow: run `.ci/run`"]
fn a_device_that_returns_after_restarts_and_forgotten_deletions_downloads_a_twentieth_at_most() {
    for nodes in [1, 3] {
        let downloads = measure(
            &mut Cluster::start_under(nodes, "", &[SHORT_TOMBSTONE_DELAY]),
            2000,
            2,
        );
        assert!(
            20 * downloads.pruned <= downloads.first,
            "{nodes} nodes: {downloads:?}"
        );
    }
}

#[test]
#[ignore = "slow: run `.ci/run`"]
fn a_device_catches_up_while_the_replicas_still_list_a_forgotten_deletion_as_a_recent_change() {
    let downloads = measure(
        &mut Cluster::start_under(3, "", &[SHORT_TOMBSTONE_DELAY]),
        2000,
        0,
    );
    assert!(20 * downloads.pruned <= downloads.first, "{downloads:?}");
}

#[test]
#[ignore = "slow: run `.ci/run`"]
fn subscribers_are_told_of_a_loss_that_an_operator_accepts_and_of_a_new_cluster() {
    let mut cluster = Cluster::start(3);
    change(&cluster.client(0), 0);
    let check_lost = |subscribers: [Subscriber; 2], client: &Client| {
        let subscribers = resume(subscribers, client);
        assert!(
            subscribers
                .iter()
                .all(|subscriber| subscriber.reasons.iter().any(|reason| reason == "lost"))
        );
    };

    // Node 0 is the one that remains. If it had all that the subscribers have, nothing would be
    // lost.
    let see_what_node_0_misses = |cluster: &mut Cluster, round| {
        (0..3).for_each(|at| cluster.wait_until_incarnation_is_persisted(at));
        cluster.stop(0);
        change(&cluster.client(1), round);
        let mut subscribers = QUERIES.map(|query| cluster.client(1).watch(query));
        for subscriber in &mut subscribers {
            subscriber.until("ready");
        }
        (1..3).for_each(|at| cluster.kill(at));
        subscribers
    };

    let subscribers = see_what_node_0_misses(&mut cluster, 1);
    for at in [1, 2] {
        crate::faults::lose_disk(&cluster.home(at).path().join("meta"));
    }
    (0..3).for_each(|at| cluster.start_node(at));
    for at in [1, 2] {
        troupe_harness::wait_until("the node knows its shards", || {
            match cluster.gauge(at, "shards_recovering") {
                0 => Err("none is recovering".to_owned()),
                _ => Ok(()),
            }
        });
    }
    [1, 2]
        .into_iter()
        .for_each(|at| _ = cluster.command(at, &["repair", "accept-data-loss", "--yes"]));
    (0..3).for_each(|at| cluster.wait_until_served(at));
    // The next round stops node 0, so the other two must be a quorum in every shard.
    cluster.wait_until_all_are_linked();
    (0..3).for_each(|at| crate::faults::wait_until_whole(&cluster, at));
    check_lost(subscribers, &cluster.client(0));

    let subscribers = see_what_node_0_misses(&mut cluster, 2);
    crate::new_cluster::revive(&mut cluster, 0);
    cluster.start_node(0);
    cluster.wait_until_served(0);
    check_lost(subscribers, &cluster.client(0));
}
