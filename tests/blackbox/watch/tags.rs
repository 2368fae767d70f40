//! Tests the tag watch, and listings in reverse, on a single node and through any node of a cluster.

use crate::index::in_own_bucket;
use serde_json::{Value, json};
use troupe_harness::admin::READ;
use troupe_harness::events::Subscriber;
use troupe_harness::{Client, Node, base64, check_error, shared_node, unique, wait_until};

fn watch(client: &Client, body: &Value) -> Subscriber {
    let request = client.request("POST", None, &[("watch", "")]);
    client.follow(request.with_body(body.to_string()))
}

/// Reads up to `ready`, and returns the data of the events that name a partition.
fn until_ready(subscriber: &mut Subscriber) -> Vec<Value> {
    let mut events = Vec::new();
    loop {
        let data = subscriber.next_event().expect("the stream goes on");
        if subscriber.events.last().unwrap() == "ready" {
            return events;
        }
        events.extend(data["pk"].is_string().then_some(data));
    }
}

/// Returns the listing of the partitions under `prefix`, once their replicas agree.
fn tags(client: &Client, prefix: &str) -> Vec<Value> {
    wait_until("the replicas agree", || {
        let mut subscriber = watch(client, &json!({ "prefix": prefix, "tags": true }));
        let listed = until_ready(&mut subscriber);
        if listed.iter().all(|event| event["tag"].is_string()) {
            Ok(listed)
        } else {
            Err(format!("{listed:?}"))
        }
    })
}

fn keys<'e>(events: &'e [Value], field: &str) -> Vec<&'e str> {
    let keys = events.iter().map(|event| event[field].as_str().unwrap());
    keys.collect()
}

#[test]
fn a_tag_watch_lists_its_partitions_and_then_names_each_one_that_changes() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    for pk in ["u/a", "u/b", "u/c", "v"] {
        client.fill(pk, &["1", "2"]);
    }
    let before = tags(&client, "u/");
    assert_eq!(keys(&before, "pk"), ["u/a", "u/b", "u/c"]);

    let mut subscriber = watch(&client, &json!({ "prefix": "u/", "tags": true }));
    assert_eq!(subscriber.until("ready")[0], "reset *");
    client.fill("v", &["3"]);
    client.fill("u/b", &["3"]);
    let mut events = std::iter::from_fn(|| subscriber.next_event());
    let changed = events.find(|event| event["pk"] == "u/b").unwrap();
    assert_eq!(changed, json!({ "pk": "u/b", "tag": null }));

    for sk in ["1", "2"] {
        let token = client.read("u/c", sk).token;
        client.delete("u/c", sk, Some(&token)).expect(204);
    }
    let body = json!({ "prefix": "u/", "tags": true, "lastEventId": subscriber.last_id });
    let events = watch(&client, &body).until("ready");
    assert!(events.contains(&"partition u/c".to_owned()), "{events:?}");
    let is_expected = |event: &String| event.starts_with("partition u/") || event == "ready";
    assert!(events.iter().all(is_expected), "{events:?}");

    let after = tags(&client, "u/");
    assert_eq!(keys(&after, "pk"), ["u/a", "u/b"]);
    assert_eq!(after[0], before[0]);
    assert_ne!(after[1], before[1]);

    // The id covers no items, so a watch of items must not resume from it.
    let mut of_items = watch(
        &client,
        &json!({ "prefix": "u/", "lastEventId": subscriber.last_id }),
    );
    assert_eq!(of_items.until("ready")[0], "reset *");
}

#[test]
fn a_tag_changes_with_a_deletion_and_with_an_expiry() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    client.fill("a", &["kept"]);
    let first = tags(&client, "");
    client.fill("a", &["deleted"]);
    let token = client.read("a", "deleted").token;
    client.delete("a", "deleted", Some(&token)).expect(204);
    assert_ne!(tags(&client, ""), first);

    // The node may be too busy to list the value within its time to live, so that time grows.
    let unexpired = (1..)
        .find_map(|ttl| {
            let write = json!([{ "pk": "a", "sk": ttl.to_string(), "v": "", "ttl": ttl }]);
            client.insert_batch(&write).expect(204);
            let listed = tags(&client, "");
            (client.contents().len() > 1).then_some(listed)
        })
        .unwrap();
    wait_until("the tag changes", || match tags(&client, "") {
        listed if listed == unexpired => Err(format!("{listed:?}")),
        _ => Ok(()),
    });
}

#[test]
fn tags_survive_a_restart_and_an_interrupted_listing_resumes() {
    let node = Node::dev();
    let names: Vec<String> = (0..600).map(|number| format!("{number:03}")).collect();
    let write = |pk| json!({ "pk": pk, "sk": "1", "v": "" });
    let batch = Value::Array(names.iter().map(write).collect());
    node.client().insert_batch(&batch).expect(204);
    let before = tags(&node.client(), "");
    assert_eq!(keys(&before, "pk"), names);

    let node = Node::dev_in(node.kill(), &[]);
    let client = node.client();
    let mut subscriber = watch(&client, &json!({ "tags": true }));
    subscriber.until("partition 300");
    let body = json!({ "tags": true, "lastEventId": subscriber.last_id });
    let rest = until_ready(&mut watch(&client, &body));
    assert!((299..600).contains(&rest.len()), "{}", rest.len());
    assert!(before.ends_with(&rest));
    assert_eq!(tags(&client, ""), before);
}

#[test]
fn a_tag_watch_names_only_the_partitions_that_its_credentials_cover() {
    let node = Node::fresh(&[]);
    let writer = in_own_bucket(&node, "watched");
    let admin = node.admin();
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    admin.allow_prefix(&admin.bucket_id(&writer.bucket), &key, &[READ], "u/");
    let reader = writer.with_key(&key);
    let policy = json!({ "expires": 4_000_000_000_u64, "bucket": writer.bucket, "prefix": "u/ann", "read": true, "write": false });
    let ann = reader.delegated(&policy);
    for pk in ["u/ann", "u/anna", "v"] {
        writer.fill(pk, &["1"]);
    }
    assert_eq!(keys(&tags(&reader, ""), "pk"), ["u/ann", "u/anna"]);

    let mut subscriber = watch(&ann, &json!({ "tags": true }));
    assert_eq!(until_ready(&mut subscriber), tags(&reader, "")[..1]);
    for pk in ["u/anna", "u/ann"] {
        writer.fill(pk, &["2"]);
    }
    assert_eq!(subscriber.until("partition u/ann"), ["partition u/ann"]);

    let request = reader.request("POST", None, &[("watch", "")]);
    let outside = request.with_body(json!({ "prefix": "v", "tags": true }).to_string());
    check_error(&reader.call(outside), 403, "AccessDenied");
}

#[test]
fn a_listing_in_reverse_is_descending_and_keeps_its_direction_when_it_resumes() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    // The listing has several pages, and several ids in each page.
    let mut names: Vec<String> = (0..60).map(|number| format!("{number:02}")).collect();
    let value = base64("v".repeat(10_000));
    let write = |sk| json!({ "pk": "a", "sk": sk, "v": value });
    let batch = Value::Array(names.iter().map(write).collect());
    client.insert_batch(&batch).expect(204);
    names.reverse();

    let body = json!({ "partitions": ["a"], "reverse": true });
    let listed = until_ready(&mut watch(&client, &body));
    assert_eq!(keys(&listed, "sk")[..names.len()], names);

    let mut first = watch(&client, &body);
    first.until("item a/30");
    client.fill("a", &["99"]);
    let body = json!({ "partitions": ["a"], "lastEventId": first.last_id });
    let mut second = watch(&client, &body);
    let rest = until_ready(&mut second);
    assert!(("29".."40").contains(&keys(&rest, "sk")[0]));
    first.copy.extend(second.copy);
    assert_eq!(first.copy, client.contents());
}
