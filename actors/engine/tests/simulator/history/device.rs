//! A subscriber of any kind, which records the numbered writes ("notes") that it has received.

use crate::clients::items::NOTES;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::SortKey;
use troupe_causality::{Context, HistoryStamp, SeenMarker, Value};
use troupe_control::PartitionScope;
use troupe_engine::Engine;
use troupe_in_memory_cluster::{BUCKET, partition};
use troupe_polls::feed::{
    BucketListed, BucketPosition, Feed, FeedEvent, ListOptions, PartitionPosition, ResetReason,
    Stage,
};
use troupe_polls::range_poll::RangeChange;
use troupe_quorum::ReadError;
use troupe_shard::{ItemWrite, PollError};
use troupe_store::range::KeyRange;

#[derive(Clone, Debug)]
pub(super) enum Cursor {
    Marker(SeenMarker),
    List(PartitionPosition),
    Bucket(BucketPosition),
}

/// What one connection has brought.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) is_lost: bool,
    /// Whether it has brought an item or a part of a listing.
    pub(super) has_news: bool,
    /// The notes, since the loss if there was one.
    pub(super) notes: BTreeSet<u64>,
}

pub(super) async fn write(engine: &Engine, key: &str, note: u64) -> Result<(), Box<dyn Error>> {
    let write = ItemWrite {
        partition: partition(key),
        sort_key: SortKey::new(&note.to_string())?,
        context: Context::empty(),
        value: Value::Bytes(b"text"[..].into()),
    };
    let layout = engine.replicas.layout();
    let shard = write.partition.shard();
    engine
        .replicas
        .write(&layout, shard, Arc::new(vec![write]))
        .await?;
    Ok(())
}

impl Received {
    fn add(&mut self, key: &str) {
        self.has_news = true;
        self.notes.extend(key.parse::<u64>());
    }
}

impl Cursor {
    /// One of the same kind, for a device that has never connected.
    pub(super) fn emptied(&self) -> Cursor {
        match self {
            Cursor::Marker(_) => Cursor::Marker(SeenMarker::default()),
            Cursor::List(_) => Cursor::List(PartitionPosition::default()),
            Cursor::Bucket(_) => Cursor::Bucket(BucketPosition::default()),
        }
    }

    pub(super) fn stamps(&self) -> Vec<HistoryStamp> {
        match self {
            Cursor::Marker(marker) => Vec::from_iter(marker.clone().take_stamp()),
            Cursor::List(position) => position.stamps.clone(),
            Cursor::Bucket(position) => Vec::from_iter(position.stamp.clone()),
        }
    }

    /// Whether no listing is unfinished, and no own write is outstanding.
    pub(super) fn is_quiescent(&self) -> bool {
        let has_listed = match self {
            Cursor::Marker(_) => true,
            Cursor::List(position) => position.stage == Stage::Following,
            Cursor::Bucket(position) => position.listed_upto.is_none(),
        };
        has_listed && self.stamps().len() == 1
    }

    /// Catches up. A watch breaks off right after `items_max` items.
    pub(super) async fn follow(
        &mut self,
        engine: &Engine,
        items_max: usize,
    ) -> Result<Received, ReadError> {
        let replicas = &engine.replicas;
        match self {
            Cursor::Marker(marker) => poll(engine, marker).await,
            Cursor::List(position) => {
                let list = [(partition(NOTES), position.clone())];
                let options = ListOptions {
                    prunes: true,
                    reverse: false,
                };
                let feed = replicas.partitions_feed(engine.control.layout_changes(), list, options);
                watch(feed, items_max, |next| *position = next[0].1.clone()).await
            }
            Cursor::Bucket(position) => {
                let feed = replicas.bucket_feed(
                    BUCKET,
                    PartitionScope::Under(NOTES.to_owned()),
                    BucketListed::Items,
                    position.clone(),
                );
                watch(feed, items_max, |next| *position = next.clone()).await
            }
        }
    }
}

async fn watch<F: Feed>(
    mut feed: F,
    items_max: usize,
    mut save: impl FnMut(&F::Position) + Send,
) -> Result<Received, ReadError> {
    let mut received = Received::default();
    let mut retries = 0..2;
    while received.notes.len() < items_max {
        let mut apply = |event: FeedEvent<'_, F::Position>| match event {
            _ if received.notes.len() >= items_max => {}
            FeedEvent::Reset(_, reason, position) => {
                if reason == ResetReason::Lost {
                    assert!(received.notes.is_empty(), "`lost` precedes all items");
                    received.is_lost = true;
                }
                received.has_news = true;
                save(position);
            }
            FeedEvent::Position(position) => save(position),
            FeedEvent::Item(_, key, _) => received.add(key),
            FeedEvent::Prune { .. } => received.has_news = true,
            FeedEvent::Partition(..) | FeedEvent::Ready => {}
        };
        match feed.next_page(usize::MAX, &mut apply).await {
            Ok(true) => break,
            Ok(false) => {}
            // As the gateway does. The replicas may have changed in the middle of a page.
            Err(ReadError::Unavailable) if retries.next().is_some() => {
                sleep(Duration::from_millis(500)).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(received)
}

async fn poll(engine: &Engine, marker: &mut SeenMarker) -> Result<Received, ReadError> {
    let mut received = Received::default();
    let mut retries = 0..1;
    loop {
        match poll_once(engine, marker, &mut received).await {
            Err(ReadError::Poll(PollError::MarkerLost)) => received.is_lost = true,
            Err(ReadError::Poll(PollError::MarkerExpired)) => {}
            // As a client does. The only replica may have changed in the middle of the read.
            Err(ReadError::Unavailable) if retries.next().is_some() => continue,
            result => return result.map(|()| received),
        }
        received.has_news = true;
        *marker = SeenMarker::default();
    }
}

async fn poll_once(
    engine: &Engine,
    marker: &mut SeenMarker,
    received: &mut Received,
) -> Result<(), ReadError> {
    let now = engine.replicas.time().now().earliest;
    let notes = partition(NOTES);
    let changes = engine
        .replicas
        .changes(&notes, KeyRange::all(), marker.clone());
    let mut changes = changes.await?;

    let mut apply = |change: RangeChange<'_>| match change {
        RangeChange::Item(key, _) => received.add(key),
        RangeChange::Marker(next) => *marker = next.issued_at(now),
    };
    while !changes.next_page(usize::MAX, &mut apply).await? {}
    Ok(())
}
