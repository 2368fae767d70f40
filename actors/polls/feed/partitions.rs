//! The feed of a list of partitions: one range poll for each, which never ends.

use super::{EmitEvent, Feed, FeedEvent};
use crate::poll::ReadSetSubscription;
use crate::poll::core::Event;
use crate::range_poll::{RangeChange, RangeChanges, marker_renewal};
use futures_util::future::join_all;
use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::ids::{NodeId, Partition, PartitionHash};
use troupe_base::limits::{PAGE_BYTES_MAX, WATCH_MARKER_RENEWAL_S, WATCH_PARTITIONS_AHEAD};
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::SeenMarker;
use troupe_quorum::ReadError;
use troupe_quorum::router::Router;
use troupe_shard::{PollError, Watched};
use troupe_store::range::KeyRange;

/// A seen marker for each partition of which the client has a whole copy.
pub type PartitionMarkers = Vec<(PartitionHash, SeenMarker)>;

/// The changes of some partitions.
pub struct PartitionsFeed {
    router: Arc<Router>,
    layout_changes: watch::Receiver<()>,
    partitions: Vec<WatchedPartition>,
    /// Whether the feed has yet to begin with a reset of everything.
    owes_reset: bool,
    owes_ready: bool,
    /// Whether the client gets a position when the feed has caught up, even if no item changed.
    owes_position: bool,
    /// When all markers are replaced. That of a quiet partition would expire when a tombstone of another one in its shard
    /// is collected.
    renews_at: Instant,
}

struct WatchedPartition {
    partition: Partition,
    copy: ClientCopy,
    subscribed: Option<ReadSetSubscription>,
    /// The replicas of its last read.
    readers: Vec<NodeId>,
    /// Whether it is read before the feed waits again.
    is_due: bool,
    /// Its read, while it is due. Only that of the first such partition has emitted anything.
    reading: Option<Box<Reading>>,
}

impl WatchedPartition {
    /// Subscribes if necessary, and only then asks what changed. The first page is read ahead if it fits `bytes_max`.
    async fn begin(
        &mut self,
        router: &Arc<Router>,
        layout_changes: &watch::Receiver<()>,
        bytes_max: usize,
    ) -> Result<(), ReadError> {
        let seen = match &self.copy {
            ClientCopy::Seen(marker) => marker.clone(),
            ClientCopy::Unknown | ClientCopy::Empty => SeenMarker::default(),
        };
        if self.subscribed.is_none() {
            let watched = Watched::Range(self.partition.hash, KeyRange::all());
            self.subscribed = Some(ReadSetSubscription::new(router, layout_changes.clone(), &watched).await?);
        }
        let began = router.shards().time().now().earliest;
        let mut changes = RangeChanges::new(router, &self.partition, KeyRange::all(), seen).await?;
        changes.read_ahead(bytes_max).await;
        self.reading =
            Some(Box::new(Reading { changes, began, marker: SeenMarker::default(), has_items: false }));
        Ok(())
    }
}

/// What the client holds of a partition.
#[derive(PartialEq, Eq)]
enum ClientCopy {
    /// Anything, so it must drop that.
    Unknown,
    Empty,
    Seen(SeenMarker),
}

struct Reading {
    changes: RangeChanges,
    began: WallMs,
    marker: SeenMarker,
    has_items: bool,
}

impl PartitionsFeed {
    /// Continues each partition from its marker, and resets those without one. `layout_changes` signals each new layout.
    pub fn new(
        router: Arc<Router>,
        layout_changes: watch::Receiver<()>,
        partitions: impl IntoIterator<Item = (Partition, Option<SeenMarker>)>,
    ) -> PartitionsFeed {
        let watched = |(partition, marker): (Partition, Option<SeenMarker>)| {
            let copy = marker.map_or(ClientCopy::Unknown, ClientCopy::Seen);
            let is_due = copy == ClientCopy::Unknown || !is_on(Mutation::ReadyBeforeTheResumedPartitions);
            WatchedPartition { partition, copy, subscribed: None, readers: Vec::new(), is_due, reading: None }
        };
        let partitions: Vec<WatchedPartition> = partitions.into_iter().map(watched).collect();
        PartitionsFeed {
            owes_reset: partitions.iter().all(|watched| watched.copy == ClientCopy::Unknown),
            renews_at: next_renewal(&router),
            router,
            layout_changes,
            partitions,
            owes_ready: true,
            owes_position: true,
        }
    }

    /// Begins the read of the first partition that is due, and those of the next ones beside it.
    async fn begin(&mut self) -> Result<(), ReadError> {
        let due = self.partitions.iter_mut().filter(|watched| watched.is_due);
        let due: Vec<_> = due.take(WATCH_PARTITIONS_AHEAD).collect();
        let bytes_max = PAGE_BYTES_MAX / due.len().max(1);
        let unread = due.into_iter().filter(|watched| watched.reading.is_none());
        let reads = unread.map(|watched| watched.begin(&self.router, &self.layout_changes, bytes_max));
        // A later partition that cannot be read fails in its turn.
        join_all(reads).await.into_iter().next().unwrap_or(Ok(()))
    }

    /// Reads one page of a partition. After an error other than [`ReadError::TooLarge`], its read begins again.
    async fn read(
        &mut self,
        at: usize,
        item_bytes_max: usize,
        emit: EmitEvent<'_, PartitionMarkers>,
    ) -> Result<(), ReadError> {
        let watched = &self.partitions[at];
        let has_emitted = watched.reading.as_ref().is_some_and(|reading| reading.has_items);
        if watched.copy == ClientCopy::Unknown && !has_emitted {
            emit(FeedEvent::Reset(Some(&watched.partition.key), &self.position()));
            self.partitions[at].copy = ClientCopy::Empty;
            self.owes_ready = true;
            self.owes_position = true;
        }
        if self.partitions[at].reading.is_none() {
            self.begin().await?;
        }
        let mut reading = self.partitions[at].reading.take().ok_or(ReadError::Unavailable)?;
        let Reading { changes, began, marker, has_items } = &mut *reading;
        let WatchedPartition { partition, copy, readers, is_due, .. } = &mut self.partitions[at];
        let is_listing = !matches!(copy, ClientCopy::Seen(_));
        let mut on_change = |change: RangeChange<'_>| match change {
            RangeChange::Marker(next) => *marker = next.issued_at(*began),
            RangeChange::Item(_, item) if is_listing && item.is_tombstone() => {}
            RangeChange::Item(sort_key, item) => {
                *has_items = true;
                emit(FeedEvent::Item(partition, sort_key, item));
            }
        };
        let is_last = changes.next_page(item_bytes_max, &mut on_change).await;
        if is_listing && reading.has_items {
            // If the listing has to begin again, the items so far may have been deleted meanwhile.
            *copy = ClientCopy::Unknown;
        }
        match is_last {
            Ok(true) => {
                *readers = reading.changes.readers();
                *copy = ClientCopy::Seen(reading.marker);
                *is_due = false;
                if reading.has_items {
                    emit(FeedEvent::Position(&self.position()));
                }
            }
            Ok(false) | Err(ReadError::TooLarge(_)) => self.partitions[at].reading = Some(reading),
            Err(_) => {}
        }
        is_last.map(drop)
    }

    fn position(&self) -> PartitionMarkers {
        let markers = self.partitions.iter().filter_map(|watched| match &watched.copy {
            ClientCopy::Seen(marker) => Some((watched.partition.hash, marker.clone())),
            ClientCopy::Unknown | ClientCopy::Empty => None,
        });
        markers.collect()
    }

    fn first_due(&self) -> Option<usize> {
        self.partitions.iter().position(|watched| watched.is_due)
    }

    /// Waits until a partition is due. All signalled ones become due together, so a busy one cannot starve the others.
    async fn signalled(&mut self) {
        let is_woken = Cell::new(false);
        let waits = self.partitions.iter_mut().map(async |watched| {
            let range = Watched::Range(watched.partition.hash, KeyRange::all());
            if let Some(subscribed) = &mut watched.subscribed
                && subscribed.next_event(&range, &watched.readers).await == Event::Lost
            {
                watched.subscribed = None;
            }
            watched.is_due = true;
            is_woken.set(true);
        });
        let mut waits = pin!(join_all(waits));
        std::future::poll_fn(|context| {
            let _ = waits.as_mut().poll(context);
            if is_woken.get() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Feed for PartitionsFeed {
    type Position = PartitionMarkers;

    async fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, PartitionMarkers>,
    ) -> Result<bool, ReadError> {
        if std::mem::take(&mut self.owes_reset) {
            emit(FeedEvent::Reset(None, &Vec::new()));
            self.partitions.iter_mut().for_each(|watched| watched.copy = ClientCopy::Empty);
        }
        if let Some(at) = self.first_due() {
            match self.read(at, item_bytes_max, emit).await {
                Err(ReadError::Poll(PollError::MarkerExpired)) => {
                    self.partitions[at].copy = ClientCopy::Unknown;
                }
                read => read?,
            }
        }
        if self.first_due().is_some() {
            return Ok(false);
        }
        if std::mem::take(&mut self.owes_ready) {
            emit(FeedEvent::Ready);
        }
        if std::mem::take(&mut self.owes_position) {
            emit(FeedEvent::Position(&self.position()));
        }
        Ok(true)
    }

    async fn changed(&mut self) {
        // After an error, a page that was read ahead may be older than a signal that is taken below.
        self.partitions.iter_mut().for_each(|watched| watched.reading = None);
        tokio::select! {
            biased;
            () = sleep_until(self.renews_at), if !is_on(Mutation::QuietMarkerNotRenewed) => {
                self.partitions.iter_mut().for_each(|watched| watched.is_due = true);
                self.renews_at = next_renewal(&self.router);
                self.owes_position = true;
            }
            () = self.signalled() => {}
        }
    }

    fn pending_bytes(&self) -> usize {
        let reads = self.partitions.iter().flat_map(|watched| &watched.reading);
        reads.map(|reading| reading.changes.bytes_ahead()).sum()
    }
}

fn next_renewal(router: &Router) -> Instant {
    let [shortest, longest] = WATCH_MARKER_RENEWAL_S.map(Duration::from_secs);
    Instant::from_std(monotonic_now()) + marker_renewal(router).clamp(shortest, longest)
}
