//! Polls and watches that stay open through all injected faults, or until their process ends. A
//! listener that has missed a notification, or kept a dead subscription, ends with a stale local
//! copy.

use super::items::{self, NOTES, keys_of};
use super::subscribers::{Device, bucket_feed, list_feed};
use super::tags::{TagFeed, TagPosition};
use super::{Client, Served};
use crate::oracle::{Key, Moment};
use crate::run::{Phase, Promise, Run};
use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::NodeId;
use troupe_causality::{Item, SeenMarker};
use troupe_in_memory_cluster::partition;
use troupe_polls::feed::{BucketListed, BucketPosition, Feed, PartitionPositions};
use troupe_polls::poll::core::Event;
use troupe_polls::range_poll::RangeChange;
use troupe_quorum::ReadError;
use troupe_shard::{PollError, Watched};
use troupe_store::range::KeyRange;

/// What the gateway waits after a page that found too few replicas.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Two of these fit into the minute in which nobody writes.
const QUIET: Duration = Duration::from_secs(25);

/// Half of the time during which clients write to the converged cluster.
const WRITING: Duration = Duration::from_secs(5);

/// Follows items in one of five ways.
pub(super) async fn listen(client: &Client) -> Served {
    let run = &client.run;
    if run.is_converged() {
        return Ok(());
    }

    match run.draw(4) {
        // This loop lacks the timer by which PollItem learns of an expiry.
        0 if run.plan.followed.contains(&NOTES) => {
            run.note("listens to an item");
            let key = items::any_key(run, NOTES);
            let mut copy = Item::empty();
            let due = stay(run, ready(()), async || {
                items::keep_polling(client, key, &mut copy).await
            })
            .await;
            run.oracles
                .items
                .borrow_mut()
                .check_copy(run, due, key, &copy);
        }
        0 | 1 => {
            let mut poller = RangePoller {
                name: run.pick(run.plan.followed),
                range: items::any_range(run),
                copy: BTreeMap::new(),
                marker: None,
            };
            run.note(format_args!(
                "listens to {:?} of {}",
                poller.range, poller.name
            ));
            let due = stay(run, ready(()), async || poller.keep_polling(client).await).await;
            poller.check(run, due);
            for (key, item) in poller.items() {
                run.oracles
                    .items
                    .borrow()
                    .check_expiries(run, due, key, &item);
            }
        }
        2 if run.draw(2) == 0 => {
            run.note("listens to the tags");
            watch(run, TagFeed::new(client, TagPosition::default())).await;
        }
        2 => {
            run.note("listens to the bucket");
            let feed = bucket_feed(client, BucketListed::Items, BucketPosition::default());
            watch(run, feed).await;
        }
        _ => {
            run.note("listens to a list");
            let prunes = run.draw(2) == 0;
            watch(run, list_feed(client, &PartitionPositions::new(), prunes)).await;
        }
    }
    Ok(())
}

async fn watch(run: &Run, mut feed: impl Feed<Position: Clone + Send>) {
    let mut device = Device::default();
    let connected = run.oracles.items.borrow().now(run);
    let finish_reading = device.finish_reading(run);
    let follow = async || device.follow(run, connected, &mut feed).await;
    let due = stay(run, finish_reading, follow).await;
    device.check_caught_up(run, due);
}

/// Repeats `follow` after each failure. Awaits `finish_reading` before the listener leaves, and
/// returns the moment that the copy must have reached.
async fn stay(
    run: &Run,
    finish_reading: impl Future<Output = ()>,
    mut follow: impl AsyncFnMut() -> Served,
) -> Moment {
    let following = async {
        loop {
            if let Err(error) = follow().await {
                run.note(format_args!("a listener goes on after: {error}"));
            }
            sleep(RETRY_BACKOFF).await;
        }
    };

    // A later write would make up for a missed signal, but only a write reveals a dead
    // subscription. So some leave before the writers return, and some afterwards.
    let (phase, wait, lag) = run.pick(&[
        (Phase::Converging, QUIET, QUIET),
        (Phase::Converged, WRITING, 3 * run.plan.speeds.lag_max()),
    ]);
    let leaving = async {
        while run.phase.get() != phase {
            sleep(RETRY_BACKOFF).await;
        }
        sleep(wait).await;
        let due = run.oracles.items.borrow().now(run);
        sleep(lag).await;
        finish_reading.await;
        run.note("a listener leaves");
        due
    };

    tokio::select! {
        biased;
        due = leaving => due,
        never = following => never,
    }
}

/// A client of PollRange.
struct RangePoller {
    /// Its partition.
    name: &'static str,
    range: KeyRange,
    copy: BTreeMap<String, Item<'static>>,
    /// `None` asks for all items.
    marker: Option<SeenMarker>,
}

impl RangePoller {
    /// Reads the changes whenever a replica signals, until that fails.
    async fn keep_polling(&mut self, client: &Client) -> Served {
        let Client { run, engine, .. } = client;
        let watched = Watched::Range(partition(self.name).hash, self.range.clone());
        let layouts = engine.control.layout_changes();
        let mut subscription = engine
            .replicas
            .subscribe_at_read_set(layouts, &watched)
            .await?;

        loop {
            let result = self.read(client).await;
            match result {
                Err(ReadError::Poll(PollError::MarkerExpired)) => self.marker = None,
                Err(ReadError::Poll(PollError::MarkerLost)) => {
                    run.fail(Promise::NoLossIsInvented, "a poller is told `lost`");
                }
                _ => {}
            }
            if subscription.next_event(&watched, &result?).await == Event::Lost {
                return Err("the subscription has ended".into());
            }
        }
    }

    /// Applies one whole answer, and returns the replicas that were read.
    async fn read(&mut self, client: &Client) -> Result<Vec<NodeId>, ReadError> {
        let Client { run, engine, .. } = client;
        let began = run.oracles.items.borrow().now(run);
        let issued = engine.replicas.time().now().earliest;
        let mut marker = self.marker.clone().unwrap_or_default();
        let polled = partition(self.name);
        let mut changes = engine
            .replicas
            .changes(&polled, self.range.clone(), marker.clone())
            .await?;

        let mut changed = BTreeMap::new();
        let mut collect = |change: RangeChange<'_>| match change {
            RangeChange::Item(key, item) => {
                changed.insert(key.to_owned(), item.clone().into_owned());
            }
            RangeChange::Marker(next) => marker = next.issued_at(issued),
        };
        while !changes.next_page(usize::MAX, &mut collect).await? {}
        run.note(format_args!("polls {:?}", changed.keys()));

        if !changed.keys().all(|key| self.range.contains(key)) {
            run.fail(Promise::PagesAreOrdered, "a poll has left its range");
        }
        for key in keys_of(self.name) {
            if let Some(item) = changed.get(key.1) {
                run.oracles
                    .items
                    .borrow_mut()
                    .check_read(run, began, key, item);
            }
        }

        if self.marker.is_none() {
            self.copy.clear();
        }
        self.copy.extend(changed);
        self.marker = Some(marker);
        self.check(run, began);
        Ok(changes.readers())
    }

    fn check(&self, run: &Run, moment: Moment) {
        let mut oracle = run.oracles.items.borrow_mut();
        for (key, item) in self.items() {
            oracle.check_copy(run, moment, key, &item);
        }
    }

    /// What it holds of each item in its range.
    fn items(&self) -> impl Iterator<Item = (Key, Item<'static>)> {
        let keys = keys_of(self.name).into_iter();
        keys.filter(|key| self.range.contains(key.1))
            .map(|key| (key, self.copy.get(key.1).cloned().unwrap_or_default()))
    }
}
