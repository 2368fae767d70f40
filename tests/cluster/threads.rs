//! Tests nodes with several shard threads, which is the default on machines with more cores than
//! the test machine.

use serde_json::json;
use troupe_harness::Cluster;

#[test]
fn a_batch_over_the_shards_of_several_threads_is_replicated_and_outlives_a_crash() {
    let mut cluster = Cluster::start_under(3, "", &[("TROUPE_SHARD_WORKERS", "4")]);
    let items: Vec<_> = (0..200)
        .map(|pk| json!({ "pk": pk.to_string(), "sk": "sk", "v": "eA==" }))
        .collect();
    cluster.client(0).insert_batch(&json!(items)).expect(204);
    cluster.kill(0);
    cluster.start_node(0);
    for at in 0..3 {
        cluster.wait_for_gauge(at, "values", 200);
    }
    cluster.stop(1);
    cluster.wait_until_served(0);
    for pk in (0..200).step_by(10) {
        cluster.client(0).get(&pk.to_string(), "sk").expect(200);
    }
}
