//! The metrics of traffic between nodes, and what nodes report of their machines.

use troupe_harness::{Cluster, wait_until};

#[test]
fn all_traffic_between_nodes_is_counted() {
    let cluster = Cluster::start(3);
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    cluster.client(0).get("pk", "sk").expect(200);
    cluster.command(0, &["worker", "list", "-a"]);
    wait_until("every part of the node has asked others something", || {
        let metrics = cluster.admin(0).metrics();
        let mut requests = metrics
            .lines()
            .filter(|line| line.starts_with("rpc_request_counter{"));
        assert_eq!(requests.clone().count(), 6, "{metrics}");
        requests
            .find(|line| line.ends_with(" 0"))
            .map_or(Ok(()), |line| Err(line.to_owned()))
    });
}

#[test]
fn each_link_has_its_round_trip_and_its_bytes() {
    let cluster = Cluster::start(3);
    cluster
        .client(0)
        .put("pk", "sk", None, "x".repeat(500_000))
        .expect(204);
    for peer in &cluster.members[1..] {
        for (name, above) in [
            ("up", 0.0),
            ("round_trip_seconds", 0.0),
            ("sent_bytes_total", 500_000.0),
            ("received_bytes_total", 0.0),
        ] {
            let series = format!("troupe_link_{name}{{peer=\"{}", peer.id);
            wait_until(&series, || {
                let metrics = cluster.admin(0).metrics();
                let line = metrics.lines().find(|line| line.starts_with(&series));
                let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
                if value > Some(above) {
                    Ok(())
                } else {
                    Err(metrics)
                }
            });
        }
    }
    let status = cluster.command(0, &["status"]);
    assert!(status.contains("Round trip"), "{status}");
    for (at, member) in cluster.members.iter().enumerate() {
        let row = status
            .lines()
            .find(|line| line.starts_with(&member.id[..16]));
        assert_eq!(
            row.map(|row| row.contains(" ms ")),
            Some(at > 0),
            "{status}"
        );
    }
}

#[test]
fn status_shows_the_store_and_the_memory_of_every_node() {
    let cluster = Cluster::start(2);
    let limit_bytes = cluster.gauge(1, "memory_limit_bytes");
    wait_until("both nodes report", || {
        let status = cluster
            .admin(0)
            .get("/v2/GetClusterStatus", &[])
            .expect(200)
            .json();
        let has_both = |at: usize| {
            let memory = &status["nodes"][at]["memory"];
            memory["storeBytes"].as_u64() > Some(0) && memory["limitBytes"] == limit_bytes
        };
        if has_both(0) && has_both(1) {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
    assert!(limit_bytes > 1 << 20 && cluster.command(0, &["status"]).contains("Store / memory"));
}
