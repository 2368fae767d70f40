//! Tests of how long clients go without a successful request when one node hangs, in paused time.

use crate::conditional::{Leading, write_if};
use crate::queues::{GAP_MAX, simulate, take};
use futures_util::future::{join, join_all, join3};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::limits::{LINK_TICK_MS, PING_INTERVAL_BUSY_MS, PING_TIMEOUT_MS};
use troupe_causality::Context;
use troupe_in_memory_cluster::Cluster;
use troupe_shard::Condition;
use troupe_test_fakes::effort::tried;

/// The longest time until the transport gives up a link on which a request waits. Both of its
/// timers may be a tick late.
const LINK_LOST_AFTER: Duration =
    Duration::from_millis(PING_INTERVAL_BUSY_MS + PING_TIMEOUT_MS + 2 * LINK_TICK_MS);

/// Makes requests until well after the hang, and returns the longest time without a success.
async fn longest_gap(succeeds: impl AsyncFn(usize) -> bool) -> Duration {
    let began = Instant::now();
    let mut succeeded = Instant::now();
    let mut gap = Duration::ZERO;
    for number in (0..).take_while(|_| began.elapsed() < GAP_MAX + Duration::from_secs(1)) {
        let is_success = succeeds(number).await;
        gap = gap.max(succeeded.elapsed());
        if is_success {
            succeeded = Instant::now();
        }
        sleep(Duration::from_millis(50)).await;
    }
    gap
}

/// The longest gap of plain writes, conditional writes and takes through one node.
async fn longest_gap_at(cluster: &Cluster, node: usize) -> Duration {
    let (plain, conditional, taken) = join3(
        longest_gap(async |number| {
            cluster
                .write(node, &format!("job {node}.{number}"), Context::empty(), "")
                .await
                .is_ok()
        }),
        longest_gap(async |number| {
            let create = write_if(&format!("name {node}.{number}"), Condition::Absent, "");
            cluster.decide(node, vec![create]).await.is_ok()
        }),
        longest_gap(async |_| take(cluster, node).await.is_ok()),
    )
    .await;
    plain.max(conditional).max(taken)
}

#[test]
fn no_client_goes_five_seconds_without_success_when_a_replica_hangs() {
    let hangs = (0..3).flat_map(|hung| [(hung, 3), (hung, 7), (hung, 70)]);
    for (hung, hangs_after_ms) in hangs.take(tried(usize::MAX, 1)) {
        let gaps = simulate(3, async move |cluster| {
            for (from, to) in cluster
                .nodes
                .iter()
                .flat_map(|from| cluster.nodes.iter().map(move |to| (from, to)))
            {
                cluster
                    .network
                    .delay(from.id, to.id, Duration::from_millis(1));
            }
            let hang = async {
                sleep(Duration::from_millis(hangs_after_ms)).await;
                cluster
                    .nodes
                    .iter()
                    .for_each(|other| cluster.network.cut(cluster.nodes[hung].id, other.id));
                sleep(LINK_LOST_AFTER).await;
                cluster.sever(hung);
            };
            let clients = (0..4)
                .filter(|node| *node != hung)
                .map(|node| longest_gap_at(&cluster, node));
            join(join_all(clients), hang).await.0
        });
        assert!(
            gaps.iter().all(|gap| *gap < GAP_MAX),
            "node {hung} after {hangs_after_ms} ms: {gaps:?}"
        );
    }
}
