//! Tests limits and revocations that are set on one node and enforced on the other nodes.

use serde_json::{Value, json};
use troupe_harness::{BUCKET, Cluster, Response, check_error, now_s, wait_for_status};

/// Reads an absent item with the temporary credentials of the subject `ann` for `u/ann/` that were
/// `issued` at this Unix millisecond.
pub(crate) fn read_as_user(cluster: &Cluster, at: usize, issued: u64) -> Response {
    let policy = json!({
        "expires": now_s() + 3600, "issued": issued, "bucket": BUCKET, "prefix": "u/ann/", "subject": "ann", "read": true,
    });
    cluster
        .client(at)
        .delegated(&policy)
        .get("u/ann/notes", "sk")
        .settled()
}

/// Replaces the folder of a stopped node with a copy, as a move to another disk does.
pub(crate) fn move_data(cluster: &Cluster, at: usize) {
    let moved = std::process::Command::new("sh")
        .args(["-c", "mv meta old && cp -a old meta"])
        .current_dir(cluster.home(at).path())
        .status();
    assert!(moved.unwrap().success());
}

#[test]
fn limits_and_revocations_reach_a_node_that_was_down_and_each_node_counts_by_itself() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    let key = cluster.credentials.key_id.clone();
    cluster.command(0, &["key", "set", &key, "--bytes-per-second", "10"]);
    cluster.command(0, &["key", "set", &key, "--requests-per-second", "500"]);
    cluster.command(0, &["key", "revoke", &key, "--prefix", "u/ann/"]);
    cluster
        .client(1)
        .revoke(&json!({ "prefix": "u/bob/" }))
        .expect(204);
    cluster.command(0, &["key", "revoke", &key, "--subject", "cy"]);
    let dee = json!({ "subject": "dee" });
    cluster.client(1).revoke(&dee).expect(204);
    cluster.start_node(2);

    for at in 0..3 {
        let put = |name: &str| {
            let prefix = format!("u/{name}/");
            let policy = json!({ "expires": now_s() + 3600, "bucket": BUCKET, "prefix": prefix, "subject": name, "write": true });
            cluster
                .client(at)
                .delegated(&policy)
                .put(&prefix, "sk", None, [0; 10_000])
                .settled()
        };
        for name in ["ann", "bob", "cy", "dee"] {
            check_error(
                &wait_for_status("the node knows the revocation", 403, || put(name)),
                403,
                "RevokedToken",
            );
        }
        assert_ne!(put("eve").status, 429);
        check_error(&put("eve"), 429, "SlowDown");
    }
    let line =
        format!("key delegate {key} --expires-in 1h --prefix u/ann/ --stored-bytes 1KiB -o json");
    let made: Value = cluster
        .command(2, &line.split(' ').collect::<Vec<_>>())
        .parse()
        .unwrap();
    assert_eq!(made["policy"]["storedBytes"], 1024);
    cluster
        .client(0)
        .delegated(&made["policy"])
        .index(&[])
        .expect(200);
}
