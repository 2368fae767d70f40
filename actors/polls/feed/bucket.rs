//! The change feed of a whole bucket. It emits the items whose keys appear in the change logs and,
//! after a reset, a listing of the bucket's items or of its partitions.
//!
//! Listing pages alternate with reads of the logs, so that a client does not fall too far behind
//! the logs while it receives a large bucket. Both read the current state of an item, so their
//! order does not matter. A listing page that was read ahead is discarded if the logs report a
//! change in its partition, because the page may be stale.

use super::{EmitEvent, Feed, FeedEvent, ResetReason, UnmarkedBytes, keys_after};
use crate::bucket_watch::{
    BucketWatch, Compared, ComparedPartition, Comparison, LoggedItems, WatchStep, WatchedBuckets,
};
use crate::range_poll::{ChangePages, PagePart};
use crate::stamps::StampKeeper;
use futures_util::future::{join, join_all};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::{CHANGE_BYTES_FIXED, PAGE_BYTES_MAX, WATCH_PARTITIONS_AHEAD};
use troupe_base::process::used_shards;
use troupe_causality::{Frontier, HistoryStamp, SeenMarker};
use troupe_control::PartitionScope;
use troupe_control::layout::ShardSet;
use troupe_quorum::ReadError;
use troupe_quorum::router::Router;
use troupe_shard::{LogId, LogPosition, PollError};

/// A client's position in the feed of a bucket, from which it can resume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BucketPosition {
    /// A cursor in the change log of each node.
    pub logs: Vec<LogPosition>,
    /// The history stamp that covers everything the client has received. If the client has received
    /// nothing, the stamp contains only the time of the reset. `None` before the first reset.
    pub stamp: Option<HistoryStamp>,
    /// The progress of the bucket listing, or `None` if no listing is in progress. The string is
    /// the key of the last partition sent, and is empty before the first. The sort key is the last
    /// one sent if that partition was sent only in part.
    pub listed_upto: Option<(String, Option<SortKey>)>,
}

/// What a [`BucketFeed`] lists after a reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BucketListed {
    /// Every item that has a value.
    Items,
    /// Every partition that has a value, for a client that reads the partitions by itself. Each
    /// changed item is on a write quorum before it is emitted, so such a client needs to be told
    /// only the item's partition.
    Partitions,
}

/// A feed of the changes in some partitions of a bucket. Each replica logs a write separately, so
/// the feed may emit the same item state once per replica.
pub struct BucketFeed {
    router: Arc<Router>,
    bucket: BucketId,
    scope: PartitionScope,
    listed: BucketListed,
    watch: BucketWatch,
    /// The items of the last [`WatchStep::Changed`] that have not been emitted yet.
    changed: Option<ChangedItems>,
    listing: Option<BucketListing>,
    is_listings_turn: bool,
    owes_ready: bool,
    /// The reason to report with the next reset event.
    next_reset: ResetReason,
    stamps: StampKeeper,
    /// The history stamp that covers everything the client has received. See
    /// [`BucketPosition::stamp`].
    stamp: Option<HistoryStamp>,
    /// The logs in which the watch had cursors when the history stamp was last checked with the
    /// replicas. A different set of logs means that a node may have restarted.
    checked_logs: Vec<LogId>,
    emitted: Option<BucketPosition>,
}

struct ChangedItems {
    keys: BTreeMap<Partition, LoggedItems>,
    /// The reads in progress for the first partitions in `keys`, each with the number of items that
    /// it has returned so far.
    reading: VecDeque<(ChangePages, usize)>,
}

struct BucketListing {
    /// The progress of the listing, as in [`BucketPosition::listed_upto`]. A partition that was
    /// sent only in part is the first entry of `next`.
    upto: (String, Option<SortKey>),
    unmarked: UnmarkedBytes,
    /// The source of the partitions after those in `next`.
    comparison: Comparison,
    next: VecDeque<Partition>,
    /// The read in progress for the first partition in `next`.
    reading: Option<ChangePages>,
    /// The reads that were started early for later partitions in `next`, each with its first page
    /// already fetched.
    ahead: BTreeMap<Partition, ChangePages>,
}

impl BucketListing {
    /// Creates a listing of `scope` that continues after `upto`.
    fn new(
        bucket: BucketId,
        scope: &PartitionScope,
        upto: (String, Option<SortKey>),
    ) -> BucketListing {
        let mut rest = scope.range();
        if !upto.0.is_empty() {
            rest.pass(&upto.0);
        }
        let begun = PartitionKey::new(&upto.0).ok().filter(|_| upto.1.is_some());
        let begun = begun.map(|key| Partition::new(bucket, key));
        BucketListing {
            upto,
            unmarked: UnmarkedBytes::default(),
            comparison: Comparison::new(bucket, rest),
            next: begun.into_iter().collect(),
            reading: None,
            ahead: BTreeMap::new(),
        }
    }

    /// Removes and returns the read of the partition `first`. If that read has not started yet,
    /// starts it, and concurrently reads ahead in the following partitions.
    async fn take_read(
        &mut self,
        router: &Arc<Router>,
        first: &Partition,
    ) -> Result<ChangePages, ReadError> {
        if let Some(changes) = self.reading.take().or_else(|| self.ahead.remove(first)) {
            return Ok(changes);
        }

        let next = self.next.iter().take(WATCH_PARTITIONS_AHEAD);
        let bytes_max = PAGE_BYTES_MAX / next.len().max(1);
        let begin = async |partition: &Partition| {
            let rest = keys_after(self.upto.1.as_ref().filter(|_| partition == first));
            let mut changes =
                ChangePages::new(router, partition, rest, SeenMarker::default()).await?;
            changes.read_ahead(bytes_max).await;
            Ok::<_, ReadError>((partition.clone(), changes))
        };

        let others = next
            .skip(1)
            .filter(|partition| !self.ahead.contains_key(partition));
        let (first, others) = join(begin(first), join_all(others.map(begin))).await;
        // Ignore errors of the later partitions. Each is read again when its turn comes.
        self.ahead.extend(others.into_iter().flatten());
        Ok(first?.1)
    }
}

impl BucketFeed {
    /// Creates a feed that resumes from `position`. If the feed cannot resume from there, its first
    /// event is a reset.
    pub fn new(
        router: Arc<Router>,
        buckets: &WatchedBuckets,
        bucket: BucketId,
        scope: PartitionScope,
        listed: BucketListed,
        position: BucketPosition,
    ) -> BucketFeed {
        let is_inside = |(key, _): &(String, _)| key.is_empty() || is_within(&scope, key);
        let is_usable = position.listed_upto.as_ref().is_none_or(is_inside);
        let BucketPosition {
            logs,
            stamp,
            listed_upto,
        } = if is_usable {
            position
        } else {
            BucketPosition::default()
        };

        let shards: ShardSet = used_shards().into_iter().collect();
        let mut stamps = StampKeeper::new(&router, shards);
        if let Some(stamp) = &stamp
            && stamp.read != Frontier::default()
        {
            stamps.add(shards, std::slice::from_ref(stamp));
        }

        BucketFeed {
            watch: buckets.watch(&router, bucket, scope.name().to_owned(), &logs),
            listing: listed_upto.map(|upto| BucketListing::new(bucket, &scope, upto)),
            router,
            bucket,
            scope,
            listed,
            changed: None,
            is_listings_turn: false,
            owes_ready: true,
            next_reset: if logs.is_empty() {
                ResetReason::New
            } else {
                ResetReason::Expired
            },
            stamps,
            stamp,
            checked_logs: Vec::new(),
            emitted: None,
        }
    }

    async fn step(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, BucketPosition>,
    ) -> Result<bool, ReadError> {
        // During a listing, listing pages alternate with steps through the logs.
        let lists_next = self.is_listings_turn && self.listing.is_some();
        if self.changed.is_none() && !lists_next {
            self.join_new_logs(item_bytes_max).await?;
            let step = self.watch.next_step().await?;
            self.check_stamp(&step).await?;

            let is_ready = self.listing.is_none() && self.watch.is_caught_up();
            if is_ready && self.owes_ready {
                self.owes_ready = false;
                emit(FeedEvent::Ready);
                self.emitted = None;
                self.emit_position(emit);
            }

            match step {
                WatchStep::Reset => {
                    let reason = std::mem::replace(&mut self.next_reset, ResetReason::Expired);
                    let listing = BucketListing::new(self.bucket, &self.scope, Default::default());
                    self.listing = Some(listing);
                    emit(FeedEvent::Reset(None, reason, &self.position()));
                    self.owes_ready = true;
                    self.emitted = None;
                    return Ok(false);
                }
                WatchStep::Changed(keys) => {
                    let keys = keys
                        .into_iter()
                        .filter_map(|(key, items)| Some((self.partition(key)?, items)));
                    let keys: BTreeMap<_, _> = keys.collect();
                    // What the listing has read ahead may be older than these changes.
                    if let Some(listing) = &mut self.listing {
                        listing
                            .comparison
                            .forget_summaries(|partition| keys.contains_key(partition));
                        listing
                            .ahead
                            .retain(|partition, _| !keys.contains_key(partition));
                    }

                    self.changed = Some(ChangedItems {
                        keys,
                        reading: VecDeque::new(),
                    });
                }
                WatchStep::Idle if self.listing.is_some() => self.is_listings_turn = true,
                WatchStep::Idle => {
                    self.emit_position(emit);
                    return Ok(!self.watch.is_joining());
                }
            }
        }

        match self.changed {
            Some(_) => self.emit_changed(item_bytes_max, emit).await?,
            None => {
                self.list_partitions(item_bytes_max, emit).await?;
                self.emit_listed(item_bytes_max, emit).await?;
            }
        }
        Ok(false)
    }

    /// Performs one step of the comparison that must precede the use of a new change log.
    async fn join_new_logs(&mut self, item_bytes_max: usize) -> Result<(), ReadError> {
        let range = || self.scope.range();
        // Boxed, because a comparison is rare and its future is large.
        let has_joined = self.watch.is_joining()
            && Box::pin(self.watch.join_new_logs(range, item_bytes_max)).await?;

        // If two read quorums need not share a replica, a client that reads the partitions by itself
        // may have read them at the new replica alone, before a write arrived there.
        if has_joined && self.listed == BucketListed::Partitions {
            let layout = self.router.layout();
            let set = layout.read_set(ShardIndex::FIRST);
            if set.read_quorum < set.majority() {
                self.start_over();
            }
        }
        Ok(())
    }

    /// Checks that the cluster has lost nothing that the client has received, and renews the
    /// client's history stamp. A data loss leaves no entry in a change log, so this runs for every
    /// step, even a step without items.
    async fn check_stamp(&mut self, step: &WatchStep) -> Result<(), ReadError> {
        let holds_nothing = self
            .stamp
            .as_ref()
            .is_none_or(|it| it.read == Frontier::default());
        if holds_nothing {
            // A client without items cannot be affected by a loss. But a clock that is ahead may
            // have hidden all values as expired, so record the time of the reset.
            if *step == WatchStep::Reset {
                self.stamp = Some(HistoryStamp {
                    read: Frontier::default(),
                    idle_since: None,
                    issued: self.router.shards().time().now().earliest,
                });
            }
            return Ok(());
        }

        // A restarted node has a new log, so check with the replicas if the set of logs has
        // changed.
        let logs: Vec<LogId> = self.watch.positions().iter().map(|at| at.log).collect();
        if logs != self.checked_logs {
            self.stamps.ask_next_time();
            self.checked_logs = logs;
        }

        if *step == WatchStep::Reset {
            self.stamps.advance_next_time();
        }
        let renewed = self.stamps.renew().await;
        // The watch has already moved its cursors for a reset, but the error keeps the client from
        // receiving that reset. So the next step must be a reset again.
        if renewed.is_err() && *step == WatchStep::Reset {
            self.start_over();
        }
        self.stamp = Some(renewed?);
        Ok(())
    }

    /// Returns whether the cluster time has moved backwards since a stamp was `issued`. The clocks
    /// were then ahead and may have hidden values as expired too early, and no change log reports
    /// that those values are visible again.
    fn is_from_the_future(&self, issued: WallMs) -> bool {
        self.router
            .shards()
            .time()
            .now()
            .has_moved_backwards_from(issued)
    }

    /// Discards the feed's log positions and pending reads, so that the next event is a reset.
    fn start_over(&mut self) {
        self.watch = self.watch.without_positions();
        self.changed = None;
        self.listing = None;
    }

    /// Reads and emits one page of the items that the change logs have reported.
    async fn emit_changed(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, BucketPosition>,
    ) -> Result<(), ReadError> {
        let mut position = self.position();
        let Some(changed) = &mut self.changed else {
            return Ok(());
        };

        if changed.reading.is_empty() {
            let next = changed.keys.iter().take(WATCH_PARTITIONS_AHEAD);
            let reads = next.map(|(partition, logged)| {
                ChangePages::of_keys(&self.router, partition, &logged.sort_keys)
            });
            // Stop at the first partition that cannot be read. Its error is returned when its turn
            // comes.
            let mut reads: Vec<ChangePages> = reads.map_while(Result::ok).collect();
            let bytes_max = PAGE_BYTES_MAX / reads.len().max(1);
            join_all(
                reads
                    .iter_mut()
                    .map(|changes| changes.read_ahead(bytes_max)),
            )
            .await;
            changed
                .reading
                .extend(reads.into_iter().map(|changes| (changes, 0)));
        }

        if let Some((partition, logged)) = changed.keys.first_key_value() {
            let (mut changes, mut found) =
                changed.reading.pop_front().ok_or(ReadError::Unavailable)?;
            let mut on_part = |part: PagePart<'_>| match part {
                PagePart::Stamp(stamp) => {
                    position.stamp = Some(self.stamp.insert(stamp.clone()).clone());
                    emit(FeedEvent::Position(&position));
                }
                PagePart::Item(sort_key, item) if item.sibling_count() > 0 => {
                    found += 1;
                    emit(FeedEvent::Item(partition, sort_key, item));
                }
                PagePart::Item(..) | PagePart::Marker(_) => {}
            };

            let is_one_gone = match changes
                .next_page(&mut self.stamps, item_bytes_max, &mut on_part)
                .await
            {
                Ok(true) => found < logged.sort_keys.len(),
                Err(ReadError::Poll(PollError::MarkerExpired)) => true,
                unfinished @ (Ok(false) | Err(ReadError::TooLarge(_))) => {
                    changed.reading.push_front((changes, found));
                    return unfinished.map(drop);
                }
                Err(error) => {
                    changed.reading.clear();
                    return Err(error);
                }
            };

            let is_confirmed =
                self.watch
                    .confirm_readers(partition.shard(), logged, &changes.readers());
            if !is_confirmed {
                self.changed = None;
                self.is_listings_turn = true;
                return Ok(());
            }
            if is_one_gone {
                return Err(PollError::MarkerExpired.into());
            }
            changed.keys.pop_first();
        }

        if changed.keys.is_empty() {
            self.watch.delivered();
            self.changed = None;
            self.is_listings_turn = true;
            self.emit_position(emit);
        }
        Ok(())
    }

    /// Performs one step of the listing's comparison, unless the listing has items left to emit.
    /// Emits the resulting partitions, or queues them for [`BucketFeed::emit_listed`].
    async fn list_partitions(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, BucketPosition>,
    ) -> Result<(), ReadError> {
        let Some(listing) = self.listing.as_mut().filter(|it| it.next.is_empty()) else {
            return Ok(());
        };
        let compared = self
            .watch
            .compare(&mut listing.comparison, item_bytes_max)
            .await;
        self.is_listings_turn = matches!(compared, Err(ReadError::TooLarge(_)));

        match (compared?, self.listed) {
            (Compared::End, _) => self.listing = None,
            (Compared::Failed(_), _) => {}
            (Compared::Partitions(batch), BucketListed::Items) => {
                let partitions = batch.into_iter().map(|(partition, _)| partition);
                listing.next.extend(partitions);
                self.is_listings_turn = !listing.next.is_empty();
            }
            (Compared::Partitions(batch), BucketListed::Partitions) => {
                self.emit_partitions(batch, emit).await?;
            }
        }
        Ok(())
    }

    /// Emits a batch of the listing of partitions, followed by a position.
    async fn emit_partitions(
        &mut self,
        batch: Vec<ComparedPartition>,
        emit: EmitEvent<'_, BucketPosition>,
    ) -> Result<(), ReadError> {
        let Some((last, _)) = batch.last() else {
            return Ok(());
        };

        // A page of the index does not report the replica's last commit, so ask the replicas.
        self.stamps.ask_next_time();
        self.stamps.advance_next_time();
        let renewed = self.stamps.renew().await;
        let Some(listing) = &mut self.listing else {
            return Ok(());
        };
        if renewed.is_err() {
            // The comparison has passed this batch, so it must go back.
            *listing = BucketListing::new(self.bucket, &self.scope, listing.upto.clone());
        }
        self.stamp = Some(renewed?);

        listing.upto = (last.key.as_str().to_owned(), None);
        for (partition, summary) in &batch {
            emit(FeedEvent::Partition(partition, *summary));
        }
        self.emit_position(emit);
        Ok(())
    }

    /// Emits one page of the listing's items. The listing can skip tombstones, and a page can be
    /// repeated after an error, because the change logs report everything that has changed since
    /// the reset.
    async fn emit_listed(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, BucketPosition>,
    ) -> Result<(), ReadError> {
        let mut position = self.position();
        let Some(listing) = &mut self.listing else {
            return Ok(());
        };
        let Some(partition) = listing.next.front().cloned() else {
            return Ok(());
        };

        let mut changes = listing.take_read(&self.router, &partition).await?;
        let readers = changes.readers();
        if !self.watch.has_compared_any(partition.shard(), &readers) {
            listing.ahead.clear();
            self.is_listings_turn = false;
            return Err(ReadError::Unavailable);
        }

        let mut on_part = |part: PagePart<'_>| match part {
            PagePart::Stamp(stamp) => {
                position.stamp = Some(self.stamp.insert(stamp.clone()).clone());
                emit(FeedEvent::Position(&position));
            }
            PagePart::Item(sort_key, item) if item.sibling_count() > 0 && !item.is_tombstone() => {
                emit(FeedEvent::Item(&partition, sort_key, item));
                if let Some(sort_key) = listing.unmarked.add(sort_key, item) {
                    listing.upto = (partition.key.as_str().to_owned(), Some(sort_key));
                    let listed_upto = Some(listing.upto.clone());
                    emit(FeedEvent::Position(&BucketPosition {
                        listed_upto,
                        ..position.clone()
                    }));
                }
            }
            PagePart::Item(..) | PagePart::Marker(_) => {}
        };
        let is_last = changes
            .next_page(&mut self.stamps, item_bytes_max, &mut on_part)
            .await;

        match is_last {
            Ok(true) => {}
            Ok(false) | Err(ReadError::TooLarge(_)) => listing.reading = Some(changes),
            // Discard the pages that were read ahead, because each would probably fail in the same
            // way.
            Err(_) => listing.ahead.clear(),
        }
        if is_last? {
            listing.upto = (partition.key.as_str().to_owned(), None);
            listing.next.pop_front();
            self.emit_position(emit);
        }
        self.is_listings_turn = false;
        Ok(())
    }

    /// Returns the watched partition with `key`, or `None` if `key` is outside the feed's scope.
    /// The client may not be authorized to read outside the scope.
    fn partition(&self, key: PartitionKey) -> Option<Partition> {
        is_within(&self.scope, key.as_str()).then(|| Partition::new(self.bucket, key))
    }

    fn position(&self) -> BucketPosition {
        let listed_upto = self.listing.as_ref().map(|listing| listing.upto.clone());
        BucketPosition {
            logs: self.watch.positions(),
            stamp: self.stamp.clone(),
            listed_upto,
        }
    }

    fn emit_position(&mut self, emit: EmitEvent<'_, BucketPosition>) {
        let position = self.position();
        if self.emitted.as_ref() != Some(&position) {
            emit(FeedEvent::Position(&position));
            self.emitted = Some(position);
        }
    }
}

fn is_within(scope: &PartitionScope, key: &str) -> bool {
    scope.covers(&PartitionScope::One(key.to_owned()))
}

impl Feed for BucketFeed {
    type Position = BucketPosition;

    async fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, BucketPosition>,
    ) -> Result<bool, ReadError> {
        let issued = self.stamp.as_ref().map_or(WallMs(0), |stamp| stamp.issued);
        let starts_over = self.is_from_the_future(issued);
        if starts_over {
            self.start_over();
        }

        // The step gives the stamp a new issue time. So if the clock moves backwards during the
        // step, that must be detected here, with the old issue time.
        let mut result = self.step(item_bytes_max, emit).await;
        if !starts_over && self.is_from_the_future(issued) {
            self.start_over();
            result = result.map(|_| false);
        }

        if let Some(error) = self.stamps.take_gaps().error() {
            self.next_reset = ResetReason::Expired;
            result = Err(error.into());
        }
        match result {
            // The data was rolled back, or a logged tombstone was garbage-collected before it was
            // sent.
            Err(ReadError::Poll(PollError::MarkerExpired)) => {
                self.start_over();
                Ok(false)
            }
            Err(ReadError::Poll(PollError::MarkerLost)) => {
                self.next_reset = ResetReason::Lost;
                self.stamp = None;
                self.start_over();
                Ok(false)
            }
            is_last => is_last,
        }
    }

    async fn changed(&mut self) {
        self.watch.changed().await;
    }

    fn pending_bytes(&self) -> usize {
        let changed = self.changed.iter().flat_map(|changed| &changed.keys);
        let changed = changed.flat_map(|(partition, logged)| {
            logged
                .sort_keys
                .iter()
                .map(SortKey::as_str)
                .chain([partition.key.as_str()])
        });
        let listed = self
            .listing
            .iter()
            .flat_map(|listing| &listing.next)
            .map(|partition| partition.key.as_str());

        let reads = self
            .changed
            .iter()
            .flat_map(|changed| &changed.reading)
            .map(|(changes, _)| changes);
        let reads = reads.chain(
            self.listing
                .iter()
                .flat_map(|listing| listing.ahead.values()),
        );
        let ahead = reads.map(ChangePages::bytes_ahead);
        changed
            .chain(listed)
            .map(|key| CHANGE_BYTES_FIXED + key.len())
            .chain(ahead)
            .chain(self.listing.iter().map(|it| it.comparison.pending_bytes()))
            .chain([self.watch.pending_bytes()])
            .sum()
    }
}
