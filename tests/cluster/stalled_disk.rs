//! Tests a node whose disk hangs. The node must report that it is not ready and fail the clients'
//! probe, while all its status reports still respond.

use crate::health::wait_until_ready;
use serde_json::json;
use std::path::PathBuf;
use std::process::Command;
use troupe_harness::{
    Cluster, Connection, Home, check_error, wait_for_status, wait_for_text, wait_until,
};

/// Compiles C code for `LD_PRELOAD`.
pub(crate) fn shared_library(tools: &Home, code: &str) -> PathBuf {
    let library = tools.path().join("preloaded.so");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(tools.write("preloaded.c", code))
        .status();
    assert!(built.unwrap().success());
    library
}

/// Starts `nodes` nodes. The last one's syncs hang while the returned file exists.
pub(crate) fn start_with_a_disk_that_stalls(nodes: usize, tools: &Home) -> (Cluster, PathBuf) {
    let library = shared_library(tools, include_str!("stalled_disk.c"));
    let sign = tools.path().join("stalled");
    let mut cluster = Cluster::start(nodes);
    cluster.stop(nodes - 1);
    let environment = [
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("STALLED_WHILE", sign.to_str().unwrap()),
    ];
    cluster.start_node_under(nodes - 1, &environment);
    (0..nodes).for_each(|at| wait_until_ready(&cluster, at));
    (cluster, sign)
}

#[test]
fn a_node_whose_disk_hangs_reports_that_and_is_not_ready_until_the_disk_goes_on() {
    let tools = Home::new();
    let (cluster, sign) = start_with_a_disk_that_stalls(3, &tools);
    tools.write("stalled", "");
    // The third replica's commit of this write hangs.
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    for at in [2, 0] {
        wait_until(&format!("node {at} reports the disk"), || {
            let metrics = cluster.admin(at).get("/metrics", &[]).expect(200);
            let mut alarms = metrics
                .text()
                .lines()
                .filter(|line| line.contains("disk_stalled"));
            if alarms.any(|line| line.ends_with(" 1")) {
                Ok(())
            } else {
                Err(metrics.to_string())
            }
        });
        let status = cluster.command(at, &["status"]);
        assert!(status.contains("has completed no write"), "{status}");
        wait_for_text(
            "leads transactions last, because it has a much slower disk",
            || cluster.command(at, &["status"]),
        );
        // With `status`, these make the calls of the console's overview.
        assert!(
            cluster
                .command(at, &["stats", "--all-nodes"])
                .contains("journal_bytes")
        );
        cluster.command(at, &["worker", "list", "-a"]);
        cluster.command(at, &["activity"]);
        assert!(
            cluster
                .try_command(at, &["alarms"])
                .text()
                .contains("no write")
        );
    }
    let stuck = cluster.admin(2);
    stuck.get("/livez", &[]).expect(200);
    assert!(stuck.get("/health", &[]).text().contains("shards"));
    for query in [&[][..], &[("readOnly", "true")]] {
        assert!(
            stuck
                .get("/readyz", query)
                .expect(503)
                .text()
                .contains("disk")
        );
    }
    // The clients' probe fails only at that node, whatever the signature is. Reads are still served.
    let client = cluster.client(2);
    let refusal = check_error(&client.search(&json!([])), 503, "ServiceUnavailable");
    assert!(refusal.contains("disk"), "{refusal}");
    let unsigned = client.request("POST", None, &[("search", "")]);
    let mut connection = Connection::sending(client.addr, &unsigned.with_body("[]"));
    connection.receive().unwrap().expect(503);
    wait_for_status("a read is served", 200, || {
        client.search(&json!([{ "partitionKey": "other" }]))
    });
    cluster.client(0).search(&json!([])).expect(200);
    wait_for_text("critical, disk_stalled", || cluster.node(2).log());
    wait_until_ready(&cluster, 0);

    std::fs::remove_file(sign).unwrap();
    wait_until_ready(&cluster, 2);
    client.search(&json!([])).expect(200);
}
