//! The store's files are removed, replaced or moved under a running node. The node rejects the very
//! next write, raises an alarm, and keeps serving reads so that its data can be exported.

use crate::full_disk::SmallDisk;
use crate::transact::transact;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use troupe_harness::{
    Client, Cluster, Config, Home, Node, PROVISIONED, check_error, wait_for_status, wait_for_text,
};

const ALARM: &str = r#"troupe_alarms{alarm="store_missing",severity="critical"} 1"#;

fn single_node() -> Node {
    let node = Node::server(Home::new(), &Config::new(1), PROVISIONED);
    wait_for_status("a first write", 204, || {
        node.client().put("pk", "before", None, "value")
    });
    node
}

fn metadata_dir(node: &Node) -> PathBuf {
    node.home.path().join("meta")
}

/// Removes a directory in which the running node may create a file at the same time.
fn remove_all(dir: &Path) {
    while fs::remove_dir_all(dir).is_err() {
        assert!(dir.exists());
    }
}

/// Checks that a single node rejects all kinds of writes, and serves reads.
fn check_read_only(client: &Client) {
    let put = client.put("pk", "rejected", None, "value");
    check_error(&put, 507, "InsufficientStorage");
    let token = client.get("pk", "before").expect(200).token();
    client.delete("pk", "before", Some(&token)).expect(507);
    let add = json!([{ "sk": "counter", "add": 1 }]);
    transact(client, "pk", &add).expect(507);

    assert!(client.read("pk", "before").holds(&[Some("value")]));
    client.get("pk", "rejected").expect(404);
    // Although the node is not ready, it passes the clients' probe.
    client.search(&json!([])).expect(200);
}

fn wait_until_writable(node: &Node) {
    wait_for_status("a write is accepted again", 204, || {
        node.client().put("pk", "after", None, "value")
    });
    wait_for_status("the node is ready again", 200, || {
        node.admin().get("/readyz", &[])
    });
    assert!(!node.admin().metrics().contains(ALARM));
}

#[test]
fn the_advised_export_recovers_everything_from_a_single_node_whose_directory_was_removed() {
    let node = single_node();
    let client = node.client();
    let partitions: Vec<String> = (0..20).map(|number| format!("p{number}")).collect();
    let keys: Vec<String> = (0..50).map(|number| format!("k{number}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    partitions[..10]
        .iter()
        .for_each(|pk| client.fill(pk, &keys));
    // After a restart, these items are in `data.mdb`, and their shards have not been used yet.
    let node = Node::server(node.stop(), &Config::new(1), PROVISIONED);
    let client = node.client();
    partitions[10..]
        .iter()
        .for_each(|pk| client.fill(pk, &keys));

    remove_all(&metadata_dir(&node));
    check_read_only(&client);
    let unreachable = node.cli.fail(&["status"]).err;
    assert!(unreachable.contains("do not stop"), "{unreachable}");

    fs::create_dir(metadata_dir(&node)).unwrap();
    let advice = wait_for_text("DO NOT STOP OR RESTART", || {
        node.cli.try_run(&["status"]).text()
    });
    assert!(node.admin().metrics().contains(ALARM));
    node.cli.fail(&["bucket", "create", "rejected"]);
    node.cli.fail(&["healthcheck"]);
    node.admin().get("/health", &[]).expect(503);
    node.admin().get("/readyz", &[]).expect(503);
    node.admin()
        .get("/readyz", &[("readOnly", "true")])
        .expect(200);
    // An orchestrator would restart a node that is not live.
    node.admin().get("/livez", &[]).expect(200);

    let exports = Home::new();
    let export = exports.path().join("export");
    let export = export.to_str().unwrap();
    let (_, advised) = advice.split_once("export the data with `troupe ").unwrap();
    let (advised, _) = advised.split_once(" DIRECTORY`").unwrap();
    let advised: Vec<&str> = advised.split(' ').chain([export]).collect();
    node.cli.run(&advised);
    node.stop();

    let new = Node::server(Home::new(), &Config::new(1), &["--single-node"]);
    new.cli.run(&["backup", "restore", export, "--yes"]);
    let client = new.client();
    assert!(client.read("pk", "before").holds(&[Some("value")]));
    for pk in &partitions {
        let items = client.list(&json!({ "partitionKey": pk }));
        assert_eq!(items.len(), keys.len(), "{pk}");
        assert!(items.iter().all(|(key, item)| item.holds(&[Some(key)])));
    }
}

#[test]
fn a_node_rejects_writes_after_any_part_of_its_store_was_removed_or_replaced() {
    let remove_file = |path: &Path| fs::remove_file(path).unwrap();
    let replace_by_copy = |path: &Path| {
        let copy = path.with_extension("copy");
        fs::copy(path, &copy).unwrap();
        fs::rename(&copy, path).unwrap();
    };
    let faults = [
        ("store", remove_all as fn(&Path)),
        ("store/db", remove_all),
        ("store/db/data.mdb", remove_file),
        ("store/db/journal", remove_file),
        ("store/db/data.mdb", replace_by_copy),
        ("store/db/journal", replace_by_copy),
    ];
    for (name, inject) in faults {
        let node = single_node();
        inject(&metadata_dir(&node).join(name));
        // The alarm does not depend on a write.
        wait_for_text(ALARM, || node.admin().metrics());
        assert!(node.log().contains(name), "{}", node.log());
        check_read_only(&node.client());
    }
}

#[test]
fn a_node_accepts_writes_again_when_its_files_are_moved_back() {
    let node = single_node();
    let aside = node.home.path().join("aside");
    for name in ["meta", "meta/store", "meta/store/db/journal"] {
        let path = node.home.path().join(name);
        fs::rename(&path, &aside).unwrap();
        check_read_only(&node.client());
        fs::rename(&aside, &path).unwrap();
        wait_until_writable(&node);
    }

    let node = Node::server(node.kill(), &Config::new(1), PROVISIONED);
    node.client().get("pk", "before").expect(200);
    node.client().get("pk", "after").expect(200);
    node.client().get("pk", "rejected").expect(404);
}

#[test]
#[ignore = "needs root"]
fn a_node_rejects_writes_while_a_mount_hides_its_directory() {
    let node = single_node();
    let mount = SmallDisk::mount(&node.home, "meta");
    check_read_only(&node.client());
    wait_for_text("DO NOT STOP OR RESTART", || {
        node.cli.try_run(&["status"]).text()
    });
    drop(mount);
    wait_until_writable(&node);
}

#[test]
fn a_replica_whose_directory_was_removed_is_no_part_of_a_write_quorum_and_the_others_serve() {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|at| cluster.wait_until_served(at));
    let add = json!([{ "sk": "counter", "add": 1 }]);
    let dir = metadata_dir(cluster.node(2));
    remove_all(&dir);

    // The node is the preferred leader of about a third of these partitions.
    let partitions: Vec<String> = (0..20).map(|number| format!("p{number}")).collect();
    for pk in &partitions {
        cluster
            .client(0)
            .once()
            .put(pk, "sk", None, "value")
            .expect(204);
        transact(&cluster.client(1).once(), pk, &add).expect(200);
    }
    cluster.command(0, &["bucket", "create", "accepted"]);
    let advice = wait_for_text("were removed or replaced", || {
        cluster.try_command(0, &["status"]).text()
    });
    assert!(advice.contains("from the other replicas"), "{advice}");
    cluster.admin(0).get("/readyz", &[]).expect(200);

    fs::create_dir(&dir).unwrap();
    wait_for_text("of this node were removed", || {
        cluster.try_command(2, &["status"]).text()
    });
    cluster.admin(2).get("/readyz", &[]).expect(503);

    // Each of these changes now needs the acknowledgement or the vote of the node.
    cluster.stop(1);
    let client = cluster.client(0).once();
    let put = client.put("p0", "lost", None, "value");
    assert!(put.status >= 500, "{put}");
    let added = transact(&client, "p0", &add);
    assert!(added.status >= 500, "{added}");
    let created = cluster.try_command(0, &["bucket", "create", "rejected"]);
    assert!(!created.is_success());
}

#[test]
fn nodes_that_are_no_replicas_forward_writes_past_the_node_whose_store_was_removed() {
    let cluster = Cluster::start(4);
    remove_all(&metadata_dir(cluster.node(3)).join("store"));
    let add = json!([{ "sk": "counter", "add": 1 }]);

    for at in 0..3 {
        wait_for_text(ALARM, || cluster.admin(at).metrics());
        // The node forwards the writes of about a quarter of these partitions.
        let client = cluster.client(at).once();
        for pk in (0..30).map(|number| format!("p{number}")) {
            client.put(&pk, "sk", None, "value").expect(204);
            transact(&client, &pk, &add).expect(200);
        }
    }
}
