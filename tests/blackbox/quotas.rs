//! The quotas of buckets, keys and users.

use crate::transact::transact;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{
    Client, Home, Node, Response, base64, bystander, check_error, now_s, wait_for_status,
    wait_for_text,
};

fn set_quotas(node: &Node, quotas: &Value) {
    let admin = node.admin();
    let id = admin.bucket_id(&node.bucket);
    admin
        .post(
            "/v2/UpdateBucket",
            &[("id", &id)],
            &json!({ "quotas": quotas }),
        )
        .expect(200);
}

/// The user with the prefix `u/NAME/`.
fn user(node: &Node, name: &str, stored_bytes: Option<u64>) -> Client {
    node.client().delegated(&json!({
        "expires": now_s() + 3600, "bucket": node.bucket, "prefix": format!("u/{name}/"),
        "read": true, "write": true, "storedBytes": stored_bytes,
    }))
}

fn total(node: &Node, name: &str) -> u64 {
    let id = node.admin().bucket_id(&node.bucket);
    node.admin()
        .get("/troupe/v1/GetBucketTotals", &[("id", &id)])
        .expect(200)
        .json()[name]
        .as_u64()
        .unwrap()
}

/// How many calls succeed before a quota refuses one.
#[track_caller]
fn accepted(call: impl Fn(usize) -> Response) -> usize {
    let (count, refusal) = (0..200)
        .map(call)
        .map(Response::settled)
        .enumerate()
        .find(|(_, answer)| answer.status >= 300)
        .unwrap();
    check_error(&refusal, 403, "QuotaExceeded");
    count
}

/// A node whose store leaves about a mebibyte for tombstones.
fn small_node() -> Node {
    Node::dev_in(Home::new(), &[("TROUPE_LMDB_MAP_SIZE", "12MiB")])
}

/// Enqueues jobs with long names, and leases them again and again.
fn lease_until_refused(client: &Client) {
    // More leases than `small_node` has room for: each leaves a tombstone of about a kilobyte.
    const LEASES_MAX: usize = 20_000;
    let jobs = (0..50).map(|_| json!({ "sk": "j".repeat(900), "enqueue": "" }));
    transact(client, "u/eve/q", &jobs.collect()).expect(200);
    let lease = client
        .request("POST", Some("u/eve/q"), &[("take", "")])
        .with_body(r#"{"lease":0.001}"#);
    let refusal = (0..LEASES_MAX)
        .map(|_| client.call(lease.clone()).settled())
        .find(|answer| answer.status != 200)
        .expect("a lease is refused");
    check_error(&refusal, 403, "QuotaExceeded");
}

fn refused(client: &Client, sk: &str, value: &[u8]) -> String {
    check_error(&client.put("pk", sk, None, value), 403, "QuotaExceeded")
}

/// Regression: a write during a refresh of the estimate counted twice until the next refresh.
#[test]
fn a_single_node_counts_exactly_while_its_estimate_is_refreshed() {
    const SEVERAL_REFRESHES: Duration = Duration::from_secs(4);
    let node = Node::dev();
    let client = node.client();
    set_quotas(&node, &json!({ "maxObjects": 1 }));

    let began = Instant::now();
    for sk in (0_u64..).map(|number| number.to_string()) {
        let token = client.put("pk", &sk, None, "x").expect(204).token();
        refused(&client, "another", b"x");
        client.delete("pk", &sk, Some(&token)).expect(204);
        if began.elapsed() > SEVERAL_REFRESHES {
            break;
        }
    }
}

#[test]
fn a_bucket_takes_what_fits_and_everything_that_makes_it_smaller() {
    let node = Node::dev();
    let client = node.client();
    set_quotas(&node, &json!({ "maxObjects": 3, "maxSize": 300 }));
    client.fill("pk", &["a", "b"]);
    let c = client.write("pk", "c", None, [1; 50]);
    let said = refused(&client, "d", b"");
    assert!(said.contains("may hold 3 items and holds 3"), "{said}");
    let said = check_error(
        &client.put("pk", "c", Some(&c.token), [1; 101]),
        403,
        "QuotaExceeded",
    );
    assert!(said.contains("may hold 300 bytes"), "{said}");
    let batch = json!([{ "pk": "x", "sk": "1", "v": "" }, { "pk": "x", "sk": "2", "v": "" }]);
    check_error(&client.insert_batch(&batch), 403, "QuotaExceeded");
    client.get("x", "1").expect(404);

    // A write that shrinks the bucket is accepted, even over the quota.
    set_quotas(&node, &json!({ "maxObjects": 1, "maxSize": 1 }));
    let c = client.write("pk", "c", Some(&c.token), [1; 40]);
    client.delete("pk", "c", Some(&c.token)).expect(204);
    // A repeated deletion adds a second tombstone.
    client.delete("pk", "c", Some(&c.token)).expect(204);
    client
        .delete_batch(&json!([{ "partitionKey": "pk" }]))
        .expect(200);
    set_quotas(&node, &json!({ "maxObjects": 3 }));
    client.fill("pk", &["beside", "three", "tombstones"]);
    refused(&client, "a", b"in the place of one");

    let node = Node::dev_in(node.kill(), &[]);
    refused(&node.client(), "e", b"after a restart");
    set_quotas(&node, &json!({}));
    node.client()
        .put("pk", "e", None, "without a quota")
        .expect(204);
}

#[test]
fn the_totals_of_a_bucket_are_those_of_its_index() {
    let node = Node::dev();
    let client = node.client();
    let twice = client.write("conflict", "sk", None, "one");
    client
        .put("conflict", "sk", None, "two, beside it")
        .expect(204);
    client.fill("many", &["a", "b", "c"]);
    let gone = client.write("gone", "sk", None, "x");
    client.delete("gone", "sk", Some(&gone.token)).expect(204);
    let id = node.admin().bucket_id(&node.bucket);
    let check = |node: &Node| {
        let totals = node
            .admin()
            .get("/troupe/v1/GetBucketTotals", &[("id", &id)])
            .expect(200)
            .json();
        let index = node.client().index(&[]).json();
        let rows = index["partitionKeys"].as_array().unwrap().clone();
        let sum = |name: &str| {
            rows.iter()
                .map(|row| row[name].as_u64().unwrap())
                .sum::<u64>()
        };
        let counted = json!({
            "partitions": rows.len(),
            "entries": sum("entries"),
            "conflicts": sum("conflicts"),
            "values": sum("values"),
            "bytes": sum("bytes"),
            // Four items with 25 bytes of keys and five siblings, and the deleted one.
            "storedItems": 5,
            "storedBytes": sum("bytes") + 4 * 48 + 25 + 5 * 16,
            "tombstoneBytes": 48 + 6 + 16,
        });
        assert_eq!(totals, counted);
        let conflicts = node
            .admin()
            .get("/troupe/v1/ListConflicts", &[("id", &id)])
            .expect(200)
            .json();
        let expected: Vec<Value> = rows
            .iter()
            .filter(|row| row["conflicts"] != 0)
            .map(|row| row["pk"].clone())
            .collect();
        let found = conflicts["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|found| found["partitionKey"].clone());
        assert_eq!(found.collect::<Vec<_>>(), expected);
    };
    check(&node);
    client
        .put(
            "conflict",
            "sk",
            Some(&twice.token),
            "in the place of the first",
        )
        .expect(204);
    check(&node);
    let map = node
        .admin()
        .get("/troupe/v1/GetShardMap", &[])
        .expect(200)
        .json();
    let replicas = map["versions"][0]["replicas"].as_array().unwrap();
    assert_eq!(
        (
            replicas.len(),
            replicas[0]["shards"].as_array().unwrap().len()
        ),
        (1, 1024),
        "{map}"
    );
    // They are read again at the start.
    check(&Node::dev_in(node.kill(), &[]));
}

#[test]
fn keys_count_and_a_batch_is_refused_as_a_whole() {
    let node = Node::dev();
    let client = node.client();
    let admin = node.admin();
    admin.allow(
        &admin.create_bucket("other"),
        &node.credentials,
        &[READ, WRITE],
    );
    let insert = |count: usize, padding: usize| {
        let item =
            |n| json!({ "pk": format!("{n:padding$}"), "sk": format!("{n:padding$}"), "v": "" });
        client.insert_batch(&(0..count).map(item).collect())
    };
    set_quotas(&node, &json!({ "maxObjects": 10, "maxSize": 10_000 }));
    bystander::during("batches beyond a quota", &client.in_bucket("other"), || {
        for (count, padding, rule) in [
            (11, 1, "10 items"),
            (450, 1, "10 items"),
            (5, 1000, "10000 bytes"),
        ] {
            let said = check_error(&insert(count, padding), 403, "QuotaExceeded");
            assert!(said.contains(rule) && said.contains("holds 0,"), "{said}");
        }
    });
    insert(10, 1).expect(204);
}

#[test]
fn equal_concurrent_values_count_each() {
    let node = Node::dev();
    set_quotas(&node, &json!({ "maxSize": 1500 }));
    node.client().put("pk", "sk", None, [1; 1000]).expect(204);
    refused(&node.client(), "sk", &[1; 1000]);
}

#[test]
fn finished_jobs_leave_a_user_its_whole_quota() {
    let node = Node::dev();
    let eve = user(&node, "eve", Some(12_000));
    let take = |body: &str| {
        eve.call(
            eve.request("POST", Some("u/eve/q"), &[("take", "")])
                .with_body(body.to_owned()),
        )
    };
    for _ in 0..10 {
        transact(
            &eve,
            "u/eve/q",
            &vec![json!({ "sk": "job", "enqueue": base64("work") }); 100].into(),
        )
        .expect(200);
        take(r#"{"lease":60,"limit":100}"#).expect(200);
        eve.delete_batch(&json!([{ "partitionKey": "u/eve/q" }]))
            .expect(200);
    }
    assert!(total(&node, "tombstoneBytes") > 200_000);
    eve.put("u/eve/x", "a", None, [0; 11_900]).expect(204);
}

#[test]
fn tombstones_beyond_their_allowance_refuse_new_items_until_they_are_collected() {
    let node = small_node();
    let client = node.client();
    set_quotas(&node, &json!({ "maxSize": 200_000 }));
    let kept = client.write("pk", "kept", None, "x");
    accepted(|round| {
        let item = |n| json!({ "pk": "churn", "sk": format!("{round:500}{n:500}"), "v": "" });
        let answer = client.insert_batch(&(0..100).map(item).collect());
        client
            .delete_batch(&json!([{ "partitionKey": "churn" }]))
            .expect(200);
        answer
    });
    assert!((200_000..1_500_000).contains(&total(&node, "tombstoneBytes")));
    let long_keys = |v: Value| {
        (0..150)
            .map(|n| json!({ "pk": "new", "sk": format!("{n:1000}"), "v": v }))
            .collect()
    };
    for value in [json!(""), Value::Null] {
        let said = check_error(
            &client.insert_batch(&long_keys(value)),
            403,
            "QuotaExceeded",
        );
        assert!(said.contains("bytes of tombstones"), "{said}");
    }
    client.delete("pk", "kept", Some(&kept.token)).expect(204);

    let node = Node::dev_in(
        node.stop(),
        &[
            ("TROUPE_LMDB_MAP_SIZE", "12MiB"),
            ("TROUPE_TOMBSTONE_DELAY_SECONDS", "1"),
        ],
    );
    wait_for_status("there is room again", 204, || {
        node.client().insert_batch(&long_keys(json!("")))
    });
}

#[test]
fn a_full_user_alone_is_refused_in_every_kind_of_write_and_can_still_delete() {
    let node = Node::dev();
    let [eve, ann] = ["eve", "ann"].map(|name| user(&node, name, Some(1100)));
    // Overwriting uses nothing up.
    let mut item = eve.write("u/eve/x", "a", None, [0; 1000]);
    for round in 1..4 {
        item = eve.write("u/eve/x", "a", Some(&item.token), [round; 1000]);
    }
    let entry = |pk| json!({ "pk": pk, "sk": "b", "v": "" });
    for answer in [
        eve.put("u/eve/y", "b", None, ""),
        eve.insert_batch(&json!([entry("u/eve/x")])),
        eve.insert_batch(&json!([entry("u/eve/y"), entry("u/eve/z")])),
        eve.call(
            eve.request("PUT", Some("u/eve/x"), &[("sort_key", "b")])
                .with("if-none-match", "*"),
        ),
        transact(&eve, "u/eve/x", &json!([{ "sk": "b", "add": 1 }])),
        transact(&eve, "u/eve/x", &json!([{ "sk": "b", "enqueue": "" }])),
        transact(
            &eve,
            "u/eve/x",
            &json!([{ "sk": "a", "touch": true, "ttl": 3600 }]),
        ),
    ] {
        let said = check_error(&answer, 403, "QuotaExceeded");
        assert!(
            said.contains("credentials may hold 1100 bytes") && said.contains("holds 1072,"),
            "{said}"
        );
    }
    ann.put("u/ann/x", "a", None, [0; 1000]).expect(204);

    // A deletion may be repeated far beyond a quota.
    let lowered = user(&node, "eve", Some(1));
    (0..4).for_each(|_| {
        _ = lowered
            .delete("u/eve/x", "a", Some(&item.token))
            .expect(204);
    });
    eve.put("u/eve/y", "b", None, [0; 1000]).expect(204);

    let node = Node::dev_in(node.kill(), &[]);
    check_error(
        &user(&node, "eve", Some(1100)).put("u/eve/z", "c", None, ""),
        403,
        "QuotaExceeded",
    );
}

#[test]
fn concurrent_writes_through_one_node_do_not_exceed_the_quota_of_a_user() {
    let node = Node::dev();
    std::thread::scope(|threads| {
        for thread in 0..16 {
            let eve = user(&node, "eve", Some(10_000));
            threads.spawn(move || {
                accepted(|n| eve.put(&format!("u/eve/{thread}"), &n.to_string(), None, [0; 1000]))
            });
        }
    });
    let eve = user(&node, "eve", Some(10_000));
    accepted(|n| eve.put("u/eve/last", &n.to_string(), None, [0; 1000]));
    assert_eq!(total(&node, "storedItems"), 9);
}

#[test]
fn the_quota_of_a_key_covers_where_it_may_write_and_raises_an_alarm() {
    let node = Node::dev();
    let admin = node.admin();
    let key = node.admin().create_key("app", &node.credentials.region);
    admin.allow(&admin.create_bucket("other"), &key, &[WRITE]);
    admin.allow_prefix(&admin.bucket_id(&node.bucket), &key, &[WRITE], "app/");
    node.cli
        .run(&["key", "set", "app", "--stored-bytes", "3300"]);
    node.client()
        .put("elsewhere", "a", None, [0; 5000])
        .expect(204);
    let alarms = |count| {
        wait_for_text(
            &format!("alarm=\"quota_almost_full\",severity=\"warning\"}} {count}"),
            || admin.metrics(),
        );
    };
    alarms(0);

    let app = node.client().with_key(&key);
    app.in_bucket("other")
        .put("pk", "a", None, [0; 1000])
        .expect(204);
    assert_eq!(
        accepted(|n| app.put("app/x", &n.to_string(), None, [0; 1000])),
        2
    );
    let policy =
        json!({ "expires": now_s() + 3600, "bucket": "other", "prefix": "pk", "write": true });
    let said = refused(&app.in_bucket("other").delegated(&policy), "b", &[0; 1000]);
    assert!(said.contains("share with others"), "{said}");
    let said = refused(&app.in_bucket("other"), "b", &[0; 1000]);
    assert!(
        said.contains("the access key may hold 3300 bytes"),
        "{said}"
    );
    alarms(1);
    let used = said
        .split_once("holds ")
        .unwrap()
        .1
        .split_once(',')
        .unwrap()
        .0;
    wait_for_text(&format!("({used} bytes used)"), || {
        node.cli.run(&["key", "info", "app"])
    });
    wait_for_text(&format!("uses {used} of its 3300"), || {
        String::from_utf8(node.cli.try_run(&["alarms"]).out).unwrap()
    });
    set_quotas(&node, &json!({ "maxSize": 7500 }));
    alarms(2);
}

#[test]
fn a_user_who_deletes_what_never_existed_leaves_room_for_others_and_is_named() {
    let node = small_node();
    let [eve, ann] = ["eve", "ann"].map(|name| user(&node, name, None));
    set_quotas(&node, &json!({ "maxObjects": 1000 }));
    ann.put("u/ann/notes", "a", None, "hello").expect(204);
    let delete = |keys: std::ops::Range<usize>| {
        eve.insert_batch(
            &keys
                .map(|n| json!({ "pk": "u/eve/hidden", "sk": format!("{n:1000}") }))
                .collect(),
        )
    };
    check_error(&delete(0..999), 403, "QuotaExceeded");
    let deleted = 50 * accepted(|n| delete(n * 50..(n + 1) * 50));
    assert!(deleted > 0);
    ann.put("u/ann/notes", "b", None, "new").expect(204);
    let largest = node.cli.run(&["bucket", "largest", &node.bucket]);
    let first = largest.lines().find(|line| line.contains("u/")).unwrap();
    assert!(
        first
            .split_whitespace()
            .rev()
            .take(3)
            .eq(["u/eve/hidden", &deleted.to_string(), "0"]),
        "{largest}"
    );
}

#[test]
fn a_prefix_of_several_pages_is_counted_exactly() {
    let node = Node::dev();
    let item =
        |n| json!({ "pk": format!("u/eve/{n}"), "sk": "s", "v": (n % 2 == 0).then_some("") });
    node.client()
        .insert_batch(&(0..1100).map(item).collect())
        .expect(204);
    let said = check_error(
        &user(&node, "eve", Some(1)).put("u/eve/x", "s", None, ""),
        403,
        "QuotaExceeded",
    );
    assert!(
        said.contains(&format!("holds {},", total(&node, "storedBytes"))),
        "{said}"
    );
}

#[test]
fn each_time_of_expiry_is_charged_with_its_copies_of_the_sort_key() {
    let node = Node::dev();
    set_quotas(&node, &json!({ "maxSize": 1 << 20 }));
    let value = |n, at| json!({ "pk": "pk", "sk": format!("{n:1024}"), "v": "", "expires": 4_000_000_000_u64 + at });
    assert_eq!(
        accepted(|n| node
            .client()
            .insert_batch(&(0..100).map(|at| value(n, at)).collect())),
        4
    );
}

#[test]
fn the_idempotency_records_of_a_user_may_be_larger_than_its_small_quota() {
    let node = Node::dev();
    let read = |name: &str| {
        let ops = json!([{ "sk": "large", "get": true }, { "sk": "count", "add": 1 }]);
        transact(
            &user(&node, name, Some(1 << 20)),
            &format!("u/{name}/x"),
            &ops,
        )
        .settled()
        .status
    };
    node.client()
        .put("u/eve/x", "large", None, vec![0; 400_000])
        .expect(204);
    assert_eq!(["eve"; 5].map(read), [200; 5]);
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn leases_go_on_beyond_the_allowance_for_tombstones_but_not_for_ever() {
    let node = small_node();
    set_quotas(&node, &json!({ "maxSize": 200_000 }));
    lease_until_refused(&node.client());
    assert!((1_500_000..6_000_000).contains(&total(&node, "tombstoneBytes")));
    refused(&node.client(), "new", b"");
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn the_leases_of_a_user_leave_room_for_others() {
    for (is_of_key, of_user, most) in [(true, None, 1_500_000), (false, Some(100_000), 750_000)] {
        let node = small_node();
        if is_of_key {
            node.cli.run(&[
                "key",
                "set",
                &node.credentials.key_id,
                "--stored-bytes",
                "2000000",
            ]);
        } else {
            set_quotas(&node, &json!({ "maxSize": 2_000_000 }));
        }
        lease_until_refused(&user(&node, "eve", of_user));
        let stored = total(&node, "tombstoneBytes");
        assert!(
            (most / 2..=most).contains(&stored),
            "{stored} with {of_user:?}"
        );
        user(&node, "ann", None)
            .put("u/ann/x", "a", None, [0; 2000])
            .expect(204);
    }
}

#[test]
fn the_idempotency_records_of_many_users_leave_the_disk_to_another_tenant_and_are_shown() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_LMDB_MAP_SIZE", "40MiB")]);
    node.cli.run(&[
        "key",
        "set",
        &node.credentials.key_id,
        "--stored-bytes",
        "8MiB",
    ]);
    let ops = json!([{ "sk": "large", "get": true }, { "sk": "none", "delete": true }]);
    let mut served = 0;
    for name in ["a", "b", "c", "d"] {
        let eve = user(&node, name, Some(1 << 20));
        let pk = format!("u/{name}/x");
        eve.put(&pk, "large", None, vec![0; 400_000]).expect(204);
        let (count, refusal) = (0..100)
            .map(|_| transact(&eve, &pk, &ops).settled())
            .enumerate()
            .find(|(_, answer)| answer.status != 200)
            .unwrap();
        check_error(&refusal, 429, "SlowDown");
        served += count as u64;
    }
    assert!((4..12).contains(&served), "{served}");
    transact(
        &user(&node, "ann", None),
        "u/ann/x",
        &json!([{ "sk": "a", "get": true, "add": 1 }]),
    )
    .expect(200);
    node.client()
        .put("pk", "a", None, vec![0; 1 << 20])
        .expect(204);

    let admin = node.admin();
    let held = admin.gauge("idempotency_bytes");
    assert_eq!(held / 400_000, served);
    for (call, id) in [
        ("/v2/GetBucketInfo", admin.bucket_id(&node.bucket)),
        ("/v2/GetKeyInfo", node.credentials.key_id.clone()),
    ] {
        assert_eq!(
            admin.get(call, &[("id", &id)]).expect(200).json()["idempotencyBytes"],
            held
        );
    }
    wait_for_text("no room for their idempotency records", || {
        String::from_utf8(node.cli.try_run(&["alarms"]).out).unwrap()
    });
}

#[test]
fn no_quota_tells_a_key_what_a_prefix_holds_that_it_may_not_read() {
    let node = Node::dev();
    let admin = node.admin();
    let id = admin.bucket_id(&node.bucket);
    node.client()
        .put("reset/7", "k", None, [0; 3000])
        .expect(204);
    set_quotas(&node, &json!({ "maxSize": 10_000 }));
    let probe = |key: &Client, prefix: &str, pk: &str, stored_bytes: Option<u64>, bytes: usize| {
        let policy = json!({ "expires": now_s() + 3600, "bucket": id, "prefix": prefix, "write": true, "storedBytes": stored_bytes });
        key.delegated(&policy)
            .put(pk, "probe", None, vec![0; bytes])
    };
    let [writer, confined] =
        ["writer", "confined"].map(|name| admin.create_key(name, &node.credentials.region));
    admin.allow(&id, &writer, &[WRITE]);
    admin.allow_prefix(&id, &writer, &[READ], "public/");
    admin.allow_prefix(&id, &confined, &[READ, WRITE], "reset/own/");
    let [writer, confined] = [writer, confined].map(|key| node.client().with_key(&key));

    for prefix in ["reset/6", "reset/7"] {
        assert!(
            check_error(
                &probe(&writer, prefix, prefix, Some(1), 0),
                400,
                "InvalidToken"
            )
            .contains("storedBytes")
        );
    }
    check_error(
        &probe(&writer, "public/", "public/a", Some(1), 0),
        403,
        "QuotaExceeded",
    );
    // A policy that is wider than its key counts only the key's partitions.
    let said = check_error(
        &probe(&confined, "reset/", "reset/own/a", Some(1), 0),
        403,
        "QuotaExceeded",
    );
    assert!(said.contains("holds 0,"), "{said}");
    // A share would refuse this, because the prefix holds something.
    probe(&writer, "reset/7", "reset/7", None, 3000).expect(204);
}

#[test]
fn concurrent_users_do_not_overfill_a_bucket() {
    let node = Node::dev();
    set_quotas(&node, &json!({ "maxSize": 10_000 }));
    let start = &std::sync::Barrier::new(12);
    std::thread::scope(|threads| {
        for number in 0..12 {
            let client = user(&node, &number.to_string(), None);
            threads.spawn(move || {
                start.wait();
                client
                    .put(&format!("u/{number}/x"), "a", None, [0; 4500])
                    .status
            });
        }
    });
    assert_eq!(total(&node, "storedItems"), 1);
}

#[test]
fn a_refusal_shows_a_user_only_its_own_numbers() {
    let node = Node::dev();
    set_quotas(&node, &json!({ "maxSize": 2000 }));
    node.client()
        .put("u/ann/x", "a", None, [0; 1234])
        .expect(204);
    for (stored_bytes, digits) in [(None, "0"), (Some(5000), "")] {
        let eve = user(&node, "eve", stored_bytes);
        let value = base64("v".repeat(900));
        let entry = |pk| json!({ "pk": pk, "sk": "a", "v": value });
        for answer in [
            eve.put("u/eve/x", "a", None, [0; 900]),
            eve.insert_batch(&json!([entry("u/eve/x"), entry("u/eve/y")])),
            transact(&eve, "u/eve/x", &json!([{ "sk": "a", "set": value }])),
        ] {
            let said = check_error(&answer, 403, "QuotaExceeded");
            assert_eq!(
                said.matches(char::is_numeric).collect::<String>(),
                digits,
                "{said}"
            );
        }
    }
}
