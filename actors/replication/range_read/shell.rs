//! Feeds [`ItemsReader`]s with pages that a quorum of replicas has returned and holds.

use super::core::{ItemsReader, ReadProgress};
use super::cursor::{PageBudget, PageLimits};
use super::pages::{MergedPages, PageFailure, merged_pages};
use super::repair::PageRepair;
use crate::error::ReadError;
use crate::local_replica::{self, PageRequest};
use crate::repair::read_repair::RepairTime;
use crate::router::Router;
use std::collections::BTreeSet;
use troupe_base::ids::{NodeId, Partition};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::Item;
use troupe_control::layout::Layout;

/// See [`crate::Replicas::read_ranges`].
pub(crate) async fn read(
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
        local_replica::fetch_items(router.shards(), partition.hash, readers, budget).done().await?;
        return read_snapshot(router, partition, readers, limits.item_bytes_max, budget, emit);
    }
    let mut results = Vec::new();
    while results.len() < readers.len() {
        let (rest, items_max) = (&mut readers[results.len()..], budget.items().min(PAGE_ITEMS_MAX));
        let queries = rest.iter().take(PAGE_ITEMS_MAX).map(|reader| reader.query_within(items_max));
        let request =
            PageRequest { partition: partition.hash, queries: &queries.collect::<Vec<_>>(), limits };
        let merged = match Box::pin(quorum_pages(router, &layout, partition, request, repair_time, 0)).await {
            // The next call fails, and the readers that have ended are not lost.
            Err(ReadError::TooLarge(_)) if !results.is_empty() => break,
            merged => merged?.0,
        };
        // The replicas, of which this node may be one, may each have spent a whole budget on tombstones that they omit.
        tokio::task::yield_now().await;
        let (now, mut is_widened) = (router.shards().time().now(), false);
        for (reader, page) in rest.iter_mut().zip(&merged.pages) {
            reader.set_time(now);
            is_widened |= merged.do_all_fit && reader.widen(&page.page, items_max);
        }
        if is_widened {
            continue;
        }
        for (reader, merged) in rest.iter_mut().zip(merged.pages) {
            let (at, is_empty) = (results.len(), merged.page.items.is_empty());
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

/// See [`crate::Replicas::read_logged`].
pub(crate) async fn read_logged(
    router: &Router,
    partition: &Partition,
    reader: &mut ItemsReader,
    limits: PageLimits,
    unread: &mut BTreeSet<NodeId>,
    emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
) -> Result<ReadProgress, ReadError> {
    let (layout, budget, repair_time) =
        (router.layout(), &mut PageBudget::new(limits), RepairTime::BeforeAnswer);
    if router.is_sole(&layout, partition.shard()) {
        return read_one(router, partition, reader, limits, repair_time, budget, emit).await;
    }
    let request =
        PageRequest { partition: partition.hash, queries: &[reader.query_within(PAGE_ITEMS_MAX)], limits };
    let (mut merged, read) =
        Box::pin(quorum_pages(router, &layout, partition, request, repair_time, usize::MAX)).await?;
    unread.extend(layout.read_set(partition.shard()).nodes.iter().filter(|node| !read.contains(node)));
    reader.set_time(router.shards().time().now());
    Ok(reader.step(merged.pages.pop().ok_or(ReadError::Unavailable)?.page, budget, emit))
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
    let (now, mut results) = (router.shards().time().now(), Vec::new());
    for (at, reader) in readers.iter_mut().enumerate() {
        reader.set_time(now);
        let emit = &mut |key: &str, item: &Item<'_>| emit(at, key, item);
        match local_replica::read_items(&snapshot, partition.hash, reader, item_bytes_max, budget, emit) {
            Err(ReadError::TooLarge(_)) if at > 0 => break,
            progress => results.push(progress?),
        }
        if budget.is_spent() || results.last() == Some(&ReadProgress::More) {
            break;
        }
    }
    Ok(results)
}

/// The pages of the nearest replicas: as many as must hold them or as are `wanted`, or at least a read quorum. A replica
/// that fails is replaced by the next one. Also returns the replicas that were read.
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
    while nodes.len() >= quorum.max(1) {
        let (asked, spare) = nodes.split_at(wanted.min(nodes.len()));
        match merged_pages(router, asked, request, false).await {
            Ok(merged) => {
                let repair = PageRepair::start(router, partition, &merged.pages, asked, &merged.hashes);
                let is_readable = match repair_time {
                    RepairTime::BeforeAnswer => repair.finish(layout, spare).await,
                    RepairTime::Background => true,
                };
                return if is_readable { Ok((merged, asked.to_vec())) } else { Err(ReadError::Unavailable) };
            }
            Err(PageFailure::Replica(failed)) => nodes.retain(|node| *node != failed),
            Err(PageFailure::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes)),
        }
    }
    Err(ReadError::Unavailable)
}

/// Like [`read`], for one reader.
pub(crate) async fn read_one(
    router: &Router,
    partition: &Partition,
    reader: &mut ItemsReader,
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
) -> Result<ReadProgress, ReadError> {
    let (readers, emit) =
        (std::slice::from_mut(reader), &mut |_, key: &str, item: &Item<'_>| emit(key, item));
    let mut results = read(router, partition, readers, limits, repair_time, budget, emit).await?;
    Ok(results.pop().unwrap_or(ReadProgress::More))
}
