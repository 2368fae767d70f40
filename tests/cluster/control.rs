//! Buckets, keys and permissions, made at one node and used at another.

use std::time::{Duration, Instant};
use troupe_harness::{BUCKET, Client, Cluster, promised, wait_until, wait_within};

/// How long a change of the control plane may take to reach every connected node.
const SPREAD: Duration = Duration::from_secs(2);

/// Waits until the client's responses have this `status`, within the promised [`SPREAD`].
fn wait_for_change(client: &Client, status: u16) {
    wait_within(promised(SPREAD), "the change has spread", || {
        client.put("pk", "sk", None, "x").with_status(status)
    });
}

#[test]
fn a_change_at_one_node_soon_reaches_all_nodes() {
    let cluster = Cluster::start(3);
    let admin = cluster.admin(1);
    let bucket = admin.create_bucket("shared");
    let key = admin.create_key("app", "garage");
    admin.allow(&bucket, &key, &["read", "write"]);
    for at in 0..3 {
        wait_for_change(&Client::new(cluster.members[at].k2v_addr, key.clone(), "shared"), 204);
    }
    cluster.admin(2).deny(&bucket, &key, &["write"]);
    for at in 0..3 {
        wait_for_change(&Client::new(cluster.members[at].k2v_addr, key.clone(), "shared"), 403);
    }
}

#[test]
fn a_node_without_a_majority_refuses_changes() {
    let mut cluster = Cluster::start(3);
    cluster.kill(1);
    cluster.kill(2);
    let output = cluster.try_command(0, &["bucket", "create", "alone"]);
    let said = &output.err;
    assert!(!output.is_success(), "{said}");
    assert!(said.contains("majority"), "{said}");
}

#[test]
fn a_bucket_is_not_deleted_because_the_node_that_is_asked_holds_nothing_of_it() {
    let mut cluster = Cluster::start(3);
    cluster.client(0).put("pk", "sk", None, "kept").expect(204);
    let gateway = cluster.add_node();
    cluster.command(0, &["layout", "assign", "-z", "elsewhere", "-g", &cluster.members[gateway].id]);
    cluster.apply();
    cluster.wait_until_served(gateway);
    let output = cluster.try_command(gateway, &["bucket", "delete", "--yes", BUCKET]);
    let said = &output.err;
    assert!(!output.is_success() && said.contains("not empty"), "{said}");
    let item = cluster.client(gateway).read("pk", "sk");
    assert!(item.holds(&[Some("kept")]), "{item:?}");
}

/// The node serves reads without a quorum, so only its copy of the key decides whether the key is accepted.
#[test]
#[ignore = "needs a minute"]
fn a_node_that_is_cut_off_refuses_a_deleted_key_within_a_minute() {
    let mut cluster = Cluster::start_with(3, "consistency_mode = \"degraded\"");
    cluster.client(0).put("pk", "sk", None, "x").expect(204);
    cluster.wait_until_compared(2);
    cluster.signal(2, "STOP");
    let cut_off = Instant::now();
    // Messages sent while the links are up would be queued for the node.
    for at in [0, 1] {
        let link = format!("with node {} (Request)", cluster.members[2].id);
        wait_until("the link with the node is given up", || {
            let log = cluster.node(at).log();
            let news = log.lines().rfind(|line| line.contains(&link)).unwrap_or_default();
            if news.contains("ended") { Ok(()) } else { Err(log) }
        });
    }
    let key = cluster.credentials.key_id.clone();
    cluster.admin(0).post("/v2/DeleteKey", &[("id", &key)], &serde_json::Value::Null).expect(200);
    cluster.kill(0);
    cluster.kill(1);
    cluster.signal(2, "CONT");
    cluster.release_permit();
    let client = cluster.client(2).once();
    assert_eq!(client.get("pk", "sk").settled().status, 200, "the node has not received the deletion");
    let refusal = loop {
        let asked_after = cut_off.elapsed();
        let answer = client.get("pk", "sk");
        if answer.status != 200 {
            break answer;
        }
        assert!(asked_after < Duration::from_secs(61), "it still serves the key");
        std::thread::sleep(Duration::from_millis(100));
    };
    assert_eq!(refusal.status, 503, "the node cannot know that the key is deleted: {refusal}");
    println!("refused after {:?}", cut_off.elapsed());
}
