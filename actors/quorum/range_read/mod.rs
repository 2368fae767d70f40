//! Reading the items of a partition at a quorum, page by page.
//!
//! ```text
//! nearest replica ── states ──┐
//! other replicas  ── hashes ──┴─▶ read again if they differ ─▶ merge ─▶ repair ─▶ filter ─▶ limit ─▶ items, in key order
//! ```
//!
//! Three laws, each with a test:
//!
//! * No filter, limit or count is applied to one replica's items before the merge. A replica may
//!   leave out its tombstones, but they are fetched for every key under which another replica has a
//!   value.
//! * Pages of any size, put together, contain every item of the range exactly once.
//! * Queries that fit into one page together are answered from one snapshot of each replica.

pub mod fetch;

use self::fetch::{Hashes, MergedPages, PageFailure, merged_pages};
use crate::error::ReadError;
use crate::local_replica::{self, PageRequest};
use crate::page::items::{ItemEntry, ItemFilter, ItemsReader, ReadProgress};
use crate::page::merge::{MergedPage, filled};
use crate::page::{PageBudget, PageLimits, Selection};
use crate::repair::{RepairTime, read_repair};
use crate::router::Router;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{KeyError, NodeId, Partition, SortKey};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{Item, Value};
use troupe_control::layout::{Layout, ReplicaSet};
use troupe_shard::ItemWrite;
use troupe_store::range::KeyRange;

/// Advances `readers` one after the other, until `budget` is spent.
pub async fn read(
    router: &Router,
    partition: &Partition,
    readers: &mut [ItemsReader],
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(usize, &str, &Item<'_>) + Send),
) -> Result<Vec<ReadProgress>, ReadError> {
    let now = router.shards().time().now();
    let mut checked = Ok(());
    let emit = &mut |at, key: &str, item: &Item<'_>| {
        checked = checked.and(item.check_unexpired(now));
        if checked.is_ok() {
            emit(at, key, item);
        }
    };
    let results = read_pages(
        router,
        partition,
        readers,
        limits,
        repair_time,
        budget,
        emit,
    )
    .await;
    checked?;
    results
}

async fn read_pages(
    router: &Router,
    partition: &Partition,
    readers: &mut [ItemsReader],
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(usize, &str, &Item<'_>) + Send),
) -> Result<Vec<ReadProgress>, ReadError> {
    let layout = router.layout();
    if router.is_sole(&layout, partition.shard()) {
        local_replica::fetch_items(router.shards(), partition.hash, readers, budget)
            .done()
            .await?;
        return read_snapshot(
            router,
            partition,
            readers,
            limits.item_bytes_max,
            budget,
            emit,
        );
    }
    let mut results = Vec::new();
    while results.len() < readers.len() {
        let rest = &mut readers[results.len()..];
        let items_max = budget.items().min(PAGE_ITEMS_MAX);
        let queries = rest
            .iter()
            .take(PAGE_ITEMS_MAX)
            .map(|reader| reader.query_within(items_max));
        let request = PageRequest {
            partition: partition.hash,
            queries: &queries.collect::<Vec<_>>(),
            limits,
        };
        let merged = match Box::pin(quorum_pages(
            router,
            &layout,
            partition,
            request,
            repair_time,
            0,
        ))
        .await
        {
            // The next call fails, and the readers that have ended are not lost.
            Err(ReadError::TooLarge(_)) if !results.is_empty() => break,
            merged => merged?.0,
        };
        // The replicas, of which this node may be one, may each have spent a whole budget on
        // tombstones that they omit.
        tokio::task::yield_now().await;
        let now = router.shards().time().now();
        let mut is_widened = false;
        for (reader, page) in rest.iter_mut().zip(&merged.pages) {
            reader.set_time(now);
            is_widened |= merged.do_all_fit && reader.widen(&page.page, items_max);
        }
        if is_widened {
            continue;
        }
        for (reader, merged) in rest.iter_mut().zip(merged.pages) {
            let at = results.len();
            let is_empty = merged.page.items.is_empty();
            match reader.step(merged.page, budget, &mut |key, item| emit(at, key, item)) {
                ReadProgress::More if budget.is_spent() || is_empty || at > 0 => {
                    results.push(ReadProgress::More);
                    return Ok(results);
                }
                ReadProgress::More => break,
                ended => results.push(ended),
            }
        }
        if budget.is_spent() {
            break;
        }
    }
    Ok(results)
}

/// Reads the queries of several partitions at the same time.
pub async fn read_side_by_side<T: Send>(
    router: &Router,
    queries: Vec<(usize, &Partition, ItemsReader)>,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    render: &(impl Fn(usize, &str, &Item<'_>) -> T + Sync),
) -> BTreeMap<usize, (Vec<T>, ReadProgress)> {
    let mut groups: BTreeMap<&Partition, (Vec<usize>, Vec<ItemsReader>)> = BTreeMap::new();
    for (number, partition, reader) in queries {
        groups
            .entry(partition)
            .or_default()
            .extend([(number, reader)]);
    }
    let limits = budget.part(groups.len());
    let reads = groups
        .into_iter()
        .map(async |(partition, (numbers, mut readers))| {
            let mut items: Vec<Vec<T>> = numbers.iter().map(|_| Vec::new()).collect();
            let mut own = PageBudget::new(limits);
            let emit = &mut |at: usize, key: &str, item: &Item<'_>| {
                items[at].push(render(numbers[at], key, item));
            };
            let ends = read_once(
                router,
                partition,
                &mut readers,
                limits,
                repair_time,
                &mut own,
                emit,
            )
            .await?;
            let is_whole = ends.len() == numbers.len() && !ends.contains(&ReadProgress::More);
            is_whole.then(|| (numbers.into_iter().zip(items.into_iter().zip(ends)), own))
        });
    let mut answers = BTreeMap::new();
    for (whole, own) in join_all(reads).await.into_iter().flatten() {
        answers.extend(whole);
        budget.take_used(&own, limits);
    }
    answers
}

/// Advances `readers` over one snapshot of each replica. `None` if that fails, or would take a
/// second snapshot.
async fn read_once(
    router: &Router,
    partition: &Partition,
    readers: &mut [ItemsReader],
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(usize, &str, &Item<'_>) + Send),
) -> Option<Vec<ReadProgress>> {
    debug_assert!(
        (1..=PAGE_ITEMS_MAX).contains(&readers.len()),
        "one message holds the queries"
    );
    let layout = router.layout();
    if router.is_sole(&layout, partition.shard()) {
        return read(
            router,
            partition,
            readers,
            limits,
            repair_time,
            budget,
            emit,
        )
        .await
        .ok();
    }
    // Only a page with room for a second item shows that a query has one.
    let items_max = (limits.items_max / readers.len()).max(2);
    let queries: Vec<_> = readers
        .iter()
        .map(|reader| reader.query_within(items_max))
        .collect();
    let request = PageRequest {
        partition: partition.hash,
        queries: &queries,
        limits,
    };
    let (merged, _) = Box::pin(quorum_pages(
        router,
        &layout,
        partition,
        request,
        repair_time,
        0,
    ))
    .await
    .ok()?;
    let now = router.shards().time().now();
    now.latest.ok()?;
    let steps = readers
        .iter_mut()
        .zip(merged.pages)
        .enumerate()
        .map(|(at, (reader, merged))| {
            reader.set_time(now);
            reader.step(merged.page, budget, &mut |key, item| emit(at, key, item))
        });
    merged.do_all_fit.then(|| steps.collect())
}

/// Reads a page at every replica, and adds the silent ones to `unread`.
pub async fn read_logged(
    router: &Router,
    partition: &Partition,
    reader: &mut ItemsReader,
    limits: PageLimits,
    unread: &mut BTreeSet<NodeId>,
    emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
) -> Result<ReadProgress, ReadError> {
    let layout = router.layout();
    let budget = &mut PageBudget::new(limits);
    let repair_time = RepairTime::BeforeAnswer;
    if router.is_sole(&layout, partition.shard()) {
        return read_one(router, partition, reader, limits, repair_time, budget, emit).await;
    }
    let request = PageRequest {
        partition: partition.hash,
        queries: &[reader.query_within(PAGE_ITEMS_MAX)],
        limits,
    };
    let (mut merged, read) = Box::pin(quorum_pages(
        router,
        &layout,
        partition,
        request,
        repair_time,
        usize::MAX,
    ))
    .await?;
    unread.extend(
        layout
            .read_set(partition.shard())
            .nodes
            .iter()
            .filter(|node| !read.contains(node)),
    );
    reader.set_time(router.shards().time().now());
    Ok(reader.step(
        merged.pages.pop().ok_or(ReadError::Unavailable)?.page,
        budget,
        emit,
    ))
}

/// The shortcut while this node is the only replica.
fn read_snapshot(
    router: &Router,
    partition: &Partition,
    readers: &mut [ItemsReader],
    item_bytes_max: usize,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(usize, &str, &Item<'_>) + Send),
) -> Result<Vec<ReadProgress>, ReadError> {
    let snapshot = router.shards().store().snapshot()?;
    let now = router.shards().time().now();
    let mut results = Vec::new();
    for (at, reader) in readers.iter_mut().enumerate() {
        reader.set_time(now);
        let emit = &mut |key: &str, item: &Item<'_>| emit(at, key, item);
        match local_replica::read_items(
            &snapshot,
            partition.hash,
            reader,
            item_bytes_max,
            budget,
            emit,
        ) {
            Err(ReadError::TooLarge(_)) if at > 0 => break,
            progress => results.push(progress?),
        }
        if budget.is_spent() || results.last() == Some(&ReadProgress::More) {
            break;
        }
    }
    Ok(results)
}

/// The pages of the nearest replicas: as many as must hold them or as are `wanted`, or at least a
/// read quorum. A replica that fails is replaced by the next one, and so is one that lags by many
/// deletions. Also returns the replicas that were read.
async fn quorum_pages(
    router: &Router,
    layout: &Layout,
    partition: &Partition,
    request: PageRequest<'_>,
    repair_time: RepairTime,
    wanted: usize,
) -> Result<(MergedPages, Vec<NodeId>), ReadError> {
    let (mut nodes, quorum) = router.readers(layout, partition.shard());
    let wanted = wanted.max(match repair_time {
        RepairTime::BeforeAnswer => layout.read_set(partition.shard()).repair_quorum.max(quorum),
        RepairTime::Background => quorum,
    });
    let mut may_replace = !request.queries.iter().any(|query| query.with_tombstones);
    while nodes.len() >= quorum.max(1) {
        let (asked, spare) = nodes.split_at(wanted.min(nodes.len()));
        match merged_pages(router, asked, request, false).await {
            Ok(merged) => {
                let repair =
                    PageRepair::start(router, partition, &merged.pages, asked, &merged.hashes);
                // Two replicas that have the deletions skip them at once. With this one they are
                // passed page by page.
                if !spare.is_empty()
                    && merged.pages.iter().any(MergedPage::is_mostly_deleted)
                    && std::mem::take(&mut may_replace)
                {
                    let lagging: Vec<_> = asked
                        .iter()
                        .copied()
                        .filter(|node| !repair.holders.contains(node))
                        .collect();
                    nodes.sort_by_key(|node| lagging.contains(node));
                    continue;
                }
                let is_readable = match repair_time {
                    RepairTime::BeforeAnswer => repair.finish(layout, spare).await,
                    RepairTime::Background => true,
                };
                return if is_readable {
                    Ok((merged, asked.to_vec()))
                } else {
                    Err(ReadError::Unavailable)
                };
            }
            Err(PageFailure::Replica(failed)) => nodes.retain(|node| *node != failed),
            Err(PageFailure::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes)),
        }
    }
    Err(ReadError::Unavailable)
}

/// Like [`read`], for one reader.
pub async fn read_one(
    router: &Router,
    partition: &Partition,
    reader: &mut ItemsReader,
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
) -> Result<ReadProgress, ReadError> {
    let readers = std::slice::from_mut(reader);
    let emit = &mut |_, key: &str, item: &Item<'_>| emit(key, item);
    let mut results = read(
        router,
        partition,
        readers,
        limits,
        repair_time,
        budget,
        emit,
    )
    .await?;
    Ok(results.pop().unwrap_or(ReadProgress::More))
}

// Stores a merged page at enough replicas before it is returned, by the rule of `item_read::core`.
// Each replica gets one merge, so a repair does not split what the page has of a batch.

/// The repair of the pages of one read. Merges that were sent continue when it is dropped.
struct PageRepair<'r> {
    router: &'r Router,
    partition: &'r Partition,
    merged: &'r [MergedPage<'static>],
    /// The replicas that were read.
    readers: &'r [NodeId],
    /// The replicas that were read, or were sent the page.
    asked: BTreeSet<NodeId>,
    /// Those of them that hold all of it.
    holders: BTreeSet<NodeId>,
    /// Each resolves to its replica if that stored the merge.
    pending: FuturesUnordered<BoxFuture<'static, Option<NodeId>>>,
}

impl<'r> PageRepair<'r> {
    /// Sends each of `readers` the merged items that it lacks, tombstones included. `hashes` is
    /// empty if all agree.
    fn start(
        router: &'r Router,
        partition: &'r Partition,
        merged: &'r [MergedPage<'static>],
        readers: &'r [NodeId],
        hashes: &[(NodeId, Hashes)],
    ) -> PageRepair<'r> {
        let asked: BTreeSet<NodeId> = readers.iter().copied().collect();
        let holders = asked.clone();
        let pending = FuturesUnordered::new();
        let mut repair = PageRepair {
            router,
            partition,
            merged,
            readers,
            asked,
            holders,
            pending,
        };
        for (node, hashes) in hashes {
            let is_stale = |(key, item): &&ItemEntry<'static>| {
                hashes.get(key.as_ref()).copied().unwrap_or(0) != item.state_hash()
            };
            let stale: Vec<_> = merged
                .iter()
                .flat_map(|page| &page.repairs)
                .filter(is_stale)
                .collect();
            if !stale.is_empty() {
                repair.holders.remove(node);
                repair.send(*node, stale);
            }
        }
        repair
    }

    /// Waits until enough replicas of every live layout version hold the page. One of `spare`
    /// stands in for a replica that fails or is slow. Returns whether the page may be returned.
    async fn finish(mut self, layout: &Layout, spare: &[NodeId]) -> bool {
        let is_empty =
            |merged: &MergedPage<'_>| merged.page.items.is_empty() && merged.repairs.is_empty();
        if self.merged.iter().all(is_empty) || is_on(Mutation::PageReturnedBeforeTheRepair) {
            return true;
        }
        let shard = self.partition.shard();
        let set = layout.read_set(shard);
        let mut others = layout.other_sets(shard);
        others.retain(|_| !is_on(Mutation::PageNotSentToTheNextVersion));
        let wanted = set.repair_quorum.min(self.readers.len());
        for other in &others {
            if other.count(&self.holders) < other.repair_quorum {
                other.nodes.iter().for_each(|node| self.send_page(*node));
            }
        }
        loop {
            let is_held = |other: &ReplicaSet| other.count(&self.holders) >= other.repair_quorum;
            let is_short = set.count(&self.holders) < wanted;
            if !is_short && others.iter().all(is_held) {
                return true;
            }
            let stand_in = spare
                .iter()
                .copied()
                .find(|node| is_short && !self.asked.contains(node));
            let stored = if stand_in.is_some() {
                let delay = self.router.hedge_delay(self.readers);
                tokio::time::timeout(delay, self.pending.next())
                    .await
                    .ok()
                    .flatten()
            } else {
                self.pending.next().await
            };
            match (stored, stand_in) {
                (Some(Some(node)), _) => _ = self.holders.insert(node),
                (Some(None) | None, Some(node)) => self.send_page(node),
                (Some(None), None) => {}
                (None, None) => {
                    return others
                        .iter()
                        .chain([set])
                        .all(|set| set.count(&self.holders) >= set.read_quorum);
                }
            }
        }
    }

    /// Sends the whole page to a replica that was not read, unless it was sent already.
    fn send_page(&mut self, node: NodeId) {
        if !self.asked.insert(node) {
            return;
        }
        let mut items = Vec::new();
        for MergedPage {
            page,
            repairs,
            clock,
        } in self.merged
        {
            let differing: BTreeSet<&str> = repairs.iter().map(|(key, _)| key.as_ref()).collect();
            let agreed = page
                .items
                .iter()
                .filter(|(key, _)| !differing.contains(key.as_ref()));
            items.extend(agreed.map(|(key, item)| (key.clone(), filled(item.clone(), clock))));
            items.extend_from_slice(repairs);
        }
        self.send(node, items.iter().collect());
    }

    fn send(&mut self, node: NodeId, items: Vec<&ItemEntry<'static>>) {
        // Queries may overlap.
        let states: BTreeMap<_, _> = items
            .into_iter()
            .filter_map(|(key, item)| Some((SortKey::new(key).ok()?, item)))
            .collect();
        let states = states.iter().map(|(key, item)| (key, *item));
        self.router.counts().repairs += 1;
        let stored = self
            .router
            .spawn(read_repair(self.router, node, self.partition, states));
        self.pending.push(Box::pin(async move {
            stored.await.unwrap_or(false).then_some(node)
        }));
    }
}

// Deleting a range: tombstones that overwrite exactly what was read, so that a value which is
// written at the same time survives.

/// A reader of the items that a deletion of `range` has to overwrite: those that hold a value. The
/// tombstones of a page are written in one transaction before the next page is read.
pub fn deletion(range: KeyRange) -> ItemsReader {
    ItemsReader::new(Selection::Range(range), ItemFilter::default(), None)
}

/// The write that deletes an item as it was read.
///
/// # Errors
/// [`KeyError`] if a source holds a key that no item can have.
pub fn tombstone(
    partition: &Partition,
    sort_key: &str,
    item: &Item<'_>,
) -> Result<ItemWrite, KeyError> {
    Ok(ItemWrite {
        partition: partition.clone(),
        sort_key: SortKey::new(sort_key)?,
        context: item.token_context(),
        value: Value::Tombstone,
    })
}
