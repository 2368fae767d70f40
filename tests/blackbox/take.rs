//! Take hands each value to at most one client.

use serde_json::{Value, json};
use std::time::UNIX_EPOCH;
use troupe_harness::{Client, Response, base64, check_error, shared_node, unique};

fn take(client: &Client, pk: &str, body: &Value) -> Response {
    client.call(
        client
            .request("POST", Some(pk), &[("take", "")])
            .with_body(body.to_string()),
    )
}

#[track_caller]
fn taken_keys(client: &Client, pk: &str, body: &Value) -> Vec<String> {
    let answer = take(client, pk, body).expect(200).json();
    answer["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["sk"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_take_returns_and_deletes_the_first_items_of_its_range() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("take");
    client.fill(&pk, &["a", "b1", "b2", "b3", "c", "d", "e"]);
    let first = take(&client, &pk, &json!({})).expect(200).json();
    assert_eq!(
        first,
        json!({ "items": [{ "sk": "a", "v": [base64("a")] }] })
    );
    assert!(client.read(&pk, "a").holds(&[None]));
    for (body, expected) in [
        (
            json!({ "prefix": "b", "reverse": true, "limit": 2 }),
            &["b3", "b2"][..],
        ),
        (json!({ "start": "d", "singleItem": true }), &["d"]),
        (json!({ "start": "d", "singleItem": true }), &[]),
        (json!({ "start": "b2", "end": "e", "limit": 1000 }), &["c"]),
        (json!({ "limit": 1000 }), &["b1", "e"]),
        (json!({ "limit": null }), &[]),
    ] {
        assert_eq!(taken_keys(&client, &pk, &body), expected, "{body}");
    }
}

#[test]
fn all_values_of_an_item_go_to_the_same_client_without_its_tombstones() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("take-siblings");
    client
        .insert_batch(&json!([{ "pk": pk, "sk": "k", "v": null }]))
        .expect(204);
    client.put(&pk, "k", None, "a").expect(204);
    client.put(&pk, "k", None, "b").expect(204);
    let answer = take(&client, &pk, &json!({})).expect(200).json();
    let mut values: Vec<_> = answer["items"][0]["v"]
        .as_array()
        .unwrap()
        .iter()
        .map(Value::as_str)
        .collect();
    values.sort_unstable();
    assert_eq!(values, [Some("YQ=="), Some("Yg==")]);
    assert!(client.read(&pk, "k").holds(&[None]));
}

#[test]
fn a_take_passes_over_expired_values_and_shows_the_expiry_of_others() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("take-expiring");
    let far = 32_503_680_000_u64;
    let job =
        |sk, value, expires| json!({ "pk": pk, "sk": sk, "v": base64(value), "expires": expires });
    client
        .insert_batch(&json!([
            job("a", "ended", 1),
            job("b", "ended", 1),
            job("b", "live", far)
        ]))
        .expect(204);
    let answer = take(&client, &pk, &json!({ "limit": 2 }))
        .expect(200)
        .json();
    assert_eq!(
        answer,
        json!({ "items": [{ "sk": "b", "v": [base64("live")], "expires": [far] }] })
    );
}

#[test]
fn large_values_come_in_short_pages_and_none_is_left_behind() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("take-large");
    let jobs = [("a", 200 << 10), ("b", 600 << 10), ("c", 100 << 10)];
    for (sk, bytes) in jobs {
        client.put(&pk, sk, None, vec![7; bytes]).expect(204);
    }
    for (sk, bytes) in jobs {
        let answer = take(&client, &pk, &json!({ "limit": 3 }))
            .expect(200)
            .json();
        assert!(
            answer == json!({ "items": [{ "sk": sk, "v": [base64(vec![7; bytes])] }] }),
            "{sk}"
        );
    }
}

#[test]
fn a_take_that_is_not_understood_deletes_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("take-refused");
    client.fill(&pk, &["a"]);
    check_error(
        &take(&client, &pk, &json!({ "prefix": "" })),
        400,
        "InvalidRequest",
    );
    let misspelt = json!({ "prefx": "b" });
    for body in [
        misspelt,
        json!({ "limit": 0 }),
        json!({ "limit": 1001 }),
        json!({ "singleItem": true }),
        json!([]),
    ] {
        check_error(&take(&client, &pk, &body), 400, "InvalidRequest");
    }
    for (method, pk, query) in [
        ("POST", None, &[("take", "")][..]),
        ("SEARCH", Some(pk.as_str()), &[("take", "")]),
        (
            "POST",
            Some(pk.as_str()),
            &[("poll_range", ""), ("take", "")],
        ),
    ] {
        client
            .call(client.request(method, pk, query).with_body("{}"))
            .expect(400);
    }
    assert!(client.read(&pk, "a").holds(&[Some("a")]));
}

#[test]
fn racing_takers_share_a_queue_and_stop_only_when_it_is_empty() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("queue");
    let jobs: Vec<String> = (0..150).map(|job| format!("{job:03}")).collect();
    client.fill(&pk, &jobs.iter().map(String::as_str).collect::<Vec<_>>());
    let work = |client: Client, limit: usize| {
        let pages = std::iter::repeat_with(|| taken_keys(&client, &pk, &json!({ "limit": limit })));
        let done: Vec<String> = pages
            .take_while(|page| !page.is_empty())
            .flatten()
            .collect();
        assert_eq!(client.list(&json!({ "partitionKey": pk })), []);
        done
    };
    let mut done: Vec<String> = std::thread::scope(|scope| {
        let start = |taker: usize| {
            let client = client.clone();
            scope.spawn(move || work(client, 1 + taker % 3))
        };
        let takers: Vec<_> = (0..10).map(start).collect();
        takers
            .into_iter()
            .flat_map(|taker| taker.join().unwrap())
            .collect()
    });
    done.sort();
    assert_eq!(done, jobs);
}

#[test]
fn a_cancelled_take_puts_its_items_back_once_and_keeps_newer_values() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("cancel");
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let request = |digit: &str, cancel: bool| json!({ "id": format!("{now}-{}", digit.repeat(24)), "limit": 2, "cancel": cancel });
    client.fill(&pk, &["a", "b", "c"]);

    // A cancellation that arrives first takes nothing, and neither does the delayed take.
    assert!(taken_keys(&client, &pk, &request("1", true)).is_empty());
    assert!(taken_keys(&client, &pk, &request("1", false)).is_empty());

    assert_eq!(taken_keys(&client, &pk, &request("2", false)), ["a", "b"]);
    client.put(&pk, "b", None, "newer").expect(204);
    assert!(taken_keys(&client, &pk, &request("2", true)).is_empty());
    assert!(client.read(&pk, "a").holds(&[Some("a")]));
    assert!(client.read(&pk, "b").holds(&[Some("b"), Some("newer")]));

    // A retry of the cancellation does not bring back what another take has got since.
    assert_eq!(taken_keys(&client, &pk, &json!({})), ["a"]);
    assert!(taken_keys(&client, &pk, &request("2", true)).is_empty());
    assert!(client.read(&pk, "a").holds(&[None]));

    for (field, value) in [("id", Value::Null), ("wait", json!(1)), ("lease", json!(1))] {
        let mut invalid = request("3", true);
        invalid[field] = value;
        take(&client, &pk, &invalid).expect(400);
    }
}
