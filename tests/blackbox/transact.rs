//! Tests Transact, which applies several operations to one partition atomically.

use crate::prefixes::Tenants;
use serde_json::{Value, json};
use troupe_harness::admin::WRITE;
use troupe_harness::{
    Client, Request, Response, Signing, base64, check_error, now_s, shared_node, unique,
};

/// A moment in the year 3000.
const FAR: f64 = 32_503_680_000.125;

/// Returns a new idempotency key with the timestamp `unix_s`.
pub(crate) fn id_at(unix_s: u64) -> String {
    format!("{}-{:032x}", unix_s * 1000, rand::random::<u128>())
}

/// Builds a Transact request with a new idempotency key. Sending a clone of the request is a retry.
pub(crate) fn transaction(client: &Client, pk: &str, ops: &Value) -> Request {
    let body = json!({ "id": id_at(now_s()), "ops": ops });
    client
        .request("POST", Some(pk), &[("transact", "")])
        .with_body(body.to_string())
}

pub(crate) fn transact(client: &Client, pk: &str, ops: &Value) -> Response {
    client.call(transaction(client, pk, ops))
}

/// The result of a single operation that succeeds.
#[track_caller]
pub(crate) fn result_of(client: &Client, pk: &str, op: &Value) -> Value {
    transact(client, pk, &json!([op])).expect(200).json()["results"][0].take()
}

/// One field of each object of a list.
pub(crate) fn column(list: &Value, field: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|object| object[field].clone())
        .collect()
}

#[test]
fn each_operation_has_a_result_that_agrees_with_a_later_read() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("transact");
    client.fill(&pk, &["a", "c", "d", "s"]);
    client.put(&pk, "c", None, "sibling").expect(204);
    let ops = json!([
        { "sk": "a", "get": true },
        { "sk": "b", "get": true, "if": "absent" },
        { "sk": "c", "set": base64("only") },
        { "sk": "d", "delete": true, "get": true },
        { "sk": "n", "add": -3 },
        { "sk": "s", "touch": true, "expires": FAR },
        { "sk": "t", "touch": true, "ttl": 60 },
    ]);
    let results = transact(&client, &pk, &ops).expect(200).json()["results"].take();
    assert_eq!(
        column(&results, "existed"),
        json!([true, false, true, true, false, true, false])
    );
    assert_eq!(
        column(&results, "v"),
        json!([[base64("a")], [], null, [base64("d")], null, null, null])
    );
    assert_eq!(
        column(&results, "sum"),
        json!([null, null, null, null, -3, null, null])
    );
    assert_eq!(
        column(&results, "expires"),
        json!([null, null, null, null, null, FAR, null])
    );
    for result in results.as_array().unwrap() {
        assert_eq!(
            result["etag"],
            client.get(&pk, result["sk"].as_str().unwrap()).etag(),
            "{result}"
        );
    }
    for (sk, value) in [
        ("c", Some("only")),
        ("d", None),
        ("n", Some("-3")),
        ("s", Some("s")),
    ] {
        assert!(client.read(&pk, sk).holds(&[value]), "{sk}");
    }
    client.get(&pk, "t").expect(404);
    assert!(
        client
            .write(&pk, "c", results[2]["ct"].as_str(), "next")
            .holds(&[Some("next")])
    );
    let kept = result_of(
        &client,
        &pk,
        &json!({ "sk": "s", "get": true, "touch": true, "expires": "never" }),
    );
    assert_eq!(
        (&kept["vExpires"], kept.get("expires")),
        (&json!([FAR]), None)
    );
}

#[test]
fn attached_values_are_stored_once_and_only_with_their_exact_lengths() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("attached");
    let ops = json!([
        { "sk": "a", "set": 3 },
        { "sk": "b", "set": base64("inline") },
        { "sk": "empty", "set": 0 },
        { "sk": "job", "enqueue": 2 },
    ]);
    let json = json!({ "id": id_at(now_s()), "ops": ops }).to_string();
    let request = |attached: &str| {
        let request = client.request("POST", Some(&pk), &[("transact", "")]);
        request.with_body(format!("{json}{attached}"))
    };

    for wrong in ["", "\0", "\0a\0{j", "\0a\0{jkl", "a\0{jk"] {
        client.call(request(wrong)).expect(400);
        client.get(&pk, "b").expect(404);
    }

    let results = client.call(request("\0a\0{jk")).expect(200).json();
    let job = results["results"][3]["sk"].as_str().unwrap();
    for (sk, value) in [("a", "a\0{"), ("b", "inline"), ("empty", ""), (job, "jk")] {
        assert!(client.read(&pk, sk).holds(&[Some(value)]), "{sk}");
    }

    // A retry is recognised whether or not its signature states the hash of its body.
    for (covers_body, states_payload) in [(true, true), (true, false), (false, true)] {
        let signing = Signing {
            covers_body,
            states_payload,
            ..Signing::default()
        };
        let retry = client.credentials.sign_as(request("\0a\0{jk"), &signing);
        assert_eq!(client.exchange(&retry).expect(200).json(), results);
    }
    let other = client.call(request("\0a\0{jK")).expect(400);
    assert_eq!(other.json()["code"], "IdempotencyKeyReused");
}

#[test]
fn a_refusal_names_each_reason_and_changes_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("reasons");
    for (sk, value) in [("text", "1.0"), ("two", "1"), ("two", "2")] {
        client.put(&pk, sk, None, value).expect(204);
    }
    assert_eq!(
        result_of(
            &client,
            &pk,
            &json!({ "sk": "top", "add": i64::MAX, "expires": FAR })
        )["sum"],
        i64::MAX
    );
    let ops = json!([
        { "sk": "fine", "set": "" },
        { "sk": "none", "if": "exists" },
        { "sk": "text", "add": 1 },
        { "sk": "two", "add": 1 },
        { "sk": "top", "add": 1 },
        { "sk": "low", "add": -1, "min": 0 },
        { "sk": "high", "add": 2, "max": 1 },
    ]);
    let failed = transact(&client, &pk, &ops).expect(412).json()["failed"].take();
    let reasons = [
        "condition",
        "notInteger",
        "severalValues",
        "overflow",
        "belowMin",
        "aboveMax",
    ];
    assert_eq!(column(&failed, "reason"), json!(reasons));
    assert_eq!(
        column(&failed, "expires"),
        json!([null, null, null, FAR, null, null])
    );
    client.get(&pk, "fine").expect(404);
    let refusal = transact(&client, &pk, &json!([ops[2], ops[1]]))
        .expect(412)
        .json();
    assert_eq!(
        refusal["message"],
        "an item is not an integer: nothing of the request was stored"
    );
}

#[test]
fn an_error_names_the_position_of_an_operation_only_among_several() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("position");
    let valid = json!({ "sk": "a", "get": true });
    let invalid = json!({ "sk": "b", "if": "no etag", "delete": true });
    let message = |ops| check_error(&transact(&client, &pk, &ops), 400, "InvalidRequest");

    let alone = message(json!([invalid]));
    assert!(alone.starts_with("a condition must be"), "{alone}");
    assert_eq!(
        message(json!([valid, invalid])),
        format!("element 1 of the list, counted from 0: {alone}")
    );
}

#[test]
fn revisions_ascend_across_deletions_and_a_retry_has_the_same() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("revisions");
    let mut last = (now_s() - 3600) * 1_000_000;
    for sk in ["a", "a", "b"] {
        let set = transaction(&client, &pk, &json!([{ "sk": sk, "set": "" }]));
        let [revision, repeated] = [set.clone(), set].map(|copy| {
            client.call(copy).expect(200).json()["results"][0]["revision"]
                .as_u64()
                .unwrap()
        });
        assert!(
            last < revision && revision < 1 << 53,
            "{last}, then {revision}"
        );
        assert_eq!(repeated, revision);
        assert_eq!(
            result_of(&client, &pk, &json!({ "sk": sk, "delete": true })).get("revision"),
            None
        );
        last = revision;
    }
}

#[test]
fn a_counter_keeps_its_first_expiry_and_starts_anew_after_it() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("window");
    let add = |expires: f64| {
        result_of(
            &client,
            &pk,
            &json!({ "sk": "n", "add": 1, "expires": expires }),
        )
    };
    add(1.0);
    let sums = json!([add(FAR), add(FAR + 1.0)]);
    assert_eq!(
        (column(&sums, "sum"), column(&sums, "expires")),
        (json!([1, 2]), json!([FAR, FAR]))
    );
}

#[test]
fn racing_additions_all_succeed_with_different_sums() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("counter");
    let add = |client: &Client| {
        result_of(client, &pk, &json!({ "sk": "n", "add": 1 }))["sum"]
            .as_u64()
            .unwrap()
    };
    let mut sums: Vec<u64> = std::thread::scope(|scope| {
        let racers = [(); 8]
            .map(|()| client.clone())
            .map(|client| scope.spawn(move || [(); 10].map(|()| add(&client))));
        racers
            .into_iter()
            .flat_map(|racer| racer.join().unwrap())
            .collect()
    });
    sums.sort_unstable();
    assert_eq!(sums, (1..=80).collect::<Vec<_>>());
}

#[test]
fn a_transaction_that_is_not_understood_does_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("misspelt");
    for (op, naming) in [
        (json!({ "sk": "first", "get": true }), "each item once"),
        (json!({ "sk": "k", "delete": false }), "or an action"),
        (
            json!({ "sk": "k", "set": null, "if": "exists" }),
            "needs a value",
        ),
        (
            json!({ "sk": "k", "set": "", "delete": true }),
            "only one of",
        ),
        (json!({ "sk": "k", "set": "", "max": 1 }), "need 'add'"),
        (json!({ "sk": "k", "set": "", "delay": 1 }), "'delay' needs"),
        (json!({ "sk": "k", "set": "", "ttl": 0 }), "'ttl' must"),
        (json!({ "sk": "k", "set": "?" }), "base64"),
        (
            json!({ "sk": "k", "add": 1, "maximum": 1 }),
            "unknown field",
        ),
        (json!({ "sk": "k", "add": 1, "min": 2, "max": 1 }), "exceed"),
        (json!({ "sk": "k", "add": 1.5 }), "i64"),
        (json!({ "sk": "k", "delete": true, "ttl": 1 }), "need 'set'"),
        (
            json!({ "sk": "k", "touch": true, "ttl": null }),
            "'touch' needs",
        ),
        (
            json!({ "sk": "k", "touch": true, "ttl": 1, "expires": "never" }),
            "combined",
        ),
        (
            json!({ "sk": "k", "touch": true, "expires": "soon" }),
            "never",
        ),
        (
            json!({ "sk": "k", "enqueue": "", "if": "absent" }),
            "neither 'if'",
        ),
        (
            json!({ "sk": "k", "enqueue": "", "delay": 1e18 }),
            "'delay' must",
        ),
        (json!({ "sk": "k", "requeue": true }), "job's key"),
        (
            json!({ "sk": "k", "enqueue": "", "lease": 1 }),
            "'lease' needs",
        ),
        (
            json!({ "sk": "k", "requeue": true, "lease": 1, "delay": 1 }),
            "combined",
        ),
    ] {
        let answer = transact(&client, &pk, &json!([{ "sk": "first", "set": "" }, op]));
        assert!(
            check_error(&answer, 400, "InvalidRequest").contains(naming),
            "{op}: {answer}"
        );
    }
    for (count, status) in [(0, 400), (1000, 200), (1001, 400)] {
        let ops = (0..count)
            .map(|at| json!({ "sk": at.to_string(), "get": true }))
            .collect();
        transact(&client, &pk, &ops).expect(status);
    }
    transact(
        &client,
        &pk,
        &json!([{ "sk": "k", "set": base64(vec![0; (1 << 20) + 1]) }]),
    )
    .expect(413);
    check_error(
        &transact(
            &client,
            &pk,
            &json!([{ "sk": "k".repeat(1024), "enqueue": "" }]),
        ),
        400,
        "KeyTooLong",
    );
    assert_eq!(
        client.list(&json!({ "partitionKey": pk, "tombstones": true })),
        []
    );
}

#[test]
fn a_key_that_may_not_read_learns_nothing_from_its_results() {
    let node = shared_node();
    let writer = Tenants::new(&node).restricted(&[WRITE], "u/ann/");
    let result = result_of(&writer, "u/ann/a", &json!({ "sk": "sk", "delete": true }));
    assert_eq!(result, json!({ "sk": "sk" }));
}
