//! Requests and bytes a second. Each node counts by itself, so these tests use one. Debts last for
//! half a minute.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use troupe_harness::{
    Client, Connection, Node, Request, Response, Signing, check_error, wait_for_status,
};

const OWN: &str = "u/ann/a";

fn limit_key(tenants: &Tenants<'_>, limits: &Value) -> Response {
    let id = &tenants.master.credentials.key_id;
    tenants
        .node
        .admin()
        .post("/v2/UpdateKey", &[("id", id)], &json!({ "limits": limits }))
}

/// A request that costs no bytes.
fn probe(client: &Client, pk: &str) -> Response {
    client.call(client.request("HEAD", Some(pk), &[("sort_key", "sk")]))
}

#[test]
fn a_user_in_debt_is_refused_before_its_body_also_with_fresh_credentials() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = |issued: u64| {
        delegate(
            &tenants.master,
            &json!({ "prefix": ANN, "bytesPerSecond": 10, "issued": issued }),
        )
    };
    ann(1).put(OWN, "large", None, [0; 10_000]).expect(204);
    let put = ann(2).sign(ann(2).put_request(OWN, "refused", None, "x"));
    for bytes in [
        put.to_bytes(),
        put.head(),
        put.with("expect", "100-continue").head(),
    ] {
        let mut connection = Connection::open(node.addr).unwrap();
        connection.send(&bytes).unwrap();
        let answer = connection.receive().unwrap();
        assert!(check_error(&answer, 429, "SlowDown").contains("10 bytes a second"));
        assert!(
            (1..=30).contains(
                &answer
                    .header("retry-after")
                    .unwrap()
                    .parse::<u64>()
                    .unwrap()
            )
        );
    }
    tenants.master.get(OWN, "refused").expect(404);
}

#[test]
fn a_batch_that_would_make_a_long_debt_is_refused_and_makes_none() {
    let node = Node::dev();
    let ann = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "bytesPerSecond": 100_000, "requestsPerSecond": 5 }),
    );
    let batch = ann.sign(
        ann.request("POST", None, &[])
            .with_body(vec![b' '; 3_000_001]),
    );
    let mut connection = Connection::open(node.addr).unwrap();
    connection.send(&batch.head()).unwrap();
    let answer = connection.receive().unwrap();
    assert!(check_error(&answer, 413, "EntityTooLarge").contains("at most 3000000 bytes"));

    let answer = ann.search(&json!(vec![json!({ "partitionKey": OWN }); 1501]));
    assert!(check_error(&answer, 400, "InvalidRequest").contains("at most 1500 elements"));
    ann.put(OWN, "large", None, [0; 10_000]).expect(204);
}

#[test]
fn ten_queries_of_a_batch_count_as_a_request() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    for (prefix, call) in [(ANN, "delete"), ("u/bob/", "search")] {
        let user = delegate(
            &tenants.master,
            &json!({ "prefix": prefix, "requestsPerSecond": 1 }),
        );
        let queries = json!(vec![json!({ "partitionKey": prefix }); 1000]);
        user.call(
            user.request("POST", None, &[(call, "")])
                .with_body(queries.to_string()),
        )
        .expect(200);
        let refused = probe(&user, prefix).expect(429);
        assert!(
            (2..=30).contains(
                &refused
                    .header("retry-after")
                    .unwrap()
                    .parse::<u64>()
                    .unwrap()
            )
        );
    }
}

#[test]
fn a_user_has_one_debt_and_one_quota_under_the_alias_and_the_id_of_its_bucket() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let by_alias_and_id = |prefix: &str, limit: &str, max: u64| {
        [json!(tenants.master.bucket), json!(tenants.id)].map(|bucket| {
            delegate(
                &tenants.master,
                &json!({ "bucket": bucket, "prefix": prefix, limit: max }),
            )
        })
    };
    let [by_alias, by_id] = by_alias_and_id(ANN, "bytesPerSecond", 10);
    by_alias.put(OWN, "large", None, [0; 10_000]).expect(204);
    check_error(&by_id.put(OWN, "refused", None, "x"), 429, "SlowDown");

    let [by_alias, by_id] = by_alias_and_id("u/eve/", "storedBytes", 15_000);
    by_alias
        .put("u/eve/a", "large", None, [0; 10_000])
        .expect(204);
    check_error(
        &by_id.put("u/eve/b", "refused", None, [0; 10_000]),
        403,
        "QuotaExceeded",
    );
}

#[test]
fn answers_and_chunked_bodies_use_up_only_their_senders_part_of_the_keys_bytes() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    master.put(OWN, "large", None, [0; 10_000]).expect(204);
    limit_key(&tenants, &json!({ "bytesPerSecond": 10 })).expect(200);
    let [ann, bob] = [ANN, "u/bob/"].map(|prefix| delegate(master, &json!({ "prefix": prefix })));
    ann.get(OWN, "large").expect(200);
    probe(&ann, OWN).expect(429);

    let value = "x".repeat(0x2000);
    let put = bob.sign(
        bob.put_request("u/bob/a", "large", None, &value)
            .with("transfer-encoding", "chunked"),
    );
    let mut connection = Connection::open(node.addr).unwrap();
    connection
        .send(&[put.head(), format!("2000\r\n{value}\r\n0\r\n\r\n").into()].concat())
        .unwrap();
    connection.receive().unwrap().expect(204);
    probe(&bob, "u/bob/a").expect(429);

    master.get(OWN, "large").expect(200);
    probe(master, OWN).expect(429);
    master.revoke(&json!({ "prefix": "u/bob/" })).expect(204);
    limit_key(&tenants, &json!({ "bytesPerSecond": null })).expect(200);
    probe(&ann, OWN).expect(200);
}

#[test]
fn a_rate_of_requests_recovers_while_its_refusals_are_ignored() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    for invalid in [json!({ "requestsPerSecond": 0 }), json!({ "requests": 1 })] {
        limit_key(&tenants, &invalid).expect(400);
    }
    let ann = delegate(
        &tenants.master,
        &json!({ "prefix": ANN, "requestsPerSecond": 1 }),
    );
    let refusal = wait_for_status("the rate is used up", 429, || probe(&ann, OWN));
    assert_eq!(refusal.header("retry-after"), Some("1"));
    wait_for_status("the rate recovers", 200, || probe(&ann, OWN));
}

#[test]
fn a_stream_follows_the_present_rate_of_its_key_and_loses_nothing() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    let mut subscriber = ann.watch(&[("partitions", r#"["u/ann/a"]"#)]);
    subscriber.until("ready");
    limit_key(&tenants, &json!({ "bytesPerSecond": 1 })).expect(200);
    master.put(OWN, "large", None, vec![1; 300_000]).expect(204);
    wait_for_status("the watch uses the rate", 429, || probe(&ann, OWN));
    limit_key(&tenants, &json!({ "bytesPerSecond": null })).expect(200);
    subscriber.until("item u/ann/a/large");

    let slow = delegate(master, &json!({ "prefix": ANN, "bytesPerSecond": 300_000 }));
    let query = json!([{ "partitionKey": OWN }]);
    let listing = slow.search(&query).expect(200);
    assert_eq!(listing.header("transfer-encoding"), Some("chunked"));
    assert!(listing.json() == master.search(&query).json());
}

#[test]
#[ignore = "slow: run `.ci/run`"]
fn a_watch_does_not_fall_silent_during_a_debt() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = delegate(
        &tenants.master,
        &json!({ "prefix": ANN, "bytesPerSecond": 4000 }),
    );
    ann.put("u/ann/photos", "large", None, vec![1; 1_000_000])
        .expect(204);

    ann.watch(&[("partitions", r#"["u/ann/a"]"#)])
        .until("ready");
    // The debt has not ended meanwhile.
    check_error(&ann.put(OWN, "refused", None, [0; 10_000]), 429, "SlowDown");
}

#[test]
fn a_change_of_one_limit_keeps_the_others() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let cli = &node.cli;
    let key = &tenants.master.credentials.key_id;
    std::thread::scope(|threads| {
        for option in [
            "--requests-per-second",
            "--bytes-per-second",
            "--stored-bytes",
        ] {
            threads.spawn(move || cli.run(&["key", "set", key, option, "7"]));
        }
    });
    limit_key(&tenants, &json!({ "bytePerSecond": null })).expect(400);
    let info = limit_key(&tenants, &json!({ "bytesPerSecond": null }))
        .expect(200)
        .json();
    assert_eq!(
        info["limits"],
        json!({ "requestsPerSecond": 7, "bytesPerSecond": null, "storedBytes": 7 })
    );
}

#[test]
fn refused_requests_count_unless_their_credentials_have_expired() {
    let node = Node::dev();
    let user = |prefix: &str| {
        delegate(
            &node.client(),
            &json!({ "prefix": prefix, "requestsPerSecond": 1 }),
        )
    };
    let bob = user("u/bob/");
    let eve = user("u/eve/");
    wait_for_status("a foreign prefix counts", 429, || probe(&bob, OWN));
    wait_for_status("a wrong method counts", 429, || {
        eve.call(eve.request("PATCH", Some("u/eve/a"), &[]))
    });
    let expired = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "requestsPerSecond": 1, "expires": 5 }),
    );
    probe(&expired, OWN).expect(403);
    probe(&user(ANN), OWN).expect(404);
}

/// Signed requests of about 100 kB that a node reads, and of which it stores nothing.
fn fruitless_requests(user: &Client, own: &str) -> Vec<(&'static str, Request)> {
    let transaction =
        json!({ "ops": [{ "sk": "k", "set": "AAAA".repeat(25_000), "if": "exists" }] });
    let pipeline = |pk| user.pipeline_request(&[json!({ "pk": pk, "transact": transaction })]);
    let lone = |pk| {
        let request = user.request("POST", Some(pk), &[("transact", "")]);
        request.with_body(transaction.to_string())
    };
    let padded = |padding| {
        let mut request = user.pipeline_request(&[json!({ "pk": own, "sk": "k" })]);
        request.body.resize(100_000, padding);
        user.sign(request)
    };
    let altered = |request| {
        let mut signed = user.sign(request);
        signed.body.reverse();
        signed
    };
    let chunked = |mut request: Request| {
        let size = format!("{:x}\r\n", request.body.len());
        request.body = [size.as_bytes(), &request.body, b"\r\n0\r\n\r\n"].concat();
        request.with("transfer-encoding", "chunked")
    };
    let unsigned = Signing {
        covers_body: false,
        ..user.signing()
    };
    let unstated = Signing {
        states_payload: false,
        ..user.signing()
    };
    let sign_as = |request, signing| user.credentials.sign_as(request, signing);

    vec![
        ("a wrong digest", altered(lone(own))),
        ("a pipeline with a wrong digest", altered(pipeline(own))),
        ("the same in chunks", chunked(altered(pipeline(own)))),
        ("an unsigned pipeline", sign_as(pipeline(own), &unsigned)),
        ("a padded pipeline", padded(b' ')),
        ("a malformed pipeline", padded(b'x')),
        ("an entry that a debt refuses", user.sign(pipeline(own))),
        ("a forbidden entry", user.sign(pipeline("other"))),
        (
            "a forbidden call that states no hash",
            sign_as(lone("other"), &unstated),
        ),
    ]
}

#[test]
fn a_body_that_was_read_counts_however_its_request_fails() {
    let node = Node::dev();
    let master = node.client();
    for at in 0..fruitless_requests(&master, OWN).len() {
        let own = format!("u/{at}/");
        let user = delegate(&master, &json!({ "prefix": own, "bytesPerSecond": 1000 }));
        let (name, request) = fruitless_requests(&user, &own).swap_remove(at);
        // The node may hang up before it has read the body, which only a 429 lets it do.
        let is_refused = || {
            let answer = Connection::open(node.addr).unwrap().call(&request);
            answer.map_or(true, |answer| answer.status == 429)
        };

        assert!(!is_refused(), "{name}");
        // A pipeline passes a debt once, because its entries may be small.
        assert!(is_refused() || is_refused(), "{name}");
    }
}

#[test]
fn the_error_for_a_forbidden_request_counts_towards_the_rate_of_bytes() {
    let node = Node::dev();
    let ann = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "bytesPerSecond": 10 }),
    );
    // The error repeats the path.
    ann.get(&"x".repeat(1000), "sk").expect(403);
    probe(&ann, OWN).expect(429);
}

#[test]
fn an_aborted_chunked_body_costs_its_bytes() {
    let node = Node::dev();
    let ann = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "bytesPerSecond": 10 }),
    );
    let value = "x".repeat(0x2000);
    let put = ann.sign(
        ann.put_request(OWN, "large", None, &value)
            .with("transfer-encoding", "chunked"),
    );
    wait_for_status("the bytes are charged", 429, || {
        let mut connection = Connection::open(node.addr).unwrap();
        connection
            .send(&[put.head(), format!("2000\r\n{value}\r\n").into()].concat())
            .unwrap();
        probe(&ann, OWN)
    });
}

#[test]
fn a_debtor_gets_small_answers_and_its_large_answer_waits_for_the_rate() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    limit_key(&tenants, &json!({ "bytesPerSecond": 2000 })).expect(200);
    let echoed = json!([{ "partitionKey": OWN, "start": "x".repeat(1000) }]).to_string()
        + &" ".repeat(600_000);
    tenants
        .master
        .put(OWN, "large", None, vec![1; 600_000])
        .expect(204);
    let answer = ann
        .call(
            ann.request("POST", None, &[("delete", "")])
                .with_body(echoed),
        )
        .expect(200);
    assert!(
        answer.header("content-length").is_some(),
        "an answer waits for the debt of its own request"
    );
    ann.put(OWN, "small", None, "x").expect(204);
    ann.get(OWN, "small").expect(200);

    let mut socket = TcpStream::connect(node.addr).unwrap();
    socket
        .write_all(
            &ann.sign(ann.request("GET", Some(OWN), &[("sort_key", "large")]))
                .to_bytes(),
        )
        .unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    let head: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    assert!(
        head.iter().any(|line| line == "transfer-encoding: chunked"),
        "{head:?}"
    );
    limit_key(&tenants, &json!({ "bytesPerSecond": null })).expect(200);
    assert!(
        lines
            .take_while(|line| line != "0")
            .map(|line| line.len())
            .sum::<usize>()
            > 600_000
    );
}
