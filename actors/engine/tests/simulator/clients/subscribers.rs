//! Devices that maintain a local copy of some partitions from a watch. They disconnect repeatedly,
//! and resume at any node.

use super::items::keys_of;
use super::tags::{TagFeed, TagPosition};
use super::{Client, Served};
use crate::limits::is_lowered;
use crate::oracle::{Key, Moment};
use crate::plan::Condition;
use crate::run::{Promise, Run};
use futures_util::future::join;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use troupe_base::ids::{PartitionKey, SortKey};
use troupe_base::knob::Knob;
use troupe_causality::Item;
use troupe_control::PartitionScope;
use troupe_in_memory_cluster::{BUCKET, partition};
use troupe_polls::feed::{
    BucketFeed, BucketListed, BucketPosition, Feed, FeedEvent, ListOptions, PartitionPositions,
    PartitionsFeed, ResetReason,
};

/// Far more than the few items of a partition need.
const PAGES_UNTIL_READY_MAX: usize = 20;

/// In a busy run, a device that returns may also find thousands of entries in the change logs.
const BUSY_PAGES_UNTIL_READY_MAX: usize = 40;

/// How long a check waits for a watch that is still reading pages, as a multiple of the usual lag.
const READING_LAGS_MAX: u32 = 5;

/// A device is locked while it is connected.
#[derive(Default)]
pub(super) struct Devices {
    of_bucket: Mutex<Device<BucketPosition>>,
    of_tags: Mutex<Device<TagPosition>>,
    of_list: Mutex<Device<PartitionPositions>>,
    pruning: Mutex<Device<PartitionPositions>>,
    /// Two devices that connect to the same node together, so that their watches share reads.
    twins: Mutex<[Device<PartitionPositions>; 2]>,
}

#[derive(Default)]
pub(super) struct Device<P> {
    /// By partition key and sort key.
    copy: BTreeMap<(String, String), Item<'static>>,
    position: P,
    is_ready: Arc<AtomicBool>,
    /// Whether the watch has read all its pages, and waits for a signal.
    is_idle: Arc<AtomicBool>,
    was_told_lost: bool,
    away_until_ms: u64,
}

/// Connects one of the devices for some seconds, unless another node has it.
pub(super) async fn watch(client: &Client) -> Served {
    let run = &client.run;
    let devices = &run.oracles.devices;
    if run.draw(3) == 0
        && let Ok(mut device) = devices.of_bucket.try_lock()
    {
        let open = |position| bucket_feed(client, BucketListed::Items, position);
        return device.connect(run, "the bucket", open).await;
    }
    if run.draw(3) == 0
        && let Ok(mut device) = devices.of_tags.try_lock()
    {
        let open = |position| TagFeed::new(client, position);
        return device.connect(run, "the tags", open).await;
    }
    if run.draw(3) == 0
        && let Ok(mut twins) = devices.twins.try_lock()
    {
        let [first, second] = &mut *twins;
        let open = |positions| list_feed(client, &positions, false);
        let first = first.connect(run, "a list, as the first twin", open);
        let second = second.connect(run, "a list, as the second twin", open);
        let (first, second) = join(first, second).await;
        return first.and(second);
    }

    let (name, device, prunes) = run.pick(&[
        ("a list", &devices.of_list, false),
        ("a list, pruning", &devices.pruning, true),
    ]);
    let Ok(mut device) = device.try_lock() else {
        return Ok(());
    };
    let open = |positions| list_feed(client, &positions, prunes);
    device.connect(run, name, open).await
}

/// A watch of the longest prefix that the followed partitions have in common.
pub(super) fn bucket_feed(
    client: &Client,
    listed: BucketListed,
    position: BucketPosition,
) -> BucketFeed {
    let prefix = match client.run.plan.followed {
        [only] => *only,
        _ => "app/",
    };
    let replicas = &client.engine.replicas;
    let scope = PartitionScope::Under(prefix.to_owned());
    replicas.bucket_feed(BUCKET, scope, listed, position)
}

/// A watch of the list of the followed partitions.
pub(super) fn list_feed(
    client: &Client,
    positions: &PartitionPositions,
    prunes: bool,
) -> PartitionsFeed {
    let Client { run, engine, .. } = client;
    let resumed = |name: &&str| {
        let partition = partition(name);
        let known = positions.iter().find(|(hash, _)| *hash == partition.hash);
        (partition, known.map_or_default(|(_, it)| it.clone()))
    };
    let list = run.plan.followed.iter().map(resumed);
    let layouts = engine.control.layout_changes();
    let reverse = run.draw(2) == 0;
    let options = ListOptions { prunes, reverse };
    engine.replicas.partitions_feed(layouts, list, options)
}

impl<P: Clone + Send> Device<P> {
    async fn connect<F: Feed<Position = P>>(
        &mut self,
        run: &Run,
        name: &str,
        open: impl FnOnce(P) -> F,
    ) -> Served {
        let was_converged = run.is_converged();
        if run.now_ms() < self.away_until_ms && !was_converged {
            return Ok(());
        }
        // The long absence outlasts the tombstones of some plans.
        self.away_until_ms = run.now_ms() + run.pick(&[0, 0, 0, 60_000]);
        self.is_ready.store(false, Relaxed);
        run.note(format_args!("watches {name}"));

        let connected = run.oracles.items.borrow().now(run);
        let mut feed = open(self.position.clone());
        let is_ready = Arc::clone(&self.is_ready);
        let finish_reading = self.finish_reading(run);
        let lag_max = run.plan.speeds.lag_max();
        let stay = async {
            run.pause(3000).await;
            loop {
                let was_moving = run.is_moving();
                sleep(2 * lag_max).await;
                // Starting over among writers can take thirty round trips, so the bound is one of
                // pages.
                while was_converged && !is_ready.load(Relaxed) {
                    sleep(lag_max).await;
                }
                let due = run.oracles.items.borrow().now(run);
                sleep(lag_max).await;

                // A watch also starts over when the shards have moved.
                if !was_moving && !run.is_moving() {
                    finish_reading.await;
                    return due;
                }
            }
        };
        let due = tokio::select! {
            biased;
            due = stay => due,
            failure = self.follow(run, connected, &mut feed) => return failure,
        };

        run.note(format_args!("ends the watch of {name}"));
        if !self.is_ready.load(Relaxed) {
            return Err("the watch is not ready".into());
        }
        if was_converged {
            self.check_caught_up(run, due);
        }
        Ok(())
    }

    /// Returns a future that waits, for a bounded time, until the watch has no page left to read.
    ///
    /// The future waits only on a thin uplink, because the usual lag includes no time for pages that
    /// queue behind other traffic. A watch that has missed a signal is idle, and gets no more time.
    pub(super) fn finish_reading<'r>(&self, run: &'r Run) -> impl Future<Output = ()> + use<'r, P> {
        let is_idle = Arc::clone(&self.is_idle);
        async move {
            let is_thin = run.plan.condition == Some(Condition::ThinUplink);
            let time_limit = READING_LAGS_MAX * run.plan.speeds.lag_max();
            let began = Instant::now();
            while is_thin && !is_idle.load(Relaxed) && began.elapsed() < time_limit {
                sleep(Duration::from_millis(10)).await;
            }
        }
    }

    /// Applies events until a page fails.
    pub(super) async fn follow(
        &mut self,
        run: &Run,
        connected: Moment,
        feed: &mut impl Feed<Position = P>,
    ) -> Served {
        let pages_max = match run.plan.is_busy {
            true => BUSY_PAGES_UNTIL_READY_MAX,
            false => PAGES_UNTIL_READY_MAX,
        };
        let mut pages = 0;
        self.is_idle.store(false, Relaxed);
        loop {
            let result = feed
                .next_page(usize::MAX, &mut |event| self.apply(&event))
                .await;
            if self.was_told_lost {
                run.fail(Promise::NoLossIsInvented, "a subscriber is told `lost`");
            }
            if self.is_ready.load(Relaxed) {
                self.check(run, connected);
                // If it starts over later, that listing has the whole bound again.
                pages = 0;
            }

            if result? {
                pages = 0;
                self.is_idle.store(true, Relaxed);
                feed.changed().await;
                self.is_idle.store(false, Relaxed);
            } else if !self.is_ready.load(Relaxed) && !may_be_outrun(run) {
                pages += 1;
            }
            if pages > pages_max * run.plan.followed.len() {
                run.fail(
                    Promise::WatchesCatchUp,
                    format_args!("not ready after {pages} pages"),
                );
            }
            run.pause(5).await;
        }
    }

    fn apply(&mut self, event: &FeedEvent<'_, P>) {
        match *event {
            FeedEvent::Reset(only, reason, position) => {
                let is_other =
                    |name: &str| only.is_some_and(|only: &PartitionKey| only.as_str() != name);
                self.copy.retain(|(name, _), _| is_other(name));
                self.position = position.clone();
                self.is_ready.store(false, Relaxed);
                self.was_told_lost |= reason == ResetReason::Lost;
            }
            FeedEvent::Item(partition, key, item) => {
                let key = (partition.key.as_str().to_owned(), key.to_owned());
                self.copy.insert(key, item.clone().into_owned());
            }
            FeedEvent::Prune {
                partition,
                after,
                upto,
                kept,
            } => self.copy.retain(|(name, key), _| {
                let is_upto = |bound: &SortKey| key.as_str() <= bound.as_str();
                let is_in_range = !after.is_some_and(is_upto) && upto.is_none_or(is_upto);
                name != partition.as_str() || !is_in_range || kept.contains(key)
            }),
            FeedEvent::Partition(..) => panic!("a device receives items"),
            FeedEvent::Position(position) => self.position = position.clone(),
            FeedEvent::Ready => self.is_ready.store(true, Relaxed),
        }
    }

    fn check(&self, run: &Run, moment: Moment) {
        let mut oracle = run.oracles.items.borrow_mut();
        for (key, item) in self.items(run) {
            oracle.check_copy(run, moment, key, &item);
        }
    }

    /// Checks a device that has had time to learn all that happened before `moment`.
    pub(super) fn check_caught_up(&self, run: &Run, moment: Moment) {
        self.check(run, moment);
        let oracle = run.oracles.items.borrow();
        for (key, item) in self.items(run) {
            oracle.check_expiries(run, moment, key, &item);
        }
    }

    /// What it holds of each item that it follows.
    fn items(&self, run: &Run) -> impl Iterator<Item = (Key, Item<'static>)> {
        let keys = run.plan.followed.iter().copied().flat_map(keys_of);
        keys.map(|key| {
            let held = self.copy.get(&(key.0.to_owned(), key.1.to_owned()));
            (key, held.cloned().unwrap_or_default())
        })
    }
}

/// Whether the writers may add pages about as fast as a watch reads them.
fn may_be_outrun(run: &Run) -> bool {
    let is_busy = run.plan.is_busy && !run.is_converged();
    let knobs = [Knob::ChangeLogBytes, Knob::ChangeLogScan, Knob::PageItems];
    is_busy || knobs.into_iter().any(is_lowered)
}
