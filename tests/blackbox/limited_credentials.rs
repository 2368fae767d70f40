//! Tests conditional writes, takes, watches and the causality tokens of writes, with credentials
//! that lack some of the required permissions.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use serde_json::json;
use std::time::Duration;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{
    Client, Connection, Request, Signing, check_error, events::Subscriber, now_s, shared_node,
};

const OWN: &str = "u/ann/a";
const OTHER: &str = "u/bob/a";

/// Calls that read and write at once. On an existing item `sk`, some conditions would hold and some
/// would fail.
fn deciding_calls(client: &Client, pk: &str) -> Vec<Request> {
    let item = |method| client.request(method, Some(pk), &[("sort_key", "sk")]);
    let batch = |query, condition| {
        let items = json!([{ "pk": pk, "sk": "plain", "v": "" }, { "pk": pk, "sk": "sk", "v": "", "if": condition }]);
        client
            .request("POST", None, query)
            .with_body(items.to_string())
    };
    vec![
        item("PUT").with("if-none-match", "*"),
        item("PUT").with("if-match", "*"),
        item("DELETE").with("if-match", "\"0123456789abcdef\""),
        batch(&[], "absent"),
        batch(&[("tokens", "")], "exists"),
        client
            .request("POST", Some(pk), &[("take", "")])
            .with_body("{}"),
    ]
}

fn reading_calls(client: &Client, pk: &str) -> Vec<Request> {
    vec![
        client
            .request("GET", Some(pk), &[("sort_key", "sk")])
            .with("if-none-match", "*"),
        client.request("GET", Some(pk), &[("sort_key", "never written")]),
        client
            .request("SEARCH", None, &[])
            .with_body(json!([{ "partitionKey": pk, "etags": true }]).to_string()),
        client.watch_request(&[("partitions", &json!([OWN, pk]).to_string())]),
        client.watch_request(&[("prefix", pk)]),
    ]
}

fn writing_calls(client: &Client, pk: &str) -> Vec<Request> {
    let items = json!([{ "pk": OWN, "sk": "new", "v": "" }, { "pk": pk, "sk": "sk", "v": "" }]);
    vec![
        client
            .request("POST", None, &[("tokens", "")])
            .with_body(items.to_string()),
        client.request("PUT", Some(pk), &[("sort_key", "sk"), ("ttl", "1")]),
    ]
}

/// Checks that each call gets a 403 without an item's version.
#[track_caller]
fn check_denied(client: &Client, calls: Vec<Request>, code: &str) {
    for call in calls {
        let answer = client.call(call);
        check_error(&answer, 403, code);
        assert_eq!(
            [
                answer.header("etag"),
                answer.header("x-garage-causality-token")
            ],
            [None, None]
        );
    }
}

#[test]
fn a_call_that_lacks_a_permission_changes_nothing_and_reveals_no_version() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let before = tenants.master.contents();
    let user = |changes| delegate(master, &changes);
    // Each of these may read, or write, everything except the partition.
    let [reads_all, writes_all] = [(READ, WRITE), (WRITE, READ)].map(|(wide, narrow)| {
        let client = tenants.restricted(&[wide], "u/");
        node.admin()
            .allow_prefix(&tenants.id, &client.credentials, &[narrow], ANN);
        client
    });
    for (client, may_read, may_write, code) in [
        (
            tenants.restricted(&[READ, WRITE], ANN),
            false,
            false,
            "AccessDenied",
        ),
        (user(json!({ "prefix": ANN })), false, false, "AccessDenied"),
        (
            user(json!({ "expires": now_s() })),
            false,
            false,
            "ExpiredToken",
        ),
        (user(json!({ "write": false })), true, false, "AccessDenied"),
        (user(json!({ "read": false })), false, true, "AccessDenied"),
        (
            delegate(&reads_all, &json!({})),
            true,
            false,
            "AccessDenied",
        ),
        (
            delegate(&writes_all, &json!({})),
            false,
            true,
            "AccessDenied",
        ),
        (reads_all, true, false, "AccessDenied"),
        (writes_all, false, true, "AccessDenied"),
    ] {
        check_denied(&client, deciding_calls(&client, OTHER), code);
        if !may_read {
            check_denied(&client, reading_calls(&client, OTHER), code);
        }
        if !may_write {
            check_denied(&client, writing_calls(&client, OTHER), code);
        }
    }
    assert_eq!(master.contents(), before);

    let ann = user(json!({ "prefix": ANN }));
    let statuses = |calls: Vec<Request>| {
        calls
            .into_iter()
            .map(|call| ann.call(call).settled().status)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        statuses(deciding_calls(&ann, OWN)),
        [412, 204, 412, 412, 200, 200]
    );
    assert_eq!(statuses(writing_calls(&ann, OWN)), [200, 204]);
}

#[test]
fn the_tokens_of_a_writer_that_cannot_read_neither_show_nor_replace_the_values_of_others() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let writer = delegate(&tenants.master, &json!({ "read": false }));
    let written = writer.put(OWN, "sk", None, "blind").expect(204);
    assert_ne!(written.etag(), tenants.master.get(OWN, "sk").etag());
    let items = json!([{ "pk": OWN, "sk": "sk", "ct": written.token(), "v": "" }]);
    let versions = writer.call(
        writer
            .request("POST", None, &[("tokens", "")])
            .with_body(items.to_string()),
    );
    writer
        .delete(OWN, "sk", versions.expect(200).json()[0]["ct"].as_str())
        .expect(204);
    assert!(
        tenants
            .master
            .read(OWN, "sk")
            .values
            .contains(&Some(b"x".to_vec()))
    );
}

#[test]
fn a_watch_shows_no_other_partition_whichever_id_it_resumes_from() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    let [wide, own] = [&tenants.master, &ann].map(|client| {
        let mut subscriber = client.watch(&[]);
        subscriber.until("ready");
        tenants.master.put(OWN, "first", None, "x").expect(204);
        subscriber.until("item u/ann/a/first");
        subscriber.last_id.expect("a position")
    });
    tenants.master.put(OTHER, "secret", None, "x").expect(204);
    // The id of a wider stream, alone and behind the own one; a listing that is at "a".
    for id in [wide.clone(), format!("{own}.{wide}"), format!("{own}~YQ")] {
        let signing = Signing {
            presigned_for: Some(Duration::from_secs(300)),
            ..ann.signing()
        };
        let request = ann
            .credentials
            .sign_as(ann.watch_request(&[]), &signing)
            .with("last-event-id", &id);
        let mut subscriber = Subscriber::open(Connection::open(node.addr).unwrap(), &request);
        let events = subscriber.until("ready");
        assert!(
            subscriber.copy.keys().all(|(pk, _)| pk.starts_with(ANN)),
            "{id}: {events:?}"
        );
    }
}

#[test]
fn a_watch_sends_nothing_that_was_written_after_its_credentials_expired() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    // A busy machine may take longer than the credentials live, so their life grows until they are
    // accepted.
    let open = |seconds| {
        let expires = now_s() + seconds;
        let user = delegate(&tenants.master, &json!({ "expires": expires }));
        let open = |query| {
            Subscriber::try_open(
                Connection::open(node.addr).unwrap(),
                &user.sign(user.watch_request(query)),
            )
        };
        Some((expires, [open(&[])?, open(&[("partitions", r#"["a"]"#)])?]))
    };
    let (expires, subscribers) = (2..).find_map(open).unwrap();
    while now_s() < expires {
        std::thread::sleep(Duration::from_millis(50));
    }
    tenants.master.put("a", "late", None, "x").expect(204);
    for mut subscriber in subscribers {
        assert!(
            !subscriber
                .until("error ExpiredToken")
                .contains(&"item a/late".to_owned())
        );
        assert_eq!(subscriber.next_event(), None);
    }
}
