//! The layout in the form that routes requests.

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
    /// This many replicas together hold every acknowledged write. Two read quorums need not
    /// intersect.
    pub read_quorum: usize,
    /// This many replicas must hold a write before it is acknowledged. They intersect every read
    /// quorum.
    pub write_quorum: usize,
    /// This many replicas should hold the result of a read, if they are reachable. Every later read
    /// then returns it too.
    pub repair_quorum: usize,
}

impl ReplicaSet {
    /// These replicas under a consistency mode.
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

    /// Any two sets of this many replicas intersect, whatever the consistency mode is.
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// How many of these nodes are replicas of the set.
    pub fn count(&self, nodes: &BTreeSet<NodeId>) -> usize {
        self.nodes
            .iter()
            .filter(|node| nodes.contains(node))
            .count()
    }
}

/// The layout that requests are routed by. Cheap to clone.
///
/// Hold it (or its snapshot) while a write or read that was planned by it is in flight. A node acks
/// a newer version, and releases older ones, only once no request holds an older layout.
#[derive(Clone, Debug)]
pub struct Layout {
    shared: Arc<Routes>,
}

#[derive(Debug)]
struct Routes {
    live: LiveVersions,
    /// The versions that have retired, but not drained.
    draining: Vec<Arc<LayoutVersion>>,
    progress: ProgressByNode,
    sets: Arc<ReplicaSets>,
}

/// The replica sets of every shard, derived from the live versions and the version that is read.
///
/// Shards with the same replicas share one entry. Most clusters have few different ones, which then
/// stay in the cache.
#[derive(Debug)]
struct ReplicaSets {
    /// By shard: an index into `distinct`.
    places: Vec<u16>,
    distinct: Vec<ShardSets>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ShardSets {
    writes: Box<[ReplicaSet]>,
    read: ReplicaSet,
    /// The replicas of `read` in the leader zones, and the others.
    leaders: (Vec<NodeId>, Vec<NodeId>),
}

/// A weak reference that detects whether a layout is still held.
#[derive(Clone, Debug)]
pub struct LayoutUse {
    shared: Weak<Routes>,
    /// The versions that it uses.
    pub versions: LayoutsInUse,
}

impl LayoutUse {
    /// Whether it refers to `layout`.
    pub fn is_of(&self, layout: &Layout) -> bool {
        std::ptr::eq(self.shared.as_ptr(), Arc::as_ptr(&layout.shared))
    }

    /// Whether a request may still be planned by it.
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

    /// The layout of the live ones among `versions` (ascending), given the nodes' progress. All
    /// versions below `retired_below` are known to have retired. Without any version the layout is
    /// empty.
    pub fn of(
        versions: impl IntoIterator<Item = Arc<LayoutVersion>>,
        progress: BTreeMap<NodeId, NodeProgress>,
        retired_below: u64,
    ) -> Layout {
        Layout::following(None, versions, progress, retired_below, u64::MAX)
    }

    /// Like [`Layout::of`], but shares unchanged parts with `before`. A layout change takes many
    /// small steps, and every node recomputes its layout at each.
    ///
    /// The retired versions from `voter_version` on [are draining](Layout::is_draining).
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

    /// The replicas of `shard` in the newest version, none as long as nothing has been applied.
    pub fn replicas(&self, shard: ShardIndex) -> &[NodeId] {
        self.newest().replicas(shard)
    }

    /// The replica sets that each need a write quorum before a write to `shard` is acknowledged:
    /// one per live version, the oldest first, without consecutive duplicates. Empty before the
    /// first version.
    pub fn write_sets(&self, shard: ShardIndex) -> &[ReplicaSet] {
        &self.shared.sets.of_shard(shard).writes
    }

    /// The replica set whose read quorum holds every acknowledged write to `shard`. Its quorum is
    /// unreachable before the first version.
    pub fn read_set(&self, shard: ShardIndex) -> &ReplicaSet {
        &self.shared.sets.of_shard(shard).read
    }

    /// The replicas that may lead the transactions of `shard`, in the order in which every node
    /// tries them: those in the leader zones first. Shards begin at different replicas, which
    /// spreads the work. Two nodes that disagree about the leader only slow each other down.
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

    /// The sets of `shard` other than [`Layout::read_set`]. Read repair also writes to these. An
    /// incomplete version has the read quorum 0, so that a read succeeds when its replicas are
    /// unreachable.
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

    /// The number of the version that is read: the newest complete one.
    pub fn reads_by(&self) -> u64 {
        self.shared.live.reads_by()
    }

    /// The live versions that no node reads by yet. Every write that they acknowledged is also in
    /// an older version.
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

    /// Plans the withdrawal of `version`: returns the number of the version that is read, and a
    /// copy of it as the next version. `None` unless `version` is the newest one and was never
    /// read.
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

    /// Every node that a live version gives `shard`, in the order of their ids.
    pub fn replica_nodes(&self, shard: ShardIndex) -> BTreeSet<NodeId> {
        self.write_sets(shard)
            .iter()
            .flat_map(|set| set.nodes.iter().copied())
            .collect()
    }

    pub fn version(&self) -> &LayoutVersion {
        &self.newest().version
    }

    /// The live versions, the oldest first.
    pub fn live_versions(&self) -> impl Iterator<Item = &Arc<LayoutVersion>> {
        self.shared.live.versions.iter().map(|live| &live.version)
    }

    /// The replicas of `shard` in every live version that assigns it, with the version's number,
    /// the oldest first.
    pub fn live_replicas(&self, shard: ShardIndex) -> Vec<(u64, &[NodeId])> {
        let versions = self.shared.live.versions.iter();
        let replicas = versions.map(|live| (live.version.number, live.replicas(shard)));
        replicas.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }

    /// The live versions for which the replicas that stay are compared too, because reads will ask
    /// fewer replicas.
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

    /// Whether shards have owners at all.
    pub fn is_assigned(&self) -> bool {
        !self.write_sets(ShardIndex::FIRST).is_empty()
    }

    /// Every node with a role in a live version.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        nodes_with_roles(&self.shared.live.versions)
    }

    /// A node's progress through the live versions.
    pub fn progress(&self, node: NodeId) -> Option<&NodeProgress> {
        self.shared.progress.get(&node)
    }

    /// The dead nodes that operators have skipped.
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

    /// The version that replicas may now be compared for: the newest one that every node with a
    /// role has acked. `None` while only one version is live, or while writes by older versions may
    /// be in flight.
    pub fn sync_version(&self) -> Option<u64> {
        let LiveVersions { acked, .. } = self.shared.live;
        (acked > self.oldest_live()).then_some(acked)
    }

    /// The shards that `node` has to compare for [`Layout::sync_version`] before reads may move to
    /// it, ascending.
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

    /// The replicas of `shard` in the live versions below `version`. A new replica compares with
    /// all of them.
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

    /// Whether a live version gives `shard` to `node`.
    pub fn is_replica(&self, node: NodeId, shard: ShardIndex) -> bool {
        self.write_sets(shard)
            .iter()
            .any(|set| set.nodes.binary_search(&node).is_ok())
    }

    /// Whether every live version gives `shard` to `node` alone. `false` before a layout is known,
    /// as other nodes may hold it.
    pub fn is_sole_replica(&self, node: NodeId, shard: ShardIndex) -> bool {
        self.is_assigned()
            && self
                .write_sets(shard)
                .iter()
                .all(|set| *set.nodes == [node])
    }

    /// Whether `node` is the sole holder of some shard.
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

    /// Whether `node` has `shard` in a version that has retired, but that requests may still use.
    pub fn is_draining(&self, node: NodeId, shard: ShardIndex) -> bool {
        let mut draining = self.shared.draining.iter();
        draining.any(|version| version.assignment.holds(node, shard))
    }

    /// Whether `node` stores what other nodes send it for `shard`. Otherwise it drops its rows, and
    /// any that arrived later would stay for ever.
    pub fn keeps(&self, node: NodeId, shard: ShardIndex) -> bool {
        self.is_replica(node, shard) || self.is_draining(node, shard)
    }

    /// Whether no request uses a retired version, at the nodes with a role for which `is_awaited`.
    pub fn is_drained(&self, is_awaited: impl Fn(NodeId) -> bool) -> bool {
        let mut awaited = self.nodes().into_iter().filter(|node| is_awaited(*node));
        awaited.all(|node| {
            self.progress(node)
                .is_some_and(|node| node.has_drained(self.oldest_live()))
        })
    }

    /// Whether `node` may plan reads and writes: only nodes with a role are waited for when the
    /// layout changes.
    pub fn has_role(&self, node: NodeId) -> bool {
        self.shared
            .live
            .versions
            .iter()
            .any(|live| live.version.roles.contains_key(&node))
    }

    /// The tracker that `node` may report while its requests use the older layouts in `in_use`.
    /// Empty before the second version, as no change waits for it.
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

/// A live version with its replicas: `SHARD_COUNT × replicas` nodes, one shard after the other.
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
    /// The oldest first; at least one.
    versions: Vec<ExpandedVersion>,
    /// The newest version that every node with a role has acked, or else the oldest live one.
    acked: u64,
    /// For each of `versions`: the shards whose replicas in it hold every acknowledged write.
    complete: Vec<ShardSet>,
    /// The index into `versions` of the newest complete version. All shards move together: until
    /// then no read depends on a new replica, and the change can be withdrawn.
    read_by: usize,
}

/// Whether replicas that already hold a shard in `older` must be compared before reads may use
/// `newer`.
fn compares_all(older: &LayoutVersion, newer: &LayoutVersion) -> bool {
    newer
        .parameters
        .needs_more_of_each_replica(&older.parameters)
}

impl LiveVersions {
    /// Selects the live ones of `versions` (ascending, at least one), given that all below
    /// `retired_below` have retired.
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

    /// Whether requests go to the same nodes.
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
        // Reads go by the newest version in which every shard is complete.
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

    /// Whether all shards are complete in the version with this index.
    fn is_in_sync(&self, index: usize) -> bool {
        self.complete[index].len() == SHARD_COUNT
    }

    /// The number of oldest versions that no node reads by any more.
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

/// Every node that may plan a write by one of the versions.
fn nodes_with_roles(versions: &[ExpandedVersion]) -> BTreeSet<NodeId> {
    versions
        .iter()
        .flat_map(|live| live.version.roles.keys().copied())
        .collect()
}

/// The complete shards of each version. A shard is complete if all its replicas have synced. It is
/// also complete if it was complete in the previous version, has the same replicas, and reads ask
/// no fewer of them.
///
/// A dead replica whose data was given up counts as synced. But one replica must really have
/// synced, unless all older ones were given up too: running nodes would otherwise delete the only
/// copies.
///
/// Having the same replicas as an older version is not enough: a node that has not received the
/// newest version may retire the older one and write only by the versions in between.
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
