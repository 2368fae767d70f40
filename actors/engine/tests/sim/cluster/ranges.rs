//! Reads of a range of a partition, page by page. Each page is merged from a read quorum.

use super::client::{Reply, RequestNumber};
use super::frame::{Ask, PeerAnswer, Then};
use super::invariants::{pages, readable};
use super::machine::Inside;
use super::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, PARTITIONS, SHARDS, shard_of};
use crate::oracle::Writes;
use std::borrow::Cow;
use troupe_base::ids::{ItemKey, NodeId, SortKey};
use troupe_causality::Item;
use troupe_control::layout::{Layout, ReplicaSet};
use troupe_quorum::local_replica::items_page;
use troupe_quorum::page::items::{ItemEntry, ItemFilter, ItemsReader, ReadProgress, SourcePage};
use troupe_quorum::page::merge::{
    HashPage, PageDifferences, ReplicaPage, differences, merge_fetched, merge_pages,
};
use troupe_quorum::page::{PageBudget, Selection};
use troupe_store::range::KeyRange;

/// A range that a client wants to read.
#[derive(Clone)]
pub(crate) struct Range {
    pub(super) partition: usize,
    pub(super) range: KeyRange,
    pub(super) limit: Option<u64>,
}

/// The request for a replica's page.
#[derive(Clone)]
pub(crate) struct PageAsk {
    partition: usize,
    selection: Selection,
    items_max: usize,
    with_tombstones: bool,
}

/// Identifies a page of an answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageNumber(u64);

/// An open range read.
pub(crate) struct OpenRangeRead {
    pub(super) client: usize,
    of: Range,
    reader: ItemsReader,
    /// The promised writes of each item when the read began.
    promised: Vec<(ItemIndex, Writes)>,
    page: PageNumber,
    /// The number of replicas that have not returned their page.
    missing: usize,
    pages: Vec<ReplicaPage<'static>>,
    /// The replicas that were asked for the page.
    replicas: Vec<NodeId>,
    /// A page without tombstones, while the keys on which the replicas differ are fetched.
    compared: Option<(ReplicaPage<'static>, PageDifferences)>,
    returned: Vec<ItemIndex>,
    /// Held until the read ends.
    layout: Layout,
}

impl Cluster {
    pub(super) fn range_begins(
        &mut self,
        node: usize,
        client: usize,
        request: RequestNumber,
        of: Range,
    ) -> Result<(), Violation> {
        let selection = Selection::Range(of.range.clone());
        let items = ItemIndex::all().filter(|at| at.is_in(of.partition, &of.range));
        let ranging = OpenRangeRead {
            client,
            reader: ItemsReader::new(selection, ItemFilter::default(), of.limit),
            promised: items.map(|at| (at, self.promises.of(at))).collect(),
            of,
            page: PageNumber(0),
            missing: 0,
            pages: Vec::new(),
            replicas: Vec::new(),
            compared: None,
            returned: Vec::new(),
            layout: self.layout_of(node),
        };
        if let Some(process) = &mut self.machines[node].process {
            process.ranges.insert(request, ranging);
        }
        self.next_page(node, request)
    }

    /// Asks a quorum of the replicas for the next page.
    fn next_page(&mut self, node: usize, request: RequestNumber) -> Result<(), Violation> {
        let budget = PageBudget::new(self.page_limits);
        let process = self.machines[node].process.as_mut();
        let Some(ranging) = process.and_then(|process| process.ranges.get_mut(&request)) else {
            return Ok(());
        };
        let partition = ranging.of.partition;
        let Some(ask) = ranging.reader.query(&budget) else {
            return self.range_ends(node, request, &ReadProgress::End);
        };
        let with_tombstones = !self.shape.has_deleted_runs;
        let ask = PageAsk {
            partition,
            selection: ask.selection.clone(),
            items_max: ask.items_max,
            with_tombstones,
        };
        let ReplicaSet {
            nodes, read_quorum, ..
        } = ranging.layout.read_set(SHARDS[shard_of(partition)]).clone();
        let mut replicas = self.reachable(node, &nodes);
        if replicas.len() < read_quorum {
            self.range_fails(node, request);
            return Ok(());
        }
        replicas.truncate(read_quorum);
        self.ask_for_pages(node, request, replicas, &ask);
        Ok(())
    }

    fn ask_for_pages(
        &mut self,
        node: usize,
        request: RequestNumber,
        replicas: Vec<NodeId>,
        ask: &PageAsk,
    ) {
        let process = self.machines[node].process.as_mut();
        let Some(ranging) = process.and_then(|process| process.ranges.get_mut(&request)) else {
            return;
        };
        let page = PageNumber(ranging.page.0 + 1);
        ranging.page = page;
        ranging.missing = replicas.len();
        ranging.replicas = replicas.clone();
        for replica in replicas {
            let to = self.node_of(replica);
            if to == node {
                let delay_us = self.hop_us();
                self.inside(
                    node,
                    delay_us,
                    Inside::ReadRangeLocally {
                        request,
                        page,
                        ask: ask.clone(),
                    },
                );
            } else {
                self.call(
                    node,
                    to,
                    Ask::Page(ask.clone()),
                    Then::Page { request, page },
                );
            }
        }
    }

    /// One replica's page. `None` if the replica may not vote.
    pub(super) fn replica_page(
        &self,
        node: usize,
        ask: &PageAsk,
    ) -> Option<Box<ReplicaPage<'static>>> {
        if !self.may_vote(node, shard_of(ask.partition)) {
            return None;
        }
        let machine = &self.machines[node];
        let core = &machine.process.as_ref()?.shards[shard_of(ask.partition)];
        let clock = core.clock().advertised();
        let snapshot = machine.disk.store.snapshot().ok()?;
        let mut budget = PageBudget::new(self.page_limits);
        let wanted = troupe_quorum::page::items::PageQuery {
            selection: &ask.selection,
            items_max: ask.items_max,
            unseen: None,
            with_tombstones: ask.with_tombstones,
        };
        let page = items_page(
            &snapshot,
            PARTITIONS[ask.partition].hash,
            wanted,
            &mut budget,
        )
        .ok()?;
        let own = |(key, item): ItemEntry<'_>| (Cow::Owned(key.into_owned()), item.into_owned());
        let items = page.items.into_iter().map(own).collect();
        let upto = page.upto.map(|key| Cow::Owned(key.into_owned()));
        Some(Box::new(ReplicaPage {
            clock,
            page: SourcePage { items, upto },
        }))
    }

    /// Handles a replica's page, or its absence.
    pub(super) fn page_came(
        &mut self,
        node: usize,
        request: RequestNumber,
        number: PageNumber,
        answer: Option<PeerAnswer>,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let Some(ranging) = process.and_then(|process| process.ranges.get_mut(&request)) else {
            return Ok(());
        };
        if ranging.page != number {
            return Ok(());
        }
        let Some(PeerAnswer::Page(Some(page))) = answer else {
            self.range_fails(node, request);
            return Ok(());
        };
        ranging.pages.push(*page);
        ranging.missing -= 1;
        if ranging.missing > 0 {
            return Ok(());
        }
        let mut pages = std::mem::take(&mut ranging.pages);
        let is_descending = ranging.of.range.descending;
        let merged = if !self.shape.has_deleted_runs {
            merge_pages(pages, is_descending)
        } else if let Some((states, found)) = ranging.compared.take() {
            let merged = merge_fetched(states, &found, pages.clone(), is_descending).page;
            pages::check_joined(&merged, &pages)?;
            merged
        } else {
            let states = pages.remove(0);
            let found = differences(
                &states.page,
                &pages.iter().map(hashes).collect::<Vec<_>>(),
                is_descending,
            );
            if !found.keys.is_empty() {
                let selection = Selection::Keys(found.keys.clone());
                let items_max = found.keys.len();
                let ask = PageAsk {
                    partition: ranging.of.partition,
                    selection,
                    items_max,
                    with_tombstones: true,
                };
                let replicas = ranging.replicas.clone();
                ranging.compared = Some((states, found));
                self.ask_for_pages(node, request, replicas, &ask);
                return Ok(());
            }
            merge_fetched(states, &found, Vec::new(), is_descending).page
        };
        let mut budget = PageBudget::new(self.page_limits);
        let mut returned: Vec<(String, Item<'static>)> = Vec::new();
        let progress = ranging.reader.step(merged, &mut budget, &mut |key, item| {
            returned.push((key.to_owned(), item.clone().into_owned()));
        });
        self.return_page(node, request, returned)?;
        match progress {
            ReadProgress::More => self.next_page(node, request),
            progress @ (ReadProgress::End | ReadProgress::Limit(_)) => {
                self.range_ends(node, request, &progress)
            }
        }
    }

    fn return_page(
        &mut self,
        node: usize,
        request: RequestNumber,
        items: Vec<(String, Item<'static>)>,
    ) -> Result<(), Violation> {
        self.note(
            "node {}, request {}: a page of {} items",
            &[node as u64, request.0, items.len() as u64],
        );
        for (key, item) in items {
            let process = self.machines[node].process.as_mut();
            let Some(ranging) = process.and_then(|process| process.ranges.get_mut(&request)) else {
                return Ok(());
            };
            let partition = PARTITIONS[ranging.of.partition].hash;
            let at = SortKey::new(&key).ok().and_then(|sort_key| {
                ItemIndex::of(&ItemKey {
                    partition,
                    sort_key,
                })
            });
            let at = pages::check_next(&ranging.returned, at, &key, ranging.of.range.descending)?;
            ranging.returned.push(at);
            let promised = ranging
                .promised
                .iter()
                .find(|(promised, _)| *promised == at);
            let promised = promised.map_or(Writes::default(), |(_, promised)| *promised);
            let live = readable::returned(&self.oracle, at, &item)?;
            readable::check(&self.oracle, at, &promised, &live)?;
        }
        Ok(())
    }

    /// Checks that the read skipped no promised write, and answers the client.
    fn range_ends(
        &mut self,
        node: usize,
        request: RequestNumber,
        progress: &ReadProgress,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let Some(ranging) = process.and_then(|process| process.ranges.remove(&request)) else {
            return Ok(());
        };
        let next = match progress {
            ReadProgress::Limit(next) => Some(next.as_str()),
            ReadProgress::More | ReadProgress::End => None,
        };
        let is_descending = ranging.of.range.descending;
        let is_passed = |at: &ItemIndex| {
            let key = at.key().sort_key.as_str();
            next.is_none_or(|next| {
                if is_descending {
                    key > next
                } else {
                    key < next
                }
            })
        };
        for (at, promised) in &ranging.promised {
            if is_passed(at) && !ranging.returned.contains(at) {
                readable::check(&self.oracle, *at, promised, &Writes::default())?;
            }
        }
        self.reply(ranging.client, request, Reply::Listed);
        Ok(())
    }

    fn range_fails(&mut self, node: usize, request: RequestNumber) {
        let process = self.machines[node].process.as_mut();
        if let Some(ranging) = process.and_then(|process| process.ranges.remove(&request)) {
            self.reply(ranging.client, request, Reply::Unavailable);
        }
    }
}

fn hashes(ReplicaPage { page, .. }: &ReplicaPage<'_>) -> HashPage {
    let rows = page
        .items
        .iter()
        .map(|(key, item)| (key.to_string(), item.state_hash()))
        .collect();
    HashPage {
        rows,
        upto: page.upto.as_deref().map(str::to_owned),
    }
}
