//! Tests that the layout determines the replication factor, regardless of a node's configuration
//! file. Also tests what works with two replicas while a node is down.

use crate::membership::wait_until_converged;
use serde_json::Value;
use std::collections::BTreeSet;
use troupe_harness::{Cluster, wait_for_status, wait_until};

fn partitions() -> impl Iterator<Item = String> {
    (0..40).map(|number| format!("pk-{number}"))
}

fn write_to_all(cluster: &Cluster) {
    let client = cluster.client(0);
    partitions().for_each(|pk| _ = client.put(&pk, "sk", None, "kept").expect(204));
}

fn layout(cluster: &Cluster, at: usize) -> Value {
    cluster
        .admin(at)
        .get("/v2/GetClusterLayout", &[])
        .expect(200)
        .json()
}

/// Regression: one node's file said 1, so two of three copies were dropped, and the next failure
/// lost a third of the items.
#[test]
fn a_change_typed_at_a_node_whose_file_says_one_copy_keeps_three() {
    let mut cluster = Cluster::start(3);
    write_to_all(&cluster);
    cluster.kill(2);
    cluster.start_node_configured(2, 1);
    cluster.wait_until_all_are_linked();
    let differs =
        "`replication_factor` is 1 in this node's configuration and 3 in the cluster's layout";
    assert!(cluster.command(2, &["status"]).contains(differs));
    assert!(
        cluster.node(2).log().contains(differs),
        "{}",
        cluster.node(2).log()
    );

    cluster.command(
        2,
        &[
            "layout",
            "assign",
            "-z",
            "elsewhere",
            &cluster.members[1].id,
        ],
    );
    let preview = cluster.command(2, &["layout", "show"]);
    assert!(
        preview.contains("each on 3 of 3 storage node(s)"),
        "{preview}"
    );
    cluster.command(2, &["layout", "apply", "--version", "2"]);
    // A majority has acknowledged the command, but it need not include the first node.
    wait_until("the first node knows the new version", || {
        match cluster.layout_version() {
            2 => Ok(()),
            version => Err(version.to_string()),
        }
    });
    wait_until_converged(&cluster);
    let layout = layout(&cluster, 2);
    assert_eq!(layout["parameters"]["replicationFactor"], 3, "{layout}");
    for role in layout["roles"].as_array().expect("roles") {
        assert_eq!(role["storedPartitions"], 1024, "{layout}");
    }
    cluster.kill(0);
    let client = cluster.client(1);
    for pk in partitions() {
        assert!(client.read(&pk, "sk").holds(&[Some("kept")]), "{pk}");
    }
}

#[test]
fn fewer_copies_are_asked_about_and_then_lose_nothing() {
    let cluster = Cluster::start(3);
    write_to_all(&cluster);
    let lower = ["layout", "config", "--replication-factor", "2"];
    let refused = cluster.try_command(0, &lower);
    let said = refused.err;
    assert_eq!(refused.code, 2, "{said}");
    assert!(
        said.contains("Now:   3 copies of each item (consistent): reads and writes tolerate"),
        "{said}"
    );
    assert!(
        said.contains("After: 2 copies of each item (consistent): reads tolerate 1 unavailable"),
        "{said}"
    );
    assert!(said.contains("--yes"), "{said}");
    assert_eq!(
        layout(&cluster, 0)["stagedParameters"],
        Value::Null,
        "nothing was staged"
    );

    cluster.command(0, &[&lower[..], &["--yes"]].concat());
    let preview = cluster.command(0, &["layout", "show"]);
    assert!(
        preview.contains("Before: 3 copies") && preview.contains("After:  2 copies"),
        "{preview}"
    );
    cluster.apply();
    wait_until_converged(&cluster);
    for at in 0..3 {
        let client = cluster.client(at);
        for pk in partitions() {
            assert!(
                client.read(&pk, "sk").holds(&[Some("kept")]),
                "{pk} at node {at}"
            );
        }
    }
    // More copies need no confirmation.
    let more = cluster.command(0, &["layout", "config", "--replication-factor", "3"]);
    assert!(more.contains("3 copies of each item"), "{more}");
}

/// With two replicas, a read needs one and a write needs both.
#[test]
fn with_two_copies_reads_go_on_without_a_node_and_writes_do_not() {
    let mut cluster = Cluster::start(3);
    cluster.command(
        0,
        &["layout", "config", "--replication-factor", "2", "--yes"],
    );
    cluster.apply();
    wait_until_converged(&cluster);
    write_to_all(&cluster);
    cluster.kill(2);
    let mut refused = BTreeSet::new();
    for at in [0, 1] {
        let client = cluster.client(at).once();
        for pk in partitions() {
            assert!(
                client.read(&pk, "sk").holds(&[Some("kept")]),
                "{pk} at node {at}"
            );
        }
        let index = client.index(&[]).expect(200).json();
        assert_eq!(
            index["partitionKeys"].as_array().map(Vec::len),
            Some(partitions().count()),
            "{index}"
        );
        client
            .poll_range("pk-0", &serde_json::json!({}))
            .expect(200);
        for pk in partitions() {
            let answer = client.put(&pk, "more", None, "x");
            if answer.status != 204 {
                answer.expect(503);
                refused.insert(pk);
            }
        }
    }
    assert!(
        !refused.is_empty(),
        "some partitions have a copy at the node that is away"
    );
    cluster.admin(0).get("/readyz", &[]).expect(503);
    wait_for_status("the node is ready for reads", 200, || {
        cluster.admin(0).get("/readyz", &[("readOnly", "true")])
    });
    for pk in &refused {
        // Reads continue with the remaining copy.
        cluster.client(0).get(pk, "more").expect(404);
    }
    cluster.start_node(2);
    wait_until("writes go on", || {
        let refused = partitions().map(|pk| cluster.client(0).put(&pk, "last", None, "x"));
        match refused.into_iter().find(|answer| answer.status != 204) {
            Some(answer) => Err(answer.to_string()),
            None => Ok(()),
        }
    });
}
