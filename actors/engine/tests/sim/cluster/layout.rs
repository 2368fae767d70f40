//! Which nodes hold which shard. Each node uses the layout that its own control plane publishes.
//! The simulator uses the most advanced layout of any node.

use super::world::Cluster;
use crate::keyspace::SHARDS;
use std::collections::BTreeSet;
use troupe_anti_entropy::{AntiEntropyView, ShardTask};
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::Event;
use troupe_control::layout::{Layout, ReplicaSet, ShardSet};

/// The simulator's summary of a layout. Holding the `Layout` itself would keep its node from acking
/// a newer version.
#[derive(Clone, Default)]
pub(crate) struct View {
    /// The live versions.
    pub(super) oldest: u64,
    pub(super) newest: u64,
    /// By shard: the replicas in each of them, the oldest first.
    sets: Vec<Sets>,
    readers: Vec<Vec<usize>>,
}

/// Replicas by the number of the version.
pub(crate) type Sets = Vec<(u64, Vec<usize>)>;

impl View {
    /// All nodes that hold a shard.
    pub(super) fn replicas(&self, shard: usize) -> Vec<usize> {
        let all: BTreeSet<usize> = self
            .sets
            .get(shard)
            .into_iter()
            .flatten()
            .flat_map(|(_, nodes)| nodes)
            .copied()
            .collect();
        all.into_iter().collect()
    }

    /// The smallest number of replicas of any shard in any live version.
    pub(super) fn copies_min(&self) -> usize {
        self.sets
            .iter()
            .flatten()
            .map(|(_, nodes)| nodes.len())
            .min()
            .unwrap_or(0)
    }

    /// The replicas that serve reads.
    pub(super) fn readers(&self, shard: usize) -> &[usize] {
        self.readers.get(shard).map_or(&[], Vec::as_slice)
    }
}

/// Whether clients may rely on a read's result even for writes that were not acknowledged. That
/// needs a reachable write quorum in each live version. If the read quorum is smaller, the read
/// proceeds without the nodes in `out`.
pub(super) fn is_promised(layout: &Layout, shard: ShardIndex, out: &BTreeSet<NodeId>) -> bool {
    let is_held = |set: &ReplicaSet| {
        set.read_quorum == set.write_quorum || set.nodes.len() - set.count(out) >= set.write_quorum
    };
    is_held(layout.read_set(shard)) && layout.other_sets(shard).iter().all(is_held)
}

impl Cluster {
    /// A node's present layout. An operation that is planned by it holds it until the operation
    /// ends.
    pub(super) fn layout_of(&self, node: usize) -> Layout {
        let snapshot = self.machines[node]
            .process
            .as_ref()
            .and_then(|process| process.control.snapshot());
        snapshot
            .map_or(&self.no_layout, |snapshot| &snapshot.layout)
            .clone()
    }

    pub(super) fn is_holder(&self, node: usize, shard: usize) -> bool {
        self.layout_of(node)
            .is_holder(self.node_id(node), SHARDS[shard])
    }

    /// The replicas of a shard in each live version.
    pub(super) fn sets_of(&self, layout: &Layout, shard: usize) -> Sets {
        let sets = layout.live_replicas(SHARDS[shard]).into_iter();
        sets.map(|(version, nodes)| {
            (
                version,
                nodes.iter().map(|node| self.node_of(*node)).collect(),
            )
        })
        .collect()
    }

    /// Updates the simulator's summary when a node publishes a layout.
    pub(super) fn record_layout(&mut self, layout: &Layout) {
        let oldest = layout.oldest_live();
        let newest = layout.version().number;
        self.oldest_anywhere = self.oldest_anywhere.max(oldest);
        coverage::reach_if(Situation::ThreeLiveVersions, || oldest + 2 <= newest);
        coverage::reach_if(Situation::DataLossDuringHandOver, || {
            oldest < newest && self.machines.iter().any(|machine| machine.loss.is_some())
        });
        if (newest, oldest) < (self.layout.newest, self.layout.oldest) {
            return;
        }
        let readers = |shard: usize| {
            let nodes = layout.read_set(SHARDS[shard]).nodes.iter();
            nodes.map(|node| self.node_of(*node)).collect()
        };
        self.layout = View {
            oldest,
            newest,
            sets: (0..SHARDS.len())
                .map(|shard| self.sets_of(layout, shard))
                .collect(),
            readers: (0..SHARDS.len()).map(readers).collect(),
        };
    }

    /// The view of the layout that a node's anti-entropy receives.
    pub(super) fn entropy_view(&self, node: usize) -> AntiEntropyView {
        AntiEntropyView::of(
            &self.layout_of(node),
            self.node_id(node),
            SHARDS.iter().copied(),
        )
    }

    /// The event that reports the node's complete shards to its control plane. Shards that the
    /// simulator does not use are empty, so they count as complete.
    pub(super) fn synced(&self, node: usize) -> Option<Event> {
        let layout = self.layout_of(node);
        let version = layout.sync_version()?;
        let core = &self.machines[node].process.as_ref()?.entropy.core;
        let is_synced = |shard: &ShardIndex| {
            !SHARDS.contains(shard)
                || matches!(core.task(*shard), ShardTask::Maintain(since) if since >= version)
        };
        let shards: ShardSet = layout
            .to_sync(self.node_id(node))
            .into_iter()
            .filter(is_synced)
            .collect();
        (!shards.is_empty()).then_some(Event::Synced { version, shards })
    }

    /// The nodes and shards that the newest version assigns and that are not complete yet.
    pub(super) fn gaining(&self) -> Vec<(usize, usize)> {
        let newest = self.layout.newest;
        let is_complete = |node: usize, shard: usize| {
            let process = self.machines[node].process.as_ref();
            let held = process.map(|process| process.entropy.core.task(SHARDS[shard]));
            held.is_some_and(|held| matches!(held, ShardTask::Maintain(since) if since >= newest))
        };
        let newest_set = |shard: usize| {
            self.layout.sets[shard]
                .last()
                .map(|(_, nodes)| nodes.clone())
        };
        let replicas = (0..SHARDS.len()).flat_map(|shard| {
            newest_set(shard)
                .into_iter()
                .flatten()
                .map(move |node| (node, shard))
        });
        replicas
            .filter(|(node, shard)| !is_complete(*node, *shard))
            .collect()
    }

    /// Whether the newest version is the only live one at every node that is not dead.
    pub(super) fn is_settled(&self) -> bool {
        (0..self.machines.len())
            .filter(|node| !self.newcomers.is_dead(*node))
            .all(|node| {
                let layout = self.layout_of(node);
                layout.oldest_live() == self.layout.newest
                    && layout.version().number == self.layout.newest
            })
    }

    /// Replicas that a node can ask, itself first.
    pub(super) fn reachable(&mut self, node: usize, replicas: &[NodeId]) -> Vec<NodeId> {
        let own = self.node_id(node);
        let is_linked =
            |other: &&NodeId| **other != own && self.is_linked(node, self.node_of(**other));
        let mut others: Vec<NodeId> = replicas.iter().filter(is_linked).copied().collect();
        let mut ids: Vec<NodeId> = replicas.contains(&own).then_some(own).into_iter().collect();
        while !others.is_empty() {
            ids.push(others.swap_remove(self.random.below(others.len())));
        }
        ids
    }
}
