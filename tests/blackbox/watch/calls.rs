//! Tests the events that a watch sends, on a single node and through any node of a cluster.

use super::{LISTED, WHOLE};
use crate::index::in_own_bucket;
use serde_json::{Value, json};
use troupe_harness::events::Subscriber;
use troupe_harness::{Client, base64, check_error, shared_node};

fn delete(client: &Client, pk: &str, sk: &str) {
    client
        .delete(pk, sk, Some(&client.read(pk, sk).token))
        .expect(204);
}

#[test]
fn a_stream_lists_the_present_items_and_then_sends_each_change_with_a_usable_token() {
    let node = shared_node();
    for query in [LISTED, WHOLE] {
        let client = in_own_bucket(&node, "watched");
        client.fill("a", &["1", "deleted"]);
        delete(&client, "a", "deleted");
        let mut subscriber = client.watch(query);
        assert_eq!(subscriber.until("ready")[0], "reset *");
        assert_eq!(subscriber.copy, client.contents());

        client.put("b", "line\nbreak", None, "new").expect(204);
        let item = std::iter::from_fn(|| subscriber.next_event())
            .find(|item| item["pk"] == "b")
            .unwrap();
        assert_eq!(
            (&item["sk"], &item["v"]),
            (&json!("line\nbreak"), &json!([base64("new")]))
        );
        assert_eq!(
            item["etag"].as_str(),
            client.get("b", "line\nbreak").header("etag")
        );
        let replaced = client.write("b", "line\nbreak", item["ct"].as_str(), "newer");
        assert!(replaced.holds(&[Some("newer")]));
        delete(&client, "a", "1");
        subscriber.until_equal(&client.contents());
    }
}

#[test]
fn a_stream_is_compressed_if_its_client_asks_and_still_sends_each_change_at_once() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    client.put("a", "1", None, "text ".repeat(1000)).expect(204);
    assert_eq!(client.watch(LISTED).head.header("content-encoding"), None);

    let request = client.watch_request(LISTED).with("accept-encoding", "gzip");
    let mut subscriber = client.follow(request);
    assert_eq!(subscriber.head.header("content-encoding"), Some("gzip"));
    subscriber.until("ready");
    client.put("a", "2", None, "small").expect(204);
    subscriber.until_equal(&client.contents());
}

#[test]
fn a_stream_resumes_with_what_changed_meanwhile_also_in_new_and_emptied_partitions() {
    let node = shared_node();
    let is_cluster = std::env::var_os("TROUPE_TEST_CLUSTER").is_some();
    for query in [&[("partitions", r#"["emptied","new","quiet"]"#)], WHOLE] {
        let client = in_own_bucket(&node, "watched");
        let keys: Vec<String> = (0..100).map(|number| number.to_string()).collect();
        client.fill(
            "quiet",
            &keys.iter().map(String::as_str).collect::<Vec<_>>(),
        );
        client.fill("emptied", &["1"]);
        let mut subscriber = client.watch(query);
        subscriber.until("ready");
        let mut subscriber = subscriber.resume(&client, query, || {
            delete(&client, "emptied", "1");
            client.fill("new", &["2"]);
        });
        let mut events = subscriber.until("ready");
        // A replica of a cluster that receives a write late reports it again.
        events.retain(|event| !(is_cluster && event.starts_with("item quiet/")));
        events.sort();
        events.dedup();
        assert_eq!(events, ["item emptied/1", "item new/2", "ready"]);
        assert_eq!(subscriber.copy, client.contents());
    }
}

#[test]
fn a_value_arrives_with_its_time_of_expiry_and_is_then_reported_as_deleted() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    let subscribers = [LISTED, WHOLE].map(|query| client.watch(query));
    let subscribers = subscribers.map(|mut subscriber| (subscriber.until("ready"), subscriber).1);
    let write = json!([
        { "pk": "a", "sk": "late", "v": "", "expires": 4_000_000_000_u64 },
        { "pk": "a", "sk": "soon", "v": "", "ttl": 1 },
    ]);
    client.insert_batch(&write).expect(204);
    for mut subscriber in subscribers {
        let mut items = std::iter::from_fn(|| subscriber.next_event());
        assert_eq!(
            items.find(|item| item["sk"] == "late").unwrap()["expires"],
            json!([4_000_000_000_u64])
        );
        assert!(items.any(|item| item["sk"] == "soon" && item["v"] == json!([null])));
    }
}

#[test]
fn a_stream_shows_only_its_partitions_or_its_prefix() {
    let node = shared_node();
    for query in [
        [("partitions", r#"["u/ann/1","u/ann/2"]"#)],
        [("prefix", "u/ann/")],
    ] {
        let client = in_own_bucket(&node, "watched");
        ["u/ann/1", "u/anna"]
            .iter()
            .for_each(|pk| client.fill(pk, &["before"]));
        let mut subscriber = client.watch(&query);
        subscriber.until("ready");
        ["u/an", "u/ann/2"]
            .iter()
            .for_each(|pk| client.fill(pk, &["after"]));
        subscriber.until("item u/ann/2/after");
        let partitions: Vec<&str> = subscriber.copy.keys().map(|(pk, _)| pk.as_str()).collect();
        assert_eq!(partitions, ["u/ann/1", "u/ann/2"]);
    }
}

#[test]
fn a_client_that_reconnects_after_every_few_events_still_gets_the_whole_bucket() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    let write = |numbers: std::ops::Range<u32>| {
        let item = |number: u32| json!({ "pk": format!("p{}", number / 2), "sk": number.to_string(), "v": base64("x") });
        client
            .insert_batch(&Value::Array(numbers.map(item).collect()))
            .expect(204);
    };
    let catch_up = |mut subscriber: Subscriber, what: &str| {
        // Each connection gets past one entry of a log or one partition at least, and there are up
        // to three logs.
        for _ in 0..100 {
            while subscriber.events.len() < 5
                && subscriber
                    .events
                    .last()
                    .is_none_or(|event| event != "ready")
            {
                subscriber.next_event().unwrap();
            }
            if subscriber.events.last().unwrap() == "ready" {
                assert_eq!(subscriber.copy, client.contents());
                return subscriber;
            }
            subscriber = subscriber.resume(&client, WHOLE, || ());
        }
        panic!("{what} does not advance");
    };
    write(0..20);
    let subscriber = catch_up(client.watch(WHOLE), "the listing");
    catch_up(
        subscriber.resume(&client, WHOLE, || write(20..40)),
        "the reading of the change logs",
    );
}

#[test]
fn an_id_resumes_only_what_it_was_issued_for() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    ["a", "c"].iter().for_each(|pk| client.fill(pk, &["1"]));
    let id_of = |query| {
        let mut subscriber = client.watch(query);
        subscriber.until("ready");
        subscriber.last_id.unwrap()
    };
    let first_events = |query: (&str, &str), id: &str| {
        client.watch(&[query, ("last_event_id", id)]).until("ready")
    };
    let listed = id_of(LISTED);
    let prefixed = id_of(&[("prefix", "a")]);
    let events = first_events(("partitions", r#"["c","a"]"#), &listed);
    assert!(
        events.contains(&"reset c".to_owned()) && events.contains(&"item c/1".to_owned()),
        "{events:?}"
    );
    assert_eq!(
        events
            .iter()
            .filter(|event| event.starts_with("reset"))
            .count(),
        1
    );
    assert_ne!(first_events(("prefix", "a"), &prefixed)[0], "reset *");
    for (query, id) in [
        (("prefix", ""), prefixed.as_str()),
        (("prefix", "a"), &listed),
        (LISTED[0], "é~.-"),
    ] {
        assert_eq!(first_events(query, id)[0], "reset *");
    }
}

#[test]
fn a_watch_in_a_body_lists_the_longest_keys_and_resumes() {
    let node = shared_node();
    let client = in_own_bucket(&node, "watched");
    let keys: Vec<String> = (0..64)
        .map(|number| format!("{number:02}{}", "\u{1}".repeat(1022)))
        .collect();
    let request = |body: &Value| {
        client
            .request("POST", None, &[("watch", "")])
            .with_body(body.to_string())
    };
    let caught_up = |body: Value| {
        let mut subscriber = client.follow(request(&body));
        subscriber.until("ready");
        subscriber
    };
    [keys[0].as_str(), "other"]
        .iter()
        .for_each(|pk| client.fill(pk, &["old"]));
    let first = caught_up(json!({ "partitions": keys }));
    assert_eq!(
        first.copy.keys().collect::<Vec<_>>(),
        [&(keys[0].clone(), "old".to_owned())]
    );
    client.fill(&keys[63], &["new"]);
    let resumed =
        caught_up(json!({ "partitions": keys, "prefix": null, "lastEventId": first.last_id }));
    assert!(
        resumed
            .events
            .iter()
            .all(|event| !event.starts_with("reset"))
    );
    assert!(
        resumed
            .copy
            .contains_key(&(keys[63].clone(), "new".to_owned()))
    );
    assert_eq!(caught_up(json!({ "prefix": "o" })).copy.len(), 1);
    for wrong in [
        json!({ "partitions": [] }),
        json!({ "partitions": ["a"], "prefix": "a" }),
        json!([]),
        json!({ "prune": true }),
        json!({ "reverse": true }),
        json!({ "partitions": ["a"], "tags": true }),
    ] {
        check_error(&client.call(request(&wrong)), 400, "InvalidRequest");
    }
}

#[test]
fn a_watch_with_wrong_parameters_is_refused_before_it_begins() {
    let client = shared_node().client();
    let check = |query: &[(&str, &str)], code| {
        _ = check_error(&client.call(client.watch_request(query)), 400, code);
    };
    let many = json!((0..65).map(|number| number.to_string()).collect::<Vec<_>>()).to_string();
    for list in ["", "a", "[]", "[1]", r#"[""]"#, &many] {
        check(&[("partitions", list)], "InvalidRequest");
    }
    check(&[LISTED[0], ("prefix", "a")], "InvalidRequest");
    check(&[("prefix", &"k".repeat(1025))], "KeyTooLong");
}
