//! Fetches pages from replicas, merges them with [`super::merge`], and feeds an [`ItemsReader`].

use super::core::{ItemsReader, ReadProgress, SourcePage};
use super::cursor::{PageBudget, PageLimits, Selection};
use super::merge::{HashPage, MergedPage, ReplicaPage, differences, merge_differences, merge_fetched};
use super::repair::PageRepair;
use crate::causality::Item;
use crate::ids::{NodeId, Partition};
use crate::layout::Layout;
use crate::limits::PAGE_ITEMS_MAX;
use crate::replication::error::ReadError;
use crate::replication::local_replica::{self, PageReply, PageRequest, Vote};
use crate::replication::message::{Message, PageAnswer, PageForm, PageRows, WireItem, WireSelection};
use crate::replication::repair::read_repair::RepairTime;
use crate::replication::router::Router;
use futures_util::future::join_all;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::iter::{once, repeat};
use std::ops::Bound;

/// Why replicas returned no merged page.
pub(crate) enum PageFailure {
    /// This replica did not answer, or may not vote.
    Replica(NodeId),
    /// See [`PageReply::TooLarge`].
    TooLarge(usize),
}

/// One replica's state hashes, by sort key.
pub(crate) type Hashes = BTreeMap<String, u64>;

/// See [`crate::replication::Replicas::read_range`].
pub(crate) async fn read(
    router: &Router,
    partition: &Partition,
    reader: &mut ItemsReader,
    limits: PageLimits,
    repair_time: RepairTime,
    budget: &mut PageBudget,
    emit: &mut (dyn FnMut(&str, &Item<'_>) + Send),
) -> Result<ReadProgress, ReadError> {
    let layout = router.layout();
    if router.is_sole(&layout, partition.shard()) {
        let snapshot = router.shards().store(partition.shard()).snapshot()?;
        reader.set_time(router.shards().time().now());
        return Ok(local_replica::read_items(&snapshot, partition.hash, reader, budget, emit)?);
    }
    while let Some(query) = reader.query(budget) {
        let limits = PageLimits { items_max: query.items_max.min(PAGE_ITEMS_MAX), ..limits };
        let request = PageRequest {
            partition: partition.hash,
            selection: query.selection,
            limits,
            with_tombstones: query.with_tombstones || is_one_key(query.selection),
        };
        let page = Box::pin(quorum_page(router, &layout, partition, request, repair_time)).await?;
        // The replicas, of which this node may be one, may each have spent a whole budget on tombstones that they omit.
        tokio::task::yield_now().await;
        let is_empty = page.items.is_empty();
        reader.set_time(router.shards().time().now());
        let progress = reader.step(page, budget, emit);
        if progress != ReadProgress::More || budget.is_spent() || is_empty {
            return Ok(progress);
        }
    }
    Ok(ReadProgress::End)
}

/// Whether the selection is one key, whose tombstone is as cheap to compare as to leave out.
fn is_one_key(selection: &Selection) -> bool {
    matches!(selection, Selection::Range(range) if matches!(range.low, Bound::Included(_)) && range.low == range.high)
}

/// A page of the nearest replicas: as many as must hold it, or at least a read quorum. A replica that fails is replaced by
/// the next one.
async fn quorum_page(
    router: &Router,
    layout: &Layout,
    partition: &Partition,
    request: PageRequest<'_>,
    repair_time: RepairTime,
) -> Result<SourcePage<'static>, ReadError> {
    let (mut nodes, quorum) = router.readers(layout, partition.shard());
    let wanted = match repair_time {
        RepairTime::BeforeAnswer => layout.read_set(partition.shard()).repair_quorum.max(quorum),
        RepairTime::Background => quorum,
    };
    while nodes.len() >= quorum.max(1) {
        let (asked, spare) = nodes.split_at(wanted.min(nodes.len()));
        match merged_page(router, asked, request, false).await {
            Ok((merged, hashes)) => {
                let repair = PageRepair::start(router, partition, &merged, asked, &hashes);
                let is_readable = match repair_time {
                    RepairTime::BeforeAnswer => repair.finish(layout, spare).await,
                    RepairTime::Background => true,
                };
                return if is_readable { Ok(merged.page) } else { Err(ReadError::Unavailable) };
            }
            Err(PageFailure::Replica(failed)) => nodes.retain(|node| *node != failed),
            Err(PageFailure::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes)),
        }
    }
    Err(ReadError::Unavailable)
}

/// Merges a page of all `nodes`. The first one sends states; the others send hashes, and then the states that differ. Each
/// replica's hashes are returned if they differ, or if the caller `wants_hashes`. Without tombstones, the first one too is
/// asked for the states that differ.
pub(crate) async fn merged_page(
    router: &Router,
    nodes: &[NodeId],
    request: PageRequest<'_>,
    wants_hashes: bool,
) -> Result<(MergedPage<'static>, Vec<(NodeId, Hashes)>), PageFailure> {
    let is_descending = request.selection.is_descending();
    let forms = once(PageForm::States).chain(repeat(PageForm::Hashes));
    let (mut states, mut hash_pages) = (None, Vec::new());
    for (node, reply) in ask_all(router, nodes, forms, request).await {
        match reply.ok_or(PageFailure::Replica(node))? {
            PageReply::States(page) => states = Some(page),
            PageReply::Hashes(page) => hash_pages.push(page),
            PageReply::TooLarge(bytes) => return Err(PageFailure::TooLarge(bytes)),
        }
    }
    let states = states.ok_or(PageFailure::Replica(nodes[0]))?;
    let differences = differences(&states.page, &hash_pages, is_descending);
    let mut hashes: Vec<Hashes> = Vec::new();
    if wants_hashes || !differences.keys.is_empty() {
        hashes.push(states.hashes().into_iter().collect());
        hashes.extend(hash_pages.into_iter().map(|page| page.rows.into_iter().collect()));
    }
    let merged = if differences.keys.is_empty() {
        merge_differences(states, &differences, Vec::new(), is_descending)
    } else {
        let selection = Selection::Keys(differences.keys.clone());
        let limits = PageLimits { items_max: PAGE_ITEMS_MAX, ..request.limits };
        let fetch = PageRequest { selection: &selection, limits, with_tombstones: true, ..request };
        if request.with_tombstones {
            let others = state_pages(router, &nodes[1..], PageForm::States, fetch).await?;
            merge_differences(states, &differences, others, is_descending)
        } else {
            let fetched = state_pages(router, nodes, PageForm::States, fetch).await?;
            // A replica that omitted a tombstone needs no repair with it.
            hashes = fetched.iter().map(|page| page.hashes().into_iter().collect()).collect();
            merge_fetched(states, &differences, fetched, is_descending)
        }
    };
    Ok((merged, nodes.iter().copied().zip(hashes).collect()))
}

/// A page of states or outlines from each of `nodes`.
pub(crate) async fn state_pages(
    router: &Router,
    nodes: &[NodeId],
    form: PageForm,
    request: PageRequest<'_>,
) -> Result<Vec<ReplicaPage<'static>>, PageFailure> {
    let page = |(node, reply)| match reply {
        Some(PageReply::States(page)) => Ok(page),
        Some(PageReply::TooLarge(bytes)) => Err(PageFailure::TooLarge(bytes)),
        Some(PageReply::Hashes(_)) | None => Err(PageFailure::Replica(node)),
    };
    ask_all(router, nodes, repeat(form), request).await.into_iter().map(page).collect()
}

/// Asks all `nodes` concurrently. A reply is `None` if the replica failed or may not vote.
async fn ask_all(
    router: &Router,
    nodes: &[NodeId],
    forms: impl Iterator<Item = PageForm>,
    request: PageRequest<'_>,
) -> Vec<(NodeId, Option<PageReply<'static>>)> {
    let asked: Vec<(NodeId, PageForm)> = nodes.iter().copied().zip(forms).collect();
    // Remote requests go out first, so that they travel while the local snapshot is read.
    let remote = asked.iter().filter(|(node, _)| *node != router.node());
    let remote: Vec<_> = remote.map(|(node, form)| remote_page(router, *node, *form, request)).collect();
    router.await_row_check(nodes, request.partition.shard()).await;
    let mut local = asked.iter().find(|(node, _)| *node == router.node()).and_then(|(_, form)| {
        let own = |vote: Vote<PageReply<'_>>| vote.counted().map(PageReply::into_owned);
        local_replica::or_log(local_replica::page(router.shards(), request, *form, own))?
    });
    let mut remote = join_all(remote).await.into_iter();
    let reply = |node: &NodeId| if *node == router.node() { local.take() } else { remote.next().flatten() };
    nodes.iter().copied().zip(nodes.iter().map(reply)).collect()
}

fn remote_page(
    router: &Router,
    node: NodeId,
    form: PageForm,
    request: PageRequest<'_>,
) -> impl Future<Output = Option<PageReply<'static>>> + use<> {
    let message = Message::ItemsPage {
        partition: request.partition.0,
        selection: WireSelection::of(request.selection),
        items_max: u32::try_from(request.limits.items_max).unwrap_or(u32::MAX),
        bytes_max: u32::try_from(request.limits.bytes_max).unwrap_or(u32::MAX),
        item_bytes_max: request.limits.item_bytes_max as u64,
        form,
        with_tombstones: request.with_tombstones,
    };
    let answer = router.ask(node, &message);
    async move { decode_page(&answer.await.ok()?) }
}

fn decode_page(body: &[u8]) -> Option<PageReply<'static>> {
    let answer = PageAnswer::decode(body).ok().filter(|answer| answer.may_vote)?;
    let (clock, upto) = (answer.clock.open().ok()?, answer.upto.map(Cow::into_owned));
    Some(match answer.rows {
        PageRows::Hashes(rows) => {
            let rows = rows.into_iter().map(|(key, hash)| (key.to_owned(), hash.0)).collect();
            PageReply::Hashes(HashPage { rows, upto })
        }
        PageRows::TooLarge(bytes) => PageReply::TooLarge(usize::try_from(bytes).unwrap_or(usize::MAX)),
        PageRows::States(rows) => {
            let entry = |(key, item): &(&str, WireItem<'_>)| {
                Some((Cow::Owned((*key).to_owned()), item.open().ok()?.into_owned()))
            };
            let items = rows.iter().map(entry).collect::<Option<_>>()?;
            PageReply::States(ReplicaPage { clock, page: SourcePage { items, upto: upto.map(Cow::Owned) } })
        }
    })
}
