//! A test client that maintains a local copy from a watch. It applies the events in order, and
//! resumes from its last position at any node.

use super::oracle::{Items, Key, Oracle, set};
use super::{PREFIX, Run};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::change_signal::ChangeListener;
use troupe_control::PartitionScope;
use troupe_data_plane::Replicas;
use troupe_in_memory_cluster::{BUCKET, partition, texts};
use troupe_polls::feed::{
    BucketListed, Feed, FeedEvent, ListOptions, PartitionPositions, PartitionsFeed,
};

/// What the gateway waits after a page that found too few replicas.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The two kinds of watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    Bucket,
    List,
}

/// What one subscriber holds and has seen.
#[derive(Default)]
pub(super) struct Subscriber {
    pub(super) copy: Items,
    pub(super) connected: Option<Instant>,
    /// Whether it has had `ready` since the last reset.
    pub(super) is_whole: bool,
    /// Resets that dropped a whole copy.
    pub(super) resets: usize,
    /// Pages that failed.
    pub(super) errors: usize,
    /// `ready` events before the copy had every write that was acknowledged before the connection.
    pub(super) early_readies: usize,
}

/// A [`FeedEvent`] on its way to the client.
enum Received<P> {
    Reset(Option<String>, P),
    Item(Key, Vec<String>),
    Ready,
    Position(P),
}

impl<P: Clone> Received<P> {
    fn of(event: &FeedEvent<'_, P>) -> Received<P> {
        match *event {
            FeedEvent::Reset(key, _, position) => {
                Received::Reset(key.map(|key| key.as_str().to_owned()), position.clone())
            }
            FeedEvent::Item(partition, sort_key, item) => Received::Item(
                (partition.key.as_str().to_owned(), sort_key.to_owned()),
                texts(item),
            ),
            FeedEvent::Prune { .. } => panic!("this subscriber does not prune"),
            FeedEvent::Partition(..) => panic!("this subscriber lists items"),
            FeedEvent::Ready => Received::Ready,
            FeedEvent::Position(position) => Received::Position(position.clone()),
        }
    }
}

impl Subscriber {
    fn apply<P>(&mut self, event: Received<P>, position: &mut P, oracle: &Oracle) {
        match event {
            Received::Reset(dropped, reached) => {
                self.copy
                    .retain(|(key, _), _| dropped.as_ref().is_some_and(|dropped| dropped != key));
                self.resets += usize::from(std::mem::take(&mut self.is_whole));
                *position = reached;
            }
            Received::Item(key, values) => set(&mut self.copy, key, &values),
            Received::Ready => {
                self.is_whole = true;
                let lacks_since = oracle.lacks_since(&self.copy);
                self.early_readies +=
                    usize::from(lacks_since.is_some() && lacks_since < self.connected);
            }
            Received::Position(reached) => *position = reached,
        }
    }
}

/// The feed of a list, as the gateway opens it.
pub(crate) fn list_feed(
    replicas: &Replicas,
    keys: &[&str],
    markers: &PartitionPositions,
    prunes: bool,
) -> PartitionsFeed {
    let with_marker = |key: &&str| {
        let marker = markers
            .iter()
            .find(|(hash, _)| *hash == partition(key).hash);
        (
            partition(key),
            marker.map_or_default(|(_, marker)| marker.clone()),
        )
    };
    let list = keys.iter().map(with_marker);
    let options = ListOptions {
        prunes,
        reverse: false,
    };
    replicas.partitions_feed(ChangeListener::default(), list, options)
}

impl Run {
    /// Follows for ever. A steady subscriber leaves a node only when that goes down. A restless one
    /// leaves soon, and often between two events of a page.
    pub(super) async fn keep_following(
        &self,
        subscriber: &RefCell<Subscriber>,
        scope: Scope,
        is_restless: bool,
    ) {
        match scope {
            Scope::Bucket => {
                let open = |replicas: Replicas, position| {
                    replicas.bucket_feed(
                        BUCKET,
                        PartitionScope::Under(PREFIX.to_owned()),
                        BucketListed::Items,
                        position,
                    )
                };
                self.keep_connecting(subscriber, is_restless, open).await;
            }
            Scope::List => {
                let open =
                    |replicas, markers| list_feed(&replicas, &super::WATCHED, &markers, false);
                self.keep_connecting(subscriber, is_restless, open).await;
            }
        }
    }

    async fn keep_connecting<F: Feed<Position: Clone + Send>>(
        &self,
        subscriber: &RefCell<Subscriber>,
        is_restless: bool,
        open: impl Fn(Replicas, F::Position) -> F,
    ) {
        let mut position = F::Position::default();
        loop {
            sleep(self.time_below(200)).await;
            let node = self.below(self.cluster.nodes.len());
            if self.down.borrow().contains(&node) {
                continue;
            }
            // With short connections alone, it would fall ever further behind the writers.
            let is_short = is_restless && !self.is_ending.get() && self.below(4) > 0;
            let events_max = if is_short {
                1 + self.below(12)
            } else {
                usize::MAX
            };
            let leaves_at = Instant::now() + self.time_below(if is_short { 1000 } else { 4000 });
            let stays = || !is_restless || self.is_ending.get() || Instant::now() < leaves_at;
            let left = async {
                while !self.down.borrow().contains(&node) && stays() {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            let feed = open(self.cluster.nodes[node].replicas.clone(), position.clone());
            subscriber.borrow_mut().connected = Some(Instant::now());
            tokio::select! {
                biased;
                () = left => {}
                () = self.receive(subscriber, feed, &mut position, events_max) => {}
            }
            subscriber.borrow_mut().connected = None;
        }
    }

    /// Applies `events_max` events.
    async fn receive<F: Feed<Position: Clone + Send>>(
        &self,
        subscriber: &RefCell<Subscriber>,
        mut feed: F,
        position: &mut F::Position,
        mut events_max: usize,
    ) {
        loop {
            let mut page = Vec::new();
            let result = feed
                .next_page(usize::MAX, &mut |event| page.push(Received::of(&event)))
                .await;
            for event in page.into_iter().take(events_max) {
                events_max -= 1;
                subscriber
                    .borrow_mut()
                    .apply(event, position, &self.oracle.borrow());
            }
            match result {
                _ if events_max == 0 => return,
                Ok(true) => feed.changed().await,
                Ok(false) => sleep(Duration::from_millis(1)).await,
                Err(_) => {
                    subscriber.borrow_mut().errors += 1;
                    sleep(RETRY_BACKOFF).await;
                }
            }
        }
    }
}
