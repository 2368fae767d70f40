//! Tests nodes that join and leave a cluster under load.

use std::time::Duration;
use troupe_harness::load::Load;
use troupe_harness::{Cluster, Item, wait_until, wait_within};

/// The timeout of a hand-over, generous for an unoptimised build beside other tests.
const HAND_OVER: Duration = Duration::from_secs(300);

/// Waits until there is one live layout version again, as far as the first node knows.
pub(crate) fn wait_until_converged(cluster: &Cluster) {
    wait_until_converged_at(cluster, 0);
}

/// Waits until this node has one live layout version.
pub(crate) fn wait_until_converged_at(cluster: &Cluster, at: usize) {
    let version = cluster.layout_version();
    wait_within(HAND_OVER, "the older layout versions are retired", || {
        let history = cluster
            .admin(at)
            .get("/v2/GetClusterLayoutHistory", &[])
            .expect(200)
            .json();
        let is_current =
            |row: &serde_json::Value| row["version"] == version && row["status"] == "Current";
        let versions = history["versions"].as_array().cloned().unwrap_or_default();
        let live = versions
            .iter()
            .filter(|row| row["status"] == "Current" || row["status"] == "Draining");
        if live.clone().count() == 1 && live.clone().all(is_current) {
            Ok(())
        } else {
            Err(history.to_string())
        }
    });
}

#[test]
fn a_fourth_node_joins_and_another_one_leaves_under_load() {
    let mut cluster = Cluster::start(3);
    let addrs = cluster.k2v_addrs();
    let load = Load::start(6, &addrs, &cluster.credentials, 5);
    let fourth = cluster.add_node();
    cluster.assign(&[fourth]);
    wait_until_converged(&cluster);
    cluster.wait_until_served(fourth);
    let leaver = cluster.members[1].id.clone();
    cluster.command(0, &["layout", "remove", &leaver]);
    cluster.apply();
    wait_until_converged(&cluster);
    wait_until("who left is cut off", || {
        let status = cluster
            .admin(0)
            .get("/v2/GetClusterStatus", &[])
            .expect(200)
            .json();
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let is_up = nodes
            .clone()
            .any(|node| node["id"] == leaver.as_str() && node["isUp"] == true);
        if is_up {
            Err(status.to_string())
        } else {
            Ok(())
        }
    });
    let acknowledged = load.acknowledged();
    wait_until("writes go on", || {
        let now = load.acknowledged();
        if now > acknowledged + 100 {
            Ok(())
        } else {
            Err(now.to_string())
        }
    });
    let promises = load.finish();
    for at in [0, 2, fourth] {
        for writer in &promises {
            writer.check(cluster.members[at].k2v_addr, &cluster.credentials);
        }
    }
}

#[test]
fn a_dead_node_is_replaced_and_nobody_waits_for_it() {
    let mut cluster = Cluster::start(3);
    let written = cluster.client(0);
    (0..50).for_each(|at| {
        _ = written
            .put(&format!("pk-{at}"), "sk", None, "kept")
            .expect(204)
    });
    cluster.kill(2);
    let dead = cluster.members[2].id.clone();
    let fourth = cluster.add_node();
    cluster.command(0, &["layout", "remove", &dead]);
    cluster.assign(&[fourth]);
    let history = cluster
        .admin(0)
        .get("/v2/GetClusterLayoutHistory", &[])
        .expect(200)
        .json();
    assert_eq!(
        history["versions"][1]["status"], "Draining",
        "the dead node may still hold something"
    );
    let said = cluster.command(0, &["layout", "skip-dead-nodes", "--version", "2"]);
    assert!(said.contains(&dead), "{said}");
    // A node also reads by the older version until it learns that the version is retired.
    wait_until_converged_at(&cluster, fourth);
    cluster.kill(1);
    for at in 0..50 {
        let client = cluster.client(fourth);
        let key = format!("pk-{at}");
        // A node that has just lost a replica may return an error for a moment.
        wait_until("the item is read", || {
            match client.get_accepting(&key, "sk", "application/json") {
                answer if answer.status == 503 => Err(answer.to_string()),
                answer => {
                    assert!(Item::of_answer(&answer.expect(200)).holds(&[Some("kept")]));
                    Ok(())
                }
            }
        });
    }
}
