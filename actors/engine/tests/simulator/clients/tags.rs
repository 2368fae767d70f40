//! A device that learns from a listing of partitions which of them to read, as a local copy of a
//! prefix does. It presents the result as the feed of a bucket, so the usual checks apply.

use super::Client;
use super::subscribers::bucket_feed;
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use troupe_causality::Item;
use troupe_in_memory_cluster::partition;
use troupe_polls::bucket_watch::PartitionSummary;
use troupe_polls::feed::{
    BucketFeed, BucketListed, BucketPosition, EmitEvent, Feed, FeedEvent, ListOptions,
    PartitionPosition,
};
use troupe_quorum::ReadError;

type Items = BTreeMap<String, Item<'static>>;

#[derive(Clone, Default)]
pub(super) struct TagPosition {
    feed: BucketPosition,
    /// The items of each partition when it was last read, and the summary that stands for them.
    partitions: BTreeMap<String, (Items, Option<PartitionSummary>)>,
}

pub(super) struct TagFeed<'c> {
    client: &'c Client,
    feed: BucketFeed,
    position: TagPosition,
    /// The partitions that the feed has named, and that the device has yet to emit.
    due: BTreeMap<String, Option<PartitionSummary>>,
    /// The partitions in which the device has found a change since it connected.
    changed: BTreeSet<String>,
    owes_ready: bool,
}

impl TagFeed<'_> {
    pub(super) fn new(client: &Client, position: TagPosition) -> TagFeed<'_> {
        TagFeed {
            client,
            feed: bucket_feed(client, BucketListed::Partitions, position.feed.clone()),
            position,
            due: BTreeMap::new(),
            changed: BTreeSet::new(),
            owes_ready: false,
        }
    }

    /// Reads the due partitions, except those whose listed summary is the stored summary.
    async fn catch_up(&mut self) -> Result<(), ReadError> {
        let is_unchanged = |name: &String, listed: &Option<_>| {
            let stored = self.position.partitions.get(name);
            listed.is_some() && stored.is_some_and(|(_, stored)| stored == listed)
        };
        let due = self.due.iter();
        let due: Vec<_> = due.filter(|(name, it)| !is_unchanged(name, it)).collect();
        let read = try_join_all(due.iter().map(|(name, _)| read(self.client, name))).await?;

        for ((name, listed), items) in due.into_iter().zip(read) {
            let (held, stored) = self.position.partitions.entry(name.clone()).or_default();
            if !hashes(held).eq(hashes(&items)) {
                self.changed.insert(name.clone());
            }
            *held = items;
            *stored = listed.filter(|_| !self.changed.contains(name));
        }
        Ok(())
    }
}

impl Feed for TagFeed<'_> {
    type Position = TagPosition;

    async fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, TagPosition>,
    ) -> Result<bool, ReadError> {
        let TagFeed {
            feed,
            position,
            due,
            owes_ready,
            ..
        } = self;
        let mut collect = |event: FeedEvent<'_, BucketPosition>| match event {
            FeedEvent::Reset(_, reason, reached) => {
                position.feed = reached.clone();
                due.clear();
                *owes_ready = false;
                emit(FeedEvent::Reset(None, reason, &*position));
            }
            FeedEvent::Partition(partition, listed) => {
                let name = partition.key.as_str().to_owned();
                due.entry(name).or_insert(listed);
            }
            FeedEvent::Item(partition, ..) => {
                let name = partition.key.as_str().to_owned();
                position.partitions.entry(name.clone()).or_default().1 = None;
                due.insert(name, None);
            }
            FeedEvent::Position(reached) => position.feed = reached.clone(),
            FeedEvent::Ready => *owes_ready = true,
            FeedEvent::Prune { .. } => panic!("the feed of a bucket does not prune"),
        };
        let is_last = feed.next_page(item_bytes_max, &mut collect).await?;
        self.catch_up().await?;

        for name in std::mem::take(&mut self.due).keys() {
            let partition = partition(name);
            let (items, _) = &self.position.partitions[name];
            emit(FeedEvent::Prune {
                partition: &partition.key,
                after: None,
                upto: None,
                kept: &[],
            });
            for (key, item) in items {
                emit(FeedEvent::Item(&partition, key, item));
            }
        }
        emit(FeedEvent::Position(&self.position));
        if std::mem::take(&mut self.owes_ready) {
            emit(FeedEvent::Ready);
        }
        Ok(is_last)
    }

    async fn changed(&mut self) {
        self.feed.changed().await;
    }

    fn pending_bytes(&self) -> usize {
        self.feed.pending_bytes()
    }
}

/// Lists the partition `name` with a watch of its own.
async fn read(client: &Client, name: &str) -> Result<Items, ReadError> {
    let engine = &client.engine;
    let list = [(partition(name), PartitionPosition::default())];
    let layouts = engine.control.layout_changes();
    let mut feed = (engine.replicas).partitions_feed(layouts, list, ListOptions::default());

    let mut items = Items::new();
    let mut apply = |event: FeedEvent<'_, _>| {
        if let FeedEvent::Reset(..) = event {
            items.clear();
        } else if let FeedEvent::Item(_, key, item) = event {
            items.insert(key.to_owned(), item.clone().into_owned());
        }
    };
    while !feed.next_page(usize::MAX, &mut apply).await? {}
    Ok(items)
}

fn hashes(items: &Items) -> impl Iterator<Item = (&String, u64)> {
    items.iter().map(|(key, item)| (key, item.state_hash()))
}
