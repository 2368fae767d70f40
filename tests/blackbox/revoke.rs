//! Tests the Revoke call, which invalidates the temporary credentials of one prefix or one subject.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use serde_json::{Value, json};
use std::time::Duration;
use troupe_harness::admin::{READ, wait_for_pollers};
use troupe_harness::{
    Client, Node, Signing, check_error, now_ms, wait_for_status, wait_for_text, wait_until,
};

const OWN: &str = "u/ann/a";

fn presigning(client: &Client) -> Signing {
    Signing {
        presigned_for: Some(Duration::from_secs(600)),
        states_payload: false,
        ..client.signing()
    }
}

#[test]
fn a_revocation_ends_the_calls_urls_polls_and_watches_of_one_prefix_or_subject() {
    let node = Node::dev();
    let of_prefix = json!({ "prefix": ANN });
    let of_member = json!({ "prefix": ANN, "subject": "ann" });
    check_revocation(&node, &of_prefix, &of_prefix);
    check_revocation(&node, &of_prefix, &of_member);
    check_revocation(&node, &json!({ "subject": "ann" }), &of_member);
    check_revocation(&node, &of_prefix, &json!({ "partition": OWN }));
    for named in [r#""prefix":"u/ann/""#, r#""subject":"ann""#] {
        wait_for_text(named, || node.log());
    }
    wait_for_text("action=RevokeCredentials result=ok", || node.log());
}

#[test]
fn a_revocation_covers_the_prefixes_below_it_and_no_neighbour() {
    let node = Node::dev();
    let master = node.client();
    let issued = now_ms();
    let status = |prefix: &str| {
        let user = delegate(&master, &json!({ "prefix": prefix, "issued": issued }));
        user.put(prefix, "sk", None, "x").status
    };
    for prefix in ["u/bob/", "cart/1"] {
        master.revoke(&json!({ "prefix": prefix })).expect(204);
    }

    for prefix in ["u/bob/", "u/bob/notes/", "u/bob/a-b:c/d", "cart/1"] {
        assert_eq!(status(prefix), 403, "{prefix}");
    }
    for prefix in ["u/", "u/bob", "u/bobby/", "cart/10", "cart/1/"] {
        assert_eq!(status(prefix), 204, "{prefix}");
    }
}

#[test]
fn an_operator_revokes_credentials_from_a_backend_whose_clock_is_ahead() {
    const LEAD_MS: u64 = 600_000;
    let issue = |node: &Node, issued: u64| {
        delegate(&node.client(), &json!({ "prefix": ANN, "issued": issued }))
    };
    let node = Node::dev();
    wait_until("the format version is 13", || {
        let status = node.admin().get("/troupe/v1/GetUpgradeStatus", &[]).json();
        (status["formatVersion"] == 13)
            .then_some(())
            .ok_or(status.to_string())
    });
    let issued = now_ms() + LEAD_MS;
    issue(&node, issued).put(OWN, "sk", None, "x").expect(204);

    let node = Node::dev_in(node.kill(), &[]);
    let key = &node.credentials.key_id;
    node.cli.run(&["key", "revoke", key, "--prefix", ANN]);
    check_error(&issue(&node, issued).get(OWN, "sk"), 403, "RevokedToken");
    let renewed = issue(&node, now_ms() + LEAD_MS);
    renewed.get(OWN, "sk").expect(200);
}

/// Checks that `revocation` ends the credentials with this `policy`, in a new bucket.
fn check_revocation(node: &Node, revocation: &Value, policy: &Value) {
    let tenants = Tenants::new(node);
    let master = &tenants.master;
    let user = |parent, policy: &Value| {
        let mut policy = policy.clone();
        policy["issued"] = now_ms().into();
        delegate(parent, &policy)
    };
    let other_key = tenants.restricted(&[READ], "u/");
    let ann = user(master, policy);
    let spared = [
        user(master, &json!({ "prefix": "u/" })),
        user(master, &json!({ "prefix": "u/", "subject": "bob" })),
        user(&other_key, policy),
    ];
    let url = ann
        .credentials
        .sign_as(ann.request("GET", None, &[]), &presigning(&ann));
    let polls = tenants.polls(&ann, OWN);
    wait_for_pollers(node, 2);
    let mut subscriber = ann.watch(&[]);
    subscriber.until("ready");

    master.revoke(revocation).expect(204);
    for client in spared.iter().chain([&user(master, policy)]) {
        client.get(OWN, "sk").expect(200);
    }
    let mut by_id = policy.clone();
    by_id["bucket"] = json!(tenants.id);
    let undated = delegate(master, &by_id);
    let answers = [
        ann.put(OWN, "sk", None, "x"),
        ann.exchange(&url),
        undated.get(OWN, "sk"),
    ];
    for answer in answers
        .into_iter()
        .chain(polls.map(|mut poll| poll.receive().unwrap()))
    {
        check_error(&answer, 403, "RevokedToken");
    }
    subscriber.until("error RevokedToken");
    wait_for_pollers(node, 0);
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_flood_of_sign_outs_blocks_no_revocation_lifts_none_and_signs_nobody_else_out() {
    const THREADS: usize = 32;
    let node = Node::dev();
    let user = |node: &Node, name: &str, issued: u64| {
        delegate(
            &node.client(),
            &json!({ "prefix": format!("u/{name}/"), "subject": name, "issued": issued }),
        )
    };
    let read = |user: Client, name: &str| user.get(&format!("u/{name}/x"), "sk").settled();
    // The length of a name mixes the two kinds: "late" is a prefix, and "early" a subject.
    let sign_out = |client: &Client, name: &str| {
        if name.len().is_multiple_of(2) {
            client.revoke(&json!({ "prefix": format!("u/{name}/") }))
        } else {
            client.revoke(&json!({ "subject": name }))
        }
    };
    let issued = now_ms();
    sign_out(&node.client(), "early").expect(204);
    let renewed = now_ms();
    node.cli.run(&[
        "key",
        "revoke",
        &node.credentials.key_id,
        "--prefix",
        "u/banned/",
    ]);
    std::thread::scope(|threads| {
        for thread in 0..THREADS {
            let client = node.client();
            threads.spawn(move || {
                for round in 0..2000 / THREADS {
                    wait_for_status("a stranger signs out", 204, || {
                        sign_out(&client, &format!("{thread}-{round}"))
                    });
                }
            });
        }
    });
    sign_out(&node.client(), "late").expect(204);

    let node = Node::dev_in(node.kill(), &[]);
    for name in ["early", "banned", "late"] {
        check_error(&read(user(&node, name, issued), name), 403, "RevokedToken");
    }
    check_error(
        &read(user(&node, "other", issued), "other"),
        404,
        "NoSuchKey",
    );
    check_error(
        &read(user(&node, "early", renewed), "early"),
        404,
        "NoSuchKey",
    );
    check_error(
        &read(user(&node, "other", issued - 7 * 86_400_000), "other"),
        404,
        "NoSuchKey",
    );
}

#[test]
fn a_node_that_starts_on_an_older_copy_of_its_store_refuses_the_credentials_from_before() {
    let status = |node: &Node, issued: u64| {
        delegate(&node.client(), &json!({ "prefix": ANN, "issued": issued }))
            .get(OWN, "sk")
            .settled()
            .status
    };
    let issued = now_ms();
    let node = Node::dev_in(Node::dev().stop(), &[]);
    assert_eq!(status(&node, issued), 404, "a restart signs nobody out");
    let home = node.stop();
    let record = std::process::Command::new("find")
        .arg(home.path())
        .args(["-name", "store-identity", "-delete"])
        .status();
    assert!(record.unwrap().success());
    let node = Node::dev_in(home, &[]);
    assert_eq!(
        [status(&node, issued), status(&node, now_ms() + 1)],
        [403, 404]
    );
    wait_for_text("no other node can confirm", || node.log());
}

#[test]
fn a_subscriber_proves_a_rollback_in_place_and_users_are_signed_out_once() {
    let read = |node: &Node, issued: u64| {
        let policy = json!({ "prefix": ANN, "issued": issued });
        delegate(&node.client(), &policy).get(OWN, "sk").settled()
    };
    let copy = |from: &std::path::Path, to: &std::path::Path| {
        let mut command = std::process::Command::new("cp");
        assert!(
            command
                .arg("-aT")
                .args([from, to])
                .status()
                .unwrap()
                .success()
        );
    };
    let issued = now_ms();
    let snapshot = tempfile::tempdir().unwrap();
    let home = Node::dev().stop();
    copy(home.path(), snapshot.path());

    let node = Node::dev_in(home, &[]);
    node.client().write("pk", "newer", None, "v");
    let page = node.client().poll_range("pk", &json!({})).json();
    let marker = json!({ "seenMarker": page["seenMarker"] });
    let home = node.stop();
    copy(snapshot.path(), home.path());

    let node = Node::dev_in(home, &[]);
    let show_marker = || {
        check_error(
            &node.client().poll_range("pk", &marker),
            400,
            "SeenMarkerLost",
        )
    };
    show_marker();
    troupe_harness::wait_for_status("the user is signed out", 403, || read(&node, issued));

    let renewed = now_ms() + 1;
    for _ in 0..3 {
        show_marker();
        read(&node, renewed).expect(404);
    }
    assert_eq!(
        node.log().matches("the store was rolled back: all").count(),
        1
    );
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_key_without_room_for_revocations_is_told_what_helps() {
    let node = Node::dev();
    let key = &node.credentials.key_id;
    let limit_to = |size| node.cli.run(&["key", "set", key, "--stored-bytes", size]);
    let client = node.client();
    let revoke = |number: usize| client.revoke(&json!({ "prefix": format!("{number:01000}") }));

    limit_to("1MiB");
    let refusal = (0..2000).map(revoke).find(|answer| answer.status == 403);
    let refusal = refusal.expect("the room is bounded");
    check_error(&refusal, 403, "QuotaExceeded");
    assert!(refusal.text().contains("troupe key revoke"));

    let long = "u".repeat(1000);
    node.cli.run(&["key", "revoke", key, "--partition", &long]);
    limit_to("4MiB");
    wait_for_status("there is room again", 204, || revoke(2000));
}
