//! Tests of writes that a replica commits before a watch of a bucket has a cursor in its log.

use crate::queues::simulate;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use troupe_causality::Context;
use troupe_control::PartitionScope;
use troupe_in_memory_cluster::{BUCKET, Cluster};
use troupe_polls::bucket_watch::PartitionSummary;
use troupe_polls::feed::{BucketFeed, BucketListed, BucketPosition, Feed, FeedEvent};
use troupe_test_fakes::effort::seeds;

const REPLICAS: usize = 3;
const GATEWAY: usize = 3;
const KINDS: [BucketListed; 2] = [BucketListed::Items, BucketListed::Partitions];

/// The number of sort keys that a test may write.
const KEYS: usize = 12;

/// Far more than any test needs.
const PAGES_MAX: usize = 200;

/// Long enough for messages to arrive, and for a watch to notice that a link has changed.
const SETTLING: Duration = Duration::from_secs(2);

/// A subscriber of the partition `pk`, whose items are written once and never deleted.
struct Device {
    listed: BucketListed,
    position: BucketPosition,
    keys: BTreeSet<String>,
    summaries: Vec<Option<PartitionSummary>>,
    /// Whether the device has been told to read the partition.
    is_due: bool,
    resets: usize,
}

impl Device {
    fn new(listed: BucketListed) -> Device {
        Device {
            listed,
            position: BucketPosition::default(),
            keys: BTreeSet::new(),
            summaries: Vec::new(),
            is_due: false,
            resets: 0,
        }
    }

    fn open(&self, cluster: &Cluster) -> BucketFeed {
        let replicas = &cluster.nodes[GATEWAY].replicas;
        let position = self.position.clone();
        replicas.bucket_feed(BUCKET, PartitionScope::ALL, self.listed, position)
    }

    /// Applies at most `pages` pages, and returns whether the feed has caught up.
    async fn receive(&mut self, cluster: &Cluster, feed: &mut BucketFeed, pages: usize) -> bool {
        for _ in 0..pages {
            let mut apply = |event: FeedEvent<'_, BucketPosition>| self.apply(&event);
            let page = feed.next_page(usize::MAX, &mut apply).await;
            if std::mem::take(&mut self.is_due) {
                self.read_partition(cluster);
            }
            match page {
                Ok(true) => return true,
                Ok(false) => {}
                Err(_) => sleep(SETTLING).await,
            }
        }
        false
    }

    /// Connects, and disconnects when it has caught up.
    async fn catch_up(&mut self, cluster: &Cluster) {
        let mut feed = self.open(cluster);
        assert!(self.receive(cluster, &mut feed, PAGES_MAX).await);
    }

    fn apply(&mut self, event: &FeedEvent<'_, BucketPosition>) {
        match *event {
            FeedEvent::Reset(.., position) => {
                self.resets += 1;
                self.keys.clear();
                self.position = position.clone();
            }
            FeedEvent::Item(_, key, _) if self.listed == BucketListed::Items => {
                self.keys.insert(key.to_owned());
            }
            FeedEvent::Item(..) => self.is_due = true,
            FeedEvent::Partition(_, summary) => {
                self.summaries.push(summary);
                self.is_due = true;
            }
            FeedEvent::Position(position) => self.position = position.clone(),
            FeedEvent::Prune { .. } | FeedEvent::Ready => {}
        }
    }

    /// Takes only the items that every read quorum returns, and repairs nothing.
    fn read_partition(&mut self, cluster: &Cluster) {
        let stored = (0..KEYS).map(|key| key.to_string());
        self.keys = stored.filter(|key| is_stored(cluster, key)).collect();
    }
}

/// Returns whether a write quorum has the item `key`, so that its write counts as acknowledged.
fn is_stored(cluster: &Cluster, key: &str) -> bool {
    let holders = (0..REPLICAS).filter(|at| !cluster.held(*at, key).is_empty());
    holders.count() >= 2
}

/// Lets the write of `key` arrive at the replica `to`, from the replica `from`.
async fn arrive(cluster: &Cluster, key: &str, from: usize, to: usize) {
    let third = cluster.nodes[REPLICAS - from - to].id;
    let from_id = cluster.nodes[from].id;
    cluster.network.sever(from_id, third);
    cluster.item(from, key).await.expect("two replicas are up");
    sleep(SETTLING).await;
    cluster.network.reconnect(from_id, third);
    sleep(SETTLING).await;
}

/// Discards the change log of the replica `at`, as a restart does. No device may be connected.
async fn end_log(cluster: &Cluster, at: usize) {
    while !(cluster.nodes[at].shards.change_logs()).drop_if_unused(BUCKET) {
        sleep(Duration::from_millis(10)).await;
    }
}

/// The first replica fails as soon as the watch has a cursor in its log. Each of the other replicas
/// restarts, and receives the write before it has a log again.
#[test]
fn a_write_that_is_in_flight_at_a_reset_and_enters_no_later_log_is_delivered() {
    for listed in KINDS {
        let keys = simulate(REPLICAS as u8, async move |cluster| {
            cluster.write_only_at(0, "0", Context::empty(), "v").await;
            let mut device = Device::new(listed);
            let mut feed = device.open(&cluster);
            device.receive(&cluster, &mut feed, 1).await;
            assert_eq!(device.position.logs.len(), REPLICAS);

            cluster.sever(0);
            assert!(device.receive(&cluster, &mut feed, PAGES_MAX).await);
            assert!(device.keys.is_empty());
            drop(feed);
            cluster.reconnect(0);

            for at in [1, 2] {
                end_log(&cluster, at).await;
                arrive(&cluster, "0", 0, at).await;
                device.catch_up(&cluster).await;
            }
            device.keys
        });
        assert_eq!(Vec::from_iter(keys), ["0"], "{listed:?}");
    }
}

/// The same can happen long after a reset, when the replicas restart one after the other.
#[test]
fn a_write_that_each_replica_receives_during_its_restart_is_delivered_without_a_reset() {
    for listed in KINDS {
        let device = simulate(REPLICAS as u8, async move |cluster| {
            let mut device = Device::new(listed);
            device.catch_up(&cluster).await;
            for at in 0..REPLICAS {
                end_log(&cluster, at).await;
                match at {
                    0 => cluster.write_only_at(0, "0", Context::empty(), "v").await,
                    _ => arrive(&cluster, "0", 0, at).await,
                }
                device.catch_up(&cluster).await;
            }
            device
        });
        assert_eq!(Vec::from_iter(device.keys), ["0"], "{listed:?}");
        assert_eq!(device.resets, 1, "a watch begins with a reset");
    }
}

#[test]
fn a_partition_has_a_summary_only_while_its_replicas_agree() {
    simulate(REPLICAS as u8, async |cluster| {
        let list = async || {
            let mut device = Device::new(BucketListed::Partitions);
            device.catch_up(&cluster).await;
            sleep(SETTLING).await;
            device.summaries
        };
        assert_eq!(list().await, []);

        let mut agreed = Vec::new();
        for key in ["0", "1"] {
            cluster.write_only_at(2, key, Context::empty(), "v").await;
            assert_eq!(list().await, [None]);
            let repaired = list().await;
            assert!(matches!(repaired[..], [Some(_)]) && repaired != agreed);
            agreed = repaired;
        }

        for at in 0..REPLICAS {
            cluster.sever(at);
            assert_eq!(list().await, agreed, "any two replicas are enough");
            cluster.reconnect(at);
        }
    });
}

/// Writes spread slowly, while logs end and the gateway loses its link to a replica.
#[test]
fn a_device_that_has_caught_up_has_every_write_that_a_quorum_has() {
    for seed in 0..seeds(8) {
        simulate(REPLICAS as u8, async move |cluster| {
            let mut random = StdRng::seed_from_u64(seed);
            let mut device = Device::new(KINDS[seed as usize % KINDS.len()]);
            let gateway = cluster.nodes[GATEWAY].id;
            let mut origins = Vec::new();

            for step in 0..2 * KEYS {
                let at = random.random_range(0..REPLICAS);
                if random.random_bool(0.6) {
                    end_log(&cluster, at).await;
                }
                if step % 2 == 0 {
                    let key = origins.len().to_string();
                    cluster.write_only_at(at, &key, Context::empty(), "v").await;
                    origins.push(at);
                } else if let Some(&from) = origins.last().filter(|from| **from != at) {
                    arrive(&cluster, &(origins.len() - 1).to_string(), from, at).await;
                }

                let mut feed = device.open(&cluster);
                let pages = random.random_range(0..6);
                device.receive(&cluster, &mut feed, pages).await;
                let lost = cluster.nodes[random.random_range(0..REPLICAS)].id;
                if random.random_bool(0.3) {
                    cluster.network.sever(gateway, lost);
                }

                let mut stored = Vec::from_iter((0..origins.len()).map(|key| key.to_string()));
                stored.retain(|key| is_stored(&cluster, key));
                assert!(device.receive(&cluster, &mut feed, PAGES_MAX).await);
                stored.retain(|key| !device.keys.contains(key));
                assert!(stored.is_empty(), "seed {seed}, step {step}: {stored:?}");

                drop(feed);
                cluster.network.reconnect(gateway, lost);
                sleep(SETTLING).await;
            }
        });
    }
}
