//! Bucket quotas.

use serde_json::{Value, json};
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{Client, Home, Node, bystander, check_error, wait_for_status};

fn set_quotas(node: &Node, quotas: &Value) {
    let admin = node.admin();
    let id = admin.bucket_id(&node.bucket);
    admin.post("/v2/UpdateBucket", &[("id", &id)], &json!({ "quotas": quotas })).expect(200);
}

fn refused(client: &Client, sk: &str, value: &[u8]) -> String {
    check_error(&client.put("pk", sk, None, value), 403, "QuotaExceeded")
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
    let said = check_error(&client.put("pk", "c", Some(&c.token), [1; 101]), 403, "QuotaExceeded");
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
    client.delete_batch(&json!([{ "partitionKey": "pk" }])).expect(200);
    set_quotas(&node, &json!({ "maxObjects": 3 }));
    refused(&client, "d", b"beside three tombstones");

    let node = Node::dev_in(node.kill(), &[]);
    refused(&node.client(), "e", b"after a restart");
    set_quotas(&node, &json!({}));
    node.client().put("pk", "e", None, "without a quota").expect(204);
}

#[test]
fn the_totals_of_a_bucket_are_those_of_its_index() {
    let node = Node::dev();
    let client = node.client();
    let twice = client.write("conflict", "sk", None, "one");
    client.put("conflict", "sk", None, "two, beside it").expect(204);
    client.fill("many", &["a", "b", "c"]);
    let gone = client.write("gone", "sk", None, "x");
    client.delete("gone", "sk", Some(&gone.token)).expect(204);
    let id = node.admin().bucket_id(&node.bucket);
    let check = |node: &Node| {
        let totals = node.admin().get("/troupe/v1/GetBucketTotals", &[("id", &id)]).expect(200).json();
        let index = node.client().index(&[]).json();
        let rows = index["partitionKeys"].as_array().unwrap().clone();
        let sum = |name: &str| rows.iter().map(|row| row[name].as_u64().unwrap()).sum::<u64>();
        let counted = json!({
            "partitions": rows.len(),
            "entries": sum("entries"),
            "conflicts": sum("conflicts"),
            "values": sum("values"),
            "bytes": sum("bytes"),
            // With the deleted item: five items with 31 bytes of keys, and six siblings.
            "storedItems": 5,
            "storedBytes": sum("bytes") + 5 * 48 + 31 + 6 * 16,
        });
        assert_eq!(totals, counted);
        let conflicts = node.admin().get("/troupe/v1/ListConflicts", &[("id", &id)]).expect(200).json();
        let expected: Vec<Value> =
            rows.iter().filter(|row| row["conflicts"] != 0).map(|row| row["pk"].clone()).collect();
        let found =
            conflicts["partitions"].as_array().unwrap().iter().map(|found| found["partitionKey"].clone());
        assert_eq!(found.collect::<Vec<_>>(), expected);
    };
    check(&node);
    client.put("conflict", "sk", Some(&twice.token), "in the place of the first").expect(204);
    check(&node);
    let map = node.admin().get("/troupe/v1/GetShardMap", &[]).expect(200).json();
    let replicas = map["versions"][0]["replicas"].as_array().unwrap();
    assert_eq!((replicas.len(), replicas[0]["shards"].as_array().unwrap().len()), (1, 1024), "{map}");
    // They are read again at the start.
    check(&Node::dev_in(node.kill(), &[]));
}

#[test]
fn tombstones_and_keys_count_and_a_batch_is_refused_as_a_whole() {
    let node = Node::dev();
    let (client, admin) = (node.client(), node.admin());
    admin.allow(&admin.create_bucket("other"), &node.credentials, &[READ, WRITE]);
    let tombstones = |count: usize, padding: usize| {
        let item = |n| json!({ "pk": format!("{n:padding$}"), "sk": format!("{n:padding$}"), "v": null });
        client.insert_batch(&(0..count).map(item).collect())
    };
    set_quotas(&node, &json!({ "maxObjects": 10, "maxSize": 10_000 }));
    bystander::during("tombstones beyond a quota", &client.in_bucket("other"), || {
        for (count, padding, rule) in [(11, 1, "10 items"), (450, 1, "10 items"), (5, 1000, "10000 bytes")] {
            let said = check_error(&tombstones(count, padding), 403, "QuotaExceeded");
            assert!(said.contains(rule) && said.contains("holds 0,"), "{said}");
        }
    });
    tombstones(10, 1).expect(204);
}

#[test]
fn equal_concurrent_values_count_each() {
    let node = Node::dev();
    set_quotas(&node, &json!({ "maxSize": 1500 }));
    node.client().put("pk", "sk", None, [1; 1000]).expect(204);
    refused(&node.client(), "sk", &[1; 1000]);
}

#[test]
fn a_collected_tombstone_frees_quota() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")]);
    let client = node.client();
    set_quotas(&node, &json!({ "maxObjects": 1, "maxSize": 100 }));
    client.delete("pk", "a", Some(&client.write("pk", "a", None, "x").token)).expect(204);
    wait_for_status("there is room again", 204, || client.put("pk", "b", None, "x"));
}
