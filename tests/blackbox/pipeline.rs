//! Tests the Pipeline call: each entry must behave exactly as if it were sent as a separate
//! request.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use crate::transact::id_at;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::wait::wait_for_text;
use troupe_harness::{
    Client, Home, Node, Response, Signing, base64, check_error, now_s, rounds, unique,
};

const OWN: &str = "u/ann/a";

fn read(pk: &str, sk: &str) -> Value {
    json!({ "pk": pk, "sk": sk })
}

fn transact(pk: &str, op: &Value) -> Value {
    json!({ "pk": pk, "transact": { "id": id_at(now_s()), "ops": [op] } })
}

fn increment(pk: &str) -> Value {
    transact(pk, &json!({ "sk": "n", "add": 1 }))
}

/// The status of each answer, or `"alone"`.
fn statuses(answers: &[Option<Response>]) -> Vec<Value> {
    let status = |answer: &Option<Response>| match answer {
        Some(answer) => json!(answer.status),
        None => json!("alone"),
    };
    answers.iter().map(status).collect()
}

/// An answer without what belongs to its HTTP request.
fn content(answer: &Response) -> Value {
    let of_request = [
        "cache-control",
        "content-length",
        "content-type",
        "date",
        "etag",
        "x-amz-request-id",
    ];
    let mut headers: BTreeMap<_, _> = answer.headers.iter().cloned().collect();
    headers.retain(|name, _| !of_request.contains(&name.as_str()));
    let content = json!({ "status": answer.status, "headers": headers, "body": answer.json() });
    blanked(content, &["requestId"])
}

/// Replaces the values of these fields, at any depth.
fn blanked(value: Value, names: &[&str]) -> Value {
    let field = |(name, value): (String, Value)| match names.contains(&name.as_str()) {
        true => (name, Value::Null),
        false => (name, blanked(value, names)),
    };
    match value {
        Value::Object(fields) => fields.into_iter().map(field).collect(),
        Value::Array(list) => list.into_iter().map(|it| blanked(it, names)).collect(),
        other => other,
    }
}

/// A call on the item `sk` of some partition. It may be invalid.
fn random_entry(random: &mut StdRng, sk: &str) -> Value {
    let too_long = OWN.repeat(200);
    let odd = ["u/ann/é?&% +\n", "u/ann/../bob", "u/bob/a", "", &too_long];
    let pk = match random.random_bool(0.7) {
        true => OWN,
        false => odd.choose(random).unwrap(),
    };
    if random.random_bool(0.3) {
        return read(pk, [sk, sk, sk, "", &too_long].choose(random).unwrap());
    }

    let ops = [
        json!({ "sk": sk, "get": true }),
        json!({ "sk": sk, "set": base64("text") }),
        json!({ "sk": sk, "set": base64("1"), "if": "absent", "expires": 4_000_000_000_u64 }),
        json!({ "sk": sk, "add": 1, "max": 2 }),
        json!({ "sk": sk, "add": i64::MAX }),
        json!({ "sk": sk, "delete": true, "get": true }),
        json!({ "sk": sk, "set": "not base64" }),
        json!({ "sk": sk, "misspelt": true }),
    ];
    transact(pk, ops.choose(random).unwrap())
}

/// Callers with all kinds of permissions, on a new bucket.
fn callers(node: &Node) -> [Client; 5] {
    let tenants = Tenants::new(node);
    [
        tenants.restricted(&[READ], ANN),
        tenants.restricted(&[WRITE], ANN),
        delegate(&tenants.master, &json!({ "prefix": ANN })),
        delegate(&tenants.master, &json!({ "write": false })),
        tenants.master,
    ]
}

/// One bucket gets the calls in pipelines, and its twin gets them alone.
#[test]
fn random_calls_get_the_same_answers_alone_and_in_pipelines() {
    let seed = std::env::var("TROUPE_TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("TROUPE_TEST_SEED={seed}");
    let random = &mut StdRng::seed_from_u64(seed);
    let node = Node::dev();
    let pairs: Vec<_> = callers(&node).into_iter().zip(callers(&node)).collect();
    let of_bucket = [
        "ct",
        "etag",
        "path",
        "revision",
        "x-garage-causality-token",
        "x-troupe-etag",
    ];

    let mut seen = BTreeSet::new();
    for (caller, twin) in pairs.iter().cycle().take(rounds("PIPELINES", 25)) {
        // Each entry has an item of its own, because entries have no order.
        let entries: Vec<_> = (0..16)
            .map(|at| random_entry(random, &format!("{at}&+ é")))
            .collect();
        for (entry, answer) in entries.iter().zip(caller.pipeline(&entries)) {
            let answer = answer.unwrap();
            seen.insert(answer.status);
            assert_eq!(
                blanked(content(&answer), &of_bucket),
                blanked(content(&twin.alone(entry)), &of_bucket),
                "{entry}"
            );

            // A retry has the same idempotency key, so even its causality tokens are the same.
            assert_eq!(content(&answer), content(&caller.alone(entry)), "{entry}");
        }
    }
    assert_eq!(seen, [200, 400, 403, 404, 412].into());
}

#[test]
fn copies_of_an_entry_count_once_within_a_pipeline_across_pipelines_and_across_a_crash() {
    let node = Node::dev();
    let entries: Vec<_> = (0..32).flat_map(|_| vec![increment("p"); 2]).collect();
    let client = node.client();
    client.pipeline(&entries[..16]);
    let _unanswered = client.begin(client.pipeline_request(&entries));

    let node = Node::dev_in(node.kill(), &[]);
    let answers = node.client().pipeline(&entries).into_iter().flatten();
    let sums = answers.map(|answer| answer.expect(200).json()["results"][0]["sum"].as_u64());
    assert_eq!(sums.collect::<BTreeSet<_>>(), (1..=32).map(Some).collect());
}

#[test]
fn a_pipeline_that_is_refused_runs_no_entry() {
    let node = Node::dev();
    let client = node.client();
    for malformed in [
        json!({ "pk": "p" }),
        json!({ "sk": "a" }),
        json!({ "pk": [112], "sk": "a" }),
        json!({ "pk": "p", "sk": "a", "transact": {} }),
        json!({ "pk": "p", "sk": "a", "v": "" }),
        json!({ "pk": "p", "sk": "a", "bucket": "other" }),
        json!(["p", "a"]),
    ] {
        let request = client.pipeline_request(&[increment("p"), malformed]);
        check_error(&client.call(request), 400, "InvalidRequest");
    }
    for count in [0, 65] {
        let request = client.pipeline_request(&vec![increment("p"); count]);
        check_error(&client.call(request), 400, "InvalidRequest");
    }
    let request = client.pipeline_request(&[increment("p"), read("p", &"k".repeat(128 << 10))]);
    check_error(&client.call(request), 413, "EntityTooLarge");

    let valid = client.pipeline_request(&[increment("p")]);
    for presigned_for in [None, Some(Duration::from_secs(600))] {
        let signing = Signing {
            covers_body: false,
            presigned_for,
            ..Signing::default()
        };
        let answer = client.exchange(&client.credentials.sign_as(valid.clone(), &signing));
        assert!(check_error(&answer, 400, "InvalidRequest").contains("must cover its body"));
    }

    // This is what a server sees that ignores the keyword.
    let batch = client.request("POST", None, &[]).with_body(valid.body);
    check_error(&client.call(batch), 400, "InvalidRequest");
    client.get("p", "n").expect(404);
}

#[test]
fn half_a_surrogate_pair_fails_only_its_entry() {
    let node = Node::dev();
    let client = node.client();
    let body = r#"{"entries":[{"pk":"\ud800","sk":"a"},{"pk":"p","sk":"\udc00"},
        {"pk":"p","transact":{"ops":[{"sk":"\ud800","add":1}]}},{"pk":"p","sk":"a"}]}"#;
    let answer = client.call(client.pipeline_request(&[]).with_body(body));
    assert_eq!(statuses(&answer.entries()), [400, 400, 400, 404]);
}

#[test]
fn an_entry_with_a_large_answer_does_nothing_and_succeeds_alone() {
    let node = Node::dev();
    let client = node.client();
    let value = vec![b'v'; 1 << 20];
    client.put("p", "large", None, &value).expect(204);
    let pop = transact("p", &json!({ "sk": "large", "get": true, "delete": true }));

    let answers = client.pipeline(&[read("p", "large"), pop.clone(), increment("p")]);
    assert_eq!(json!(statuses(&answers)), json!(["alone", "alone", 200]));
    assert!(client.get("p", "large").json() == json!([base64(&value)]));

    let popped = || client.alone(&pop).expect(200).json()["results"][0]["v"].take();
    assert!(popped() == json!([base64(&value)]));

    // A retry would return the large value again.
    assert_eq!(
        statuses(&client.pipeline(&vec![pop.clone(); 2])),
        ["alone"; 2]
    );
    assert!(popped() == json!([base64(&value)]));
}

#[test]
fn each_entry_counts_as_a_request_also_if_it_is_forbidden() {
    let node = Node::dev();
    for (pk, status) in [(OWN, 200), ("u/bob/a", 403)] {
        let master = Tenants::new(&node).master;
        let ann = delegate(&master, &json!({ "prefix": ANN, "requestsPerSecond": 1 }));
        let answers = ann
            .pipeline(&vec![read(pk, "sk"); 64])
            .into_iter()
            .flatten();
        let (refused, served): (Vec<_>, Vec<_>) = answers.partition(|it| it.status == 429);

        assert!((1..32).contains(&served.len()), "{}", served.len());
        assert!(served.iter().all(|answer| answer.status == status));
        assert!(refused.iter().all(|it| it.header("retry-after").is_some()));
    }
}

#[test]
fn entries_pay_for_their_bytes_in_both_directions_and_keep_to_the_quota() {
    let node = Node::dev();
    let value = [0; 10_000];
    let set = || transact(OWN, &json!({ "sk": unique("sk"), "set": base64(value) }));
    for (limit, max, entries) in [
        ("bytesPerSecond", 10, vec![read(OWN, "large"); 3]),
        ("bytesPerSecond", 10, vec![set(), set(), set()]),
        ("storedBytes", 28_000, vec![set(), set(), set()]),
    ] {
        let master = Tenants::new(&node).master;
        master.put(OWN, "large", None, value).expect(204);
        let ann = delegate(&master, &json!({ "prefix": ANN, limit: max }));

        let statuses = statuses(&ann.pipeline(&entries));
        let served = statuses.iter().filter(|status| **status == 200);
        assert_eq!(served.count(), 1, "{limit}: {statuses:?}");
    }
}

#[test]
fn an_error_stays_small_however_much_of_the_request_it_quotes() {
    let node = Node::dev();
    let client = node.client();
    let long = "é\u{7f}".repeat(40_000);
    let wrong_type = json!({ "pk": "p", "transact": { "ops": long } });
    for (answer, rule) in [
        (client.alone(&wrong_type), "expected a list"),
        (
            client.call(client.pipeline_request(&[wrong_type])),
            "expected a list",
        ),
        (
            client.call(client.pipeline_request(&[read(&long, "sk")])),
            "KeyTooLong",
        ),
    ] {
        assert!(answer.body.len() < 16 << 10, "{} bytes", answer.body.len());
        assert!(answer.text().contains(rule), "{answer}");
    }
}

#[test]
fn a_pipeline_starts_no_more_calls_than_its_account_could_have_connections() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "32")]);
    let client = node.client();
    let entries: Vec<_> = (0..32).map(|_| increment("p")).collect();
    assert_eq!(statuses(&client.pipeline(&entries)), ["alone"; 32]);
    client.get("p", "n").expect(404);

    for some in entries.chunks(8) {
        assert_eq!(statuses(&client.pipeline(some)), [200; 8]);
    }
}

#[test]
fn the_metrics_and_the_log_show_each_entry_with_its_own_trace() {
    let node = Node::dev();
    let ann = delegate(&node.client(), &json!({ "prefix": ANN }));
    let trace = |digit: &str| format!("00-{}-{}-01", digit.repeat(32), digit.repeat(16));
    let mut entries = [read(OWN, ""), increment("u/bob/a"), increment(OWN)];
    entries[0]["traceparent"] = trace("1").into();
    entries[1]["traceparent"] = trace("2").into();
    assert_eq!(statuses(&ann.pipeline(&entries)), [400, 403, 200]);

    let metrics = node.admin().metrics();
    for sample in [
        r#"api_k2v_request_counter{api_endpoint="Pipeline"} 1"#,
        r#"api_k2v_request_counter{api_endpoint="Transact"} 2"#,
        r#"api_k2v_error_counter{api_endpoint="ReadItem",status_code="400"} 1"#,
        r#"api_k2v_error_counter{api_endpoint="Transact",status_code="403"} 1"#,
    ] {
        assert!(metrics.lines().any(|line| line == sample), "{sample}");
    }
    for (trace, cause) in [(trace("1"), "ReadItem"), (trace("2"), "outside_prefix")] {
        let log = wait_for_text(&trace, || node.log());
        let has_both = |line: &str| line.contains(&trace) && line.contains(cause);
        assert!(log.lines().any(has_both), "{log}");
    }
}
