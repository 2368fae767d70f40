//! Tests temporary credentials. They are derived without the server, work with a standard signer,
//! and never allow more than their access key.

use crate::prefixes::{ANN, Tenants};
use serde_json::{Value, json};
use std::time::Duration;
use troupe_harness::admin::{READ, WRITE, wait_for_pollers};
use troupe_harness::{
    Client, Connection, Home, Node, Request, Signing, check_error, flood, now_s, shared_node,
    unique,
};

/// Credentials for an hour to read and write the parent's bucket, with `changes` to that policy.
pub(crate) fn delegate(parent: &Client, changes: &Value) -> Client {
    let mut policy =
        json!({ "expires": now_s() + 3600, "bucket": parent.bucket, "read": true, "write": true });
    policy["allPartitions"] = changes
        .get("prefix")
        .or(changes.get("partition"))
        .is_none()
        .into();
    policy
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    parent.delegated(&policy)
}

#[test]
fn credentials_with_a_prefix_reach_its_partitions_and_no_other() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    tenants.check_is_confined(&delegate(&tenants.master, &json!({ "prefix": ANN })));
}

#[test]
fn other_buckets_of_the_key_look_like_missing_ones() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let admin = node.admin();
    let other = unique("other");
    admin.allow(
        &admin.create_bucket(&other),
        &tenants.master.credentials,
        &[READ, WRITE],
    );
    admin.allow_creating_buckets(&tenants.master.credentials);
    let user = delegate(&tenants.master, &json!({}));
    user.in_bucket(&tenants.id).index(&[]).expect(200);
    let [existing, missing] = [other, unique("missing")]
        .map(|name| check_error(&user.in_bucket(&name).index(&[]), 403, "AccessDenied"));
    assert_eq!(existing, missing);
}

#[test]
fn the_holder_cannot_change_drop_or_pass_on_the_token() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    let wider = delegate(&tenants.master, &json!({})).session_token;
    for token in [
        wider.clone(),
        None,
        Some(String::new()),
        Some("not a token".to_owned()),
    ] {
        let mut forger = ann.clone();
        forger.session_token = token;
        check_error(&forger.get("u/ann/a", "sk"), 403, "AccessDenied");
    }
    check_error(
        &delegate(&ann, &json!({ "prefix": ANN })).get("u/ann/a", "sk"),
        403,
        "AccessDenied",
    );
    let wider = wider.unwrap();
    let query = [("sort_key", "sk")];
    let twice = ann.request(
        "GET",
        Some("a"),
        &[query[0], ("X-Amz-Security-Token", &wider)],
    );
    check_error(&ann.call(twice), 400, "InvalidRequest");
    let repeated = ann
        .sign(ann.request("GET", Some("a"), &query))
        .with("x-amz-security-token", &wider);
    check_error(&ann.exchange(&repeated), 400, "InvalidRequest");
    // Neither the forgeries nor the session have touched the cached signing key of the parent.
    ann.get("u/ann/a", "sk").expect(200);
    tenants.master.get("a", "sk").expect(200);
}

#[test]
fn the_admin_api_takes_no_temporary_credentials() {
    let node = Node::dev();
    let user = delegate(&node.client(), &json!({}));
    let admin = Client::new(node.admin_addr(), user.credentials.clone(), "");
    let request = || Request::new("GET", "/v2/ListKeys", "").with("host", "node");
    // A signature for K2V reaches no call: its client is told that the port is wrong.
    admin.exchange(&user.sign(request())).expect(404);
    for token in [
        &user.credentials.secret,
        user.session_token.as_ref().unwrap(),
    ] {
        admin
            .exchange(&request().with("authorization", &format!("Bearer {token}")))
            .expect(403);
    }
}

#[test]
fn mistakes_of_a_backend_are_named() {
    let node = shared_node();
    let parent = node.client();
    let refusal =
        |changes, status, code| check_error(&delegate(&parent, &changes).index(&[]), status, code);
    refusal(json!({ "expires": now_s() }), 403, "ExpiredToken");
    assert!(
        refusal(json!({ "prefixes": [ANN] }), 400, "InvalidToken")
            .contains("unknown field `prefixes`")
    );
    assert!(refusal(json!({ "bucket": "b".repeat(7000) }), 400, "InvalidToken").contains("8192"));
    for prefix in [json!(null), json!("")] {
        assert!(
            refusal(json!({ "prefix": prefix }), 400, "InvalidToken").contains("allPartitions")
        );
    }
    let mut stray = parent.clone();
    stray.session_token = Some("left-over".to_owned());
    assert!(check_error(&stray.index(&[]), 403, "AccessDenied").contains("AWS_SESSION_TOKEN"));
}

#[test]
fn a_poll_delivers_nothing_that_was_written_after_its_credentials_expired() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let expires = now_s() + 3;
    let polls = tenants.polls(
        &delegate(&tenants.master, &json!({ "expires": expires })),
        "a",
    );
    while now_s() < expires {
        std::thread::sleep(Duration::from_millis(50));
    }
    for answer in tenants.wake(polls, "a") {
        check_error(&answer, 403, "ExpiredToken");
    }
}

/// Nothing is written, and the polls would wait longer than the connection does.
#[test]
fn a_poll_ends_with_its_presigned_url_and_with_its_credentials() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let token = master.read("a", "sk").token;
    let marker = master.poll_range("a", &json!({})).json()["seenMarker"].take();
    let signing = Signing {
        presigned_for: Some(Duration::from_secs(3)),
        states_payload: false,
        ..Signing::default()
    };
    let range = master.poll_range_request("a", &json!({ "seenMarker": marker, "timeout": 600 }));
    let presigned = [master.poll_request("a", "sk", &token, "600"), range]
        .map(|poll| Connection::sending(node.addr, &master.credentials.sign_as(poll, &signing)));
    let delegated = tenants.polls(&delegate(master, &json!({ "expires": now_s() + 3 })), "a");
    for (polls, code) in [
        (presigned, "RequestTimeTooSkewed"),
        (delegated, "ExpiredToken"),
    ] {
        for mut poll in polls {
            check_error(&poll.receive().unwrap(), 403, code);
        }
    }
}

#[test]
fn the_polls_of_one_user_leave_places_for_the_other_users_of_the_key() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "32")]);
    let tenants = Tenants::new(&node);
    let token = tenants.master.read("u/ann/a", "sk").token;
    let poll = |number: u64| {
        let ann = delegate(
            &tenants.master,
            &json!({ "prefix": ANN, "expires": now_s() + 3600 + number }),
        );
        ann.sign(ann.poll_request("u/ann/a", "sk", &token, "600"))
    };
    let _polls = flood::send(node.addr, &poll(0).to_bytes(), 17);
    wait_for_pollers(&node, 17);
    check_error(
        &tenants.master.exchange(&poll(1)),
        503,
        "ServiceUnavailable",
    );
    let bob = tenants.polls(
        &delegate(&tenants.master, &json!({ "prefix": "u/bob/" })),
        "u/bob/a",
    );
    wait_for_pollers(&node, 19);
    assert_eq!(
        tenants.wake(bob, "u/bob/a").map(|answer| answer.status),
        [200, 200]
    );
}
