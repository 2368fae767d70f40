//! Read repair for range reads: stores a merged page on enough replicas before it is returned,
//! following the rule in `item_read::core`. Each replica gets a single merge request, so that a
//! repair does not split the items of a batch write that are in the page.

use super::fetch::Hashes;
use crate::page::items::ItemEntry;
use crate::page::merge::{MergedPage, filled};
use crate::repair::read_repair;
use crate::router::Router;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, Partition, SortKey};
use troupe_control::layout::{Layout, ReplicaSet};

/// The read repair of the pages of one range read. Merge requests that were already sent continue
/// if this value is dropped.
pub(super) struct PageRepair<'r> {
    router: &'r Router,
    partition: &'r Partition,
    merged: &'r [MergedPage<'static>],
    /// The replicas that were read.
    readers: &'r [NodeId],
    /// The replicas that were read, or were sent the page.
    asked: BTreeSet<NodeId>,
    /// The replicas that are known to store all items of the pages.
    replica_nodes: BTreeSet<NodeId>,
    /// The repairs in flight. Each resolves to its replica's id if the replica stored the repair,
    /// and to `None` otherwise.
    pending: FuturesUnordered<BoxFuture<'static, Option<NodeId>>>,
}

impl<'r> PageRepair<'r> {
    /// Starts the repair by sending each of `readers` the merged items that it lacks, including
    /// tombstones. `hashes` contains each replica's state hashes, and is empty if all replicas
    /// agree.
    pub(super) fn start(
        router: &'r Router,
        partition: &'r Partition,
        merged: &'r [MergedPage<'static>],
        readers: &'r [NodeId],
        hashes: &[(NodeId, Hashes)],
    ) -> PageRepair<'r> {
        let asked: BTreeSet<NodeId> = readers.iter().copied().collect();
        let replica_nodes = asked.clone();
        let pending = FuturesUnordered::new();
        let mut repair = PageRepair {
            router,
            partition,
            merged,
            readers,
            asked,
            replica_nodes,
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
                repair.replica_nodes.remove(node);
                repair.send(*node, stale);
            }
        }
        repair
    }

    /// Returns whether `node` is known to store all items of the pages.
    pub(super) fn is_held_by(&self, node: NodeId) -> bool {
        self.replica_nodes.contains(&node)
    }

    /// Waits until enough replicas in every live layout version store the pages. If a repair fails
    /// or is slow, also sends the pages to a replica from `spare`. Returns whether the pages may be
    /// returned to the client.
    pub(super) async fn finish(mut self, layout: &Layout, spare: &[NodeId]) -> bool {
        let is_empty =
            |merged: &MergedPage<'_>| merged.page.items.is_empty() && merged.repairs.is_empty();
        if self.merged.iter().all(is_empty) {
            return true;
        }

        let shard = self.partition.shard();
        let set = layout.read_set(shard);
        let others = layout.other_sets(shard);
        let wanted = set.repair_quorum.min(self.readers.len());
        for other in &others {
            if other.count(&self.replica_nodes) < other.repair_quorum {
                other.nodes.iter().for_each(|node| self.send_page(*node));
            }
        }

        loop {
            let is_held =
                |other: &ReplicaSet| other.count(&self.replica_nodes) >= other.repair_quorum;
            let is_short = set.count(&self.replica_nodes) < wanted;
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
                (Some(Some(node)), _) => _ = self.replica_nodes.insert(node),
                // A repair has failed or is late.
                (Some(None) | None, Some(node)) => self.send_page(node),
                // A repair has failed, and others may still succeed.
                (Some(None), None) => {}
                // Nothing more can be tried, so it must be enough that a read quorum stores the
                // pages.
                (None, None) => {
                    return others
                        .iter()
                        .chain([set])
                        .all(|set| set.count(&self.replica_nodes) >= set.read_quorum);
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
        for merged in self.merged {
            let MergedPage {
                page,
                repairs,
                clock,
            } = merged;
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
