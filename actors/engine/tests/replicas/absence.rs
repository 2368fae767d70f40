//! Tests in which one of three nodes is down, and returns after the other two have collected their
//! tombstones.

use crate::conditional::{Leading, operation, write_if};
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::limits::ANTI_ENTROPY_INTERVAL_MS;
use troupe_causality::Value;
use troupe_in_memory_cluster::{Cluster, until, with_paused_time};
use troupe_quorum::message::transaction::ItemAction;
use troupe_shard::Condition;

const INTERVAL: Duration = Duration::from_millis(ANTI_ENTROPY_INTERVAL_MS);

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn the_others_collect_the_tombstones_of_transactions_and_the_absent_node_brings_nothing_back() {
    with_paused_time(async {
        let cluster = Cluster::start_with_collection(ANTI_ENTROPY_INTERVAL_MS).await;
        let [away, first, second] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let create = |key| write_if(key, Condition::Absent, "value");
        cluster
            .decide(first, vec![create("old"), create("kept")])
            .await
            .expect("a majority");
        until(|| cluster.held(away, "old") == ["value"]).await;
        cluster.leave_open(away, "never chosen").await;
        cluster.sever(away);
        cluster
            .decide(first, vec![create("job"), create("new")])
            .await
            .expect("a majority");
        let delete = |key| operation(key, Some(ItemAction::Set(Value::Tombstone)));
        cluster
            .decide(first, vec![delete("old"), delete("job")])
            .await
            .expect("a majority");

        sleep(2 * INTERVAL).await;
        for key in ["old", "job"] {
            until(|| {
                [first, second]
                    .iter()
                    .all(|at| cluster.held_of(*at, "pk", key).is_empty())
            })
            .await;
        }
        sleep(3 * INTERVAL).await;
        let before = cluster.network.traffic().bytes;
        sleep(2 * INTERVAL).await;
        let bytes = cluster.network.traffic().bytes - before;
        assert!(bytes < 2_000, "two idle comparisons took {bytes} bytes");

        cluster.reconnect(away);
        until(|| cluster.held(away, "old").is_empty() && cluster.held(away, "new") == ["value"])
            .await;
        for at in 0..3 {
            for (key, count) in [
                ("old", 0),
                ("job", 0),
                ("never chosen", 0),
                ("kept", 1),
                ("new", 1),
            ] {
                assert_eq!(
                    cluster.values(at, key).await.expect("a quorum").len(),
                    count,
                    "{key} at {at}"
                );
            }
        }
    });
}
