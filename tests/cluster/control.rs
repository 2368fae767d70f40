//! Tests buckets, keys and permissions that are created on one node and used on another.

use serde_json::json;
use std::time::{Duration, Instant};
use troupe_harness::{
    BUCKET, Client, Cluster, Connection, Node, Request, Response, promised, wait_for_status,
    wait_for_text, wait_until, wait_within,
};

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
        wait_for_change(
            &Client::new(cluster.members[at].k2v_addr, key.clone(), "shared"),
            204,
        );
    }
    cluster.admin(2).deny(&bucket, &key, &["write"]);
    for at in 0..3 {
        wait_for_change(
            &Client::new(cluster.members[at].k2v_addr, key.clone(), "shared"),
            403,
        );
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
    cluster.command(
        0,
        &[
            "layout",
            "assign",
            "-z",
            "elsewhere",
            "-g",
            &cluster.members[gateway].id,
        ],
    );
    cluster.apply();
    cluster.wait_until_served(gateway);
    let output = cluster.try_command(gateway, &["bucket", "delete", "--yes", BUCKET]);
    let said = &output.err;
    assert!(!output.is_success() && said.contains("not empty"), "{said}");
    let item = cluster.client(gateway).read("pk", "sk");
    assert!(item.holds(&[Some("kept")]), "{item:?}");
}

/// A restart ends the minute for which a node relies on its last contact, so this takes no minute.
fn restart_alone_after_a_revocation(mode: &str) -> Cluster {
    let mut cluster = Cluster::start_with(3, &format!("consistency_mode = \"{mode}\""));
    cluster
        .client(2)
        .put("pk", "sk", None, "before")
        .expect(204);
    cluster.kill(2);
    let key = cluster.credentials.key_id.clone();
    cluster
        .admin(0)
        .post("/v2/DeleteKey", &[("id", &key)], &serde_json::Value::Null)
        .expect(200);
    cluster.kill(0);
    cluster.kill(1);
    cluster.start_node(2);
    cluster
}

#[test]
fn in_the_weak_modes_a_node_that_restarts_alone_serves_the_keys_that_it_knows_until_the_cut_heals()
{
    const ALARM: &str = "it receives no revocations";
    for (mode, written) in [("degraded", 503), ("dangerous", 204)] {
        let mut cluster = restart_alone_after_a_revocation(mode);
        let client = cluster.client(2);
        wait_for_status("the node serves", 200, || client.get("pk", "sk"));
        assert!(client.read("pk", "sk").holds(&[Some("before")]));
        assert_eq!(client.list(&json!({ "partitionKey": "pk" })).len(), 1);
        assert_eq!(
            client.index(&[]).expect(200).json()["partitionKeys"][0]["pk"],
            "pk"
        );
        client.poll_range("pk", &json!({})).expect(200);
        let lasting = [("sort_key", "lasting"), ("ttl", "3600")];
        client
            .call(client.request("PUT", Some("pk"), &lasting).with_body("x"))
            .expect(written);
        client
            .call(
                client
                    .put_request("pk", "new", None, "x")
                    .with("if-none-match", "*"),
            )
            .expect(503);
        let status = |cluster: &Cluster| cluster.try_command(2, &["status"]).text();
        wait_for_text(ALARM, || status(&cluster));

        cluster.start_node(0);
        wait_for_status("the revocation arrives", 403, || client.get("pk", "sk"));
        wait_until("the alarm ends", || match status(&cluster) {
            text if text.contains(ALARM) => Err(text),
            _ => Ok(()),
        });
    }
}

#[test]
fn in_the_consistent_mode_a_node_that_restarts_alone_refuses_every_key() {
    let cluster = restart_alone_after_a_revocation("consistent");
    // The port has opened, so the node has waited for longer than the weak modes do.
    assert!(is_cut_off(&cluster.client(2).get("pk", "sk")));
}

/// Whether the node refuses for want of a current control plane, and not of replicas.
fn is_cut_off(answer: &Response) -> bool {
    answer.status == 503 && answer.text().contains("has not heard from a majority")
}

fn call_console(node: &Node, request: Request) -> Response {
    let mut connection = Connection::open_at(node.admin_addr()).expect("the port is open");
    connection
        .call(&request.with("host", "node"))
        .expect("the node answers")
}

/// Signs in to the console with a new admin token, and returns the session's cookie.
fn sign_in(node: &Node) -> String {
    let created = node.admin().post("/v2/CreateAdminToken", &[], &json!({}));
    let created = created.expect(200).json();
    let token = created["secretToken"].as_str().expect("a secret");

    let login = Request::new("POST", "/console/login", "").with_body(format!("token={token}"));
    let session = call_console(node, login).expect(303);
    let cookie = session.header("set-cookie").expect("a session");
    cookie.split(';').next().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "needs a minute"]
fn a_node_that_is_cut_off_refuses_a_deleted_key_within_a_minute() {
    let mut cluster = Cluster::start(3);
    let cookie = sign_in(cluster.node(2));
    cluster.signal(2, "STOP");
    let cut_off = Instant::now();
    // Messages sent while the links are up would be queued for the node.
    for at in [0, 1] {
        let link = format!("with node {} (Request)", cluster.members[2].id);
        wait_until("the link with the node is given up", || {
            let log = cluster.node(at).log();
            let news = log
                .lines()
                .rfind(|line| line.contains(&link))
                .unwrap_or_default();
            if news.contains("ended") {
                Ok(())
            } else {
                Err(log)
            }
        });
    }
    let key = cluster.credentials.key_id.clone();
    cluster
        .admin(0)
        .post("/v2/DeleteKey", &[("id", &key)], &serde_json::Value::Null)
        .expect(200);
    cluster.kill(0);
    cluster.kill(1);
    cluster.signal(2, "CONT");
    cluster.release_permit();
    let client = cluster.client(2).once();
    // A search without queries needs no replica, so only the node's copy of the key decides.
    assert_eq!(
        client.search(&json!([])).status,
        200,
        "the node has not received the deletion"
    );
    let refusal = loop {
        let asked_after = cut_off.elapsed();
        let answer = client.search(&json!([]));
        if answer.status != 200 {
            break answer;
        }
        assert!(
            asked_after < Duration::from_secs(61),
            "it still serves the key"
        );
        std::thread::sleep(Duration::from_millis(100));
    };
    assert!(
        is_cut_off(&refusal),
        "the node cannot know that the key is deleted: {refusal}"
    );
    println!("refused after {:?}", cut_off.elapsed());

    // The console refuses too, but keeps the session. Without one it would redirect.
    for _ in 0..2 {
        let page = Request::new("GET", "/console/item", "").with("cookie", &cookie);
        assert_eq!(call_console(cluster.node(2), page).status, 503);
    }
}
