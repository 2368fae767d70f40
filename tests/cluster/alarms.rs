//! Tests that `status` and the metrics behind the alerts report each problem, with advice on what
//! to do.

use crate::health::wait_until_ready;
use std::time::Instant;
use troupe_harness::{
    Cluster, Config, Connection, Home, Node, PROVISIONED, RPC_SECRET, Response, free_address,
    wait_for_status, wait_until,
};

const VALUE_BYTES: usize = 20_000;

/// How many alarms of a kind a node's metrics show.
fn count(cluster: &Cluster, at: usize, alarm: &str) -> u64 {
    let metrics = cluster.admin(at).get("/metrics", &[]).expect(200);
    let start = format!("troupe_alarms{{alarm=\"{alarm}\"");
    let line = metrics
        .text()
        .lines()
        .find(|line| line.starts_with(&start))
        .expect("each kind has a series");
    line.rsplit(' ')
        .next()
        .and_then(|number| number.parse().ok())
        .expect("a number")
}

/// Waits until the first node has no alarm of this kind.
fn wait_until_cleared(cluster: &Cluster, alarm: &str) {
    wait_until(&format!("`{alarm}` is cleared"), || {
        match count(cluster, 0, alarm) {
            0 => Ok(()),
            left => Err(left.to_string()),
        }
    });
}

/// Waits until `status` at a node has a line with all of these words.
fn wait_for_line(cluster: &Cluster, at: usize, words: &[&str]) -> String {
    wait_until(&format!("`status` of node {at} says {words:?}"), || {
        let status = cluster.command(at, &["status"]);
        let line = status
            .lines()
            .find(|line| words.iter().all(|word| line.contains(word)));
        line.map(str::to_owned).ok_or(status)
    })
}

#[test]
fn a_full_disk_is_named_everywhere_is_not_sent_repairs_in_vain_and_catches_up() {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    cluster.stop(2);
    cluster.start_node_under(2, &[("TROUPE_LMDB_MAP_SIZE", "8MiB")]);
    cluster.wait_until_served(2);
    let value = vec![b'v'; VALUE_BYTES];
    for item in 0..600 {
        cluster
            .client(item % 2)
            .put(&format!("pk {item}"), "sk", None, &value)
            .expect(204);
    }
    for at in 0..3 {
        let line = wait_for_line(&cluster, at, &["Critical", "disk", "is full"]);
        assert!(
            line.contains("lmdb_map_size"),
            "it ends with the next step: {line}"
        );
        assert_eq!(count(&cluster, at, "disk_full"), 1);
    }
    // No replica is spare, so the cluster is unavailable whenever another one is slow.
    wait_until("the cluster is degraded, and serves", || {
        let health = cluster
            .admin(0)
            .get("/v2/GetClusterHealth", &[])
            .expect(200)
            .json();
        assert_ne!(health["status"], "healthy", "{health}");
        let check = cluster.try_command(0, &["healthcheck"]);
        (health["status"] == "degraded" && check.is_success())
            .then_some(())
            .ok_or(format!("{health}, {check:?}"))
    });

    cluster.release_permit();
    // The node fetches single pages at intervals, not everything that is missing.
    let moved = || {
        (0..3)
            .map(|at| cluster.gauge(at, "anti_entropy_bytes_total"))
            .sum::<u64>()
    };
    let before = moved();
    let began = Instant::now();
    std::thread::sleep(std::time::Duration::from_secs(20));
    let bytes = moved() - before;
    let missing = 600 * VALUE_BYTES as u64 / 2;
    assert!(
        bytes < missing,
        "{bytes} bytes in {:?}, and {missing} are missing",
        began.elapsed()
    );

    cluster.stop(2);
    cluster.start_node(2);
    cluster.wait_for_gauge(2, "items", 600);
    wait_until_cleared(&cluster, "disk_full");
}

#[test]
fn a_removed_node_reports_its_removal_and_raises_no_alarm() {
    let mut cluster = Cluster::start(4);
    cluster.command(0, &["layout", "remove", &cluster.members[3].id]);
    cluster.apply();
    let line = wait_for_line(&cluster, 3, &["Notice", "removed from the layout"]);
    assert!(line.contains("node connect"), "{line}");
    for at in 0..4 {
        wait_until(&format!("node {at} reports nothing urgent"), || {
            let metrics = cluster.admin(at).get("/metrics", &[]).expect(200);
            let is_urgent = |line: &&str| {
                // The disk of the machine that runs the tests may be low.
                let is_harmless = line.contains("notice") || line.contains("disk_low");
                line.starts_with("troupe_alarms{") && !is_harmless && !line.ends_with(" 0")
            };
            metrics
                .text()
                .lines()
                .find(is_urgent)
                .map_or(Ok(()), |line| Err(line.to_owned()))
        });
    }
    cluster.kill(3);
    assert_eq!(count(&cluster, 0, "node_down"), 0);
}

#[test]
fn a_rejected_node_reports_the_reason() {
    let cluster = Cluster::start(3);
    let peers = [format!(
        "{}@{}",
        cluster.members[0].id, cluster.members[0].rpc_addr
    )];
    // A node that formed its own cluster, and is then given peers.
    let alone = |secret: &str| {
        let k2v = free_address();
        let rpc = free_address();
        let start = |home: Home, peers: &[String]| {
            let config = Config::at(k2v, rpc, 1).with_peers(secret, peers);
            let mut node = Node::server_unawaited(home, &config, &["--single-node"], &[]);
            node.process().wait_for(|| Connection::open(k2v).is_ok());
            node
        };
        start(start(Home::new(), &[]).kill(), &peers)
    };
    for (secret, words) in [
        ("another one", "a different `rpc_secret`"),
        (RPC_SECRET, "belongs to another cluster"),
    ] {
        let node = alone(secret);
        wait_until(words, || {
            let said = node.cli.run(&["status"]);
            let is_it = |line: &str| line.starts_with("Critical") && line.contains(words);
            if said.lines().any(is_it) {
                Ok(())
            } else {
                Err(said)
            }
        });
    }
}

#[test]
fn a_node_whose_peers_are_a_larger_cluster_is_not_ready_and_they_stay_ready() {
    let cluster = Cluster::start(3);
    let peers: Vec<String> = cluster
        .members
        .iter()
        .map(|member| member.rpc_addr.to_string())
        .collect();
    let config = |peers: &[String]| Config::new(1).with_peers(RPC_SECRET, peers);
    let home = Node::server(Home::new(), &config(&[]), PROVISIONED).stop();
    let node = Node::server_unawaited(home, &config(&peers), &[], &[]);
    wait_until("the node gives way", || {
        let ran = node.cli.try_run(&["healthcheck"]);
        if !ran.is_success() && ran.printed().contains("another cluster") {
            Ok(())
        } else {
            Err(ran.printed())
        }
    });
    (0..3).for_each(|at| {
        _ = wait_for_status("it is ready", 200, || cluster.admin(at).get("/readyz", &[]))
    });
}

/// The responses to the first request that finds the port open.
fn first_answer(cluster: &Cluster, at: usize) -> Response {
    let client = cluster.client(at);
    let request = client
        .credentials
        .sign(client.request("GET", Some("pk"), &[("sort_key", "sk")]));
    wait_until("the port is open", || {
        let opened =
            Connection::open_at(client.addr).and_then(|mut connection| connection.call(&request));
        opened.map_err(|error| error.to_string())
    })
}

#[test]
fn after_a_restart_the_port_opens_to_requests_that_succeed() {
    let mut cluster = Cluster::start(3);
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    for at in [0, 1, 2, 0, 1, 2] {
        cluster.kill(at);
        cluster.start_node_unawaited(at);
        first_answer(&cluster, at).expect(200);
    }
}

#[test]
fn what_follows_a_successful_healthcheck_succeeds_also_after_all_nodes_were_restarted() {
    let mut cluster = Cluster::start(3);
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    for round in 0..4 {
        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.start_node_unawaited(at));
        for at in 0..3 {
            wait_until(&format!("node {at} is healthy"), || {
                let output = cluster.try_command(at, &["healthcheck"]);
                if output.is_success() {
                    Ok(())
                } else {
                    Err(output.err)
                }
            });
            let sk = format!("{round} at {at}");
            cluster.client(at).once().get("pk", "sk").expect(200);
            cluster
                .client(at)
                .once()
                .put("pk", &sk, None, "value")
                .expect(204);
        }
        (0..3).for_each(|at| wait_until_ready(&cluster, at));
    }
}

#[test]
fn a_node_that_starts_without_the_others_reports_that_it_waits_and_what_to_do() {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|at| cluster.kill(at));
    cluster.start_node(0);
    let line = wait_for_line(
        &cluster,
        0,
        &["Warning", "waiting for contact with the other nodes"],
    );
    for advice in [
        "start them",
        "troupe node connect",
        "troupe repair accept-data-loss",
    ] {
        assert!(line.contains(advice), "{line}");
    }
    assert_eq!(count(&cluster, 0, "joining"), 1);
    (1..3).for_each(|at| cluster.start_node(at));
    cluster.wait_until_served(0);
    wait_until_cleared(&cluster, "joining");
}
