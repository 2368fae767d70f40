//! Tests of many watches of one partition at one node, which share their reads.

use super::REPLICAS;
use super::subscriber::list_feed;
use crate::queues::{simulate, simulate_with_limits};
use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::clock::WallMs;
use troupe_base::ids::WriterId;
use troupe_base::limits::WATCH_SHARED_READ_MS_MAX;
use troupe_causality::{Context, SeenMarker};
use troupe_in_memory_cluster::Cluster;
use troupe_polls::feed::{Feed, FeedEvent, PartitionPositions, PartitionsFeed};
use troupe_shard::ShardLimits;

/// Longer than any message or commit in these tests takes.
const SETTLING: Duration = Duration::from_millis(400);

/// A watch of the partition `pk`, with the sort keys that it has received since it was ready.
struct Watch {
    feed: PartitionsFeed,
    keys: Vec<String>,
    position: PartitionPositions,
    resets: usize,
}

impl Watch {
    async fn open(cluster: &Cluster, at: usize) -> Watch {
        let mut watch = Watch::resume(cluster, at, Vec::new());
        watch.follow().await;
        watch.keys.clear();
        watch
    }

    fn resume(cluster: &Cluster, at: usize, position: PartitionPositions) -> Watch {
        Watch {
            feed: list_feed(&cluster.nodes[at].replicas, &["pk"], &position, false),
            keys: Vec::new(),
            position,
            resets: 0,
        }
    }

    async fn catch_up(&mut self) {
        let mut emit = |event: FeedEvent<'_, PartitionPositions>| match event {
            FeedEvent::Item(_, sort_key, _) => self.keys.push(sort_key.to_owned()),
            FeedEvent::Position(position) => self.position.clone_from(position),
            FeedEvent::Reset(..) => self.resets += 1,
            _ => {}
        };
        let mut is_caught_up = false;
        while !is_caught_up {
            let page = self.feed.next_page(usize::MAX, &mut emit).await;
            is_caught_up = page.expect("all nodes are up");
        }
    }

    /// Reads changes until there has been no signal for [`SETTLING`].
    async fn follow(&mut self) {
        self.catch_up().await;
        while timeout(SETTLING, self.feed.changed()).await.is_ok() {
            self.catch_up().await;
        }
    }
}

async fn write(cluster: &Cluster, sort_key: &str) {
    let written = cluster.write(0, sort_key, Context::empty(), "v").await;
    written.expect("all nodes are up");
}

/// Runs `scenario` on a cluster whose replicas all have one item, so that markers are not empty.
fn with_an_item<T: Send + 'static>(scenario: impl AsyncFnOnce(Cluster) -> T + Send + 'static) -> T {
    simulate(REPLICAS as u8, async move |cluster| {
        write(&cluster, "first").await;
        sleep(SETTLING).await;
        scenario(cluster).await
    })
}

/// Returns the number of messages between nodes that one write to `count` watches at the node `at`
/// costs.
fn messages_of_a_write(at: usize, count: usize) -> u64 {
    with_an_item(async move |cluster| {
        let mut watches = Vec::new();
        for _ in 0..count {
            watches.push(Watch::open(&cluster, at).await);
        }

        let before = cluster.network.traffic().messages;
        let following = join_all(watches.iter_mut().map(Watch::follow));
        join(following, write(&cluster, "a")).await;
        assert!(watches.iter().all(|watch| watch.keys == ["a"]));
        cluster.network.traffic().messages - before
    })
}

#[test]
fn a_write_to_many_watches_costs_about_as_many_messages_as_to_one() {
    for at in [0, REPLICAS] {
        let [one, many] = [1, 40].map(|count| messages_of_a_write(at, count));
        assert!(many <= 2 * one, "node {at}: {many} instead of {one}");
    }
}

/// The second watch asks while the first watch's read, which has missed the second write, is still
/// in flight.
#[test]
fn a_watch_does_not_join_a_read_that_has_begun() {
    with_an_item(async |cluster| {
        let mut early = Watch::open(&cluster, REPLICAS).await;
        let mut late = Watch::open(&cluster, REPLICAS).await;
        write(&cluster, "a").await;
        early.feed.changed().await;

        let gateway = cluster.nodes[REPLICAS].id;
        for replica in &cluster.nodes[..REPLICAS] {
            cluster.network.delay(replica.id, gateway, SETTLING / 4);
        }
        let second = async {
            sleep(SETTLING / 8).await;
            write(&cluster, "b").await;
            late.feed.changed().await;
            late.catch_up().await;
        };
        join(early.catch_up(), second).await;
        assert_eq!(early.keys, ["a"]);
        assert_eq!(late.keys, ["a", "b"]);
    });
}

#[test]
fn a_follower_reads_for_itself_if_its_leader_stalls_or_leaves() {
    for stalls in [true, false] {
        with_an_item(async move |cluster| {
            let mut leader = Watch::open(&cluster, REPLICAS).await;
            let mut follower = Watch::open(&cluster, REPLICAS).await;
            write(&cluster, "a").await;
            join(leader.feed.changed(), follower.feed.changed()).await;

            let mut leading = Box::pin(leader.catch_up());
            let mut following = Box::pin(follower.catch_up());
            assert!(leading.as_mut().now_or_never().is_none());
            assert!(timeout(SETTLING, &mut following).await.is_err());

            let _stalled = stalls.then_some(leading);
            let wait_max = match stalls {
                true => Duration::from_millis(WATCH_SHARED_READ_MS_MAX),
                false => SETTLING,
            };
            assert!(timeout(wait_max, following).await.is_ok());
            assert_eq!(follower.keys, ["a"]);
        });
    }
}

#[test]
fn an_expired_marker_resets_only_its_own_watch() {
    let limits = ShardLimits {
        tombstone_delay_ms: 60_000,
        ..ShardLimits::default()
    };
    simulate_with_limits(REPLICAS as u8, limits, async |cluster| {
        write(&cluster, "first").await;
        sleep(SETTLING).await;

        // A replica that a marker does not name judges the marker by its age alone.
        let mut recent = Watch::open(&cluster, REPLICAS).await.position;
        let marker = &mut recent[0].1.seen;
        let issued = marker.issued().expect("a feed dates its markers");
        let seen = marker
            .sequence_numbers()
            .map(|(writer, number)| (WriterId(!writer.0), number))
            .collect();
        *marker = SeenMarker { seen }.issued_at(issued);
        let mut old = recent.clone();
        old[0].1.seen = recent[0].1.seen.issued_at(WallMs(1));

        let mut watches = [recent, old].map(|position| Watch::resume(&cluster, REPLICAS, position));
        join_all(watches.iter_mut().map(Watch::catch_up)).await;
        assert_eq!(watches.map(|watch| watch.resets), [0, 1]);
    });
}
