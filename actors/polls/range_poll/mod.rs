//! Reads what has changed in a range since a seen marker, the token that records what a client has
//! already received.

mod core;
mod marker;
mod shared;
mod stamped;
#[cfg(test)]
mod tests;

pub use shared::SharedReads;
pub use stamped::{RangeChange, RangeChanges};

use self::core::{ChangedPage, ChangesRead, Effect, Event, ItemsRead, PollQuorums, ReplicaRepair};
use self::marker::{ReplicaChanges, Report, RowsSince};
use crate::stamps::StampKeeper;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use troupe_base::clock::WallMs;
use troupe_base::ids::{ItemKey, NodeId, Partition, SortKey, WriterId};
use troupe_base::limits::EXPIRY_UNIX_MS_MAX;
use troupe_causality::{Expiry, HistoryStamp, Item, SeenMarker};
use troupe_control::layout::Layout;
use troupe_quorum::ReadError;
use troupe_quorum::history::HeardMark;
use troupe_quorum::local_replica::{self, PageRequest};
use troupe_quorum::message::{
    AwaitedState, ChangedKeysAnswer, ChangesAnswer, Message, WireHash, WireRange, WireSelection,
    WireSince,
};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, PageQuery, ReadProgress};
use troupe_quorum::page::key_order::accept_if_in_order;
use troupe_quorum::page::{ChangedKeys, PageBudget, PageLimits, Selection, weight};
use troupe_quorum::range_read::fetch::{MergedPages, PageFailure, merged_pages};
use troupe_quorum::repair::read_repair;
use troupe_quorum::router::Router;
use troupe_shard::{Changes, PollError, Since};
use troupe_store::range::KeyRange;

/// Returns the age at which a subscriber's seen marker is replaced with a new marker. This is a
/// quarter of the tombstone delay, and half of the time for which every replica accepts a marker.
pub fn marker_renewal(router: &Router) -> Duration {
    Duration::from_millis(router.shards().limits().tombstone_delay_ms / 4)
}

/// Returns the time at which the marker `seen` reaches the age `age_max` and must be replaced.
/// Returns `None` if the marker must be replaced now.
pub fn renewal_of(seen: &SeenMarker, now: WallMs, age_max: Duration) -> Option<Expiry> {
    let is_young = |issued: &WallMs| Duration::from_millis(issued.0.abs_diff(now.0)) < age_max;
    let issued = seen.issued().filter(is_young)?;
    let due_ms = issued
        .0
        .saturating_add(u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX));
    Expiry::at_ms(due_ms.min(EXPIRY_UNIX_MS_MAX))
}

/// What a range poll does after it has read a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollDecision {
    /// Start the response: there is an unseen item, or the client needs a new marker.
    Respond,
    /// No unseen item has been found so far, so read the next page.
    ReadMore,
    /// The client has seen the whole range, so keep waiting.
    Unchanged,
}

impl PollDecision {
    /// Decides how a range poll continues after a page. `needs_marker` means that the client sent
    /// no seen marker or a marker that is due for renewal, so the poll responds even if nothing has
    /// changed.
    pub fn of(has_items: bool, is_last: bool, needs_marker: bool) -> PollDecision {
        match (has_items, is_last) {
            (true, _) => PollDecision::Respond,
            (false, false) => PollDecision::ReadMore,
            (false, true) if needs_marker => PollDecision::Respond,
            (false, true) => PollDecision::Unchanged,
        }
    }
}

/// A paged read of the changes in a range. It holds no `Layout` between pages, and adapts to layout
/// changes.
#[derive(Clone)]
pub(crate) struct ChangePages {
    router: Arc<Router>,
    partition: Partition,
    state: State,
    has_emitted_marker: bool,
    /// A mark taken before any of the replica responses that the next page is built from. It is
    /// used to detect a replica that has reconnected since it responded.
    page_began: HeardMark,
    /// The next page, if it was read ahead.
    ahead: Option<Box<Result<ChangedPage, ReadError>>>,
}

#[derive(Clone)]
enum State {
    /// The fast path while this node is the only replica. If the shard gains replicas, a quorum
    /// read continues with the unread range `rest` and the marker `seen`.
    Sole {
        reader: Box<ChangesReader>,
        rest: KeyRange,
        seen: SeenMarker,
    },
    Quorum(Box<ChangesRead>),
}

/// The parts that [`ChangePages`] emits for each page, in the order of the variants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PagePart<'a> {
    /// The history stamp that covers this page and all earlier pages.
    Stamp(&'a HistoryStamp),
    /// The client's next seen marker, emitted only on the first page. The marker is valid only
    /// after the client has received the items of all pages.
    Marker(&'a SeenMarker),
    /// An item that the client has not seen, in the range's direction. It may be a tombstone.
    Item(&'a str, &'a Item<'a>),
}

impl ChangePages {
    /// Starts a read of what has changed in the range `rest` since the marker `seen`.
    ///
    /// If the marker [was issued while the clocks were ahead](is_from_the_future), the read returns
    /// the whole range, including tombstones. The range may be descending only if the marker is
    /// empty.
    pub(crate) async fn new(
        router: &Arc<Router>,
        partition: &Partition,
        rest: KeyRange,
        mut seen: SeenMarker,
    ) -> Result<ChangePages, ReadError> {
        if is_from_the_future(router, &seen) {
            // The replicas must still check that the client's marker has not expired.
            let brought = std::mem::take(&mut seen);
            Box::pin(ChangePages::since(router, partition, rest.clone(), brought)).await?;
        }
        ChangePages::since(router, partition, rest, seen).await
    }

    async fn since(
        router: &Arc<Router>,
        partition: &Partition,
        rest: KeyRange,
        seen: SeenMarker,
    ) -> Result<ChangePages, ReadError> {
        let began = router.history().mark();
        let layout = router.layout();
        let state = if router.reads_alone(&layout, partition.shard())? {
            let changes = router
                .shards()
                .changes(partition.hash, rest.clone(), seen.clone())
                .await?;
            State::Sole {
                reader: Box::new(ChangesReader::new(rest.clone(), changes)),
                rest,
                seen,
            }
        } else {
            // Boxed to keep the future of a waiting poll small.
            State::Quorum(Box::pin(start(router, &layout, partition, rest, seen)).await?)
        };
        Ok(ChangePages::of(router, partition, state, began))
    }

    /// Creates a read of exactly `keys`, as if every replica had reported them as changed. The read
    /// produces an empty seen marker.
    ///
    /// The items are read at every reachable replica, because a quorum may not yet have a commit
    /// that one replica has already logged.
    pub(crate) fn of_keys(
        router: &Arc<Router>,
        partition: &Partition,
        keys: &BTreeSet<SortKey>,
    ) -> Result<ChangePages, ReadError> {
        let layout = router.layout();
        let shard = partition.shard();
        let rest = KeyRange::all();
        let seen = SeenMarker::default();

        let state = if router.reads_alone(&layout, shard)? {
            let since = Since::Recent(keys.iter().cloned().collect());
            let changes = Changes {
                marker: seen.clone(),
                since,
                unseen: None,
            };
            State::Sole {
                reader: Box::new(ChangesReader::new(rest.clone(), changes)),
                rest,
                seen,
            }
        } else {
            let (nodes, quorum) = router.readers(&layout, shard);
            if nodes.len() < quorum {
                return Err(ReadError::Unavailable);
            }

            let since = RowsSince::Recent(keys.iter().map(|key| key.as_str().to_owned()).collect());
            let replicas = nodes
                .into_iter()
                .map(|node| ReplicaChanges::unreported(node, since.clone()));
            let quorums = PollQuorums::of(&layout, shard);
            State::Quorum(Box::new(ChangesRead::new(
                rest,
                seen,
                replicas.collect(),
                quorums,
            )))
        };
        let began = router.history().mark();
        Ok(ChangePages::of(router, partition, state, began))
    }

    fn of(
        router: &Arc<Router>,
        partition: &Partition,
        state: State,
        began: HeardMark,
    ) -> ChangePages {
        let router = Arc::clone(router);
        ChangePages {
            router,
            partition: partition.clone(),
            state,
            has_emitted_marker: false,
            page_began: began,
            ahead: None,
        }
    }

    /// Returns the replicas that serve this read, which is where a poll must subscribe. The result
    /// is empty if this node is the only replica.
    pub(crate) fn readers(&self) -> Vec<NodeId> {
        match &self.state {
            State::Sole { .. } => Vec::new(),
            State::Quorum(read) => read.readers(),
        }
    }

    /// Prefetches the next page, up to `bytes_max` bytes, and buffers it for
    /// [`ChangePages::next_page`]. Does nothing if this node is the only replica.
    pub(crate) async fn read_ahead(&mut self, bytes_max: usize) {
        let State::Quorum(read) = &mut self.state else {
            return;
        };
        let layout = self.router.layout();
        read.move_to(PollQuorums::of(&layout, self.partition.shard()));
        let limits = PageLimits {
            bytes_max,
            item_bytes_max: bytes_max,
            ..PageLimits::default()
        };
        let page = quorum_page(&self.router, &self.partition, read, limits).await;
        self.ahead = (!matches!(page, Err(ReadError::TooLarge(_)))).then(|| Box::new(page));
    }

    /// Returns the size in bytes of the prefetched page, or zero if there is none.
    pub(crate) fn bytes_ahead(&self) -> usize {
        let items = self
            .ahead
            .as_deref()
            .into_iter()
            .flatten()
            .flat_map(|page| &page.items);
        items.map(|(key, item)| weight(key, item)).sum()
    }

    /// Emits the next page, and returns whether it was the last page.
    ///
    /// # Errors
    /// * [`ReadError::TooLarge`] if the next item exceeds `item_bytes_max`.
    /// * [`ReadError::Time`] if the cluster time is unknown and the item may have expired.
    /// * [`ReadError::Unavailable`] if a replica has reconnected since it was read.
    /// * Any error of [`StampKeeper::renew`].
    pub(crate) async fn next_page(
        &mut self,
        stamps: &mut StampKeeper,
        item_bytes_max: usize,
        emit: &mut (dyn FnMut(PagePart<'_>) + Send),
    ) -> Result<bool, ReadError> {
        let now = self.router.shards().time().now();
        let mut checked = Ok(());
        let emit = &mut |change: PagePart<'_>| {
            if let PagePart::Item(_, item) = change {
                checked = checked.and(item.check_unexpired(now));
            }
            if checked.is_ok() {
                emit(change);
            }
        };
        let is_last = self.read_page(stamps, item_bytes_max, emit).await;
        checked?;
        is_last
    }

    async fn read_page(
        &mut self,
        stamps: &mut StampKeeper,
        item_bytes_max: usize,
        emit: &mut (dyn FnMut(PagePart<'_>) + Send),
    ) -> Result<bool, ReadError> {
        let ChangePages {
            router,
            partition,
            state,
            has_emitted_marker,
            page_began,
            ahead,
        } = self;
        if *has_emitted_marker && ahead.is_none() {
            *page_began = router.history().mark();
        }

        // Hold the layout until the page has been read.
        let layout = router.layout();
        loop {
            match state {
                State::Sole { reader, rest, .. }
                    if router.reads_alone(&layout, partition.shard())? =>
                {
                    let shards = router.shards();
                    let budget = &mut PageBudget::new(PageLimits::default());
                    let readers = std::slice::from_ref(&reader.items);
                    local_replica::fetch_items(shards, partition.hash, readers, budget)
                        .done()
                        .await?;

                    let stamp = stamps.renew().await?;
                    let snapshot = shards.store().snapshot()?;
                    let mut stamp = Some(stamps.with_own_progress(stamp));

                    // Emit the marker before the first item, but not if the read fails and must be
                    // retried.
                    let mut marker =
                        (!*has_emitted_marker).then_some(PagePart::Marker(&reader.marker));
                    let on_item = &mut |key: &str, item: &Item<'_>| {
                        if let Some(mut stamp) = stamp.take() {
                            stamps.advance(&mut stamp);
                            emit(PagePart::Stamp(&stamp));
                        }
                        marker.take().into_iter().for_each(&mut *emit);
                        rest.pass(key);
                        emit(PagePart::Item(key, item));
                    };

                    let items = &mut reader.items;
                    let hash = partition.hash;
                    items.set_time(shards.time().now());
                    let progress = local_replica::read_items(
                        &snapshot,
                        hash,
                        items,
                        item_bytes_max,
                        budget,
                        on_item,
                    )?;

                    stamp.iter().map(PagePart::Stamp).for_each(&mut *emit);
                    marker.into_iter().for_each(emit);
                    *has_emitted_marker = true;
                    return Ok(progress != ReadProgress::More);
                }
                // The shard has gained replicas since the read began.
                State::Sole { rest, seen, .. } => {
                    let read = Box::pin(start(
                        router,
                        &layout,
                        partition,
                        rest.clone(),
                        seen.clone(),
                    ))
                    .await?;
                    *state = State::Quorum(read);
                }
                State::Quorum(read) => {
                    // Do not change the replicas if a page was read ahead, so that `readers`
                    // returns the replicas that served that page.
                    if ahead.is_none() {
                        read.move_to(PollQuorums::of(&layout, partition.shard()));
                    }

                    let limits = PageLimits {
                        item_bytes_max,
                        ..PageLimits::default()
                    };
                    let mut page = match ahead.take() {
                        Some(page) => (*page)?,
                        None => Box::pin(quorum_page(router, partition, read, limits)).await?,
                    };
                    let mut stamp = stamps.renew().await?;

                    // A replica that has reconnected since it responded may have been rolled back.
                    // The stamp would then not cover the page, and a loss of the page's items would
                    // never be reported.
                    let has_reconnected = |node| router.history().has_forgotten(node, *page_began);
                    if read.readers().into_iter().any(has_reconnected) {
                        return Err(ReadError::Unavailable);
                    }

                    if !page.items.is_empty() {
                        stamps.advance(&mut stamp);
                    }
                    emit(PagePart::Stamp(&stamp));

                    let now = router.shards().time().now();
                    for (_, item) in &mut page.items {
                        _ = item.expire(now);
                    }

                    if !std::mem::replace(has_emitted_marker, true) {
                        emit(PagePart::Marker(&read.marker()));
                    }
                    for (key, item) in &page.items {
                        emit(PagePart::Item(key, item));
                    }
                    return Ok(page.is_last);
                }
            }
        }
    }
}

/// Returns whether `marker` was issued while the clocks were ahead, that is, whether the cluster
/// time has since moved backwards. The client may then lack values that were hidden as expired too
/// early, and the sequence numbers cannot tell which.
pub(crate) fn is_from_the_future(router: &Router, marker: &SeenMarker) -> bool {
    let has_moved_backwards = |issued| {
        router
            .shards()
            .time()
            .now()
            .has_moved_backwards_from(issued)
    };
    marker.issued().is_some_and(has_moved_backwards)
}

/// Asks every reachable replica what has changed since `seen`, and builds a read from the
/// responses.
///
/// Waits for all replicas until the hedge delay has passed, and after that only for a repair quorum
/// (the number of replicas that should store a read's result). If fewer replicas respond, a read
/// quorum is enough.
async fn start(
    router: &Router,
    layout: &Layout,
    partition: &Partition,
    range: KeyRange,
    seen: SeenMarker,
) -> Result<Box<ChangesRead>, ReadError> {
    let shard = partition.shard();
    let own = router.node();
    let (nodes, _) = router.readers(layout, shard);
    let quorums = PollQuorums::of(layout, shard);
    let needed = quorums.read.read_quorum;
    let wanted = quorums.read.repair_quorum;
    let has_own = || nodes.contains(&own) && router.shards().may_read(shard);
    let remote = || nodes.iter().copied().filter(|node| *node != own);

    // Let the other replicas wait briefly for a change that the local replica already has. The wait
    // can save two round trips to the nearest replica, and lasts at most one round trip.
    let round_trip_us = remote()
        .next()
        .and_then(|node| router.peers().links().get(&node)?.round_trip_us);
    let wait_ms = u16::try_from(round_trip_us.unwrap_or(0) / 1000).unwrap_or(u16::MAX);
    let own_change = match wait_ms > 0 && has_own() {
        true => own_change(router, partition, &range, &seen).await,
        false => None,
    };
    let awaited = own_change.as_ref().map(|(key, hash)| AwaitedState {
        sort_key: key.as_str(),
        hash: *hash,
        wait_ms,
    });

    // All replicas are asked. After the hedge delay, a repair quorum is enough.
    let mut pending: FuturesUnordered<_> = remote()
        .map(|node| remote_changes(router, node, partition, &range, &seen, awaited))
        .collect();
    let mut replicas = Vec::new();
    let mut hedge_delay = std::pin::pin!(tokio::time::sleep(router.hedge_delay(&nodes)));
    let mut is_late = false;
    while !pending.is_empty() && (!is_late || replicas.len() + usize::from(has_own()) < wanted) {
        tokio::select! {
            biased;
            answer = pending.next() => replicas.extend(answer.flatten()),
            () = &mut hedge_delay, if !is_late => is_late = true,
        }
    }

    // Query the local replica last, so that it is likely to have the writes that the remote
    // replicas have reported.
    if has_own() {
        let changes = router
            .shards()
            .changes(partition.hash, range.clone(), seen.clone())
            .await;
        replicas.insert(0, changes.map(|changes| ReplicaChanges::of(own, changes)));
    }

    if replicas.len() < needed {
        return Err(ReadError::Unavailable);
    }
    let replicas = replicas.into_iter().collect::<Result<_, _>>()?;
    Ok(Box::new(ChangesRead::new(range, seen, replicas, quorums)))
}

/// Returns the sort key and state hash of one item that has changed at the local replica since
/// `seen`, or `None` if no recent change is known.
async fn own_change(
    router: &Router,
    partition: &Partition,
    range: &KeyRange,
    seen: &SeenMarker,
) -> Option<(SortKey, WireHash)> {
    let changes = router
        .shards()
        .changes(partition.hash, range.clone(), seen.clone())
        .await
        .ok()?;
    let Since::Recent(mut keys) = changes.since else {
        return None;
    };
    let key = ItemKey {
        partition: partition.hash,
        sort_key: keys.pop()?,
    };
    let hash = local_replica::item_hash(router.shards(), &key)
        .await
        .ok()?
        .reply?;
    Some((key.sort_key, WireHash(hash)))
}

/// Asks the replica `node` what has changed in `range` since `seen`. Resolves to `None` if the
/// replica fails, does not count towards a read quorum, or returns keys out of order.
fn remote_changes<'r>(
    router: &'r Router,
    node: NodeId,
    partition: &Partition,
    range: &KeyRange,
    seen: &SeenMarker,
    awaited: Option<AwaitedState<'_>>,
) -> impl Future<Output = Option<Report>> + use<'r> {
    let partition = partition.hash.0;
    let marker = seen.seen.clone();
    let answer = router.ask(
        node,
        &Message::Changes {
            partition,
            range: WireRange::of(range),
            marker,
            awaited,
        },
    );

    async move {
        let body = answer.await.ok()?;
        let answer = ChangesAnswer::decode(&body).ok()?;
        router.history().hear(node, answer.progress);
        if !answer.may_vote {
            return None;
        }

        let since = match answer.since {
            WireSince::Everything => RowsSince::Everything,
            WireSince::Recent(keys) => {
                // Hashes are matched to keys by position, so the keys must be sorted and unique.
                if !accept_if_in_order(node, keys.is_sorted_by(|a, b| a < b)) {
                    return None;
                }
                RowsSince::Recent(keys.into_iter().map(Into::into).collect())
            }
            WireSince::Unseen => RowsSince::Unseen,
            WireSince::Expired => return Some(Err(PollError::MarkerExpired)),
        };
        let changes = ReplicaChanges {
            reach: answer.reach,
            ..ReplicaChanges::unreported(node, since)
        };
        Some(Ok(
            changes.with_hashes(answer.hashes.into_iter().map(|hash| hash.0))
        ))
    }
}

/// The result of [`repair_page`].
pub(crate) enum Repaired {
    /// The page is repaired. Contains the keys after the page, unless it was the last page.
    Page(Option<KeyRange>),
    /// The items of these replicas could not be read.
    Failed(BTreeSet<NodeId>),
}

/// Reads the first page of `range` at each of `nodes` that serves reads of `partition`, and stores
/// the merged items at a write quorum, as for a page that a client receives.
pub(crate) async fn repair_page(
    router: &Router,
    partition: &Partition,
    nodes: &BTreeSet<NodeId>,
    range: KeyRange,
    item_bytes_max: usize,
) -> Result<Repaired, ReadError> {
    let layout = router.layout();
    let quorums = PollQuorums::of(&layout, partition.shard());
    let mut asked = quorums.read.nodes.to_vec();
    asked.retain(|node| nodes.contains(node));
    if asked.len() < quorums.read.read_quorum {
        return Err(ReadError::Unavailable);
    }

    // The first replica sends the values, so prefer the local replica.
    asked.sort_by_key(|node| *node != router.node());
    let whole = |node: &NodeId| ReplicaChanges::unreported(*node, RowsSince::Everything);
    let replicas = asked.iter().map(whole).collect();
    let mut read = ChangesRead::new(range, SeenMarker::default(), replicas, quorums);
    let limits = PageLimits {
        item_bytes_max,
        ..PageLimits::default()
    };
    let page = quorum_page(router, partition, &mut read, limits).await;

    let readers = read.readers();
    asked.retain(|node| !readers.contains(node));
    if !asked.is_empty() {
        return Ok(Repaired::Failed(asked.into_iter().collect()));
    }
    let rest = (!page?.is_last).then(|| read.rest().clone());
    Ok(Repaired::Page(rest))
}

async fn quorum_page(
    router: &Router,
    partition: &Partition,
    read: &mut ChangesRead,
    limits: PageLimits,
) -> Result<ChangedPage, ReadError> {
    let mut effects = read.next_page();
    loop {
        let mut event = None;
        for effect in effects {
            event = Some(match effect {
                Effect::List(selection, since) => {
                    let list =
                        |(node, seen)| changed_keys(router, node, partition, &selection, seen);
                    Event::Listed(join_all(since.into_iter().map(list)).await)
                }
                Effect::Read(nodes, keys) => {
                    read_items(router, &nodes, partition, Selection::Keys(keys), limits).await?
                }
                Effect::Scan(nodes, range) => {
                    read_items(router, &nodes, partition, Selection::Range(range), limits).await?
                }
                Effect::Repair(repairs) => {
                    Event::Repaired(store_page(router, partition, read, &repairs).await)
                }
                Effect::RepairLater(repairs) => {
                    // The repair tasks keep running after their handles are dropped.
                    drop(repair(router, partition, &repairs));
                    continue;
                }
                Effect::Emit(page) => return Ok(page),
                Effect::Expired => return Err(PollError::MarkerExpired.into()),
                Effect::Unavailable => return Err(ReadError::Unavailable),
            });
        }
        effects = read.step(event.ok_or(ReadError::Unavailable)?);
    }
}

async fn changed_keys(
    router: &Router,
    node: NodeId,
    partition: &Partition,
    selection: &Selection,
    seen: Vec<(WriterId, u64)>,
) -> Option<ChangedKeys> {
    if node == router.node() {
        return local_replica::changed_keys(router.shards(), partition.hash, selection, seen)
            .await
            .ok();
    }

    let partition = partition.hash.0;
    let body = router
        .ask(
            node,
            &Message::ChangedKeys {
                partition,
                selection: WireSelection::of(selection),
                marker: seen,
            },
        )
        .await
        .ok()?;

    let answer = ChangedKeysAnswer::decode(&body).ok()?;
    let is_in_order = selection.has_page(answer.keys.iter().copied(), answer.upto);
    if !accept_if_in_order(node, is_in_order) {
        return None;
    }

    let keys = answer.keys.into_iter().map(str::to_owned).collect();
    Some(ChangedKeys {
        keys,
        upto: answer.upto.map(str::to_owned),
    })
}

/// Executes [`Effect::Read`] or [`Effect::Scan`].
async fn read_items(
    router: &Router,
    nodes: &[NodeId],
    partition: &Partition,
    selection: Selection,
    limits: PageLimits,
) -> Result<Event, ReadError> {
    let queries = &[PageQuery::new(&selection, limits.items_max, true)];
    let request = PageRequest {
        partition: partition.hash,
        queries,
        limits,
    };

    let MergedPages {
        mut pages, hashes, ..
    } = match merged_pages(router, nodes, request, true).await {
        Ok(merged) => merged,
        Err(PageFailure::Replica(node)) => return Ok(Event::Read(Err(node))),
        Err(PageFailure::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes)),
    };
    let Some(merged) = pages.pop() else {
        return Ok(Event::Read(Err(nodes[0])));
    };
    Ok(Event::Read(Ok(ItemsRead {
        items: merged.page.items,
        upto: merged.page.upto.map(Cow::into_owned),
        differing: merged.repairs,
        clock: merged.clock,
        hashes,
        time: router.shards().time().now(),
    })))
}

/// Executes [`Effect::Repair`]: sends the read repairs and waits until enough replicas store the
/// page, or all repairs have ended. Returns the replicas that have stored their repair.
async fn store_page(
    router: &Router,
    partition: &Partition,
    read: &ChangesRead,
    repairs: &[ReplicaRepair],
) -> BTreeSet<NodeId> {
    let mut pending = repair(router, partition, repairs);
    let mut stored = BTreeSet::new();
    let mut stand_ins = read.stand_ins();
    let mut hedge_delay = std::pin::pin!(tokio::time::sleep(router.hedge_delay(&read.readers())));

    while !read.is_repaired(&stored) {
        tokio::select! {
            biased;
            Some(result) = pending.next() => stored.extend(result.ok().flatten()),
            () = &mut hedge_delay, if !stand_ins.is_empty() => {
                // A repair is slow, so also repair the spare replicas. They were not read, so it is
                // unknown what they lack, and they get every state.
                let all = repairs.iter().flat_map(|(_, states)| states.clone());
                let states: BTreeMap<_, _> = all.collect();
                let states = Vec::from_iter(states);
                let for_node = |node: NodeId| (node, states.clone());
                let whole: Vec<_> = stand_ins.drain(..).map(for_node).collect();
                pending.extend(repair(router, partition, &whole));
            }
            else => break,
        }
    }

    stored
}

/// Spawns one read repair task per replica. Each task returns its replica's id if the replica
/// stored the repair. The tasks keep running if their handles are dropped.
fn repair(
    router: &Router,
    partition: &Partition,
    repairs: &[ReplicaRepair],
) -> FuturesUnordered<JoinHandle<Option<NodeId>>> {
    let send = |&(node, ref states): &ReplicaRepair| {
        let stored = read_repair(
            router,
            node,
            partition,
            states.iter().map(|(key, item)| (key, item)),
        );
        router.spawn(async move { stored.await.then_some(node) })
    };
    repairs.iter().map(send).collect()
}

/// A reader of the changed items of a range in this node's store.
///
/// It takes its snapshots after the shard has reported the changes, so they contain everything that
/// `marker` covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesReader {
    /// The reader that returns the changed items.
    pub items: ItemsReader,
    /// The client's next seen marker.
    pub marker: SeenMarker,
}

impl ChangesReader {
    /// Creates a reader of the `changes` that the local shard has reported for `range`.
    pub fn new(range: KeyRange, changes: Changes) -> ChangesReader {
        let selection = match changes.since {
            Since::Everything | Since::Unseen => Selection::Range(range),
            Since::Recent(keys) => Selection::Keys(keys),
        };
        let filter = ItemFilter {
            with_tombstones: true,
            conflicts_only: false,
            unseen: changes.unseen,
        };
        ChangesReader {
            items: ItemsReader::new(selection, filter, None),
            marker: changes.marker,
        }
    }
}
