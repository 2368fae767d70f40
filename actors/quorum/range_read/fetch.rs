//! Fetches the pages of one request from several replicas, and merges them with
//! [`crate::page::merge`].

use crate::local_replica::{self, PageReply, PageRequest, Pages, Vote};
use crate::message::{Message, PageAnswer, PageForm, PageRows, WireHash, WireItem, WireQuery};
use crate::page::Selection;
use crate::page::items::{PageQuery, SourcePage};
use crate::page::key_order::accept_if_in_order;
use crate::page::merge::{
    HashPage, MergedPage, PageDifferences, ReplicaPage, differences, merge_differences,
    merge_fetched, merge_whole,
};
use crate::router::Router;
use futures_util::future::join_all;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::iter::{once, repeat};
use troupe_base::ids::NodeId;
use troupe_base::limits::PAGE_ITEMS_MAX;

/// The reason why the pages of several replicas could not be fetched and merged.
pub enum PageFailure {
    /// This replica did not respond, does not count towards read quorums, or returned keys out of
    /// order.
    Replica(NodeId),
    /// The first item exceeds the request's size limit. See [`Pages::TooLarge`].
    TooLarge(usize),
}

/// One replica's state hashes, by sort key.
pub type Hashes = BTreeMap<String, u64>;

/// The merged result of sending a [`PageRequest`] to several replicas.
pub struct MergedPages {
    /// One merged page for each query, for as many queries as fit into the limits. There is at
    /// least one page.
    pub pages: Vec<MergedPage<'static>>,
    /// Each replica's state hashes for the items in `pages`, which show what the replica is
    /// missing. Empty if the replicas agree, unless the caller has requested the hashes.
    pub hashes: Vec<(NodeId, Hashes)>,
    /// Whether all queries fit into the limits. If so, the pages come from one snapshot of each
    /// replica.
    pub(crate) do_all_fit: bool,
}

/// Fetches the pages for `request` from all `nodes` and merges them.
///
/// The first node sends item states, and the rest send hashes. If they differ, all nodes send their
/// pages again as states, including tombstones. If those pages exceed the limits, only the
/// differing items are fetched, and they then come from a later snapshot than the other items.
pub async fn merged_pages(
    router: &Router,
    nodes: &[NodeId],
    request: PageRequest<'_>,
    wants_hashes: bool,
) -> Result<MergedPages, PageFailure> {
    let forms = once(PageForm::States).chain(repeat(PageForm::Hashes));
    let replies = ask_all(router, nodes, forms, request).await?;
    let do_all_fit = replies.iter().all(|reply| reply.omitted.is_some());
    let do_omitted_differ = replies
        .iter()
        .any(|reply| reply.omitted != replies[0].omitted);
    let compared = compare(nodes, request.queries, replies)?;
    let do_listed_differ = compared
        .iter()
        .any(|page| !page.differences.keys.is_empty());

    let reads_again = do_all_fit && (do_listed_differ || do_omitted_differ);
    if reads_again && let Some(merged) = read_again(router, nodes, request, &compared).await? {
        return Ok(merged);
    }

    let needs_hashes = wants_hashes || do_listed_differ;
    let mut hashes = vec![Hashes::new(); if needs_hashes { nodes.len() } else { 0 }];
    let mut pages = Vec::new();
    for (page, query) in compared.into_iter().zip(request.queries) {
        // Each page with differences costs a request and as much memory again, so only the first
        // one is completed.
        if !pages.is_empty() && !page.differences.keys.is_empty() {
            break;
        }
        pages.push(fetch_differences(router, nodes, request, query, page, &mut hashes).await?);
    }

    let hashes = nodes.iter().copied().zip(hashes).collect();
    Ok(MergedPages {
        pages,
        hashes,
        do_all_fit: do_all_fit && !do_listed_differ && !do_omitted_differ,
    })
}

/// The comparison for one query: the first replica's page of states, the other replicas' pages of
/// hashes, and the keys that differ.
struct ComparedPage {
    states: ReplicaPage<'static>,
    others: Vec<HashPage>,
    differences: PageDifferences,
}

/// Compares the first replica's states with the other replicas' hashes, for each query that all
/// replicas returned a page for.
fn compare(
    nodes: &[NodeId],
    queries: &[PageQuery<'_>],
    replies: Vec<PageReply<'static>>,
) -> Result<Vec<ComparedPage>, PageFailure> {
    let mut replies = nodes.iter().copied().zip(replies);
    let (first, reply) = replies.next().ok_or(PageFailure::Replica(nodes[0]))?;
    let states = states_of(first, reply)?;
    let others = replies.map(|(node, reply)| match reply.pages {
        Pages::Hashes(pages) if !pages.is_empty() => Ok(pages.into_iter()),
        Pages::Hashes(_) | Pages::States(..) | Pages::TooLarge(_) => {
            Err(PageFailure::Replica(node))
        }
    });
    let mut others = others.collect::<Result<Vec<_>, _>>()?;

    let compared = states
        .into_iter()
        .zip(queries)
        .map_while(|(states, query)| {
            let others: Vec<HashPage> = others
                .iter_mut()
                .map(Iterator::next)
                .collect::<Option<_>>()?;
            let differences = differences(&states.page, &others, query.selection.is_descending());
            Some(ComparedPage {
                states,
                others,
                differences,
            })
        });
    let compared: Vec<ComparedPage> = compared.collect();
    if compared.is_empty() {
        Err(PageFailure::Replica(first))
    } else {
        Ok(compared)
    }
}

/// Rereads the compared key ranges from all `nodes` as full states, including tombstones, and
/// merges them. Returns `None` if the states exceed the page limits at any replica.
async fn read_again(
    router: &Router,
    nodes: &[NodeId],
    request: PageRequest<'_>,
    compared: &[ComparedPage],
) -> Result<Option<MergedPages>, PageFailure> {
    let ends = compared.iter().map(|page| page.differences.upto.as_deref());
    let selections: Vec<Selection> = request
        .queries
        .iter()
        .zip(ends.clone())
        .map(|(query, end)| query.selection.upto(end))
        .collect();
    let queries: Vec<_> = selections
        .iter()
        .map(|keys| PageQuery::new(keys, PAGE_ITEMS_MAX, true))
        .collect();
    let request = PageRequest {
        queries: &queries,
        ..request
    };
    let replies = ask_all(router, nodes, repeat(PageForm::StatesIfAllFit), request).await?;

    let mut replicas = Vec::new();
    let mut hashes = Vec::new();
    for (node, reply) in nodes.iter().zip(replies) {
        let pages = states_of(*node, reply)?;
        hashes.push((*node, pages.iter().flat_map(ReplicaPage::hashes).collect()));
        replicas.push(pages.into_iter());
    }

    let merge = |(selection, end): (&Selection, Option<&str>)| {
        let mut pages: Vec<_> = replicas
            .iter_mut()
            .map(Iterator::next)
            .collect::<Option<_>>()?;
        let first = pages.remove(0);
        let mut merged = merge_whole(first, pages, selection.is_descending());
        // The selection was truncated at `end`, so the query must continue from there.
        merged.page.upto = merged
            .page
            .upto
            .or(end.map(|end| Cow::Owned(end.to_owned())));
        Some(merged)
    };

    let pages: Option<Vec<_>> = selections.iter().zip(ends).map(merge).collect();
    Ok(pages.map(|pages| MergedPages {
        pages,
        hashes,
        do_all_fit: true,
    }))
}

/// Fetches the states of the keys on which the replicas differ, and merges them into the compared
/// page. Also adds each replica's state hashes to `hashes`, unless that slice is empty.
///
/// If the query omits tombstones, the states are fetched from the first replica too.
async fn fetch_differences(
    router: &Router,
    nodes: &[NodeId],
    request: PageRequest<'_>,
    query: &PageQuery<'_>,
    compared: ComparedPage,
    hashes: &mut [Hashes],
) -> Result<MergedPage<'static>, PageFailure> {
    let ComparedPage {
        states,
        others,
        differences,
    } = compared;
    if let Some((first, rest)) = hashes.split_first_mut() {
        first.extend(states.hashes());
        rest.iter_mut()
            .zip(others)
            .for_each(|(hashes, page)| hashes.extend(page.rows));
    }

    let is_descending = query.selection.is_descending();
    if differences.keys.is_empty() {
        let merged = merge_differences(states, &differences, Vec::new(), is_descending);
        return Ok(merged);
    }

    let keys = differences.keys.iter().take(PAGE_ITEMS_MAX);
    let keys = Selection::Keys(keys.cloned().collect());
    let fetch = PageRequest {
        queries: &[PageQuery::new(&keys, PAGE_ITEMS_MAX, true)],
        ..request
    };
    let asked = if query.with_tombstones {
        &nodes[1..]
    } else {
        nodes
    };
    let mut fetched = state_pages(router, asked, PageForm::States, fetch).await?;

    // There can be more differing keys than fit into a page, because each replica may have listed a
    // whole page of keys that the other replicas lack.
    if differences.keys.len() > PAGE_ITEMS_MAX {
        let last = differences.keys[PAGE_ITEMS_MAX - 1].as_str();
        for ReplicaPage { page, .. } in &mut fetched {
            page.upto.get_or_insert_with(|| Cow::Owned(last.to_owned()));
        }
    }

    if query.with_tombstones {
        let merged = merge_differences(states, &differences, fetched, is_descending);
        return Ok(merged);
    }

    // Use the fetched hashes, so that a replica which merely omitted a tombstone is not sent a
    // repair for it.
    for (hashes, page) in hashes.iter_mut().zip(&fetched) {
        for key in &differences.keys {
            hashes.remove(key.as_str());
        }
        hashes.extend(page.hashes());
    }
    Ok(merge_fetched(states, &differences, fetched, is_descending))
}

/// Fetches the page for the request's first query from each of `nodes`, as states or outlines
/// according to `form`.
pub(crate) async fn state_pages(
    router: &Router,
    nodes: &[NodeId],
    form: PageForm,
    request: PageRequest<'_>,
) -> Result<Vec<ReplicaPage<'static>>, PageFailure> {
    let replies = ask_all(router, nodes, repeat(form), request).await?;
    let first = |(node, reply)| {
        states_of(node, reply)?
            .into_iter()
            .next()
            .ok_or(PageFailure::Replica(node))
    };
    nodes.iter().copied().zip(replies).map(first).collect()
}

fn states_of(
    node: NodeId,
    reply: PageReply<'static>,
) -> Result<Vec<ReplicaPage<'static>>, PageFailure> {
    match reply.pages {
        Pages::States(clock, pages) => Ok(pages
            .into_iter()
            .map(|page| ReplicaPage {
                clock: clock.clone(),
                page,
            })
            .collect()),
        Pages::TooLarge(bytes) => Err(PageFailure::TooLarge(bytes)),
        Pages::Hashes(_) => Err(PageFailure::Replica(node)),
    }
}

/// Sends `request` to all `nodes` concurrently, each with the matching entry of `forms`. Returns
/// the replies in the order of `nodes`, or an error for the first node that failed.
async fn ask_all(
    router: &Router,
    nodes: &[NodeId],
    forms: impl Iterator<Item = PageForm>,
    request: PageRequest<'_>,
) -> Result<Vec<PageReply<'static>>, PageFailure> {
    let asked: Vec<(NodeId, PageForm)> = nodes.iter().copied().zip(forms).collect();
    // Remote requests go out first, so that they travel while the local snapshot is read.
    let remote = asked.iter().filter(|(node, _)| *node != router.node());
    let remote: Vec<_> = remote
        .map(|(node, form)| remote_pages(router, *node, *form, request))
        .collect();

    let mut local = None;
    if let Some((_, form)) = asked.iter().find(|(node, _)| *node == router.node()) {
        let own = |vote: Vote<PageReply<'_>>| vote.counted().map(PageReply::into_owned);
        local =
            local_replica::or_log(local_replica::pages(router.shards(), request, *form, own).await)
                .flatten();
    }

    let mut remote = join_all(remote).await.into_iter();
    let reply = |node: &NodeId| {
        let reply = if *node == router.node() {
            local.take()
        } else {
            // This node's own pages were checked when they were scanned.
            let reply = remote.next().flatten();
            reply.filter(|reply| {
                accept_if_in_order(*node, are_in_order(&reply.pages, request.queries))
            })
        };
        reply.ok_or(PageFailure::Replica(*node))
    };
    nodes.iter().map(reply).collect()
}

/// Returns whether each of `pages` is a valid page of its query. See [`Selection::has_page`].
fn are_in_order(pages: &Pages<'_>, queries: &[PageQuery<'_>]) -> bool {
    let mut selections = queries.iter().map(|query| query.selection);
    match pages {
        Pages::States(_, pages) => pages.iter().all(|page| {
            let keys = page.items.iter().map(|(key, _)| &**key);
            selections
                .next()
                .is_some_and(|selection| selection.has_page(keys, page.upto.as_deref()))
        }),
        Pages::Hashes(pages) => pages.iter().all(|page| {
            let keys = page.rows.iter().map(|(key, _)| key.as_str());
            selections
                .next()
                .is_some_and(|selection| selection.has_page(keys, page.upto.as_deref()))
        }),
        Pages::TooLarge(_) => true,
    }
}

/// Requests pages from the replica `node`. Resolves to `None` if the replica fails or does not
/// count towards read quorums.
fn remote_pages<'r>(
    router: &'r Router,
    node: NodeId,
    form: PageForm,
    request: PageRequest<'_>,
) -> impl Future<Output = Option<PageReply<'static>>> + use<'r> {
    let message = Message::ItemsPage {
        partition: request.partition.0,
        queries: request.queries.iter().map(WireQuery::of).collect(),
        bytes_max: u32::try_from(request.limits.bytes_max).unwrap_or(u32::MAX),
        item_bytes_max: request.limits.item_bytes_max as u64,
        form,
    };
    let answer = router.ask(node, &message);
    async move {
        let body = answer.await.ok()?;
        let answer = PageAnswer::decode(&body).ok().filter(|it| it.may_vote)?;
        router.history().hear(node, answer.progress);
        open_pages(answer)
    }
}

fn open_pages(answer: PageAnswer<'_>) -> Option<PageReply<'static>> {
    let pages = match answer.rows {
        PageRows::Hashes(pages) => {
            let row = |(key, hash): (&str, WireHash)| (key.to_owned(), hash.0);
            let pages = pages.into_iter().map(|(upto, rows)| HashPage {
                rows: rows.into_iter().map(row).collect(),
                upto: upto.map(str::to_owned),
            });
            Pages::Hashes(pages.collect())
        }
        PageRows::TooLarge(bytes) => Pages::TooLarge(usize::try_from(bytes).unwrap_or(usize::MAX)),
        PageRows::States(pages) => {
            let owned = |key: &str| Cow::Owned(key.to_owned());
            let entry = |(key, item): &(&str, WireItem<'_>)| {
                Some((owned(key), item.open().ok()?.into_owned()))
            };
            let pages = pages.iter().map(|(upto, rows)| {
                Some(SourcePage {
                    items: rows.iter().map(entry).collect::<Option<_>>()?,
                    upto: upto.map(owned),
                })
            });
            Pages::States(answer.clock.open().ok()?, pages.collect::<Option<_>>()?)
        }
    };

    Some(PageReply {
        pages,
        omitted: answer.omitted.map(|sum| sum.0),
    })
}
