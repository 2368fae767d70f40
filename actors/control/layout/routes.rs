//! [`Layout`], which combines the live layout versions and the nodes' progress to route requests to
//! replicas.

use super::parameters::Consistency;
use super::progress::{LayoutsInUse, NodeProgress, ProgressByNode, ShardSet, Skipped, Tracker};
use super::version::LayoutVersion;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;

/// The replicas of a shard in one layout version, and how many of them reads and writes need.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ReplicaSet {
    /// The replicas, ordered by id.
    pub nodes: Arc<[NodeId]>,
    /// The number of replicas that must respond to a read. In `consistent` mode, they together have
    /// every acknowledged write. Two read quorums need not intersect.
    pub read_quorum: usize,
    /// The number of replicas that must store a write before it is acknowledged. In `consistent`
    /// mode, every write quorum intersects every read quorum.
    pub write_quorum: usize,
    /// The number of replicas that should store the result of a read after read repair, if they are
    /// reachable. In `consistent` mode, every later read then returns that result too.
    pub repair_quorum: usize,
}

impl ReplicaSet {
    /// Creates a replica set of `nodes`, with the quorum sizes of the mode `consistency`.
    pub fn new(nodes: &[NodeId], consistency: Consistency) -> ReplicaSet {
        let mut nodes = nodes.to_vec();
        nodes.sort_unstable();
        ReplicaSet {
            read_quorum: consistency.read_quorum(nodes.len()),
            write_quorum: consistency.write_quorum(nodes.len()),
            repair_quorum: consistency.repair_quorum(nodes.len()),
            nodes: nodes.into(),
        }
    }

    /// Returns the size of a majority of the replicas, regardless of the consistency mode. Any two
    /// majorities intersect.
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Returns how many of `nodes` belong to this replica set.
    pub fn count(&self, nodes: &BTreeSet<NodeId>) -> usize {
        self.nodes
            .iter()
            .filter(|node| nodes.contains(node))
            .count()
    }
}

/// The routing table that maps each shard to its replicas in all live layout versions. Cheap to
/// clone.
///
/// Keep the `Layout`, or the snapshot that contains it, alive while a read or write that it routed
/// is in flight. A node acks a newer version, and releases older versions, only once no request
/// references an older `Layout`.
#[derive(Clone, Debug)]
pub struct Layout {
    shared: Arc<Routes>,
}

#[derive(Debug)]
struct Routes {
    live: LiveVersions,
    /// The layout versions that have retired, but that in-flight requests may still use.
    draining: Vec<Arc<LayoutVersion>>,
    progress: ProgressByNode,
    sets: Arc<ReplicaSets>,
}

/// The replica sets of every shard, derived from the live layout versions and the current read
/// version.
///
/// Shards with the same replicas share one entry. Most clusters have few distinct entries, so the
/// entries stay in the CPU cache.
#[derive(Debug)]
struct ReplicaSets {
    /// For each shard, the index of its entry in `distinct`.
    places: Vec<u16>,
    distinct: Vec<ShardSets>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ShardSets {
    writes: Box<[ReplicaSet]>,
    read: ReplicaSet,
    /// The replicas of `read`, split into the replicas in leader zones and the remaining replicas.
    leaders: (Vec<NodeId>, Vec<NodeId>),
}

/// A weak reference to a [`Layout`], used to detect whether any request still uses that layout.
#[derive(Clone, Debug)]
pub struct LayoutUse {
    shared: Weak<Routes>,
    /// The newest, read and oldest live version numbers of the referenced layout.
    pub versions: LayoutsInUse,
}

impl LayoutUse {
    /// Returns whether this weak reference points to `layout` or to a clone of it.
    pub fn is_of(&self, layout: &Layout) -> bool {
        std::ptr::eq(self.shared.as_ptr(), Arc::as_ptr(&layout.shared))
    }

    /// Returns whether the referenced layout is still alive, so that a request may be using it.
    pub fn is_held(&self) -> bool {
        self.shared.strong_count() > 0
    }

    /// Whether both refer to the same layout.
    pub fn is_same(&self, other: &LayoutUse) -> bool {
        Weak::ptr_eq(&self.shared, &other.shared)
    }
}

impl Layout {
    /// A layout with one live version.
    pub fn new(version: Arc<LayoutVersion>) -> Layout {
        Layout::of([version], BTreeMap::new(), 0)
    }

    /// Builds a layout from `versions`, in ascending order, and the nodes' `progress`, which
    /// determines the versions that are still live. All versions below `retired_below` are known to
    /// have retired. If `versions` is empty, the layout assigns no shards.
    pub fn of(
        versions: impl IntoIterator<Item = Arc<LayoutVersion>>,
        progress: BTreeMap<NodeId, NodeProgress>,
        retired_below: u64,
    ) -> Layout {
        Layout::following(None, versions, progress, retired_below, u64::MAX)
    }

    /// Like [`Layout::of`], but reuses the unchanged parts of `before`. This matters because a
    /// layout change takes many small steps, and every node recomputes its layout at each step.
    ///
    /// Retired versions numbered `voter_version` or higher count as
    /// [draining](Layout::is_draining).
    pub fn following(
        before: Option<&Layout>,
        versions: impl IntoIterator<Item = Arc<LayoutVersion>>,
        progress: BTreeMap<NodeId, NodeProgress>,
        retired_below: u64,
        voter_version: u64,
    ) -> Layout {
        let before = before.map(|before| &*before.shared);
        let known = before.map_or(&[][..], |before| &before.live.versions);
        let expand = |version: Arc<LayoutVersion>| {
            let known = known
                .iter()
                .find(|known| Arc::ptr_eq(&known.version, &version));
            known
                .cloned()
                .unwrap_or_else(|| ExpandedVersion::new(version))
        };

        // There is always a live version, if only the empty one.
        let (mut retired, mut versions): (Vec<_>, Vec<_>) = versions
            .into_iter()
            .partition(|version| version.number < retired_below);
        if versions.is_empty() {
            versions.push(
                retired
                    .pop()
                    .unwrap_or_else(|| Arc::new(LayoutVersion::empty())),
            );
        }

        let versions: Vec<ExpandedVersion> = versions.into_iter().map(expand).collect();
        let live = LiveVersions::of(&versions, &progress, retired_below);

        let undrained = voter_version..live.versions[0].version.number;
        let all = retired
            .into_iter()
            .chain(versions.into_iter().map(|it| it.version));
        let draining = all.filter(|it| undrained.contains(&it.number)).collect();

        // Most progress changes no route, and then the replica sets are reused.
        let unchanged = before.filter(|before| before.live.has_same_routes(&live));
        let sets = unchanged.map_or_else(
            || Arc::new(ReplicaSets::of(&live)),
            |before| Arc::clone(&before.sets),
        );
        Layout {
            shared: Arc::new(Routes {
                live,
                draining,
                progress,
                sets,
            }),
        }
    }

    /// Returns the replicas of `shard` in the newest layout version. The slice is empty before the
    /// first layout is applied.
    pub fn replicas(&self, shard: ShardIndex) -> &[NodeId] {
        self.newest().replicas(shard)
    }

    /// The replica sets that each need a write quorum before a write to `shard` is acknowledged:
    /// one per live version, the oldest first, without consecutive duplicates. Empty before the
    /// first version.
    pub fn write_sets(&self, shard: ShardIndex) -> &[ReplicaSet] {
        &self.shared.sets.of_shard(shard).writes
    }

    /// Returns the replica set that serves reads of `shard`. In `consistent` mode, any read quorum
    /// of this set has every acknowledged write. Before the first layout, the set is empty and its
    /// quorum cannot be reached.
    pub fn read_set(&self, shard: ShardIndex) -> &ReplicaSet {
        &self.shared.sets.of_shard(shard).read
    }

    /// Returns the candidates for leading the transactions of `shard`, in the order in which every
    /// node tries them. Replicas in the leader zones come first.
    ///
    /// The order is rotated by shard, which spreads the load. If two nodes disagree about the
    /// leader, they only slow each other down.
    pub fn leaders(&self, shard: ShardIndex) -> impl Iterator<Item = NodeId> {
        let (preferred, others) = &self.shared.sets.of_shard(shard).leaders;
        [preferred, others].into_iter().flat_map(move |nodes| {
            nodes
                .iter()
                .copied()
                .cycle()
                .skip(shard.index() % nodes.len().max(1))
                .take(nodes.len())
        })
    }

    /// Returns the replica sets of `shard` in the live versions, except [`Layout::read_set`]. Read
    /// repair also writes to these sets. A version that is not in sync yet gets a read quorum of 0,
    /// so that a read succeeds even if its replicas are unreachable.
    pub fn other_sets(&self, shard: ShardIndex) -> Vec<ReplicaSet> {
        if self.write_sets(shard).len() <= 1 {
            return Vec::new();
        }
        let live = &self.shared.live;
        let other = |(index, version): (usize, &ExpandedVersion)| {
            let set = ReplicaSet::new(
                version.replicas(shard),
                version.version.parameters.consistency,
            );
            let read_quorum = if live.is_in_sync(index) {
                set.read_quorum
            } else {
                0
            };
            let is_other = !set.nodes.is_empty() && set != *self.read_set(shard);
            is_other.then_some(ReplicaSet { read_quorum, ..set })
        };
        live.versions.iter().enumerate().filter_map(other).collect()
    }

    /// Returns the number of the layout version that serves reads, which is the newest live version
    /// whose replicas have all synced.
    pub fn reads_by(&self) -> u64 {
        self.shared.live.reads_by()
    }

    /// Returns the live layout versions to which no node is known to have switched its reads yet.
    /// Every write to these versions was also written to an older version.
    pub fn never_read(&self) -> BTreeSet<u64> {
        let released = self
            .shared
            .progress
            .values()
            .map(|node| node.tracker.released);
        let read = released.fold(self.reads_by(), u64::max);
        self.live_versions()
            .map(|version| version.number)
            .filter(|number| *number > read)
            .collect()
    }

    /// Plans the cancellation of layout version `version`.
    ///
    /// Returns the number of the current read version, and a copy of the read version renumbered as
    /// `version + 1`. Returns `None` if `version` is not the newest version, or if any node is
    /// known to have switched its reads to it.
    pub fn cancellation(&self, version: u64) -> Option<(u64, LayoutVersion)> {
        let live = &self.shared.live;
        let read = &live.versions[live.read_by].version;
        let newest = self.version();
        (newest.number == version && self.never_read().contains(&version)).then(|| {
            (
                read.number,
                LayoutVersion {
                    number: version + 1,
                    parent: newest.id(),
                    ..LayoutVersion::clone(read)
                },
            )
        })
    }

    /// Returns every node that is a replica of `shard` in any live layout version.
    pub fn replica_nodes(&self, shard: ShardIndex) -> BTreeSet<NodeId> {
        self.write_sets(shard)
            .iter()
            .flat_map(|set| set.nodes.iter().copied())
            .collect()
    }

    pub fn version(&self) -> &LayoutVersion {
        &self.newest().version
    }

    /// Returns the live layout versions, which are the versions that writes must go to, oldest
    /// first.
    pub fn live_versions(&self) -> impl Iterator<Item = &Arc<LayoutVersion>> {
        self.shared.live.versions.iter().map(|live| &live.version)
    }

    /// Returns the version number and the replicas of `shard` for each live layout version, oldest
    /// first. Omits the empty initial version.
    pub fn live_replicas(&self, shard: ShardIndex) -> Vec<(u64, &[NodeId])> {
        let versions = self.shared.live.versions.iter();
        let replicas = versions.map(|live| (live.version.number, live.replicas(shard)));
        replicas.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }

    /// Returns the live versions for which existing replicas must sync too, not only new replicas.
    ///
    /// This is needed when a version changes the replication factor or consistency mode so that its
    /// quorums could miss a write made under the previous parameters.
    pub fn comparing_all(&self) -> BTreeSet<u64> {
        let versions = self.shared.live.versions.windows(2);
        let versions = versions.filter(|pair| compares_all(&pair[0].version, &pair[1].version));
        versions.map(|pair| pair[1].version.number).collect()
    }

    /// The number of the oldest live version. All below it have retired.
    pub fn oldest_live(&self) -> u64 {
        self.shared
            .live
            .versions
            .first()
            .map_or(0, |live| live.version.number)
    }

    /// Returns whether a layout has been applied, so that shards are assigned to nodes.
    pub fn is_assigned(&self) -> bool {
        !self.write_sets(ShardIndex::FIRST).is_empty()
    }

    /// Every node with a role in a live version.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        nodes_with_roles(&self.shared.live.versions)
    }

    /// Returns the progress of `node` through layout changes, or `None` if nothing is recorded for
    /// it.
    pub fn progress(&self, node: NodeId) -> Option<&NodeProgress> {
        self.shared.progress.get(&node)
    }

    /// Returns the nodes that were declared dead, each with the layout versions that do not wait
    /// for it.
    pub fn skipped(&self) -> BTreeMap<NodeId, Skipped> {
        let progress = self
            .shared
            .progress
            .iter()
            .map(|(node, progress)| (*node, progress.skipped));
        progress
            .filter(|(_, skipped)| *skipped != Skipped::default())
            .collect()
    }

    /// Returns the layout version for which new replicas should sync now: the newest version that
    /// every node with a role has acked.
    ///
    /// Returns `None` if only one version is live, or if writes that use only the oldest live
    /// version may still be in flight.
    pub fn sync_version(&self) -> Option<u64> {
        let LiveVersions { acked, .. } = self.shared.live;
        (acked > self.oldest_live()).then_some(acked)
    }

    /// Returns the shards that `node` must still sync before reads can switch to
    /// [`Layout::sync_version`], in ascending order.
    pub fn to_sync(&self, node: NodeId) -> Vec<ShardIndex> {
        let Some(version) = self.sync_version() else {
            return Vec::new();
        };
        let index = self
            .shared
            .live
            .versions
            .iter()
            .position(|live| live.version.number == version);
        let Some(index) = index else {
            return Vec::new();
        };
        let target = &self.shared.live.versions[index];
        let has_synced = |shard| {
            self.progress(node)
                .is_some_and(|progress| progress.tracker.has_synced(shard, version))
        };
        ShardIndex::all()
            .filter(|shard| !self.shared.live.complete[index].contains(*shard))
            .filter(|shard| target.replicas(*shard).contains(&node) && !has_synced(*shard))
            .collect()
    }

    /// Returns the replicas of `shard` in the live versions below `version`. A new replica must
    /// sync from all of these nodes.
    pub fn sources(&self, shard: ShardIndex, version: u64) -> BTreeSet<NodeId> {
        let older = self
            .shared
            .live
            .versions
            .iter()
            .take_while(|live| live.version.number < version);
        older
            .flat_map(|live| live.replicas(shard).iter().copied())
            .collect()
    }

    /// Returns whether `node` is a replica of `shard` in any live layout version.
    pub fn is_replica(&self, node: NodeId, shard: ShardIndex) -> bool {
        self.write_sets(shard)
            .iter()
            .any(|set| set.nodes.binary_search(&node).is_ok())
    }

    /// Returns whether `node` is the only replica of `shard` in every live layout version. Returns
    /// `false` if no layout is known yet, because other nodes may then have the shard.
    pub fn is_sole_replica(&self, node: NodeId, shard: ShardIndex) -> bool {
        self.is_assigned()
            && self
                .write_sets(shard)
                .iter()
                .all(|set| *set.nodes == [node])
    }

    /// Returns whether `node` is the only replica of at least one shard.
    pub fn holds_any_alone(&self, node: NodeId) -> bool {
        ShardIndex::all().any(|shard| self.is_sole_replica(node, shard))
    }

    /// Returns whether `node` may have acknowledged writes that no other node has stored, because a
    /// live version gives it a shard with a write quorum of one. That is the case with a single
    /// replica, and in the mode `dangerous`.
    pub fn may_have_unreplicated_writes(&self, node: NodeId) -> bool {
        ShardIndex::all()
            .flat_map(|shard| self.write_sets(shard))
            .any(|set| set.write_quorum == 1 && set.nodes.contains(&node))
    }

    /// Returns whether `node` is a replica of `shard` in a retired layout version that in-flight
    /// requests may still use.
    pub fn is_draining(&self, node: NodeId, shard: ShardIndex) -> bool {
        let mut draining = self.shared.draining.iter();
        draining.any(|version| version.assignment.holds(node, shard))
    }

    /// Returns whether `node` should store data that other nodes send for `shard`, because it is a
    /// replica in a live or draining layout version.
    ///
    /// Otherwise the node deletes its data of the shard, and must not store more, because data that
    /// arrived after the deletion would never be removed.
    pub fn keeps(&self, node: NodeId, shard: ShardIndex) -> bool {
        self.is_replica(node, shard) || self.is_draining(node, shard)
    }

    /// Returns whether every node with a role has reported that none of its requests uses a retired
    /// layout version. Nodes for which `is_awaited` returns `false` are ignored.
    pub fn is_drained(&self, is_awaited: impl Fn(NodeId) -> bool) -> bool {
        let mut awaited = self.nodes().into_iter().filter(|node| is_awaited(*node));
        awaited.all(|node| {
            self.progress(node)
                .is_some_and(|node| node.has_drained(self.oldest_live()))
        })
    }

    /// Returns whether `node` has a role in any live layout version. Only such nodes may route
    /// reads and writes, because a layout change waits only for them.
    pub fn has_role(&self, node: NodeId) -> bool {
        self.shared
            .live
            .versions
            .iter()
            .any(|live| live.version.roles.contains_key(&node))
    }

    /// Returns the layout progress that `node` may report, given that its in-flight requests still
    /// use the older layouts in `in_use`.
    ///
    /// Returns an empty tracker if the node has no role, or before the second layout version,
    /// because no layout change waits for the node then.
    pub fn own_tracker(&self, node: NodeId, in_use: LayoutsInUse) -> Tracker {
        let newest = self.version().number;
        if newest <= 1 || !self.has_role(node) {
            return Tracker::default();
        }
        let acked = newest.min(in_use.newest);
        let released = self.shared.live.reads_by().min(in_use.reads_by);
        debug_assert!(
            released <= newest && self.oldest_live() <= self.reads_by(),
            "reads use a live version"
        );
        Tracker {
            acked,
            released,
            retired: self.oldest_live(),
            drained: self.oldest_live().min(in_use.oldest),
            synced: BTreeMap::new(),
        }
    }

    /// Returns a weak reference that detects whether this layout is still held.
    pub fn watch(&self) -> LayoutUse {
        let shared = Arc::downgrade(&self.shared);
        let versions = LayoutsInUse {
            newest: self.version().number,
            reads_by: self.reads_by(),
            oldest: self.oldest_live(),
        };
        LayoutUse { shared, versions }
    }

    fn newest(&self) -> &ExpandedVersion {
        let versions = &self.shared.live.versions;
        &versions[versions.len() - 1]
    }
}

impl ReplicaSets {
    fn of(live: &LiveVersions) -> ReplicaSets {
        let version = &live.versions[live.read_by];
        let mut known = BTreeMap::new();
        let mut distinct = Vec::new();
        let place = |shard: ShardIndex| {
            let read = ReplicaSet::new(
                version.replicas(shard),
                version.version.parameters.consistency,
            );
            let leaders = read
                .nodes
                .iter()
                .partition(|node| version.version.is_in_leader_zone(**node));
            let sets = ShardSets {
                writes: sets_of(live, shard),
                read,
                leaders,
            };

            // Shards with equal sets share one entry.
            *known.entry(sets).or_insert_with_key(|sets| {
                distinct.push(sets.clone());
                (distinct.len() - 1) as u16
            })
        };

        ReplicaSets {
            places: ShardIndex::all().map(place).collect(),
            distinct,
        }
    }

    fn of_shard(&self, shard: ShardIndex) -> &ShardSets {
        &self.distinct[usize::from(self.places[shard.index()])]
    }
}

fn sets_of(live: &LiveVersions, shard: ShardIndex) -> Box<[ReplicaSet]> {
    let sets = live
        .versions
        .iter()
        .map(|live| (live.replicas(shard), live.version.parameters.consistency));
    let sets = sets.filter(|(nodes, _)| !nodes.is_empty());
    let mut sets: Vec<_> = sets
        .map(|(nodes, consistency)| ReplicaSet::new(nodes, consistency))
        .collect();
    sets.dedup();
    sets.into()
}

/// A layout version with a precomputed table of replica node ids, which has
/// `SHARD_COUNT × replicas` entries, grouped by shard.
#[derive(Clone, Debug)]
struct ExpandedVersion {
    version: Arc<LayoutVersion>,
    table: Arc<[NodeId]>,
}

impl ExpandedVersion {
    fn new(version: Arc<LayoutVersion>) -> ExpandedVersion {
        let table = version.assignment.expand();
        ExpandedVersion { version, table }
    }

    fn replicas(&self, shard: ShardIndex) -> &[NodeId] {
        let per_shard = self.table.len() / SHARD_COUNT;
        &self.table[shard.index() * per_shard..][..per_shard]
    }
}

/// The live versions and the progress of the change between them.
#[derive(Clone, Debug)]
struct LiveVersions {
    /// The live layout versions, oldest first. Never empty.
    versions: Vec<ExpandedVersion>,
    /// The newest version that every node with a role has acked, or else the oldest live one.
    acked: u64,
    /// For each entry of `versions`, the shards that are in sync in that version, so that its
    /// replicas can serve reads.
    complete: Vec<ShardSet>,
    /// The index in `versions` of the version that serves reads, which is the newest version in
    /// which all shards are in sync.
    ///
    /// Reads switch for all shards at once. Until then, no read depends on a new replica, so the
    /// layout change can be cancelled.
    read_by: usize,
}

/// Returns whether the existing replicas of a shard must sync too before reads switch from `older`
/// to `newer`, because the new quorum sizes could miss an earlier write.
fn compares_all(older: &LayoutVersion, newer: &LayoutVersion) -> bool {
    newer
        .parameters
        .needs_more_of_each_replica(&older.parameters)
}

impl LiveVersions {
    /// Determines which of `versions` are still live, given the nodes' `progress` and that all
    /// versions below `retired_below` have retired. `versions` must be in ascending order and not
    /// empty.
    fn of(
        versions: &[ExpandedVersion],
        progress: &ProgressByNode,
        retired_below: u64,
    ) -> LiveVersions {
        let newest = versions.len() - 1;
        let oldest = versions
            .iter()
            .position(|live| live.version.number >= retired_below)
            .unwrap_or(newest);
        let mut live = LiveVersions::measure(versions[oldest..].to_vec(), progress);
        loop {
            let retired = live.retired(progress);
            if retired == 0 {
                return live;
            }
            debug_assert!(
                retired <= live.read_by,
                "the version that is read does not retire"
            );
            live = LiveVersions::measure(live.versions[retired..].to_vec(), progress);
        }
    }

    /// Returns whether `self` and `other` have the same live versions and the same read version, so
    /// that they route requests identically.
    fn has_same_routes(&self, other: &LiveVersions) -> bool {
        let is_same =
            |(a, b): (&ExpandedVersion, &ExpandedVersion)| Arc::ptr_eq(&a.table, &b.table);
        self.versions.len() == other.versions.len()
            && self.versions.iter().zip(&other.versions).all(is_same)
            && self.read_by == other.read_by
    }

    fn measure(versions: Vec<ExpandedVersion>, progress: &ProgressByNode) -> LiveVersions {
        let oldest = versions.first().map_or(0, |live| live.version.number);
        let voters = nodes_with_roles(&versions);
        let is_acked = |version: u64| {
            voters.iter().all(|node| {
                progress
                    .get(node)
                    .is_some_and(|node| node.has_acked(version))
            })
        };
        let numbers = versions.iter().rev().map(|live| live.version.number);
        let acked = numbers
            .clone()
            .find(|number| is_acked(*number))
            .unwrap_or(oldest);

        let complete = synced_shards(&versions, progress);
        // Reads use the newest version in which every shard is in sync.
        let read_by = complete
            .iter()
            .rposition(|shards| shards.len() == SHARD_COUNT)
            .unwrap_or(0);
        LiveVersions {
            versions,
            acked,
            complete,
            read_by,
        }
    }

    /// Returns whether all shards are in sync in `versions[index]`.
    fn is_in_sync(&self, index: usize) -> bool {
        self.complete[index].len() == SHARD_COUNT
    }

    /// Returns how many of the oldest `versions` can retire, because every node with a role has
    /// acked a newer, fully synced version and has switched its reads to it.
    fn retired(&self, progress: &ProgressByNode) -> usize {
        let readers = nodes_with_roles(&self.versions);
        let is_released = |index: &usize| {
            let version = self.versions[*index].version.number;
            let is_acked = version <= self.acked;
            let has_released = |node| {
                progress
                    .get(node)
                    .is_some_and(|node| node.has_released(version))
            };
            let all_released = readers.iter().all(has_released);
            is_acked && self.is_in_sync(*index) && all_released
        };
        (0..self.versions.len()).rfind(is_released).unwrap_or(0)
    }

    fn reads_by(&self) -> u64 {
        self.versions[self.read_by].version.number
    }
}

/// Returns every node with a role in any of `versions`. Only these nodes may route requests.
fn nodes_with_roles(versions: &[ExpandedVersion]) -> BTreeSet<NodeId> {
    versions
        .iter()
        .flat_map(|live| live.version.roles.keys().copied())
        .collect()
}

/// Returns the shards that are in sync in each of `versions`.
///
/// All shards are in sync in the oldest version. In a later version, a shard is in sync if all its
/// replicas have synced. It is also in sync if it was in sync in the previous version, has the same
/// replicas, and the new quorum sizes require no sync.
///
/// A dead replica counts as synced if an operator has accepted the loss of its data. However, at
/// least one replica must really have synced, unless the loss of all older replicas was accepted
/// too. Otherwise running nodes would delete the only remaining data.
///
/// Having the same replicas as a version before the previous version is not enough. A node that has
/// not received the newest version may retire that older version, and write only to the versions in
/// between.
fn synced_shards(versions: &[ExpandedVersion], progress: &ProgressByNode) -> Vec<ShardSet> {
    let mut complete: Vec<ShardSet> = vec![ShardIndex::all().collect()];
    for (index, pair) in versions.windows(2).enumerate() {
        let before = &pair[0];
        let live = &pair[1];
        let is_in_sync = |shard: &ShardIndex| {
            let replicas = live.replicas(*shard);
            let is_unchanged = complete[index].contains(*shard)
                && replicas == before.replicas(*shard)
                && !compares_all(&before.version, &live.version);

            let is_synced = |node: &NodeId| {
                progress
                    .get(node)
                    .is_some_and(|node| node.has_synced(*shard, live.version.number))
            };
            let is_given_up = |node: &NodeId| {
                progress
                    .get(node)
                    .is_some_and(|node| node.skipped.synced >= live.version.number)
            };
            let holds_all = |node: &NodeId| {
                progress
                    .get(node)
                    .is_some_and(|node| node.tracker.has_synced(*shard, live.version.number))
            };

            let loses_nothing_else = || {
                replicas.iter().any(holds_all)
                    || versions[..=index]
                        .iter()
                        .flat_map(|older| older.replicas(*shard))
                        .all(is_given_up)
            };
            is_unchanged || (replicas.iter().all(is_synced) && loses_nothing_else())
        };
        let shards = ShardIndex::all().filter(is_in_sync).collect();
        complete.push(shards);
    }
    complete
}
