//! Which versions are live, and which of them is read.

use super::progress::ProgressByNode;
use super::shard_set::ShardSet;
use super::version::LayoutVersion;
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;
use troupe_base::mutation::{Mutation, is_on};

/// A live version with its replicas: `SHARD_COUNT × replicas` nodes, one shard after the other.
#[derive(Clone, Debug)]
pub(super) struct ExpandedVersion {
    pub(super) version: Arc<LayoutVersion>,
    table: Arc<[NodeId]>,
}

impl ExpandedVersion {
    pub(super) fn new(version: Arc<LayoutVersion>) -> ExpandedVersion {
        let table = version.assignment.expand();
        ExpandedVersion { version, table }
    }

    pub(super) fn replicas(&self, shard: ShardIndex) -> &[NodeId] {
        let per_shard = self.table.len() / SHARD_COUNT;
        &self.table[shard.index() * per_shard..][..per_shard]
    }
}

/// The live versions and the progress of the change between them.
#[derive(Clone, Debug)]
pub(super) struct LiveVersions {
    /// The oldest first; at least one.
    pub(super) versions: Vec<ExpandedVersion>,
    /// The newest version that every node with a role has acked, or else the oldest live one.
    pub(super) acked: u64,
    /// For each of `versions`: the shards whose replicas in it hold every acknowledged write.
    pub(super) complete: Vec<ShardSet>,
    /// The index into `versions` of the newest complete version. All shards move together: until then no read depends
    /// on a new replica, and the change can be withdrawn.
    pub(super) read_by: usize,
}

/// Whether replicas that already hold a shard in `older` must be compared before reads may use `newer`.
pub(super) fn compares_all(older: &LayoutVersion, newer: &LayoutVersion) -> bool {
    let is_enabled = !is_on(Mutation::FewerReplicasReadWithoutComparing);
    is_enabled && newer.parameters.needs_more_of_each_replica(older.parameters)
}

impl LiveVersions {
    /// Selects the live ones of `versions` (ascending, at least one), given that all below `retired_below` have
    /// retired.
    pub(super) fn of(
        versions: &[ExpandedVersion],
        progress: &ProgressByNode,
        retired_below: u64,
    ) -> LiveVersions {
        let newest = versions.len() - 1;
        let oldest = versions.iter().position(|live| live.version.number >= retired_below).unwrap_or(newest);
        let mut live = LiveVersions::measure(versions[oldest..].to_vec(), progress);
        loop {
            let retired = live.retired(progress);
            if retired == 0 {
                return live;
            }
            coverage::reach_if(Situation::TwoVersionsRetireAtOnce, || retired > 1);
            live = LiveVersions::measure(live.versions[retired..].to_vec(), progress);
        }
    }

    /// Whether requests go to the same nodes.
    pub(super) fn has_same_routes(&self, other: &LiveVersions) -> bool {
        let is_same = |(a, b): (&ExpandedVersion, &ExpandedVersion)| Arc::ptr_eq(&a.table, &b.table);
        self.versions.len() == other.versions.len()
            && self.versions.iter().zip(&other.versions).all(is_same)
            && self.read_by == other.read_by
    }

    fn measure(versions: Vec<ExpandedVersion>, progress: &ProgressByNode) -> LiveVersions {
        let oldest = versions.first().map_or(0, |live| live.version.number);
        let voters = nodes_with_roles(&versions);
        let is_acked = |version: u64| {
            voters.iter().all(|node| progress.get(node).is_some_and(|node| node.has_acked(version)))
        };
        let numbers = versions.iter().rev().map(|live| live.version.number);
        let acked = numbers.clone().find(|number| is_acked(*number)).unwrap_or(oldest);
        let complete = complete_shards(&versions, progress);
        let read_by = complete.iter().rposition(|shards| shards.len() == SHARD_COUNT).unwrap_or(0);
        LiveVersions { versions, acked, complete, read_by }
    }

    /// Whether all shards are complete in the version with this index.
    pub(super) fn is_complete(&self, index: usize) -> bool {
        self.complete[index].len() == SHARD_COUNT
    }

    /// The number of oldest versions that no node reads by any more.
    fn retired(&self, progress: &ProgressByNode) -> usize {
        let readers = nodes_with_roles(&self.versions);
        let is_released = |index: &usize| {
            let version = self.versions[*index].version.number;
            let is_acked = version <= self.acked;
            let has_released = |node| progress.get(node).is_some_and(|node| node.has_released(version));
            let all_released =
                readers.iter().all(has_released) || is_on(Mutation::WritesLeaveAVersionBeforeItsReaders);
            is_acked && self.is_complete(*index) && all_released
        };
        (0..self.versions.len()).rfind(is_released).unwrap_or(0)
    }

    /// The number of the version that is read.
    pub(super) fn reads_by(&self) -> u64 {
        self.versions[self.read_by].version.number
    }
}

/// Every node that may plan a write by one of the versions.
pub(super) fn nodes_with_roles(versions: &[ExpandedVersion]) -> BTreeSet<NodeId> {
    versions.iter().flat_map(|live| live.version.roles.keys().copied()).collect()
}

/// The complete shards of each version. A shard is complete if all its replicas have synced. It is also complete if it
/// was complete in the previous version, has the same replicas, and reads ask no fewer of them.
///
/// A dead replica whose data was given up counts as synced. But one replica must really have synced, unless all older ones
/// were given up too: running nodes would otherwise delete the only copies.
///
/// Having the same replicas as an older version is not enough: a node that has not received the newest version may
/// retire the older one and write only by the versions in between.
fn complete_shards(versions: &[ExpandedVersion], progress: &ProgressByNode) -> Vec<ShardSet> {
    let mut complete: Vec<ShardSet> = vec![ShardIndex::all().collect()];
    for (index, pair) in versions.windows(2).enumerate() {
        let (before, live) = (&pair[0], &pair[1]);
        let is_complete = |shard: &ShardIndex| {
            let replicas = live.replicas(*shard);
            let is_unchanged = complete[index].contains(*shard)
                && replicas == before.replicas(*shard)
                && !compares_all(&before.version, &live.version);
            let is_synced = |node: &NodeId| {
                progress.get(node).is_some_and(|node| node.has_synced(*shard, live.version.number))
            };
            let is_given_up = |node: &NodeId| {
                progress.get(node).is_some_and(|node| node.skipped.synced >= live.version.number)
            };
            let holds_all = |node: &NodeId| {
                progress.get(node).is_some_and(|node| node.tracker.has_synced(*shard, live.version.number))
            };
            let loses_nothing_else = || {
                replicas.iter().any(holds_all)
                    || versions[..=index].iter().flat_map(|older| older.replicas(*shard)).all(is_given_up)
            };
            is_unchanged
                || (replicas.iter().all(is_synced) && loses_nothing_else())
                || (is_on(Mutation::ReadsMovedBeforeEveryReplicaSynced) && replicas.iter().any(is_synced))
        };
        let shards = ShardIndex::all().filter(is_complete).collect();
        complete.push(shards);
    }
    complete
}
