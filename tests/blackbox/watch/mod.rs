//! Tests watches (event streams) on one node: how they end, which resources they use, and when a
//! client must reload its data.

mod calls;
mod tags;

use crate::index::in_own_bucket;
use serde_json::json;
use std::time::{Duration, SystemTime};
use troupe_harness::admin::{READ, wait_for_pollers};
use troupe_harness::events::Subscriber;
use troupe_harness::{
    Connection, Home, Node, Signing, check_error, shared_node, unique, wait_for_status,
};

const LISTED: &[(&str, &str)] = &[("partitions", r#"["a","b"]"#)];
const WHOLE: &[(&str, &str)] = &[];

#[test]
fn a_revoked_key_gets_an_error_instead_of_the_next_change() {
    let node = Node::fresh(&[]);
    let writer = in_own_bucket(&node, "watched");
    let admin = node.admin();
    let bucket = admin.bucket_id(&writer.bucket);
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    admin.allow(&bucket, &key, &[READ]);
    let mut subscribers = [LISTED, WHOLE].map(|query| writer.with_key(&key).watch(query));
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.until("ready"));
    admin.deny(&bucket, &key, &[READ]);
    writer.put("a", "secret", None, "confidential").expect(204);
    for mut subscriber in subscribers {
        assert_eq!(
            subscriber.until("error AccessDenied"),
            ["error AccessDenied"]
        );
        assert_eq!(subscriber.next_event(), None);
    }
}

#[test]
fn a_key_for_a_prefix_watches_only_that_and_its_stream_ends_when_the_prefix_is_narrowed() {
    let node = Node::fresh(&[]);
    let writer = in_own_bucket(&node, "watched");
    let admin = node.admin();
    let bucket = admin.bucket_id(&writer.bucket);
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    admin.allow_prefix(&bucket, &key, &[READ], "u/");
    let reader = writer.with_key(&key);
    for query in [[("partitions", r#"["u/ann","v"]"#)], [("prefix", "v")]] {
        check_error(
            &reader.call(reader.watch_request(&query)),
            403,
            "AccessDenied",
        );
    }
    let policy = json!({ "expires": 4_000_000_000_u64, "bucket": writer.bucket, "prefix": "u/ann", "read": true, "write": false });
    ["u/ann", "u/bob", "v"]
        .iter()
        .for_each(|pk| writer.fill(pk, &["1"]));
    let [mut users, mut ann] = [reader.watch(WHOLE), reader.delegated(&policy).watch(WHOLE)];
    users.until("ready");
    assert_eq!(
        users.copy.keys().map(|(pk, _)| pk).collect::<Vec<_>>(),
        ["u/ann", "u/bob"]
    );

    admin.allow_prefix(&bucket, &key, &[READ], "u/ann");
    ["v", "u/bob", "u/ann"]
        .iter()
        .for_each(|pk| writer.fill(pk, &["2"]));
    assert!(
        users
            .until("error AccessDenied")
            .iter()
            .all(|event| !event.ends_with("/2"))
    );
    ann.until("item u/ann/2");
    assert!(ann.copy.keys().all(|(pk, _)| pk == "u/ann"));
}

#[test]
fn a_stream_ends_when_its_presigned_url_expires() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    // A busy machine may take longer than the URL lives, so its life grows until it is accepted.
    let mut subscriber = (2..)
        .find_map(|seconds| {
            let presigned_for = Some(Duration::from_secs(seconds));
            let signing = Signing {
                presigned_for,
                time: SystemTime::now(),
                covers_body: false,
                ..Signing::default()
            };
            let watch = client
                .credentials
                .sign_as(client.watch_request(LISTED), &signing);
            let index = client
                .credentials
                .sign_as(client.request("GET", None, &[]), &signing);
            let subscriber = Subscriber::try_open(Connection::open(node.addr).unwrap(), &watch)?;
            wait_for_status("the URL expires", 403, || client.exchange(&index));
            Some(subscriber)
        })
        .unwrap();
    client.put("a", "late", None, "x").expect(204);
    assert!(
        !subscriber
            .until("error RequestTimeTooSkewed")
            .contains(&"item a/late".to_owned())
    );
}

#[test]
fn streams_end_with_the_node_and_after_its_restart_only_a_whole_bucket_starts_over() {
    let mut node = Node::dev();
    node.client().fill("a", &["1", "2"]);
    let mut subscribers = [LISTED, WHOLE].map(|query| node.client().watch(query));
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.until("ready"));
    node.process().terminate();
    subscribers
        .iter_mut()
        .for_each(|subscriber| assert_eq!(subscriber.next_event(), None));
    assert!(node.process().wait().success());

    let node = Node::dev_in(node.kill(), &[]);
    let client = node.client();
    client.fill("b", &["3"]);
    let [listed, whole] = subscribers;
    assert_eq!(
        listed.resume(&client, LISTED, || ()).until("ready"),
        ["item b/3", "ready"]
    );
    let again = ["reset *", "item a/1", "item a/2", "item b/3", "ready"];
    assert_eq!(whole.resume(&client, WHOLE, || ()).until("ready"), again);
}

#[test]
fn a_client_that_missed_a_collected_tombstone_starts_over() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")]);
    let client = node.client();
    client.fill("a", &["1", "2"]);
    let mut subscribers = [LISTED, WHOLE].map(|query| client.watch(query));
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.until("ready"));
    client
        .delete("a", "1", Some(&client.read("a", "1").token))
        .expect(204);
    wait_for_status("the tombstone is collected", 404, || client.get("a", "1"));
    let [listed, whole] = subscribers;
    assert_eq!(
        listed.resume(&client, LISTED, || ()).until("ready"),
        ["reset a", "item a/2", "ready"]
    );
    assert_eq!(
        whole.resume(&client, WHOLE, || ()).until("ready"),
        ["reset *", "item a/2", "ready"]
    );
}

#[test]
fn a_client_that_disconnects_leaves_no_subscription_and_a_whole_bucket_needs_none_at_the_shards() {
    let node = Node::dev();
    let mut subscribers = [LISTED, WHOLE].map(|query| node.client().watch(query));
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.until("ready"));
    wait_for_pollers(&node, 2);
    drop(subscribers);
    wait_for_pollers(&node, 0);
}

#[test]
fn streams_count_against_the_share_of_their_key_that_is_for_polls() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "32")]);
    let client = node.client();
    let watch = client.sign(client.watch_request(WHOLE));
    let streams: Vec<Subscriber> =
        std::iter::from_fn(|| Subscriber::try_open(Connection::open(node.addr).unwrap(), &watch))
            .take(32)
            .collect();
    assert_eq!(streams.len(), 20);
    check_error(&client.exchange(&watch), 503, "ServiceUnavailable");
    client
        .once()
        .put("a", "1", None, "still served")
        .expect(204);
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn nothing_is_queued_for_a_client_that_does_not_read() {
    const WRITES: usize = 100;
    let node = Node::dev();
    let client = node.client();
    let open = |query| {
        Subscriber::open(
            Connection::open_narrow(node.addr).unwrap(),
            &client.credentials.sign(client.watch_request(query)),
        )
    };
    let mut subscribers = [LISTED, WHOLE].map(open);
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.until("ready"));
    let mut token = None;
    for round in 0..WRITES {
        let value = [round as u8].repeat(200 << 10);
        client.put("a", "1", token.as_deref(), value).expect(204);
        token = Some(
            client
                .call(client.request("HEAD", Some("a"), &[("sort_key", "1")]))
                .token(),
        );
    }
    let contents = client.contents();
    for mut subscriber in subscribers {
        subscriber.until_equal(&contents);
        // The kernel's buffers take a few megabytes.
        assert!(
            subscriber.events.len() < WRITES / 2,
            "{} events",
            subscriber.events.len()
        );
    }
}

#[test]
fn a_browser_reads_a_presigned_stream_and_may_resume_it_from_another_origin() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    let admin = node.admin();
    let rule = json!([{ "AllowedOrigin": ["https://app.example"], "AllowedMethod": ["GET"] }]);
    admin.set_cors(&admin.bucket_id(&client.bucket), &rule);
    let url = client
        .credentials
        .presign(client.watch_request(LISTED))
        .with("origin", "https://app.example");
    let mut subscriber = Subscriber::open(Connection::open(node.addr).unwrap(), &url);
    for (name, value) in [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-store, no-transform"),
        ("x-accel-buffering", "no"),
        ("access-control-allow-origin", "https://app.example"),
    ] {
        assert_eq!(subscriber.head.header(name), Some(value));
    }
    assert_eq!(subscriber.until("ready"), ["reset *", "ready"]);

    let preflight = client
        .raw("OPTIONS", &url.path, &url.query)
        .with("origin", "https://app.example");
    let preflight = preflight
        .with("access-control-request-method", "GET")
        .with("access-control-request-headers", "last-event-id");
    client.exchange(&preflight).expect(200);
    let resumed = url.with("last-event-id", &subscriber.last_id.unwrap());
    assert_eq!(
        Subscriber::open(Connection::open(node.addr).unwrap(), &resumed).until("ready"),
        ["ready"]
    );
}
