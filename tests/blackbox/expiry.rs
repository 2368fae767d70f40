//! Tests values that expire. `tests/cluster/expiry.rs` tests expiry with wrong clocks.

use serde_json::{Value, json};
use troupe_harness::answers::sort_keys_of;
use troupe_harness::{
    Client, Home, Item, Node, Response, base64, check_error, now_s, page_items, shared_node,
    unique, wait_for_status, wait_until,
};

/// The first second of the year 3000.
const FAR: u64 = 32_503_680_000;

fn put(client: &Client, pk: &str, sk: &str, expiry: (&str, &str), value: &str) -> Response {
    client.call(
        client
            .request("PUT", Some(pk), &[("sort_key", sk), expiry])
            .with_body(value),
    )
}

fn get(client: &Client, pk: &str, sk: &str) -> Response {
    client.get_accepting(pk, sk, "application/json").expect(200)
}

fn expires(answer: &Response) -> Option<&str> {
    answer.header("x-troupe-expires")
}

fn expiry_second(answer: &Response) -> Option<u64> {
    expires(answer)?.split('.').next()?.parse().ok()
}

fn counters(client: &Client, pk: &str) -> Value {
    let listed = client.index(&[("prefix", pk)]).expect(200).json()["partitionKeys"][0].clone();
    json!(["entries", "conflicts", "values", "bytes"].map(|name| listed[name].clone()))
}

/// Writes a value that expires soon, and reads it before it does. Returns its key, the item and the
/// expiry.
fn short_lived(client: &Client, pk: &str) -> (String, Item, u64) {
    let attempt = |ttl: u64| {
        let sk = format!("ttl-{ttl}");
        put(client, pk, &sk, ("ttl", &ttl.to_string()), "short").expect(204);
        let answer = get(client, pk, &sk);
        Some((sk, Item::of_answer(&answer), expiry_second(&answer)?))
    };
    [1, 4, 16]
        .into_iter()
        .find_map(attempt)
        .expect("a value is read within its time to live")
}

#[test]
fn reads_and_listings_show_the_expiry_and_overwriting_ends_it() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("shown");
    let before = now_s();
    put(&client, &pk, "ttl", ("ttl", "3600"), "a").expect(204);
    let answer = get(&client, &pk, "ttl");
    let at = expiry_second(&answer).unwrap();
    assert!((before + 3599..=now_s() + 3601).contains(&at), "{answer}");
    client
        .put(&pk, "ttl", Some(&answer.token()), "for ever")
        .expect(204);
    assert_eq!(expires(&get(&client, &pk, "ttl")), None);

    let large = "x".repeat(10_000);
    let entry = |value: &str, expires: Value| json!({ "pk": pk, "sk": "several", "v": base64(value), "expires": expires });
    let batch = json!([
        entry(&large, json!(FAR)),
        entry("b", Value::Null),
        entry(&large, json!(FAR + 1))
    ]);
    client.insert_batch(&batch).expect(204);
    let answer = get(&client, &pk, "several");
    assert_eq!(answer.json(), json!([base64(&large), base64("b")]));
    assert_eq!(
        expires(&answer),
        Some(format!("{},never", FAR + 1).as_str())
    );
    let listed = client
        .search(&json!([{ "partitionKey": pk }]))
        .expect(200)
        .json()[0]
        .clone();
    for page in [
        listed,
        client.poll_range(&pk, &json!({})).expect(200).json(),
    ] {
        assert_eq!(page["items"][0]["expires"], json!([FAR + 1, null]));
        assert_eq!(page["items"][1].get("expires"), None);
    }
}

#[test]
fn an_expired_value_is_a_tombstone_in_every_read() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("hidden");
    client.fill(&pk, &["beside"]);
    for sk in ["alone", "beside"] {
        put(&client, &pk, sk, ("expires", "1"), "expired").expect(204);
    }
    assert_eq!(counters(&client, &pk), json!([1, 0, 1, "beside".len()]));
    let alone = get(&client, &pk, "alone");
    assert_eq!((alone.json(), expires(&alone)), (json!([null]), None));
    assert!(client.read(&pk, "beside").holds(&[Some("beside")]));
    let page = client
        .search(&json!([{ "partitionKey": pk, "limit": 1 }]))
        .expect(200)
        .json();
    assert_eq!(
        (sort_keys_of(&page[0]), &page[0]["more"]),
        (vec!["beside".to_owned()], &json!(false))
    );
    assert!(
        client
            .write(&pk, "alone", Some(&alone.token()), "again")
            .holds(&[Some("again")])
    );
}

#[test]
fn a_poll_receives_the_expiry_once_and_not_before_its_second() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("polled");
    let (sk, live, at) = short_lived(&client, &pk);
    let first = client
        .poll_range(&pk, &json!({ "prefix": sk }))
        .expect(200)
        .json();

    let woken = client
        .call(
            client
                .poll_request(&pk, &sk, &live.token, "600")
                .with("accept", "application/json"),
        )
        .expect(200);
    assert!(Item::of_answer(&woken).holds(&[None]), "{woken}");
    assert!(now_s() >= at);
    client.poll(&pk, &sk, &woken.token(), "1").expect(304);

    let mut page = first;
    while !page_items(&page)[0].1.holds(&[None]) {
        let body = json!({ "prefix": sk, "seenMarker": page["seenMarker"] });
        page = client.poll_range(&pk, &body).expect(200).json();
    }
    assert!(
        client
            .write(&pk, &sk, Some(&live.token), "again")
            .holds(&[Some("again")]),
        "the old token is valid"
    );
}

#[test]
fn conditions_and_etags_take_an_expired_value_for_absent() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("lease");
    let lease = |expires: u64, condition: (&str, &str)| {
        let request = client.request(
            "PUT",
            Some(&pk),
            &[("sort_key", "lock"), ("expires", &expires.to_string())],
        );
        client.call(request.with(condition.0, condition.1).with_body("mine"))
    };
    let absent = client.get(&pk, "lock").expect(404).etag();
    let ended = lease(1, ("if-none-match", "*")).expect(204).etag();
    assert_eq!(get(&client, &pk, "lock").etag(), absent);
    lease(FAR, ("if-match", &ended)).expect(412);
    lease(FAR, ("if-match", "*")).expect(412);
    let held = lease(FAR, ("if-none-match", "*")).expect(204).etag();
    lease(FAR, ("if-none-match", "*")).expect(412);
    lease(FAR + 1, ("if-match", &held)).expect(204);
    assert_eq!(
        expires(&get(&client, &pk, "lock")),
        Some((FAR + 1).to_string().as_str())
    );
}

#[test]
fn a_wrong_expiry_is_refused_and_nothing_is_stored() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("refused");
    for expiry in [("ttl", "0"), ("ttl", "soon"), ("expires", "1798761600000")] {
        let message = check_error(&put(&client, &pk, "sk", expiry, "v"), 400, "InvalidRequest");
        assert!(message.contains(expiry.0), "{message}");
    }
    let both = json!([{ "pk": pk, "sk": "sk", "v": "" }, { "pk": pk, "sk": "b", "v": "", "ttl": 1, "expires": 1 }]);
    assert!(check_error(&client.insert_batch(&both), 400, "InvalidRequest").contains("element 1"));
    client.get(&pk, "sk").expect(404);
}

#[test]
fn values_that_expire_together_are_deleted_after_a_crash() {
    let node = Node::fresh(&[]);
    put(
        &node.client(),
        "p0",
        "stays",
        ("expires", &FAR.to_string()),
        "v",
    )
    .expect(204);
    let entry = |at: usize| json!({ "pk": format!("p{}", at % 3), "sk": format!("{at:04}"), "v": "", "ttl": 1 });
    node.client()
        .insert_batch(&(0..600).map(entry).collect())
        .expect(204);

    let node = Node::restart(node.kill(), &[]);
    let client = node.client();
    let id = node.admin().bucket_id(&node.bucket);
    wait_until("only one value counts", || {
        let totals = node
            .admin()
            .get("/troupe/v1/GetBucketTotals", &[("id", &id)])
            .expect(200)
            .json();
        if totals["entries"] == 1 {
            Ok(())
        } else {
            Err(totals.to_string())
        }
    });
    assert_eq!(counters(&client, "p"), json!([1, 0, 1, 1]));
    assert_eq!(
        expires(&get(&client, "p0", "stays")),
        Some(FAR.to_string().as_str())
    );
}

#[test]
fn an_expired_value_frees_its_quota_and_is_collected() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")]);
    let client = node.client();
    let id = node.admin().bucket_id(&node.bucket);
    node.admin()
        .post(
            "/v2/UpdateBucket",
            &[("id", &id)],
            &json!({ "quotas": { "maxSize": 15_000 } }),
        )
        .expect(200);
    let large = "x".repeat(10_000);
    put(&client, "pk", "first", ("ttl", "1"), &large).expect(204);
    wait_for_status("the tombstone is collected", 404, || {
        client.get("pk", "first")
    });
    client.put("pk", "second", None, &large).expect(204);
    check_error(
        &client.put("pk", "third", None, &large),
        403,
        "QuotaExceeded",
    );
}

#[test]
fn a_write_without_a_token_supersedes_what_has_expired() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("superseded");
    let entry = |sk: &str| json!({ "pk": pk, "sk": sk, "v": base64("new") });
    let check = |sk: &str, write: &dyn Fn(&str)| {
        put(&client, &pk, sk, ("expires", "1"), "expired").expect(204);
        write(sk);
        assert_eq!(get(&client, &pk, sk).json(), json!([base64("new")]), "{sk}");
    };
    check("plain", &|sk| {
        _ = client.put(&pk, sk, None, "new").expect(204);
    });
    check("batch", &|sk| {
        _ = client.insert_batch(&json!([entry(sk)])).expect(204);
    });
    check("conditional", &|sk| {
        let request = client.request("PUT", Some(&pk), &[("sort_key", sk)]);
        client
            .call(request.with("if-none-match", "*").with_body("new"))
            .expect(204);
    });
    check("beside a condition", &|sk| {
        let conditional = json!({ "pk": pk, "sk": "other", "v": base64("new"), "if": "absent" });
        client
            .insert_batch(&json!([conditional, entry(sk)]))
            .expect(204);
    });
    assert_eq!(counters(&client, &pk), json!([5, 0, 5, 5 * "new".len()]));

    let beat = |at: usize| json!({ "pk": pk, "sk": "heartbeat", "v": base64(at.to_string()), "expires": 1 });
    // A node that has just started discards nothing, until gossip brings it the clocks of a
    // majority.
    wait_for_status("each beat discards the last", 204, || {
        client.insert_batch(&(0..600).map(beat).collect())
    });
}

#[test]
fn an_expiry_keeps_its_milliseconds() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("milliseconds");
    put(&client, &pk, "a", ("expires", "32503680000.0061"), "v").expect(204);
    assert_eq!(expires(&get(&client, &pk, "a")), Some("32503680000.007"));
    let entry = |sk: &str, ttl: f64| json!({ "pk": pk, "sk": sk, "v": "", "ttl": ttl });
    client
        .insert_batch(&json!([entry("b", 3600.0), entry("c", 3600.25)]))
        .expect(204);
    let page = client
        .search(&json!([{ "partitionKey": pk }]))
        .expect(200)
        .json();
    let [b, c] = [1, 2].map(|at| page[0]["items"][at]["expires"][0].as_f64().unwrap());
    assert_eq!(format!("{:.3}", c - b), "0.250");
}
