//! Pipelines whose entries go to the shards of several nodes.

use serde_json::{Value, json};
use troupe_harness::{Cluster, wait_until};

#[test]
fn a_shard_without_a_quorum_fails_only_its_own_entries() {
    let mut cluster = Cluster::start(5);
    let client = cluster.client(0).once();
    cluster.kill(3);
    cluster.kill(4);

    // Some of so many partitions have lost two of their three replicas.
    let entries: Vec<Value> = (0..64)
        .map(|pk| json!({ "pk": pk.to_string(), "sk": "sk" }))
        .collect();
    wait_until("each entry gets the status that it gets alone", || {
        let answer = client.call(client.pipeline_request(&entries));
        let answers = answer.with_status(200)?.entries().into_iter().flatten();
        let together: Vec<u16> = answers.map(|answer| answer.status).collect();
        let alone: Vec<u16> = entries.iter().map(|it| client.alone(it).status).collect();

        let has_both = together.contains(&404) && together.contains(&503);
        if has_both && together == alone {
            Ok(())
        } else {
            Err(format!("{together:?}, and alone {alone:?}"))
        }
    });
}
