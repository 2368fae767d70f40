//! Seeded tests of watches on a bucket and on a list of partitions, on real engines with paused
//! time. The oracle checks safety (a subscriber misses no change) and liveness (a subscriber never
//! waits long, and is not reset needlessly).

mod faults;
mod oracle;
mod returning;
mod sharing;
mod skipped;
pub(crate) mod subscriber;

use crate::queues::simulate;
use faults::Trouble;
use futures_util::future::{join, join_all, join3};
use oracle::{Items, Key, Oracle, set};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use subscriber::{Scope, Subscriber};
use tokio::time::{Instant, sleep, timeout};
use troupe_causality::{Context, Value};
use troupe_control::PartitionScope;
use troupe_in_memory_cluster::{BUCKET, Cluster, texts};
use troupe_polls::feed::{BucketListed, BucketPosition, Feed, FeedEvent};
use troupe_test_fakes::effort::seeds;
use troupe_test_fakes::effort::tried;

/// The seeds of each trouble, unless `TROUPE_SIM_SHELL_SEEDS` names another number.
const SEEDS: u64 = 2;

/// A fourth node is a gateway only.
const REPLICAS: usize = 3;

const PREFIX: &str = "u/";
const WATCHED: [&str; 4] = ["u/a", "u/b", "u/c", "u/d"];

/// The keys of one writer in one partition. With fewer, the next write to an item would hide that
/// one was skipped.
const KEYS: usize = 4;

/// Each kind of watch has two steady subscribers and two restless ones.
const SUBSCRIBERS: usize = 4;

/// The virtual time for which the trouble keeps returning.
const TROUBLED: Duration = Duration::from_secs(10);

/// The virtual time in which subscribers catch up after the last fault.
const CONVERGING: Duration = Duration::from_secs(10);

const COMPLETE: &str = "no acknowledged write is skipped";
const EQUAL: &str = "a subscriber ends with what the store holds";
const READY: &str = "ready comes after every earlier write";
const RESUMED: &str = "no reset is needless";
const PROMPT: &str = "no subscriber waits long";
const SERVED: &str = "no page fails while all links are up";

/// What the subscribers of one run have seen.
#[derive(Default, PartialEq, Eq, Debug)]
struct Observed {
    acknowledged: usize,
    /// Subscribers that lack an acknowledged write after the faults.
    incomplete: usize,
    /// Subscribers whose copy differs from the store in the end.
    different: usize,
    early_readies: usize,
    resets: usize,
    errors: usize,
    gap: Duration,
}

struct Run {
    cluster: Cluster,
    random: RefCell<StdRng>,
    oracle: RefCell<Oracle>,
    observed: RefCell<Observed>,
    subscribers: [RefCell<Subscriber>; SUBSCRIBERS],
    /// The nodes that no client reaches.
    down: RefCell<Vec<usize>>,
    /// Whether the faults are over, so that subscribers stay where they are.
    is_ending: Cell<bool>,
}

fn run(scope: Scope, trouble: Trouble, seed: u64) -> Observed {
    simulate(REPLICAS as u8, async move |cluster| {
        let run = Run {
            cluster,
            random: StdRng::seed_from_u64(seed).into(),
            oracle: RefCell::default(),
            observed: RefCell::default(),
            subscribers: Default::default(),
            down: RefCell::default(),
            is_ending: Cell::new(false),
        };
        run.play(scope, trouble).await;
        run.observed.take()
    })
}

impl Observed {
    /// The promises that the run breaks.
    fn broken(&self, scope: Scope, trouble: Trouble) -> Vec<&'static str> {
        let may_reset = scope == Scope::Bucket && trouble == Trouble::RestartOfAll;
        let are_links_up = matches!(
            trouble,
            Trouble::Nothing | Trouble::SlowNode | Trouble::StalledDisk
        );
        let promises = [
            (self.acknowledged > 0 && self.incomplete == 0, COMPLETE),
            (self.different == 0, EQUAL),
            (self.early_readies == 0, READY),
            (self.resets == 0 || may_reset, RESUMED),
            (self.gap <= trouble.gap_max(), PROMPT),
            (self.errors == 0 || !are_links_up, SERVED),
        ];
        promises
            .into_iter()
            .filter(|(holds, _)| !holds)
            .map(|(_, promise)| promise)
            .collect()
    }
}

impl Run {
    fn below(&self, bound: usize) -> usize {
        self.random.borrow_mut().random_range(0..bound)
    }

    fn time_below(&self, bound_ms: usize) -> Duration {
        Duration::from_millis(self.below(bound_ms) as u64)
    }

    async fn play(&self, scope: Scope, trouble: Trouble) {
        let nodes = self.cluster.nodes.len();
        let victim = self.below(REPLICAS);
        let other = (victim + 1 + self.below(nodes - 1)) % nodes;
        for number in 0..3 * nodes {
            self.write(number % nodes).await;
        }
        let follow = |(number, subscriber)| {
            self.keep_following(subscriber, scope, number >= SUBSCRIBERS / 2)
        };
        let subscribers = join_all(self.subscribers.iter().enumerate().map(follow));
        let scenario = async {
            tokio::select! {
                biased;
                () = self.cause_all(trouble, victim, other) => {}
                _ = join_all((0..nodes).map(|node| self.keep_writing(node))) => {}
            }
            self.end().await;
        };
        tokio::select! {
            biased;
            () = scenario => {}
            _ = join3(subscribers, self.keep_delaying(trouble, victim), self.keep_measuring()) => {}
        }
    }

    /// Begins when every subscriber has a cursor at each node: one that began during a fault has
    /// less to resume from.
    async fn cause_all(&self, trouble: Trouble, victim: usize, other: usize) {
        let listed = async {
            while !self
                .subscribers
                .iter()
                .all(|subscriber| subscriber.borrow().is_whole)
            {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(60), listed)
            .await
            .expect("every subscriber gets a copy");
        let began = Instant::now();
        while began.elapsed() < TROUBLED {
            sleep(self.time_below(1500)).await;
            self.cause(trouble, victim, other).await;
        }
    }

    /// Also writes outside the prefix, which no subscriber may receive.
    async fn keep_writing(&self, node: usize) {
        for number in 0..usize::MAX {
            sleep(self.time_below(600)).await;
            let outside = async {
                if number.is_multiple_of(8) {
                    self.write_to(node, &("v".to_owned(), node.to_string()), Some(number))
                        .await;
                }
            };
            // A writer gives up as a client does, and leaves the outcome unknown.
            let _ = timeout(Duration::from_secs(2), join(self.write(node), outside)).await;
        }
    }

    async fn write(&self, node: usize) {
        let key = (
            WATCHED[self.below(WATCHED.len())].to_owned(),
            format!("{node}.{}", self.below(KEYS)),
        );
        let is_deletion = self.below(4) == 0;
        let number = self.oracle.borrow_mut().begin(&key, is_deletion);
        if self
            .write_to(node, &key, (!is_deletion).then_some(number))
            .await
        {
            self.oracle.borrow_mut().acknowledge(&key, number);
            self.observed.borrow_mut().acknowledged += 1;
        }
    }

    /// Replaces the item's values. Returns whether that was acknowledged.
    async fn write_to(
        &self,
        node: usize,
        (partition, sort_key): &Key,
        number: Option<usize>,
    ) -> bool {
        let Ok(item) = self.cluster.item_of(node, partition, sort_key).await else {
            return false;
        };
        let value = number.map_or(Value::Tombstone, |number| {
            Value::Bytes(number.to_string().into_bytes().into())
        });
        self.cluster
            .write_to(node, partition, sort_key, item.token_context(), value)
            .await
            .is_ok()
    }

    /// Records for how long connected subscribers lack acknowledged writes.
    async fn keep_measuring(&self) {
        loop {
            sleep(Duration::from_millis(50)).await;
            let gap = |subscriber: &RefCell<Subscriber>| {
                let subscriber = subscriber.borrow();
                Some(
                    subscriber
                        .connected?
                        .max(self.oracle.borrow().lacks_since(&subscriber.copy)?)
                        .elapsed(),
                )
            };
            let longest = self
                .subscribers
                .iter()
                .filter_map(gap)
                .max()
                .unwrap_or_default();
            let mut observed = self.observed.borrow_mut();
            observed.gap = observed.gap.max(longest);
        }
    }

    /// Compares the copies with the oracle, and only then with the store, because a read repairs
    /// and so changes the logs.
    async fn end(&self) {
        self.is_ending.set(true);
        sleep(CONVERGING).await;
        let count = |counts: &dyn Fn(&Subscriber) -> usize| {
            self.subscribers
                .iter()
                .map(|one| counts(&one.borrow()))
                .sum()
        };
        let incomplete =
            count(&|one| usize::from(self.oracle.borrow().lacks_since(&one.copy).is_some()));
        let keys = self.oracle.borrow().keys();
        let mut stored = Items::new();
        for node in 0..REPLICAS {
            for (key, item) in keys.iter().zip(
                join_all(
                    keys.iter()
                        .map(|key| self.cluster.item_of(node, &key.0, &key.1)),
                )
                .await,
            ) {
                set(
                    &mut stored,
                    key.clone(),
                    &texts(&item.expect("all nodes are up")),
                );
            }
        }
        sleep(CONVERGING).await;
        let mut observed = self.observed.borrow_mut();
        observed.incomplete = incomplete;
        observed.different = count(&|one| usize::from(one.copy != stored));
        observed.early_readies = count(&|one| one.early_readies);
        observed.resets = count(&|one| one.resets);
        observed.errors = count(&|one| one.errors);
    }
}

/// A short test run tries only the trouble `sampled`.
fn keeps_its_promises(scope: Scope, sampled: Trouble) {
    let troubles = tried(Trouble::ALL.to_vec(), vec![sampled]);
    let seeds = seeds(SEEDS);
    let mut failures = Vec::new();
    for (trouble, seed) in troubles
        .into_iter()
        .flat_map(|trouble| (0..seeds).map(move |seed| (trouble, seed)))
    {
        let observed = run(scope, trouble, seed);
        println!("{scope:?}, {trouble:?}, seed {seed}: {observed:?}");
        let broken = observed.broken(scope, trouble);
        failures.extend(
            broken
                .into_iter()
                .map(|promise| format!("{promise}: {trouble:?}, seed {seed}")),
        );
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_subscriber_of_a_bucket_misses_nothing_and_waits_for_no_sick_node() {
    keeps_its_promises(Scope::Bucket, Trouble::HungNode);
}

#[test]
fn a_subscriber_of_a_list_misses_nothing_and_waits_for_no_sick_node() {
    keeps_its_promises(Scope::List, Trouble::StalledDisk);
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_seed_gives_the_same_run_of_a_watch() {
    let observe = || run(Scope::Bucket, Trouble::Several, 0);
    assert_eq!(observe(), observe());
}

/// The link to the only replica that has a write is lost at ever later moments, one of them between
/// the read of its log and that of the item.
#[test]
fn a_write_that_only_a_lost_replica_has_logged_is_delivered_later_without_a_reset() {
    const MOMENTS: u64 = 12;
    let observed = simulate(REPLICAS as u8, async |cluster| {
        let replica = &cluster.nodes[0];
        let gateway = &cluster.nodes[REPLICAS];
        let mut feed = gateway.replicas.bucket_feed(
            BUCKET,
            PartitionScope::ALL,
            BucketListed::Items,
            BucketPosition::default(),
        );
        let mut resets = 0;
        let mut keys = BTreeSet::new();
        let mut emit = |event: FeedEvent<'_, BucketPosition>| match event {
            FeedEvent::Reset(..) => resets += 1,
            FeedEvent::Item(_, sort_key, _) => _ = keys.insert(sort_key.to_owned()),
            FeedEvent::Partition(..)
            | FeedEvent::Prune { .. }
            | FeedEvent::Ready
            | FeedEvent::Position(_) => {}
        };
        let follow = async {
            loop {
                match feed.next_page(usize::MAX, &mut emit).await {
                    Ok(true) => feed.changed().await,
                    Ok(false) | Err(_) => sleep(Duration::from_millis(1)).await,
                }
            }
        };
        let cut = async {
            for moment in 0..MOMENTS {
                sleep(Duration::from_secs(2)).await;
                cluster
                    .network
                    .delay(replica.id, gateway.id, Duration::from_millis(20));
                cluster
                    .write_only_at(0, &moment.to_string(), Context::empty(), "v")
                    .await;
                sleep(Duration::from_millis(5 + 10 * moment)).await;
                cluster.network.sever(replica.id, gateway.id);
                sleep(Duration::from_secs(1)).await;
                cluster.network.reconnect(replica.id, gateway.id);
            }
            sleep(CONVERGING).await;
        };
        tokio::select! {
            biased;
            () = cut => {}
            () = follow => {}
        }
        (resets, keys.len() as u64)
    });
    assert_eq!(observed, (1, MOMENTS), "a watch begins with a reset");
}

/// The listing has read the last partition ahead when a write replaces its item.
#[test]
fn a_listing_emits_no_state_that_is_older_than_one_from_the_logs() {
    simulate(REPLICAS as u8, async |cluster| {
        let write = async |partition: &str, text: &str| {
            let context = cluster
                .item_of(0, partition, "k")
                .await
                .expect("all nodes are up")
                .token_context();
            let value = Value::Bytes(text.as_bytes().to_vec().into());
            cluster
                .write_to(0, partition, "k", context, value)
                .await
                .expect("all nodes are up");
            sleep(Duration::from_secs(1)).await;
        };
        for partition in WATCHED {
            write(partition, "1").await;
        }
        let mut feed = cluster.nodes[REPLICAS].replicas.bucket_feed(
            BUCKET,
            PartitionScope::ALL,
            BucketListed::Items,
            BucketPosition::default(),
        );
        let copy = std::sync::Mutex::new(Items::new());
        let held = || copy.lock().expect("no thread panics");
        let mut emit = |event: FeedEvent<'_, BucketPosition>| {
            if let FeedEvent::Item(partition, sort_key, item) = event {
                set(
                    &mut held(),
                    (partition.key.as_str().to_owned(), sort_key.to_owned()),
                    &texts(item),
                );
            }
        };
        while held().is_empty() {
            let is_last = feed
                .next_page(usize::MAX, &mut emit)
                .await
                .expect("all nodes are up");
            assert!(!is_last, "the listing has items");
        }
        write(WATCHED[3], "2").await;
        while !feed
            .next_page(usize::MAX, &mut emit)
            .await
            .expect("all nodes are up")
        {}
        let mut expected = Items::new();
        for (partition, text) in WATCHED.into_iter().zip(["1", "1", "1", "2"]) {
            set(
                &mut expected,
                (partition.to_owned(), "k".to_owned()),
                &[text.to_owned()],
            );
        }
        assert_eq!(*held(), expected);
    });
}

/// Regression: a subscription that arrived after its link had gone down kept a change log, and this
/// run waited for ever for that log to end.
#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_restart_of_all_replicas_ends_although_a_subscription_is_in_flight() {
    let observed = run(Scope::Bucket, Trouble::RestartOfAll, 5);
    let broken = observed.broken(Scope::Bucket, Trouble::RestartOfAll);
    assert!(broken.is_empty(), "{broken:?}");
}
