//! Tests that every retry of a request with an idempotency key gets the result of the first
//! attempt.

use crate::prefixes::Tenants;
use crate::transact::{id_at, transaction};
use serde_json::{Value, json};
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{
    Client, Node, Request, Response, base64, check_error, now_s, shared_node, unique,
};

fn add(client: &Client, pk: &str, id: &str, amount: i64) -> Response {
    let body = json!({ "id": id, "ops": [{ "sk": "n", "add": amount }] });
    client.call(
        client
            .request("POST", Some(pk), &[("transact", "")])
            .with_body(body.to_string()),
    )
}

/// Requests of every kind with their statuses. Each would get another answer if the list were
/// evaluated a second time.
fn requests(client: &Client) -> Vec<(Request, u16)> {
    let id = || id_at(now_s());
    let item = |method, sk| client.request(method, Some("p"), &[("sort_key", sk), ("id", &id())]);
    let take = |body: Value| {
        client
            .request("POST", Some("p"), &[("take", "")])
            .with_body(body.to_string())
    };
    let batch = json!([{ "pk": "p", "sk": "b", "v": "", "if": "absent" }]).to_string();
    vec![
        (item("DELETE", "a").with("if-match", "*"), 412),
        (take(json!({ "id": id(), "prefix": "a" })), 200),
        (
            take(json!({ "id": id(), "prefix": "a", "wait": 0.01 })),
            200,
        ),
        (
            item("PUT", "a").with("if-none-match", "*").with_body("a"),
            204,
        ),
        (item("DELETE", "old").with("if-match", "*"), 204),
        (
            client
                .request("POST", None, &[("tokens", ""), ("id", &id())])
                .with_body(batch),
            200,
        ),
        (
            transaction(
                client,
                "p",
                &json!([{ "sk": "n", "add": 1, "ttl": 3600 }, { "sk": "j", "enqueue": "" }]),
            ),
            200,
        ),
        (
            transaction(
                client,
                "p",
                &json!([{ "sk": "large", "get": true, "delete": true }]),
            ),
            200,
        ),
        (take(json!({ "id": id(), "prefix": "queued" })), 200),
        (take(json!({ "id": id(), "lease": 3600 })), 200),
    ]
}

#[test]
fn a_retry_gets_the_first_result_and_changes_nothing_also_after_a_crash() {
    let node = Node::fresh(&[]);
    let client = node.client();
    client.fill("p", &["old", "queued 1", "queued 2"]);
    client.put("p", "large", None, vec![7; 600_000]).expect(204);
    let requests = requests(&client);
    let send_all = |client: &Client| {
        let answers = requests.iter().map(|(request, status)| {
            let request = request
                .clone()
                .without("host")
                .with("host", &client.addr.to_string());
            let answer = client.call(request).expect(*status);
            format!("{:?} {}", answer.header("etag"), answer.repeatable_text())
        });
        (
            answers.collect::<Vec<_>>(),
            client.list(&json!({ "partitionKey": "p" })),
        )
    };
    let first = send_all(&client);
    assert!(first.0[7].contains(&base64(vec![7; 600_000])));
    assert!(send_all(&client) == first);
    let node = Node::restart(node.kill(), &[]);
    assert!(send_all(&node.client()) == first);
}

#[test]
fn copies_that_race_count_once() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("copies");
    for sum in 1..=5 {
        let request = transaction(&client, &pk, &json!([{ "sk": "n", "add": 1 }]));
        for mut copy in [(); 6].map(|()| client.begin(request.clone())) {
            assert_eq!(
                copy.receive().unwrap().expect(200).json()["results"][0]["sum"],
                sum
            );
        }
    }
}

#[test]
fn the_copies_of_a_take_may_differ_only_in_their_wait() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("take");
    let id = id_at(now_s());
    let take = |field: &str, value: Value| {
        let request = client.request("POST", Some(&pk), &[("take", "")]);
        client.call(request.with_body(json!({ "id": id, field: value }).to_string()))
    };
    client.fill(&pk, &["a", "b"]);

    for wait in [600, 0] {
        let taken = take("wait", json!(wait)).expect(200).json();
        assert_eq!(taken["items"][0]["sk"], "a");
    }
    for (field, value) in [
        ("prefix", json!("b")),
        ("start", json!("b")),
        ("end", json!("b")),
        ("limit", json!(2)),
        ("reverse", json!(true)),
        ("lease", json!(30)),
    ] {
        check_error(&take(field, value), 400, "IdempotencyKeyReused");
    }
}

#[test]
fn an_id_belongs_to_one_request_of_one_key_in_one_partition() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let id = id_at(now_s());
    let [client, other] = [(); 2].map(|()| tenants.restricted(&[READ, WRITE], "u/"));
    add(&client, "u/p", &id, 1).expect(200);
    check_error(&add(&client, "u/p", &id, 2), 400, "IdempotencyKeyReused");
    add(&client, "u/q", &id, 2).expect(200);
    assert_eq!(
        add(&other, "u/p", &id, 1).expect(200).json()["results"][0]["sum"],
        2
    );

    let put = |[sk, ttl, condition, value]: [&str; 4]| {
        let request = client.request(
            "PUT",
            Some("u/r"),
            &[("sort_key", sk), ("ttl", ttl), ("id", &id)],
        );
        client.call(request.with(condition, "*").with_body(value))
    };
    let first = ["k", "60", "if-none-match", "v"];
    put(first).expect(204);
    for (at, word) in ["l", "61", "if-match", "w"].into_iter().enumerate() {
        let mut changed = first;
        changed[at] = word;
        check_error(&put(changed), 400, "IdempotencyKeyReused");
    }
    node.admin().deny(&tenants.id, &client.credentials, &[READ]);
    add(&client, "u/p", &id, 1).expect(403);
}

#[test]
fn an_id_that_would_protect_nothing_is_refused() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("ids");
    let id = id_at(now_s());
    for malformed in [
        "",
        "7",
        &id[..30],
        &format!("+{id}"),
        &format!("{id}g"),
        &format!("99999999{id}"),
    ] {
        check_error(&add(&client, &pk, malformed, 1), 400, "InvalidRequest");
    }
    check_error(
        &add(&client, &pk, &id_at(now_s() + 3600), 1),
        400,
        "IdempotencyKeyTooNew",
    );
    check_error(
        &add(&client, &pk, &id_at(now_s() - 3600), 1),
        409,
        "IdempotencyKeyExpired",
    );
    let batch = json!([{ "pk": pk, "sk": "n", "v": "" }]).to_string();
    for plain in [
        client.request("PUT", Some(&pk), &[("sort_key", "n"), ("id", &id)]),
        client
            .request("POST", None, &[("id", &id)])
            .with_body(batch),
    ] {
        assert!(
            check_error(&client.call(plain), 400, "InvalidRequest").contains("needs a condition")
        );
    }
    client.get(&pk, "n").expect(404);
}

#[test]
fn a_take_stops_waiting_before_its_id_expires() {
    let node = shared_node();
    let client = node.client();
    let body = json!({ "id": id_at(now_s() - 14 * 60), "wait": 600 });
    let take = client
        .request("POST", Some(&unique("late")), &[("take", "")])
        .with_body(body.to_string());
    assert_eq!(client.call(take).expect(200).json(), json!({ "items": [] }));
}
