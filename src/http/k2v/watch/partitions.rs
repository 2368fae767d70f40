//! The events of a list of partitions: one range poll for each, which never ends.
//!
//! ```text
//! id = seen marker ("." seen marker)*      one for each partition of which the client has a whole copy
//! ```
//!
//! A marker is sealed for its partition, so the id needs no keys, and stays usable if the list changes.

use super::events::{NO_POSITION, push_id, push_item_event, push_ready, push_reset};
use super::stream::EventSource;
use crate::http::k2v::pages::{PageEnd, Pages};
use crate::http::k2v::poll::Subscribed;
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::{WATCH_KEEP_ALIVE, WATCH_MARKER_RENEWAL, WATCH_PARTITIONS_MAX};
use futures_util::future::join_all;
use std::pin::pin;
use std::task::Poll;
use tokio::time::Instant;
use troupe_actors::causality::{SeenMarker, TokenKey};
use troupe_actors::clock::WallMs;
use troupe_actors::control::Control;
use troupe_actors::ids::{NodeId, Partition};
use troupe_actors::replication::poll::core::Event;
use troupe_actors::replication::range_poll::shell::{RangeChange, RangeChanges};
use troupe_actors::replication::{ReadError, Replicas};
use troupe_actors::shard::{PollError, Watched};
use troupe_actors::store::range::KeyRange;

pub(super) struct PartitionEvents {
    partitions: Vec<WatchedPartition>,
    /// The read of the first partition that is due.
    reading: Option<Box<Reading>>,
    /// Whether the stream has yet to begin with a `reset` of everything.
    owes_reset: bool,
    owes_ready: bool,
    /// Whether the client gets an id when the stream has caught up, even if no item changed.
    owes_id: bool,
    renewed_at: Instant,
    replicas: Replicas,
    control: Control,
    tokens: TokenKey,
}

struct WatchedPartition {
    partition: Partition,
    copy: ClientCopy,
    subscribed: Option<Subscribed>,
    /// The replicas of its last read.
    readers: Vec<NodeId>,
    /// Whether it is read before the stream waits again.
    is_due: bool,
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

impl PartitionEvents {
    pub(super) fn new(
        service: &Service,
        request: &Admitted<'_>,
        partitions: Vec<Partition>,
        last_id: &str,
    ) -> PartitionEvents {
        let tokens = request.control.token_key.clone();
        let markers = || last_id.split('.').take(WATCH_PARTITIONS_MAX);
        let watched = |partition: Partition| {
            let marker = markers().find_map(|marker| tokens.open_marker(partition.hash, marker).ok());
            let copy = marker.map_or(ClientCopy::Unknown, ClientCopy::Seen);
            WatchedPartition { partition, copy, subscribed: None, readers: Vec::new(), is_due: true }
        };
        let partitions: Vec<WatchedPartition> = partitions.into_iter().map(watched).collect();
        PartitionEvents {
            owes_reset: partitions.iter().all(|watched| watched.copy == ClientCopy::Unknown),
            partitions,
            reading: None,
            owes_ready: true,
            owes_id: true,
            renewed_at: Instant::now(),
            replicas: service.replicas.clone(),
            control: service.control.clone(),
            tokens,
        }
    }

    /// Subscribes if necessary, and only then asks what changed.
    async fn begin(&mut self, at: usize, out: &mut Vec<u8>) -> Result<Box<Reading>, ReadError> {
        if self.partitions[at].copy == ClientCopy::Unknown {
            push_reset(out, Some(self.partitions[at].partition.key.as_str()), &self.id());
            (self.owes_ready, self.owes_id) = (true, true);
        }
        let WatchedPartition { partition, copy, subscribed, .. } = &mut self.partitions[at];
        let seen = match copy {
            ClientCopy::Seen(marker) => marker.clone(),
            ClientCopy::Unknown | ClientCopy::Empty => {
                *copy = ClientCopy::Empty;
                SeenMarker::default()
            }
        };
        if subscribed.is_none() {
            let watched = Watched::Range(partition.hash, KeyRange::all());
            *subscribed = Some(Subscribed::new(&self.replicas, &self.control, &watched).await?);
        }
        let began = self.replicas.time().now().hides_upto;
        let changes = self.replicas.changes(partition, KeyRange::all(), seen).await?;
        Ok(Box::new(Reading { changes, began, marker: SeenMarker::default(), has_items: false }))
    }

    /// Reads one page of a partition. After an error other than [`ReadError::TooLarge`], its read begins again.
    async fn read(&mut self, at: usize, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<(), ReadError> {
        let mut reading = match self.reading.take() {
            Some(reading) => reading,
            None => self.begin(at, out).await?,
        };
        let Reading { changes, began, marker, has_items } = &mut *reading;
        let (WatchedPartition { partition, copy, readers, is_due, .. }, tokens) =
            (&mut self.partitions[at], &self.tokens);
        let is_listing = !matches!(copy, ClientCopy::Seen(_));
        let mut emit = |change: RangeChange<'_>| match change {
            RangeChange::Marker(next) => *marker = next.issued_at(*began),
            RangeChange::Item(_, item) if is_listing && item.is_tombstone() => {}
            RangeChange::Item(sort_key, item) => {
                *has_items = true;
                push_item_event(out, partition, sort_key, item, tokens);
            }
        };
        let is_last = changes.next_page(item_bytes_max, &mut emit).await;
        if is_listing && reading.has_items {
            // If the listing has to begin again, the items so far may have been deleted meanwhile.
            *copy = ClientCopy::Unknown;
        }
        match is_last {
            Ok(true) => {
                *readers = reading.changes.readers();
                (*copy, *is_due) = (ClientCopy::Seen(reading.marker), false);
                if reading.has_items {
                    push_id(out, &self.id());
                }
            }
            Ok(false) | Err(ReadError::TooLarge(_)) => self.reading = Some(reading),
            Err(_) => {}
        }
        is_last.map(drop)
    }

    fn id(&self) -> String {
        let markers = self.partitions.iter().filter_map(|watched| match &watched.copy {
            ClientCopy::Seen(marker) => Some(self.tokens.seal_marker(watched.partition.hash, marker)),
            ClientCopy::Unknown | ClientCopy::Empty => None,
        });
        let id = markers.collect::<Vec<_>>().join(".");
        if id.is_empty() { NO_POSITION.to_owned() } else { id }
    }

    fn first_due(&self) -> Option<usize> {
        self.partitions.iter().position(|watched| watched.is_due)
    }
}

impl Pages for PartitionEvents {
    async fn next_page(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<PageEnd, ReadError> {
        if std::mem::take(&mut self.owes_reset) {
            push_reset(out, None, NO_POSITION);
            self.partitions.iter_mut().for_each(|watched| watched.copy = ClientCopy::Empty);
        }
        if let Some(at) = self.first_due() {
            match self.read(at, out, item_bytes_max).await {
                Err(ReadError::Poll(PollError::MarkerExpired)) => {
                    self.partitions[at].copy = ClientCopy::Unknown;
                }
                read => read?,
            }
        }
        if self.first_due().is_some() {
            return Ok(PageEnd::More);
        }
        if std::mem::take(&mut self.owes_ready) {
            push_ready(out);
        }
        if std::mem::take(&mut self.owes_id) {
            push_id(out, &self.id());
        }
        Ok(PageEnd::Last)
    }
}

impl EventSource for PartitionEvents {
    async fn changed(&mut self) {
        // The marker of a quiet partition would expire when a tombstone of another one in its shard is collected.
        if self.renewed_at.elapsed()
            >= WATCH_MARKER_RENEWAL.min(self.replicas.marker_renewal().max(WATCH_KEEP_ALIVE))
        {
            self.partitions.iter_mut().for_each(|watched| watched.is_due = true);
            (self.renewed_at, self.owes_id) = (Instant::now(), true);
            return;
        }
        let (replicas, control, is_woken) = (&self.replicas, &self.control, std::cell::Cell::new(false));
        let waits = self.partitions.iter_mut().map(async |watched| {
            let range = Watched::Range(watched.partition.hash, KeyRange::all());
            if let Some(subscribed) = &mut watched.subscribed
                && subscribed.next_event(replicas, control, &range, &watched.readers).await == Event::Lost
            {
                watched.subscribed = None;
            }
            watched.is_due = true;
            is_woken.set(true);
        });
        // All signalled partitions become due together, so a busy one cannot starve the others.
        let mut waits = pin!(join_all(waits));
        std::future::poll_fn(|context| {
            let _ = waits.as_mut().poll(context);
            if is_woken.get() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn pending_bytes(&self) -> usize {
        0
    }
}
