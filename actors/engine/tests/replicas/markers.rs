//! Tests that the subscribers of an idle partition keep their markers while the tombstones of other
//! partitions in the same shard are collected.

use crate::queues::simulate_with_limits;
use crate::watches::subscriber::list_feed;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use troupe_base::clock::wall_now;
use troupe_causality::{Context, SeenMarker, Value};
use troupe_in_memory_cluster::{Cluster, partition};
use troupe_polls::feed::{Feed, FeedEvent, PartitionPositions};
use troupe_polls::range_poll::{PollDecision, RangeChange, renewal_of};
use troupe_quorum::ReadError;
use troupe_shard::ShardLimits;
use troupe_store::SequenceNumber;
use troupe_store::range::KeyRange;

/// How long tombstones are kept. Markers are renewed after a quarter of it.
const DELAY: Duration = Duration::from_secs(80);

fn limits() -> ShardLimits {
    ShardLimits {
        tombstone_delay_ms: DELAY.as_secs() * 1000,
        ..ShardLimits::default()
    }
}

/// Runs `follow` while an item of a neighbouring partition is deleted, and its tombstone is
/// collected after the delay.
fn beside_a_collection<T: Send + 'static>(
    follow: impl AsyncFnOnce(&Cluster, Instant) -> T + Send + 'static,
) -> T {
    simulate_with_limits(3, limits(), async |cluster| {
        let shard = partition("pk").shard();
        let neighbour = (0_u32..)
            .map(|number| number.to_string())
            .find(|key| partition(key).shard() == shard);
        let neighbour = neighbour.expect("every shard has partitions");
        cluster
            .write(0, "key", Context::empty(), "v")
            .await
            .expect("all nodes are up");
        let collect = async {
            sleep(DELAY / 100).await;
            let deletion =
                cluster.write_to(0, &neighbour, "key", Context::empty(), Value::Tombstone);
            deletion.await.expect("all nodes are up");
            let upto = SequenceNumber(wall_now().0 + 1000);
            sleep(DELAY).await;
            for node in &cluster.nodes[..3] {
                node.shards
                    .allow_collection(shard, upto, false)
                    .await
                    .expect("the shard runs");
            }
        };
        futures_util::future::join(follow(&cluster, Instant::now() + DELAY * 5 / 4), collect)
            .await
            .0
    })
}

/// One PollRange that ends at once. Returns the marker of its response, or `seen` after a 304.
async fn poll(cluster: &Cluster, node: usize, seen: SeenMarker) -> Result<SeenMarker, ReadError> {
    let replicas = &cluster.nodes[node].replicas;
    let issued = wall_now();
    let mut next = SeenMarker::default();
    let mut has_items = false;
    let mut changes = replicas
        .changes(&partition("pk"), KeyRange::all(), seen.clone())
        .await?;
    let mut emit = |change: RangeChange<'_>| match change {
        RangeChange::Marker(marker) => next = marker.issued_at(issued),
        RangeChange::Item(..) => has_items = true,
    };
    let is_last = changes.next_page(usize::MAX, &mut emit).await?;
    let needs_marker = renewal_of(&seen, issued, replicas.marker_renewal()).is_none();
    Ok(
        if PollDecision::of(has_items, is_last, needs_marker) == PollDecision::Respond {
            next
        } else {
            seen
        },
    )
}

#[test]
fn a_client_that_keeps_polling_never_loses_its_marker() {
    let result = beside_a_collection(async |cluster, end| {
        let mut marker = SeenMarker::default();
        for node in (0..4).cycle().take_while(|_| Instant::now() < end) {
            marker = poll(cluster, node, marker).await?;
            sleep(DELAY / 24).await;
        }
        Ok::<(), ReadError>(())
    });
    assert_eq!(result, Ok(()));
}

/// The replica that was away has no pair in the marker, whose other pairs are as old as the last
/// write.
#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_marker_that_was_renewed_without_a_replica_is_accepted_there() {
    let result = simulate_with_limits(3, limits(), async |cluster| {
        cluster
            .write(0, "key", Context::empty(), "v")
            .await
            .expect("all nodes are up");
        sleep(DELAY).await;
        cluster.sever(2);
        let marker = poll(&cluster, 3, SeenMarker::default()).await?;
        cluster.reconnect(2);
        poll(&cluster, 2, marker).await.map(drop)
    });
    assert_eq!(result, Ok(()));
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_watch_that_stayed_connected_resumes_without_a_reset() {
    let resets = beside_a_collection(async |cluster, end| {
        let mut markers = PartitionPositions::new();
        let mut resets = 0;
        for node in [3, 0] {
            let mut feed = list_feed(&cluster.nodes[node].replicas, &["pk"], &markers, false);
            let mut emit = |event: FeedEvent<'_, PartitionPositions>| match event {
                FeedEvent::Reset(..) => resets += 1,
                FeedEvent::Position(reached) => markers.clone_from(reached),
                FeedEvent::Item(..)
                | FeedEvent::Partition(..)
                | FeedEvent::Prune { .. }
                | FeedEvent::Ready => {}
            };
            while !feed
                .next_page(usize::MAX, &mut emit)
                .await
                .expect("all nodes are up")
                || timeout_at(end, feed.changed()).await.is_ok()
            {}
        }
        resets
    });
    assert_eq!(resets, 1, "a watch begins with one");
}
