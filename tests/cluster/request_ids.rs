//! The outcome of a request with an id outlives its leader, the disks that stored it, and its
//! replicas.

use crate::faults::{lose_disk, wait_until_whole};
use crate::membership::wait_until_settled_at;
use serde_json::json;
use troupe_harness::{Cluster, now_s, wait_for_status};

/// Enough partitions that each node leads some.
const PARTITIONS: usize = 12;

/// Sends the additions `1..=count` to each partition through one node. The same number has the same
/// id, so it must always give that sum.
fn add_up_to(cluster: &Cluster, at: usize, began_s: u64, count: usize) {
    let client = cluster.client(at);
    for (partition, sum) in
        (0..PARTITIONS).flat_map(|partition| (1..=count).map(move |sum| (partition, sum)))
    {
        let body =
            json!({ "id": format!("{began_s}000-{sum:024}"), "ops": [{ "sk": "n", "add": 1 }] });
        let request = client
            .request("POST", Some(&partition.to_string()), &[("transact", "")])
            .with_body(body.to_string());
        let answer = wait_for_status("the addition has an outcome", 200, || {
            client.call(request.clone())
        });
        assert_eq!(
            answer.json()["results"][0]["sum"],
            sum,
            "partition {partition} through node {at}"
        );
    }
}

#[test]
fn a_repetition_through_another_node_counts_once_after_the_leader_is_killed() {
    let mut cluster = Cluster::start(3);
    let began_s = now_s();
    for at in 0..3 {
        add_up_to(&cluster, at, began_s, at + 1);
        cluster.kill(at);
        add_up_to(&cluster, (at + 1) % 3, began_s, at + 2);
        cluster.start_node(at);
        cluster.wait_until_served(at);
    }
}

#[test]
fn a_repetition_counts_once_after_each_disk_was_wiped_in_turn() {
    let mut cluster = Cluster::start(3);
    let began_s = now_s();
    add_up_to(&cluster, 0, began_s, 2);
    for at in 0..3 {
        cluster.wait_until_incarnation_is_persisted(at);
        cluster.kill(at);
        lose_disk(&cluster.home(at).path().join("meta"));
        cluster.start_node(at);
        cluster.wait_until_served(at);
        wait_until_whole(&cluster, at);
    }
    add_up_to(&cluster, 1, began_s, 3);
}

#[test]
fn a_repetition_counts_once_after_all_nodes_were_replaced() {
    let mut cluster = Cluster::start(3);
    let began_s = now_s();
    add_up_to(&cluster, 0, began_s, 2);
    let new = [(); 3].map(|()| cluster.add_node());
    (0..3).for_each(|at| _ = cluster.command(0, &["layout", "remove", &cluster.members[at].id]));
    cluster.assign(&new);
    for at in new {
        cluster.wait_until_served(at);
        wait_until_settled_at(&cluster, at);
    }
    (0..3).for_each(|at| cluster.kill(at));
    add_up_to(&cluster, new[0], began_s, 3);
}
