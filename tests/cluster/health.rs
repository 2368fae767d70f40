//! The health that load balancers see when a quorum is lost, when it returns, and when a node is
//! about to stop.

use crate::faults::lose_disk;
use serde_json::json;
use std::time::Duration;
use troupe_harness::{Cluster, promised, wait_for_status, wait_until, wait_within};

/// How soon docs/reference/health.md promises that a lost or regained quorum is reported.
const NOTICED: Duration = Duration::from_secs(10);

fn wait_for(cluster: &Cluster, path: &str, status: u16, when: &str) {
    wait_within(
        promised(NOTICED),
        &format!("{path} is {status} {when}"),
        || {
            let answer = cluster.admin(0).get(path, &[]);
            if answer.status == status {
                Ok(())
            } else {
                Err(answer.to_string())
            }
        },
    );
}

pub(crate) fn wait_until_ready(cluster: &Cluster, at: usize) {
    wait_for_status(&format!("node {at} is ready"), 200, || {
        cluster.admin(at).get("/readyz", &[])
    });
}

/// Waits until the node's own shards are the only reason why it is not ready, by the probe of
/// deploy/kubernetes.
fn wait_until_it_only_lacks_shards(cluster: &Cluster, at: usize) {
    wait_until(&format!("node {at} is catching up"), || {
        let answer = cluster.admin(at).get("/readyz", &[("readOnly", "true")]);
        assert_eq!(answer.status, 503, "it is ready without its shards");
        if answer.text().contains("does not count as a replica") {
            Ok(())
        } else {
            Err(answer.to_string())
        }
    });
}

/// Three nodes with so many items that a slowed repair does not end within a test.
fn filled_cluster() -> Cluster {
    let cluster = Cluster::start(3);
    let items = (0..2000)
        .map(|at| json!({ "pk": format!("{}", at % 200), "sk": format!("{at}"), "v": "" }));
    cluster.client(0).insert_batch(&items.collect()).expect(204);
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    cluster
}

fn set_repair_rate(cluster: &Cluster, bytes_per_second: &str) {
    for at in (0..cluster.members.len()).filter(|at| cluster.is_running(*at)) {
        cluster.command(
            at,
            &[
                "worker",
                "set",
                "anti-entropy-bytes-per-second",
                bytes_per_second,
            ],
        );
    }
}

/// A disruption budget lets one node stop when all are ready.
fn check_that_a_node_can_be_spared(cluster: &mut Cluster, ready: [usize; 3]) {
    ready
        .into_iter()
        .for_each(|at| wait_until_ready(cluster, at));
    cluster.stop(ready[1]);
    for pk in 0..20 {
        cluster
            .client(ready[2])
            .once()
            .get(&pk.to_string(), &pk.to_string())
            .expect(200);
        cluster
            .client(ready[2])
            .once()
            .put(&pk.to_string(), "later", None, "value")
            .expect(204);
    }
}

#[test]
fn a_replacement_is_ready_only_when_another_node_can_be_spared() {
    let mut cluster = filled_cluster();
    cluster.kill(2);
    let new = cluster.add_node();
    set_repair_rate(&cluster, "1");
    let [dead, new_id] = [2, new].map(|at| cluster.members[at].id.clone());
    cluster.command(
        0,
        &["layout", "replace", &dead, &new_id, "--yes", "--no-wait"],
    );
    wait_until_it_only_lacks_shards(&cluster, new);
    (0..2).for_each(|at| wait_until_ready(&cluster, at));
    set_repair_rate(&cluster, "unlimited");
    cluster.command(0, &["layout", "replace", &dead, &new_id, "--yes"]);
    check_that_a_node_can_be_spared(&mut cluster, [0, 1, new]);
}

#[test]
fn a_node_that_lost_its_disk_is_ready_only_when_another_node_can_be_spared() {
    let mut cluster = filled_cluster();
    set_repair_rate(&cluster, "1");
    cluster.wait_until_incarnation_is_persisted(2);
    cluster.kill(2);
    let meta = cluster.home(2).path().join("meta");
    let variables = std::fs::read(meta.join("variables")).unwrap();
    lose_disk(&meta);
    std::fs::write(meta.join("variables"), variables).unwrap();
    cluster.start_node(2);
    wait_until_it_only_lacks_shards(&cluster, 2);
    wait_until("another node shows how many items are missing", || {
        let status = cluster.try_command(0, &["status"]).text();
        if status.contains("/2000 items") {
            Ok(())
        } else {
            Err(status)
        }
    });
    set_repair_rate(&cluster, "unlimited");
    check_that_a_node_can_be_spared(&mut cluster, [0, 1, 2]);
}

#[test]
fn a_node_is_ready_as_long_as_it_reaches_a_quorum_and_live_in_any_case() {
    let mut cluster = Cluster::start(3);
    cluster.wait_until_served(0);
    wait_for(&cluster, "/readyz", 200, "when all are up");
    cluster.kill(1);
    cluster.admin(0).get("/livez", &[]).expect(200);
    wait_until("one node of three may be away", || {
        let health = cluster
            .admin(0)
            .get("/v2/GetClusterHealth", &[])
            .expect(200)
            .json();
        if health["status"] == "degraded" {
            Ok(())
        } else {
            Err(health.to_string())
        }
    });
    // No replica is spare now, so a probe fails whenever the other one is slow.
    wait_for(&cluster, "/readyz", 200, "when one node is away");
    wait_for(&cluster, "/health", 200, "when one node is away");

    cluster.signal(2, "STOP");
    wait_for(&cluster, "/readyz", 503, "when a second node hangs");
    cluster.admin(0).get("/health", &[]).expect(503);
    cluster.admin(0).get("/livez", &[]).expect(200);
    cluster.signal(2, "CONT");
    wait_for(&cluster, "/readyz", 200, "when it goes on");

    cluster.kill(2);
    wait_for(&cluster, "/readyz", 503, "when a second node is killed");
    cluster.start_node(1);
    wait_for(&cluster, "/readyz", 200, "when the first one is back");
    wait_for(&cluster, "/health", 200, "when the first one is back");
}

#[test]
fn a_node_that_lost_its_disk_is_no_part_of_the_quorum_for_reads() {
    let mut cluster = Cluster::start(3);
    cluster.wait_until_served(0);
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    wait_until("every node has its copy", || {
        match cluster.gauge(0, "items") + cluster.gauge(1, "items") {
            2 => Ok(()),
            items => Err(items.to_string()),
        }
    });
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    cluster.wait_until_incarnation_is_persisted(0);
    cluster.kill(0);
    cluster.kill(2);
    lose_disk(&cluster.home(0).path().join("meta"));
    cluster.start_node(0);
    wait_until("the node remembers what it lost", || {
        match cluster.gauge(0, "shards_recovering") {
            0 => Err(cluster.node(0).log()),
            _ => Ok(()),
        }
    });
    // The second node is connected, and has the only complete replicas.
    cluster.client(0).get("pk", "sk").expect(503);
    for path in ["/readyz", "/health"] {
        wait_for(&cluster, path, 503, "when reads have no quorum");
    }
    assert!(!cluster.try_command(0, &["healthcheck"]).is_success());
    cluster.start_node(2);
    wait_for(
        &cluster,
        "/health",
        200,
        "when a replica with everything is back",
    );
    wait_until_ready(&cluster, 0);
    let waited = cluster.command(0, &["healthcheck", "--wait", "1m", "-o", "json"]);
    assert!(waited.contains("healthy"), "{waited}");
    assert_eq!(
        cluster.gauge(0, "shards_recovering"),
        0,
        "it has everything back"
    );
    assert!(cluster.client(0).read("pk", "sk").holds(&[Some("value")]));
}
