//! Partitions with long runs of deleted items, which listings skip.

use serde_json::{Value, json};
use troupe_harness::{Client, Node};

const JOBS: usize = 300;

fn listed(client: &Client, mut query: Value) -> Vec<String> {
    query["partitionKey"] = json!("queue");
    client.list(&query).into_iter().map(|(sk, _)| sk).collect()
}

#[test]
fn jobs_among_deleted_ones_are_listed_taken_and_deleted_also_after_a_crash() {
    let node = Node::fresh(&[]);
    let client = node.client();
    let jobs: Vec<String> = (0..JOBS).map(|number| format!("{number:03}")).collect();
    client.fill(
        "queue",
        &jobs.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    client
        .delete_batch(&json!([{ "partitionKey": "queue", "end": "299" }]))
        .expect(200);
    assert_eq!(listed(&client, json!({ "limit": 1 })), ["299"]);
    client.put("queue", "100", None, "again").expect(204);

    let node = Node::restart(node.kill(), &[]);
    let client = node.client();
    client.put("queue", "200-new", None, "between").expect(204);
    assert_eq!(listed(&client, json!({})), ["100", "200-new", "299"]);
    assert_eq!(
        listed(&client, json!({ "start": "290", "reverse": true })),
        ["200-new", "100"]
    );
    assert_eq!(
        listed(&client, json!({ "prefix": "2", "end": "299" })),
        ["200-new"]
    );
    assert_eq!(
        listed(&client, json!({ "tombstones": true })).len(),
        JOBS + 1
    );

    let take = client
        .request("POST", Some("queue"), &[("take", "")])
        .with_body("{}".to_owned());
    assert_eq!(
        client.call(take).expect(200).json()["items"][0]["sk"],
        "100"
    );
    let deleted = client
        .delete_batch(&json!([{ "partitionKey": "queue" }]))
        .expect(200)
        .json();
    assert_eq!(deleted[0]["deletedItems"], 2);
    assert_eq!(listed(&client, json!({})), [""; 0]);
}
