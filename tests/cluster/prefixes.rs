//! Tests prefix permissions and temporary credentials that are set up on one node and used on the
//! other nodes.

use serde_json::{Value, json};
use std::time::SystemTime;
use troupe_harness::{BUCKET, Client, Cluster, Connection, Credentials, wait_until};

fn bucket_command(cluster: &Cluster, at: usize, verb: &str, options: &[&str]) -> String {
    cluster.command(
        at,
        &[&["bucket", verb, BUCKET, "--key", "ann"], options].concat(),
    )
}

/// Waits until the node permits exactly these of a write to `u/ann/a`, a write to `u/bob/a`, and a
/// read of `u/bob/a`.
fn wait_for_rights(client: &Client, expected: [bool; 3]) {
    wait_until("the node knows the permissions", || {
        let [ann, bob] = ["u/ann/a", "u/bob/a"]
            .map(|pk| client.delete_batch(&json!([{ "partitionKey": pk, "end": "a" }])));
        let found = [ann, bob, client.get("u/bob/a", "sk")].map(|answer| answer.status);
        if found == expected.map(|may| if may { 200 } else { 403 }) {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    });
}

#[test]
fn prefixes_and_temporary_credentials_hold_at_every_node() {
    let mut cluster = Cluster::start(3);
    for pk in ["a", "u/ann/a", "u/ann/b", "u/bob/a"] {
        cluster.client(0).put(pk, "sk", None, "x").expect(204);
    }
    let key = cluster.admin(0).create_key("ann", "garage");
    let ann = |cluster: &Cluster, at: usize| {
        Client::new(cluster.members[at].k2v_addr, key.clone(), BUCKET)
    };
    wait_until("every node knows the key", || {
        let knows = |at| {
            cluster
                .try_command(at, &["key", "info", "ann"])
                .is_success()
        };
        if knows(1) && knows(2) {
            Ok(())
        } else {
            Err(String::new())
        }
    });

    // Reading gets the whole bucket or the prefix, depending on the order. Writing never gets more
    // than its prefix.
    std::thread::scope(|scope| {
        let admin = cluster.admin(1);
        let id = cluster.admin(0).bucket_id(BUCKET);
        let key = &key;
        scope.spawn(move || admin.allow(&id, key, &["read"]));
        bucket_command(&cluster, 0, "allow", &["--write", "--prefix", "u/ann/"]);
    });
    let said = bucket_command(&cluster, 0, "allow", &["--read", "--prefix", "u/"]);
    assert!(
        said.contains(r#"RW- (R under "u/", W under "u/ann/")"#),
        "{said}"
    );
    (0..3).for_each(|at| wait_for_rights(&ann(&cluster, at), [true, false, true]));

    let arguments = [
        "key",
        "delegate",
        "ann",
        "--expires-in",
        "1h",
        "--prefix",
        "u/ann/",
        "--read",
        "--write",
        "-o",
        "json",
    ];
    let made: Value = serde_json::from_str(&cluster.command(1, &arguments)).unwrap();
    let text = |field: &str| made[field].as_str().unwrap().to_owned();
    let user = |cluster: &Cluster, at: usize| {
        let mut user = ann(cluster, at).with_key(&Credentials {
            secret: text("secretAccessKey"),
            ..key.clone()
        });
        user.session_token = Some(text("sessionToken"));
        user
    };
    for at in 0..3 {
        wait_for_rights(&user(&cluster, at), [true, false, false]);
        let page = user(&cluster, at)
            .index(&[("reverse", "true"), ("limit", "2")])
            .expect(200)
            .json();
        let keys = [0, 1].map(|row| &page["partitionKeys"][row]["pk"]);
        assert_eq!(
            json!([keys, page["nextStart"]]),
            json!([["u/ann/b", "u/ann/a"], null])
        );
    }
    let refused = cluster.try_command(
        1,
        &[
            "key",
            "delegate",
            "ann",
            "--expires-in",
            "1h",
            "--prefix",
            "x/",
        ],
    );
    assert!(refused.err.contains("cannot delegate"), "{refused:?}");

    // A node that missed the narrowing does not bring the wider permission back.
    cluster.kill(2);
    bucket_command(&cluster, 0, "allow", &["--read", "--prefix", "u/ann/"]);
    bucket_command(&cluster, 0, "deny", &["--write"]);
    cluster.start_node(2);
    for at in [2, 1, 0] {
        wait_for_rights(&ann(&cluster, at), [false; 3]);
        wait_for_rights(&user(&cluster, at), [false; 3]);
    }
    bucket_command(&cluster, 2, "allow", &["--read", "--write"]);
    for info in [["key", "info", "ann"], ["bucket", "info", BUCKET]] {
        let shown = cluster.command(2, &info);
        assert!(shown.contains(r#"RW- (under "u/ann/")"#), "{shown}");
    }
    bucket_command(
        &cluster,
        2,
        "allow",
        &["--read", "--write", "--whole-bucket"],
    );
    wait_for_rights(&ann(&cluster, 0), [true; 3]);
    wait_for_rights(&user(&cluster, 0), [true, false, false]);
    check_a_late_refusal_reveals_nothing(&cluster);
}

/// A conditional write waits for paused replicas until its credentials have expired.
fn check_a_late_refusal_reveals_nothing(cluster: &Cluster) {
    let now_s = || {
        SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs()
    };
    let expires = now_s() + 2;
    let user = cluster.client(0).delegated(
        &json!({ "expires": expires, "bucket": BUCKET, "prefix": "a", "read": true, "write": true }),
    );
    let request = user.sign(
        user.put_request("a", "sk", None, "y")
            .with("if-none-match", "*"),
    );
    let mut connection = Connection::open_at(user.addr).unwrap();
    (1..3).for_each(|at| cluster.signal(at, "STOP"));
    connection.send(&request.to_bytes()).unwrap();
    wait_until("the credentials expire", || {
        if now_s() < expires {
            Err(String::new())
        } else {
            Ok(())
        }
    });
    (1..3).for_each(|at| cluster.signal(at, "CONT"));
    let answer = connection.receive().unwrap();
    println!("{answer}");
    assert!(
        matches!(answer.status, 403 | 503) && answer.header("etag").is_none(),
        "{answer}"
    );
}
