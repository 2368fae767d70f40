//! The change feed of a list of partitions. Each partition has its own range poll, which never
//! ends.
//!
//! ```text
//! Unknown ── reset ──▶ Listing ── read ──▶ Following ◀── all keys named ── Pruning
//!    ▲                                       │  └─── expired, if the client prunes ───▲
//!    └──────── lost, or expired ─────────────┘
//! ```
//!
//! A long read emits positions as it goes. If the read is interrupted, it resumes after the last
//! key sent, and ends with the seen marker from before the interruption. The next read then returns
//! whatever has changed in the meantime among the keys that were sent first.

use super::{EmitEvent, Feed, FeedEvent, ResetReason, UnmarkedBytes, keys_after};
use crate::poll::ReadSetSubscription;
use crate::poll::core::Event;
use crate::range_poll::{ChangePages, PagePart, SharedReads, is_from_the_future, marker_renewal};
use crate::stamps::{Gaps, StampKeeper};
use futures_util::future::join_all;
use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use troupe_base::change_signal::ChangeListener;
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::ids::{NodeId, Partition, PartitionHash, SortKey};
use troupe_base::limits::{PAGE_BYTES_MAX, WATCH_MARKER_RENEWAL_S, WATCH_PARTITIONS_AHEAD};
use troupe_causality::{HistoryStamp, SeenMarker};
use troupe_quorum::ReadError;
use troupe_quorum::router::Router;
use troupe_shard::{PollError, Watched};
use troupe_store::range::KeyRange;

/// A client's position in each watched partition, from which it can resume.
pub type PartitionPositions = Vec<(PartitionHash, PartitionPosition)>;

/// A client's position in one watched partition, from which it can resume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionPosition {
    pub stage: Stage,
    /// The seen marker that covers the whole partition. During a listing, it contains only the time
    /// of the reset.
    pub seen: SeenMarker,
    /// If a read of the partition is unfinished: the seen marker of that read, and the last sort
    /// key that the read has sent.
    pub unfinished: Option<(SeenMarker, Option<SortKey>)>,
    /// The history stamps that together cover everything the client has received. A client may send
    /// several stamps, and gets a single stamp back. The first stamp was issued together with
    /// `seen`.
    pub stamps: Vec<HistoryStamp>,
}

/// The synchronization state of a client's copy of one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Stage {
    /// The client has sent no position, so the feed begins with a reset.
    #[default]
    Unknown,
    /// The client is receiving the full listing that follows a reset.
    Listing,
    /// The same, from the greatest sort key to the least.
    ReverseListing,
    /// The client has everything that its seen marker covers, and receives only changes.
    Following,
    /// The client has everything that its seen marker covers, but may also have deleted items whose
    /// tombstones were garbage-collected. Such items may exist after the given sort key or, with
    /// `None`, anywhere in the partition.
    Pruning(Option<SortKey>),
}

/// How a [`PartitionsFeed`] brings a client up to date that cannot resume from its seen marker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ListOptions {
    /// Whether an expired seen marker leads to pruning instead of a reset. With pruning, the client
    /// keeps its copy and is told which keys still exist.
    pub prunes: bool,
    /// Whether the listing after a reset begins with the greatest sort key. A listing that is
    /// resumed keeps its direction.
    pub reverse: bool,
}

/// A feed of the changes in a fixed list of partitions.
pub struct PartitionsFeed {
    router: Arc<Router>,
    shared_reads: SharedReads,
    layout_changes: ChangeListener,
    partitions: Vec<WatchedPartition>,
    stamps: StampKeeper,
    options: ListOptions,
    unmarked: UnmarkedBytes,
    owes_ready: bool,
    /// Whether to emit a position when the feed has caught up, even if no item has changed.
    owes_position: bool,
    /// The time at which all seen markers are next renewed. Without renewal, the marker of an idle
    /// partition would expire when a tombstone of another partition in the same shard is
    /// garbage-collected.
    renews_at: Instant,
}

struct WatchedPartition {
    partition: Partition,
    position: PartitionPosition,
    subscribed: Option<ReadSetSubscription>,
    /// The replicas that served the partition's last read.
    readers: Vec<NodeId>,
    /// Whether the partition must be read before the feed waits for changes again.
    is_due: bool,
    /// The reason for a pending reset of this partition. The reset is emitted before anything else
    /// is read.
    owed_reset: Option<ResetReason>,
    /// The partition's read in progress. Several partitions may have a read, but only the first has
    /// emitted events. The other reads are read-ahead.
    reading: Option<Box<Reading>>,
}

impl WatchedPartition {
    /// Starts a read of the partition's changes, subscribing first if necessary so that no commit
    /// is missed. Also prefetches the first page if it fits into `bytes_max`.
    async fn begin(
        &mut self,
        router: &Arc<Router>,
        shared_reads: &SharedReads,
        layout_changes: &ChangeListener,
        prunes: bool,
        bytes_max: usize,
    ) -> Result<(), ReadError> {
        if self.subscribed.is_none() {
            let watched = Watched::Range(self.partition.hash, KeyRange::all());
            self.subscribed =
                Some(ReadSetSubscription::new(router, layout_changes.clone(), &watched).await?);
        }

        let PartitionPosition {
            stage,
            seen,
            unfinished,
            ..
        } = &self.position;
        // An interrupted read has its own marker, which may have expired too. Check that marker
        // first.
        if !prunes && let Some((marker, _)) = unfinished {
            ChangePages::new(router, &self.partition, KeyRange::all(), marker.clone()).await?;
        }

        let seen = match stage {
            Stage::Following | Stage::Pruning(Some(_)) => seen.clone(),
            Stage::Pruning(None) => seen.lasting(),
            Stage::Unknown | Stage::Listing | Stage::ReverseListing => SeenMarker::default(),
        };
        let mut rest = KeyRange {
            descending: *stage == Stage::ReverseListing,
            ..KeyRange::all()
        };
        if let Some((_, Some(upto))) = unfinished {
            rest.pass(upto.as_str());
        }
        let began = router.shards().time().now().earliest;
        let changes = shared_reads
            .begin(router, &self.partition, rest, seen, bytes_max)
            .await?;

        let is_continued = unfinished.is_some();
        self.reading = Some(Box::new(Reading {
            changes,
            began,
            is_continued,
            marker: SeenMarker::default(),
        }));
        Ok(())
    }

    fn is_pruning(&self) -> bool {
        matches!(self.position.stage, Stage::Pruning(_))
    }

    fn reset(&mut self, router: &Router, reason: ResetReason, reverse: bool) {
        let now = router.shards().time().now().earliest;
        self.position.stage = if reverse {
            Stage::ReverseListing
        } else {
            Stage::Listing
        };
        self.reading = None;
        self.position.seen = SeenMarker::default().issued_at(now);
        self.position.unfinished = None;
        self.is_due = true;
        self.owed_reset = None;

        // After an expiry, the client keeps its old copy until the listing ends, so its stamps are
        // still needed. Only a loss clears them.
        if reason == ResetReason::Lost {
            self.position.stamps.clear();
        }
    }
}

struct Reading {
    changes: ChangePages,
    began: WallMs,
    /// Whether this read continues an interrupted read that has already emitted the first keys.
    is_continued: bool,
    marker: SeenMarker,
}

impl PartitionsFeed {
    /// Creates a feed that resumes each partition from its position. `layout_changes` must signal
    /// each new layout.
    pub fn new(
        router: Arc<Router>,
        shared_reads: SharedReads,
        layout_changes: ChangeListener,
        partitions: impl IntoIterator<Item = (Partition, PartitionPosition)>,
        options: ListOptions,
    ) -> PartitionsFeed {
        let watched = |(partition, position): (Partition, PartitionPosition)| WatchedPartition {
            is_due: true,
            owed_reset: None,
            partition,
            position,
            subscribed: None,
            readers: Vec::new(),
            reading: None,
        };
        let mut partitions: Vec<WatchedPartition> = partitions.into_iter().map(watched).collect();
        // Finish interrupted partitions first, so that the position does not accumulate a sort key
        // for every partition.
        partitions
            .sort_by_key(|watched| watched.position.unfinished.is_none() && !watched.is_pruning());

        let shards = partitions.iter().map(|watched| watched.partition.shard());
        let mut stamps = StampKeeper::new(&router, shards.collect());
        for watched in &partitions {
            let shard = [watched.partition.shard()].into_iter().collect();
            stamps.add(shard, &watched.position.stamps);
        }

        PartitionsFeed {
            stamps,
            renews_at: next_renewal(&router),
            router,
            shared_reads,
            layout_changes,
            partitions,
            options,
            unmarked: UnmarkedBytes::default(),
            owes_ready: true,
            owes_position: true,
        }
    }

    /// Starts the read of the first partition that needs reading, and concurrently reads ahead in
    /// the next such partitions.
    async fn begin(&mut self) -> Result<(), ReadError> {
        let due = self.partitions.iter_mut().filter(|watched| watched.is_due);
        let due: Vec<_> = due.take(WATCH_PARTITIONS_AHEAD).collect();
        let bytes_max = PAGE_BYTES_MAX / due.len().max(1);
        let unread = due.into_iter().filter(|watched| watched.reading.is_none());
        let prunes = self.options.prunes;
        let reads = unread.map(|watched| {
            watched.begin(
                &self.router,
                &self.shared_reads,
                &self.layout_changes,
                prunes,
                bytes_max,
            )
        });
        // Return only the first partition's error. A later partition is read again when its turn
        // comes.
        join_all(reads).await.into_iter().next().unwrap_or(Ok(()))
    }

    /// Reads and emits one page of the partition at index `at`.
    async fn read(
        &mut self,
        at: usize,
        item_bytes_max: usize,
        emit: EmitEvent<'_, PartitionPositions>,
    ) -> Result<(), ReadError> {
        if self.partitions[at].position.stage == Stage::Unknown {
            self.reset(Some(at), ResetReason::New, emit);
        }
        if self.partitions[at].reading.is_none() {
            self.begin().await?;
        }

        let mut reading = self.partitions[at]
            .reading
            .take()
            .ok_or(ReadError::Unavailable)?;
        let Reading {
            changes,
            began,
            is_continued,
            marker,
        } = &mut *reading;
        let stage = &self.partitions[at].position.stage;
        let is_listing = matches!(stage, Stage::Listing | Stage::ReverseListing);
        if is_listing {
            self.stamps.advance_next_time();
        }

        let partitions = &mut self.partitions;
        let mut owes_stamp = false;
        let mut on_part = |part: PagePart<'_>| match part {
            PagePart::Stamp(stamp) => {
                set_stamp(partitions, stamp);
                owes_stamp = true;
            }
            PagePart::Marker(next) => {
                *marker = next.issued_at(*began);
                if let Some((first, _)) = &partitions[at].position.unfinished {
                    *marker = first.meet(marker);
                    // The clock was ahead when the first part was read, so that part may lack
                    // values that were hidden as expired. Keeping the old issue time makes the next
                    // read repeat it.
                    if let Some(issued) = first.issued()
                        && is_from_the_future(&self.router, first)
                    {
                        *marker = marker.issued_at(issued);
                    }
                }
            }
            PagePart::Item(_, item) if is_listing && item.is_tombstone() => {}
            PagePart::Item(sort_key, item) => {
                // A listing skips tombstones. So record its marker before the first item: only a
                // read from that marker reports the later deletion of an item that the listing has
                // emitted.
                if is_listing {
                    let unfinished = &mut partitions[at].position.unfinished;
                    unfinished.get_or_insert_with(|| (marker.clone(), None));
                }
                // Send the stamp before the item, because the connection may break right after the
                // item.
                if std::mem::take(&mut owes_stamp) {
                    emit(FeedEvent::Position(&positions(partitions)));
                }

                emit(FeedEvent::Item(&partitions[at].partition, sort_key, item));
                if let Some(upto) = self.unmarked.add(sort_key, item) {
                    partitions[at].position.unfinished = Some((marker.clone(), Some(upto)));
                    emit(FeedEvent::Position(&positions(partitions)));
                }
            }
        };
        let is_last = changes
            .next_page(&mut self.stamps, item_bytes_max, &mut on_part)
            .await;

        let watched = &mut self.partitions[at];
        match is_last {
            Ok(true) => {
                watched.readers = changes.readers();
                watched.is_due = *is_continued;
                watched.position.seen = reading.marker;
                let has_emitted =
                    watched.position.unfinished.take().is_some() || self.unmarked.0 > 0;
                self.unmarked = UnmarkedBytes::default();
                if is_listing {
                    watched.position.stage = Stage::Following;
                } else if has_emitted {
                    emit(FeedEvent::Position(&self.position()));
                }
            }
            Ok(false) | Err(ReadError::TooLarge(_)) => watched.reading = Some(reading),
            // Discard the pages that were read ahead, because each would probably fail in the same
            // way.
            Err(ReadError::Unavailable) => self.drop_reads(),
            Err(_) => {}
        }
        is_last.map(drop)
    }

    /// Emits a prune event for the next page of the partition at index `at`. The event lists the
    /// keys after `after` that still exist, so that the client can delete its other items.
    async fn prune(
        &mut self,
        at: usize,
        after: Option<SortKey>,
        item_bytes_max: usize,
        emit: EmitEvent<'_, PartitionPositions>,
    ) -> Result<(), ReadError> {
        let partition = self.partitions[at].partition.clone();
        let rest = keys_after(after.as_ref());
        let mut items =
            ChangePages::new(&self.router, &partition, rest, SeenMarker::default()).await?;

        let mut kept = Vec::new();
        let mut upto = None;
        while upto.is_none() {
            self.stamps.advance_next_time();
            let mut on_part = |part: PagePart<'_>| match part {
                PagePart::Stamp(stamp) => set_stamp(&mut self.partitions, stamp),
                PagePart::Marker(_) => {}
                PagePart::Item(sort_key, item) => {
                    kept.extend((!item.is_tombstone()).then(|| sort_key.to_owned()));
                    upto = SortKey::new(sort_key).ok();
                }
            };
            if items
                .next_page(&mut self.stamps, item_bytes_max, &mut on_part)
                .await?
            {
                upto = None;
                break;
            }
        }

        // A prune event conveys deletions, so the stamp that covers them must be sent first.
        emit(FeedEvent::Position(&self.position()));
        emit(FeedEvent::Prune {
            partition: &partition.key,
            after: after.as_ref(),
            upto: upto.as_ref(),
            kept: &kept,
        });

        // A kept key may have been deleted, garbage-collected and written again since the last
        // read. The client would then still have the deleted value, so read the changes once more
        // before `ready`.
        self.partitions[at].is_due = upto.is_none();
        self.partitions[at].position.stage = if upto.is_some() {
            Stage::Pruning(upto)
        } else {
            Stage::Following
        };
        emit(FeedEvent::Position(&self.position()));
        Ok(())
    }

    /// Restarts the listing of the partition at index `at`, or of all partitions if `at` is `None`,
    /// and emits the reset event.
    fn reset(
        &mut self,
        at: Option<usize>,
        reason: ResetReason,
        emit: EmitEvent<'_, PartitionPositions>,
    ) {
        let range = at.map_or(0..self.partitions.len(), |at| at..at + 1);
        self.partitions[range]
            .iter_mut()
            .for_each(|watched| watched.reset(&self.router, reason, self.options.reverse));
        emit(FeedEvent::Reset(
            at.map(|at| &self.partitions[at].partition.key),
            reason,
            &self.position(),
        ));
        self.owes_ready = true;
        self.owes_position = true;
    }

    /// Schedules a reset or a pruning for each partition whose history stamp has failed its check,
    /// as reported in `gaps`.
    fn start_over(&mut self, gaps: &Gaps) {
        // A page that was read ahead may be from before the loss.
        self.drop_reads();

        for at in 0..self.partitions.len() {
            let watched = &mut self.partitions[at];
            let shard = watched.partition.shard();
            if watched.position.stamps.is_empty() {
                continue;
            }

            if gaps.lost.contains(shard) {
                watched.owed_reset = Some(ResetReason::Lost);
            } else if gaps.expired.contains(shard) {
                // After a rollback, the replicas may have reused the marker's sequence numbers for
                // other changes.
                watched.position.seen = SeenMarker::default();
                watched.position.unfinished = None;
                watched.is_due = true;
                self.expire(at);
            }
        }
    }

    fn expire(&mut self, at: usize) {
        if self.options.prunes {
            let position = &mut self.partitions[at].position;
            // The next read is ascending, so it cannot continue a descending read.
            if position.stage == Stage::ReverseListing {
                position.unfinished = None;
            }
            position.stage = Stage::Pruning(None);
            self.owes_ready = true;
            self.owes_position = true;
        } else {
            self.partitions[at].owed_reset = Some(ResetReason::Expired);
        }
    }

    /// Discards all reads in progress. The affected partitions are read again from their positions.
    fn drop_reads(&mut self) {
        for watched in &mut self.partitions {
            watched.reading = None;
        }
    }

    fn position(&self) -> PartitionPositions {
        positions(&self.partitions)
    }

    fn first_due(&self) -> Option<usize> {
        self.partitions
            .iter()
            .position(|watched| watched.is_due || watched.is_pruning())
    }

    /// Waits until a commit is signalled or a subscription is lost, and marks the partition for
    /// reading. All signalled partitions are marked together, so that a busy partition cannot
    /// starve the rest.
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

        // Poll all the futures, and finish as soon as any of them has finished.
        let mut waits = pin!(join_all(waits));
        std::future::poll_fn(|context| {
            let _ = waits.as_mut().poll(context);
            if is_woken.get() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

impl Feed for PartitionsFeed {
    type Position = PartitionPositions;

    async fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, PartitionPositions>,
    ) -> Result<bool, ReadError> {
        let is_unknown = |watched: &WatchedPartition| watched.position.stage == Stage::Unknown;
        if self.partitions.iter().all(is_unknown) {
            self.reset(None, ResetReason::New, emit);
        }

        // Each reset carries the positions of all partitions, so emit only one reset per page.
        let mut partitions = self.partitions.iter().enumerate();
        if let Some((at, reason)) = partitions.find_map(|(at, it)| Some((at, it.owed_reset?))) {
            self.reset(Some(at), reason, emit);
            return Ok(false);
        }

        // When the clock moves backwards, values that were hidden as expired become visible again,
        // and no commit signals that.
        if self.first_due().is_none() {
            for watched in &mut self.partitions {
                watched.is_due = is_from_the_future(&self.router, &watched.position.seen);
            }
        }

        if let Some(at) = self.first_due() {
            let done = match self.partitions[at].position.stage.clone() {
                Stage::Pruning(_) if !self.partitions[at].is_due && !self.options.prunes => {
                    Err(PollError::MarkerExpired.into())
                }
                Stage::Pruning(after) if !self.partitions[at].is_due => {
                    self.prune(at, after, item_bytes_max, emit).await
                }
                Stage::Unknown
                | Stage::Listing
                | Stage::ReverseListing
                | Stage::Following
                | Stage::Pruning(_) => self.read(at, item_bytes_max, emit).await,
            };

            let done = self.stamps.loss_before_expiry(done).await;
            let gaps = self.stamps.take_gaps();
            match done {
                _ if gaps.error().is_some() => self.start_over(&gaps),
                Err(ReadError::Poll(PollError::MarkerExpired)) => self.expire(at),
                done => done?,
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
        // After an error, a page that was read ahead may be older than a signal that is consumed
        // below.
        self.drop_reads();
        tokio::select! {
            biased;
            () = sleep_until(self.renews_at) => {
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

fn positions(partitions: &[WatchedPartition]) -> PartitionPositions {
    partitions
        .iter()
        .filter(|watched| watched.position.stage != Stage::Unknown)
        .map(|watched| (watched.partition.hash, watched.position.clone()))
        .collect()
}

/// Replaces the history stamps of all partitions with `stamp`. Sharing one stamp keeps the event id
/// short.
fn set_stamp(partitions: &mut [WatchedPartition], stamp: &HistoryStamp) {
    for watched in partitions {
        watched.position.stamps = vec![stamp.clone()];
    }
}

fn next_renewal(router: &Router) -> Instant {
    let [shortest, longest] = WATCH_MARKER_RENEWAL_S.map(Duration::from_secs);
    Instant::from_std(monotonic_now()) + marker_renewal(router).clamp(shortest, longest)
}
