//! Reads the items of a partition at a quorum, page by page.
//!
//! ```text
//! nearest replica ── states ──┐
//! other replicas  ── hashes ──┴─▶ read again if they differ ─▶ merge ─▶ repair ─▶ filter ─▶ limit ─▶ items, in key order
//! ```
//!
//! There are three invariants, each with a test:
//!
//! * No filter, limit or count is applied to one replica's items before the merge. A replica may
//!   omit its tombstones, but they are fetched for every key for which another replica has a value.
//! * Whatever the page size, the pages together contain every item of the range exactly once.
//! * Queries that together fit into one page are served from one snapshot of each replica.

pub mod fetch;
mod page_repair;

use self::fetch::{MergedPages, PageFailure, merged_pages};
use self::page_repair::PageRepair;
use crate::error::ReadError;
use crate::local_replica::{self, PageRequest};
use crate::page::items::{ItemFilter, ItemsReader, ReadProgress};
use crate::page::merge::MergedPage;
use crate::page::{PageBudget, PageLimits, Selection};
use crate::repair::RepairTime;
use crate::router::Router;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{KeyError, NodeId, Partition, SortKey};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::{Item, Value};
use troupe_control::layout::Layout;
use troupe_shard::ItemWrite;
use troupe_store::range::KeyRange;

/// Reads the ranges of `readers` at a quorum, one after the other, until `budget` is spent. Passes
/// each item to `emit` with the index of its reader, and returns the progress of each reader that
/// was reached.
pub async fn read(
    router: &Router,
    partition: &Partition,
    readers: &mut [ItemsReader],
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(usize, &str, &Item<'_>) + Send),
) -> Result<Vec<ReadProgress>, ReadError> {
    // While the cluster time is unknown, the first value that may have expired fails the read, and
    // no later item is emitted.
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
    if router.reads_alone(&layout, partition.shard())? {
        local_replica::fetch_items(router.shards(), partition.hash, readers, budget)
            .done()
            .await?;
        let bytes_max = limits.item_bytes_max;
        return read_snapshot(router, partition, readers, bytes_max, budget, emit);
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
        let pages = quorum_pages(router, &layout, partition, request, repair_time, 0);
        let merged = match Box::pin(pages).await {
            // Return the readers that have finished. The next call reports the error.
            Err(ReadError::TooLarge(_)) if !results.is_empty() => break,
            merged => merged?.0,
        };

        // Yield, because each replica, possibly including this node, may have spent a whole budget
        // on tombstones that it omits.
        tokio::task::yield_now().await;

        // If a longer page may finish a reader, read again before anything is emitted.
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
                // Only the first reader continues with another page, and only while it finds items.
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

/// Runs numbered queries on several partitions concurrently, giving each partition an equal share
/// of `budget`. Returns the rendered items and the progress of each query, by number. Omits a
/// partition's queries if their read fails or does not finish within its share.
pub async fn read_side_by_side<T: Send>(
    router: &Router,
    queries: Vec<(usize, &Partition, ItemsReader)>,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    render: &(impl Fn(usize, &str, &Item<'_>) -> T + Sync),
) -> BTreeMap<usize, (Vec<T>, ReadProgress)> {
    let mut groups: BTreeMap<&Partition, (Vec<usize>, Vec<ItemsReader>)> = BTreeMap::new();
    for (number, partition, reader) in queries {
        let (numbers, readers) = groups.entry(partition).or_default();
        numbers.push(number);
        readers.push(reader);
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

/// Advances `readers` using a single snapshot of each replica. Returns `None` if the read fails or
/// would need a second snapshot.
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

    // Request at least two items, because only a page with room for a second item can show that a
    // query has exactly one.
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
    let pages = quorum_pages(router, &layout, partition, request, repair_time, 0);
    let (merged, _) = Box::pin(pages).await.ok()?;

    // While the cluster time is unknown, leave the queries to `read`, which checks for values that
    // may have expired.
    let now = router.shards().time().now();
    if now.latest.is_err() || !merged.do_all_fit {
        return None;
    }

    let steps = readers
        .iter_mut()
        .zip(merged.pages)
        .enumerate()
        .map(|(at, (reader, merged))| {
            reader.set_time(now);
            reader.step(merged.page, budget, &mut |key, item| emit(at, key, item))
        });
    Some(steps.collect())
}

/// Reads one page at every reachable replica instead of only a quorum, and passes its items to
/// `emit`. Adds the replicas that were not read to `unread`.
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
    let pages = quorum_pages(router, &layout, partition, request, repair_time, usize::MAX);
    let (mut merged, read) = Box::pin(pages).await?;
    let replicas = &layout.read_set(partition.shard()).nodes;
    unread.extend(replicas.iter().filter(|node| !read.contains(node)));

    reader.set_time(router.shards().time().now());
    let page = merged.pages.pop().ok_or(ReadError::Unavailable)?.page;
    Ok(reader.step(page, budget, emit))
}

/// Advances `readers` over one snapshot of the local store. This is the fast path while this node
/// is the only replica.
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

/// Reads the pages for `request` from the nearest replicas, merges them, and starts read repair.
/// Returns the merged pages and the replicas that were read.
///
/// Queries a repair quorum (a read quorum if repair runs in the background), or `wanted` replicas
/// if that is more. If fewer replicas are reachable, a read quorum is enough. A replica that fails
/// or has missed many deletions is replaced by the next nearest replica.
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
        let merged = match merged_pages(router, asked, request, false).await {
            Ok(merged) => merged,
            Err(PageFailure::Replica(failed)) => {
                nodes.retain(|node| *node != failed);
                continue;
            }
            Err(PageFailure::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes)),
        };
        let repair = PageRepair::start(router, partition, &merged.pages, asked, &merged.hashes);

        // Replicas that have the deletions skip them quickly, but a lagging replica lists the
        // deleted items page by page. So move lagging replicas to the end of the list and retry, at
        // most once.
        let can_replace = may_replace && !spare.is_empty();
        if can_replace && merged.pages.iter().any(MergedPage::is_mostly_deleted) {
            may_replace = false;
            let lagging: Vec<_> = asked
                .iter()
                .copied()
                .filter(|node| !repair.is_held_by(*node))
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
    Err(ReadError::Unavailable)
}

/// Reads the next items of a single `reader` at a quorum, as [`read`] does.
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

/// Returns a reader of the items that a deletion of `range` must overwrite, which are the items
/// with a value. The caller writes the tombstones for each page in one commit before it reads the
/// next page.
pub fn deletion(range: KeyRange) -> ItemsReader {
    ItemsReader::new(Selection::Range(range), ItemFilter::default(), None)
}

/// Returns the write that deletes exactly the values in `item`, so that a concurrently written
/// value survives.
///
/// # Errors
/// [`KeyError`] if `sort_key`, as returned by a replica, is not a valid sort key.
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
