//! Tests DeleteBatch, which replaces the items of a range with tombstones.

use serde_json::json;
use troupe_harness::{check_error, shared_node, unique};

#[test]
fn a_range_is_deleted_and_counted() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("range");
    client.fill(&pk, &["a1", "a2", "a3", "b1", "b2"]);
    let answer = client
        .delete_batch(&json!([{ "partitionKey": pk, "prefix": "a", "start": "a2" }]))
        .expect(200);
    assert_eq!(answer.header("content-type"), Some("application/json"));
    let expected = json!([{
        "partitionKey": pk, "prefix": "a", "start": "a2", "end": null, "singleItem": false, "deletedItems": 2,
    }]);
    assert_eq!(answer.json(), expected);
    let left: Vec<_> = client
        .list(&json!({ "partitionKey": pk }))
        .into_iter()
        .map(|(sk, _)| sk)
        .collect();
    assert_eq!(left, ["a1", "b1", "b2"]);
    assert!(client.read(&pk, "a2").holds(&[None]));
    let again = client
        .delete_batch(&json!([{ "partitionKey": pk, "end": "b2" }]))
        .expect(200)
        .json();
    assert_eq!(
        again[0]["deletedItems"], 2,
        "what is deleted already is not deleted again"
    );
}

#[test]
fn a_whole_partition_goes_and_leaves_the_index() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("whole");
    client.fill(&pk, &["1", "2", "3"]);
    client.put(&pk, "2", None, "conflict").expect(204);
    let answer = client
        .delete_batch(&json!([{ "partitionKey": pk }]))
        .expect(200)
        .json();
    assert_eq!(answer[0]["deletedItems"], 3);
    let index = client.index(&[("prefix", &pk)]).expect(200).json();
    assert_eq!(index["partitionKeys"], json!([]));
    assert!(
        client.read(&pk, "2").holds(&[None]),
        "all concurrent values are covered"
    );
}

#[test]
fn a_single_item_is_named_by_start() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("single");
    client.fill(&pk, &["a", "ab"]);
    let delete = |start: &str| {
        let query = json!([{ "partitionKey": pk, "start": start, "singleItem": true }]);
        client.delete_batch(&query).expect(200).json()[0].clone()
    };
    assert_eq!(delete("missing")["deletedItems"], 0);
    let answer = delete("a");
    assert_eq!(
        (&answer["deletedItems"], &answer["singleItem"]),
        (&json!(1), &json!(true))
    );
    assert_eq!(
        client.get(&pk, "missing").settled().status,
        404,
        "nothing was made for what was not there"
    );
    assert!(client.read(&pk, "ab").holds(&[Some("ab")]));
}

#[test]
fn queries_that_mean_nothing_are_refused_and_delete_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("refused");
    client.fill(&pk, &["a"]);
    for bad in [
        json!({}),
        json!({ "partitionKey": "" }),
        json!({ "partitionKey": pk, "prefix": "a", "start": "b" }),
        json!({ "partitionKey": pk, "singleItem": true }),
        json!({ "partitionKey": pk, "singleItem": true, "start": "a", "prefix": "a" }),
        json!({ "partitionKey": pk, "singleItem": true, "start": "a", "end": "b" }),
        json!({ "partitionKey": pk, "prefix": 1 }),
        json!({ "partitionKey": pk, "prefix": "" }),
        json!({ "partitionKey": pk, "prefix": "", "end": "b" }),
        json!({ "partitionKey": pk, "limit": 1 }),
        json!({ "partitionKey": pk, "if": "absent" }),
        json!({ "partitionKey": pk, "perfix": "b" }),
    ] {
        let answer = client.delete_batch(&json!([{ "partitionKey": pk }, bad]));
        check_error(&answer, 400, "InvalidRequest");
    }
    assert!(client.read(&pk, "a").holds(&[Some("a")]));
    assert_eq!(
        client.delete_batch(&json!([])).expect(200).json(),
        json!([])
    );
}

#[test]
fn only_an_ordered_deletion_skips_receipts() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("ordered");
    let keys: Vec<String> = (0..2_100).map(|number| format!("{number:04}")).collect();
    client.fill(&pk, &keys.iter().map(String::as_str).collect::<Vec<_>>());
    client.fill(&pk, &["~copy/1", "~copy/2", "~job/no job"]);
    let deleted = |query| {
        let answer = client.delete_batch(&json!([query])).expect(200).json();
        answer[0]["deletedItems"].clone()
    };

    let plain = json!({ "partitionKey": pk });
    let ordered = json!({ "partitionKey": pk, "ordered": true });
    client.delete_batch(&json!([plain, ordered])).expect(400);
    assert_eq!(deleted(ordered), 2_101);
    let one_receipt =
        json!({ "partitionKey": pk, "start": "~copy/1", "singleItem": true, "ordered": true });
    assert_eq!(deleted(one_receipt), 1);
    assert_eq!(deleted(plain), 1);
}
