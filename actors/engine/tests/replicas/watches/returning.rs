//! Tests of a subscriber whose connections are short, or which reconnects after the tombstones of
//! its deleted items were collected, or after a restore.

use super::subscriber::list_feed;
use crate::queues::simulate_with_limits;
use crate::writes::round_with;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::change_signal::ChangeListener;
use troupe_base::clock::wall_now;
use troupe_base::ids::{SortKey, WriterId};
use troupe_causality::{SeenMarker, Value};
use troupe_control::PartitionScope;
use troupe_control::layout::ShardSet;
use troupe_in_memory_cluster::{BUCKET, Cluster, partition, texts};
use troupe_polls::feed::{
    BucketListed, BucketPosition, Feed, FeedEvent, ListOptions, PartitionPositions, ResetReason,
};
use troupe_shard::{Removal, ShardLimits};
use troupe_store::SequenceNumber;

const DELAY: Duration = Duration::from_secs(8);
const ITEMS: usize = 24;
const KEYS_MAX: usize = 100;

/// Four such values lie between two positions, and a page has 30.
const PADDING: usize = 8500;
const PAGES_MAX: usize = 1000;

fn simulate<T: Send + 'static>(
    replicas: u8,
    scenario: impl AsyncFnOnce(Store) -> T + Send + 'static,
) -> T {
    let limits = ShardLimits {
        tombstone_delay_ms: DELAY.as_secs() * 1000,
        ..ShardLimits::default()
    };
    simulate_with_limits(replicas, limits, async move |cluster| {
        let mut store = Store {
            cluster,
            replicas: replicas.into(),
            items: BTreeMap::new(),
        };
        for key in 0..ITEMS {
            store.write(key, Some(0)).await;
        }
        scenario(store).await
    })
}

/// A cluster, and what it holds in the partition `pk`.
struct Store {
    cluster: Cluster,
    replicas: usize,
    items: BTreeMap<String, String>,
}

impl Store {
    async fn write(&mut self, key: usize, number: Option<usize>) {
        let key = format!("{key:03}");
        let context = self
            .cluster
            .item(0, &key)
            .await
            .expect("all nodes are up")
            .token_context();
        let text = number.map(|number| format!("{number:<PADDING$}"));
        let value = text.clone().map_or(Value::Tombstone, |text| {
            Value::Bytes(text.into_bytes().into())
        });
        self.cluster
            .write_to(0, "pk", &key, context, value)
            .await
            .expect("all nodes are up");
        match number {
            Some(number) => self.items.insert(key, number.to_string()),
            None => self.items.remove(&key),
        };
    }

    /// Lets the delay pass, and collects every tombstone.
    async fn expire(&self) {
        sleep(Duration::from_secs(1)).await;
        let upto = SequenceNumber(wall_now().0);
        sleep(DELAY).await;
        for at in 0..self.replicas {
            let shards = &self.cluster.nodes[at].shards;
            shards
                .allow_collection(partition("pk").shard(), upto, false)
                .await
                .expect("the shard runs");
            for key in (0..KEYS_MAX).map(|key| format!("{key:03}")) {
                self.collect(at, &key).await;
            }
        }
    }

    /// Removes the row from a replica if it is a tombstone, which a round of anti-entropy has first
    /// found everywhere.
    async fn collect(&self, at: usize, key: &str) {
        let held = self.cluster.held_of(at, "pk", key);
        if held.sibling_count() == 0 || !held.is_tombstone() {
            return;
        }
        let shards = &self.cluster.nodes[at].shards;
        let shard = partition("pk").shard();
        let round = round_with(self.cluster.nodes[self.replicas].id, held.token_context());
        shards
            .repair_is_stored(shard, round)
            .await
            .expect("the shard runs");
        let rows = vec![(partition("pk"), SortKey::new(key).expect("it is short"))];
        shards
            .remove(shard, Removal::Collected, rows)
            .await
            .expect("the disk works");
        assert_eq!(
            self.cluster.held_of(at, "pk", key).sibling_count(),
            0,
            "{key} is collected"
        );
    }

    /// Has some replicas lose their history, as a restore would.
    async fn restore(&self, replicas: usize) {
        sleep(Duration::from_secs(1)).await;
        for node in &self.cluster.nodes[..replicas] {
            let history = node.replicas.router().history();
            history
                .forget(&ShardSet::ALL)
                .await
                .expect("the disk works");
        }
        sleep(Duration::from_secs(1)).await;
    }
}

#[derive(Default)]
struct Device<P> {
    copy: BTreeMap<String, String>,
    position: P,
    resets: Vec<ResetReason>,
    items: usize,
    reverse: bool,
}

impl<P: Clone + Send> Device<P> {
    /// Applies events until `Ready`, and returns whether that was among the first `events_max`.
    async fn receive(&mut self, mut feed: impl Feed<Position = P>, mut events_max: usize) -> bool {
        let mut is_ready = false;
        let mut pages = 0..PAGES_MAX;
        while !is_ready && events_max > 0 {
            pages.next().expect("the feed makes progress");
            let mut apply = |event: FeedEvent<'_, P>| {
                if events_max > 0 {
                    events_max -= 1;
                    is_ready |= matches!(event, FeedEvent::Ready);
                    self.apply(&event);
                }
            };
            feed.next_page(usize::MAX, &mut apply)
                .await
                .expect("all nodes are up");
        }
        is_ready
    }

    fn apply(&mut self, event: &FeedEvent<'_, P>) {
        match *event {
            FeedEvent::Reset(_, reason, position) => {
                self.copy.clear();
                self.resets.push(reason);
                self.position = position.clone();
            }
            FeedEvent::Item(_, key, item) if item.is_tombstone() => _ = self.copy.remove(key),
            FeedEvent::Item(_, key, item) => {
                self.items += 1;
                self.copy
                    .insert(key.to_owned(), texts(item).concat().trim().to_owned());
            }
            FeedEvent::Prune {
                after, upto, kept, ..
            } => self.copy.retain(|key, _| {
                let is_upto = |bound: &SortKey| key.as_str() <= bound.as_str();
                after.is_some_and(is_upto) || !upto.is_none_or(is_upto) || kept.contains(key)
            }),
            FeedEvent::Position(position) => self.position = position.clone(),
            FeedEvent::Partition(..) | FeedEvent::Ready => {}
        }
    }
}

impl Device<PartitionPositions> {
    async fn connect(
        &mut self,
        store: &Store,
        node: usize,
        prunes: bool,
        events_max: usize,
    ) -> bool {
        let position = self.position.first().map_or_default(|(_, it)| it.clone());
        let list = [(partition("pk"), position)];
        let options = ListOptions {
            prunes,
            reverse: self.reverse,
        };
        let replicas = &store.cluster.nodes[node].replicas;
        let feed = replicas.partitions_feed(ChangeListener::default(), list, options);
        self.receive(feed, events_max).await
    }

    /// Makes its markers name writer ids that no replica has, as after a restore of an older copy.
    fn forget_writers(&mut self) {
        let foreign = |marker: &mut SeenMarker| {
            let issued = marker.issued().expect("a feed dates its markers");
            let seen = marker
                .sequence_numbers()
                .map(|(writer, time)| (WriterId(!writer.0), time))
                .collect();
            *marker = SeenMarker { seen }.issued_at(issued);
        };
        let position = &mut self.position[0].1;
        foreign(&mut position.seen);
        position
            .unfinished
            .iter_mut()
            .for_each(|(marker, _)| foreign(marker));
    }
}

impl Device<BucketPosition> {
    async fn connect(&mut self, store: &Store, events_max: usize) -> bool {
        let feed = store.cluster.nodes[0].replicas.bucket_feed(
            BUCKET,
            PartitionScope::ALL,
            BucketListed::Items,
            self.position.clone(),
        );
        self.receive(feed, events_max).await
    }
}

#[test]
fn short_connections_finish_a_listing_and_a_long_catch_up_with_one_reset() {
    simulate(3, async |mut store| {
        let mut of_list = Device::<PartitionPositions>::default();
        let mut of_bucket = Device::<BucketPosition>::default();
        for number in 1..=2 {
            let mut are_ready = [false; 2];
            for node in (0..4).cycle().take(ITEMS) {
                are_ready = [
                    of_list.connect(&store, node, false, 9).await,
                    of_bucket.connect(&store, 9).await,
                ];
            }
            assert_eq!(are_ready, [true; 2]);
            assert_eq!([&of_list.copy, &of_bucket.copy], [&store.items; 2]);
            for key in 0..ITEMS {
                store.write(key, Some(number)).await;
            }
        }
        assert_eq!([of_list.resets, of_bucket.resets], [[ResetReason::New]; 2]);
    });
}

#[test]
fn a_device_that_prunes_gets_only_what_changed_and_another_one_an_expired_reset() {
    for replicas in [1, 3] {
        simulate(replicas, async |mut store| {
            for key in ITEMS..3 * ITEMS {
                store.write(key, Some(0)).await;
            }
            let mut devices =
                [true, false].map(|prunes| (prunes, Device::<PartitionPositions>::default()));
            for (prunes, device) in &mut devices {
                device.connect(&store, 0, *prunes, usize::MAX).await;
                device.items = 0;
            }
            for (key, number) in [
                (0, None),
                (5, Some(1)),
                (40, None),
                (3 * ITEMS - 1, None),
                (99, Some(1)),
            ] {
                store.write(key, number).await;
            }
            store.expire().await;
            for (prunes, device) in &mut devices {
                device.connect(&store, 1, *prunes, usize::MAX).await;
                assert_eq!(device.copy, store.items);
            }
            let [(_, pruning), (_, listing)] = devices;
            assert_eq!((pruning.items, pruning.resets), (2, vec![ResetReason::New]));
            assert_eq!(listing.resets, [ResetReason::New, ResetReason::Expired]);
        });
    }
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_pruning_device_gets_past_the_key_of_a_collected_tombstone() {
    let gets_ready = simulate(3, async |mut store| {
        let mut device = Device::<PartitionPositions>::default();
        device.connect(&store, 0, true, usize::MAX).await;
        store.write(0, None).await;
        store.expire().await;

        let mut feed = list_feed(
            &store.cluster.nodes[1].replicas,
            &["pk"],
            &device.position,
            true,
        );
        for _ in 0..10 {
            if feed.next_page(usize::MAX, &mut |_| {}).await == Ok(true) {
                return true;
            }
        }
        false
    });
    assert!(gets_ready);
}

#[test]
fn a_pruning_device_keeps_no_deleted_value_of_a_key_that_is_written_again_meanwhile() {
    simulate(1, async |mut store| {
        let mut device = Device::<PartitionPositions>::default();
        device.connect(&store, 0, true, usize::MAX).await;
        store.write(0, None).await;
        store.expire().await;

        // The first page finds the marker expired, and the second one reads the changes.
        let replicas = &store.cluster.nodes[0].replicas;
        let mut feed = list_feed(replicas, &["pk"], &device.position, true);
        for _ in 0..2 {
            let mut apply = |event: FeedEvent<'_, _>| device.apply(&event);
            assert_eq!(feed.next_page(usize::MAX, &mut apply).await, Ok(false));
        }
        store.write(0, Some(1)).await;

        assert!(device.receive(feed, usize::MAX).await);
        assert_eq!(device.copy, store.items);
    });
}

#[test]
fn lost_outranks_expired_at_every_point_of_a_listing_unless_one_replica_of_three_was_restored() {
    for (restored, is_lost) in [(1, false), (2, true)] {
        simulate(3, async move |store| {
            let mut devices = Vec::new();
            // The third event is the first item.
            for (events_max, prunes) in [3, 9, usize::MAX]
                .into_iter()
                .flat_map(|at| [(at, false), (at, true)])
            {
                let mut device = Device::<PartitionPositions>::default();
                device.connect(&store, 0, prunes, events_max).await;
                device.forget_writers();
                devices.push((prunes, device));
            }
            let mut of_bucket = Device::<BucketPosition>::default();
            of_bucket.connect(&store, 9).await;
            store.expire().await;
            store.restore(restored).await;
            for (prunes, mut device) in devices {
                device.connect(&store, 3, prunes, 1).await;
                assert_eq!(
                    device.resets[1..] == [ResetReason::Lost],
                    is_lost,
                    "it is the first event"
                );
                device.connect(&store, 2, prunes, usize::MAX).await;
                let losses = device
                    .resets
                    .iter()
                    .filter(|reason| **reason == ResetReason::Lost)
                    .count();
                assert_eq!((losses, &device.copy), (is_lost.into(), &store.items));
            }
            of_bucket.connect(&store, usize::MAX).await;
            assert_eq!(of_bucket.resets[1..] == [ResetReason::Lost], is_lost);
        });
    }
}

/// Regression: a node that got a shard back, without a restart in between, hid that it was lost.
#[test]
fn a_node_that_receives_a_shard_again_confirms_only_what_its_sources_had() {
    simulate(1, async |store| {
        let mut device = Device::<PartitionPositions>::default();
        device.connect(&store, 0, true, usize::MAX).await;

        let history = store.cluster.nodes[0].replicas.router().history();
        history
            .received(3, &ShardSet::ALL)
            .await
            .expect("the disk works");
        device.connect(&store, 0, true, usize::MAX).await;
        assert_eq!(device.resets, [ResetReason::New, ResetReason::Lost]);
    });
}

/// Whether a device that is cut off at random has what the store holds at every `Ready`.
fn is_whole_at_every_ready(seed: u64) -> bool {
    simulate(if seed % 4 == 3 { 1 } else { 3 }, async move |mut store| {
        let mut random = StdRng::seed_from_u64(seed);
        let mut device = Device::<PartitionPositions>::default();
        let prunes = seed.is_multiple_of(2);
        for step in (1..=30).rev() {
            for _ in 0..random.random_range(0..5) {
                store
                    .write(
                        random.random_range(0..2 * ITEMS),
                        random.random_bool(0.7).then_some(step),
                    )
                    .await;
            }
            if random.random_bool(0.2) {
                store.expire().await;
            }
            let node = random.random_range(0..=store.replicas);
            device.reverse = random.random_bool(0.5);
            let events_max = if step == 1 {
                usize::MAX
            } else {
                random.random_range(1..12)
            };
            if device.connect(&store, node, prunes, events_max).await && device.copy != store.items
            {
                return false;
            }
        }
        !prunes || device.resets == [ResetReason::New]
    })
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_device_that_is_cut_off_at_random_is_whole_at_every_ready() {
    for seed in 0..troupe_test_fakes::effort::seeds(8) {
        assert!(is_whole_at_every_ready(seed), "seed {seed}");
    }
}
