//! The progress of nodes through a layout change.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;

/// Identifies the content of a node's disks between two data losses. A node whose disk was lost or
/// replaced by an older image continues under a new incarnation, because its earlier reports no
/// longer describe its data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// The progress that one incarnation of a node reports. Every field only grows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Tracker {
    /// None of its writes uses only versions below this one any more.
    pub acked: u64,
    /// None of its reads uses versions below this one any more.
    pub released: u64,
    /// It knows that all versions below this one have retired.
    pub retired: u64,
    /// None of its requests sends anything to the replicas of versions below this one any more.
    pub drained: u64,
    /// By version: the shards for which the node holds all data of the replicas in older live
    /// versions. Versions up to `retired` are no longer needed and are omitted.
    pub synced: BTreeMap<u64, ShardSet>,
}

impl Tracker {
    /// Whether the node holds all data of `shard` for `version`. A comparison for a later version
    /// also counts.
    pub fn has_synced(&self, shard: ShardIndex, version: u64) -> bool {
        self.synced
            .range(version..)
            .any(|(_, shards)| shards.contains(shard))
    }

    /// Merges `other` into this tracker.
    pub fn join(&mut self, other: &Tracker) {
        self.acked = self.acked.max(other.acked);
        self.released = self.released.max(other.released);
        self.retired = self.retired.max(other.retired);
        self.drained = self.drained.max(other.drained);
        for (version, shards) in &other.synced {
            self.synced.entry(*version).or_default().extend_with(shards);
        }
        let retired = self.retired;
        self.synced.retain(|version, _| *version > retired);
    }
}

/// An operator's decision not to wait for a dead node, up to a version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Skipped {
    /// The node counts as having acked and released this version.
    pub acked: u64,
    /// The node counts as synced for this version. Data that only it held may be lost.
    pub synced: u64,
}

impl Skipped {
    /// Merges `other` into this decision.
    pub fn join(&mut self, other: &Skipped) {
        self.acked = self.acked.max(other.acked);
        self.synced = self.synced.max(other.synced);
    }
}

/// A node's progress: the tracker of its current incarnation, and any decision to skip it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeProgress {
    /// The tracker of the current incarnation.
    pub tracker: Tracker,
    /// Set by an operator.
    pub skipped: Skipped,
}

impl NodeProgress {
    /// Whether the node has acked `version` or is skipped.
    pub fn has_acked(&self, version: u64) -> bool {
        self.tracker.acked.max(self.skipped.acked) >= version
    }

    /// Whether the node has released the versions below `version` or is skipped.
    pub fn has_released(&self, version: u64) -> bool {
        self.tracker.released.max(self.skipped.acked) >= version
    }

    /// Whether the node has drained the versions below `version` or is skipped.
    pub fn has_drained(&self, version: u64) -> bool {
        self.tracker.drained.max(self.skipped.acked) >= version
    }

    /// Whether the node has synced `shard` for `version`, or its data was given up.
    pub fn has_synced(&self, shard: ShardIndex, version: u64) -> bool {
        self.skipped.synced >= version || self.tracker.has_synced(shard, version)
    }
}

/// The older layouts that a node's requests still use, as the minimum of each version number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LayoutsInUse {
    /// The lowest newest version among those layouts.
    pub newest: u64,
    /// The lowest version that one of them reads by.
    pub reads_by: u64,
    /// The lowest version that is live in one of them.
    pub oldest: u64,
}

impl LayoutsInUse {
    /// No request holds an older layout.
    pub const NONE: LayoutsInUse = LayoutsInUse {
        newest: u64::MAX,
        reads_by: u64::MAX,
        oldest: u64::MAX,
    };

    pub fn with(self, other: LayoutsInUse) -> LayoutsInUse {
        LayoutsInUse {
            newest: self.newest.min(other.newest),
            reads_by: self.reads_by.min(other.reads_by),
            oldest: self.oldest.min(other.oldest),
        }
    }
}

/// The progress of every node, by node.
pub(super) type ProgressByNode = BTreeMap<NodeId, NodeProgress>;

const WORD_BITS: usize = u64::BITS as usize;

/// A set of shards: one bit each, the first shard in the lowest bit of the first word.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct ShardSet([u64; SHARD_COUNT / WORD_BITS]);

impl ShardSet {
    pub const ALL: ShardSet = ShardSet([u64::MAX; SHARD_COUNT / WORD_BITS]);

    /// Its shards, ascending.
    pub fn indexes(&self) -> impl Iterator<Item = ShardIndex> + use<> {
        let of_word = |(at, mut word): (usize, u64)| {
            std::iter::from_fn(move || {
                let lowest = word.trailing_zeros() as usize;
                word &= word.checked_sub(1)?;
                ShardIndex::new(at * WORD_BITS + lowest)
            })
        };
        self.0.into_iter().enumerate().flat_map(of_word)
    }

    /// Its shards that `other` has too.
    #[must_use]
    pub fn within(&self, other: &ShardSet) -> ShardSet {
        ShardSet(std::array::from_fn(|at| self.0[at] & other.0[at]))
    }

    /// Its shards that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &ShardSet) -> ShardSet {
        ShardSet(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    pub fn insert(&mut self, shard: ShardIndex) {
        self.0[shard.index() / WORD_BITS] |= 1 << (shard.index() % WORD_BITS);
    }

    pub fn contains(&self, shard: ShardIndex) -> bool {
        self.0[shard.index() / WORD_BITS] & (1 << (shard.index() % WORD_BITS)) != 0
    }

    /// Adds all shards of `other`.
    pub fn extend_with(&mut self, other: &ShardSet) {
        self.0
            .iter_mut()
            .zip(other.0)
            .for_each(|(word, more)| *word |= more);
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }
}

impl FromIterator<ShardIndex> for ShardSet {
    fn from_iter<I: IntoIterator<Item = ShardIndex>>(shards: I) -> ShardSet {
        let mut set = ShardSet::default();
        shards.into_iter().for_each(|shard| set.insert(shard));
        set
    }
}

impl std::fmt::Debug for ShardSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ShardSet({} of {SHARD_COUNT})", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    fn shards() -> impl Strategy<Value = ShardSet> {
        proptest::collection::vec(0..4_usize, 0..3)
            .prop_map(|shards| shards.into_iter().filter_map(ShardIndex::new).collect())
    }

    /// Trackers as they arise: by joining.
    fn tracker() -> impl Strategy<Value = Tracker> {
        let numbers = (0..4_u64, 0..4_u64, 0..4_u64, 0..4_u64);
        (numbers, btree_map(0..4_u64, shards(), 0..3)).prop_map(
            |((acked, released, retired, drained), synced)| {
                let mut tracker = Tracker::default();
                tracker.join(&Tracker {
                    acked,
                    released,
                    retired,
                    drained,
                    synced,
                });
                tracker
            },
        )
    }

    fn joined(a: &Tracker, b: &Tracker) -> Tracker {
        let mut both = a.clone();
        both.join(b);
        both
    }

    proptest! {
        #[test]
        fn joining_trackers_is_commutative_associative_and_idempotent(
            a in tracker(), b in tracker(), c in tracker()
        ) {
            prop_assert_eq!(joined(&a, &a), a.clone());
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
        }
    }

    #[test]
    fn an_equal_comparison_for_a_later_version_counts_for_the_earlier_one() {
        let shard = ShardIndex::new(3).unwrap();
        let synced = BTreeMap::from([(5, ShardSet::from_iter([shard]))]);
        let node = NodeProgress {
            tracker: Tracker {
                synced,
                ..Tracker::default()
            },
            ..NodeProgress::default()
        };
        assert!(
            node.has_synced(shard, 4) && node.has_synced(shard, 5) && !node.has_synced(shard, 6)
        );
        assert!(!node.has_synced(ShardIndex::new(2).unwrap(), 4));
    }

    fn set(shards: &[usize]) -> ShardSet {
        shards
            .iter()
            .filter_map(|index| ShardIndex::new(*index))
            .collect()
    }

    #[test]
    fn a_set_holds_what_was_put_in_and_nothing_else() {
        let some = set(&[0, 63, 64, 1023]);
        let found: Vec<usize> = ShardIndex::all()
            .filter(|shard| some.contains(*shard))
            .map(ShardIndex::index)
            .collect();
        assert_eq!(
            (found, some.len(), some.is_empty()),
            (vec![0, 63, 64, 1023], 4, false)
        );
        let mut both = set(&[5]);
        both.extend_with(&some);
        assert_eq!(both, set(&[0, 5, 63, 64, 1023]));
    }

    #[test]
    fn the_persisted_form_never_changes() {
        let bytes = postcard::to_allocvec(&set(&[0, 7, 1023])).unwrap();
        assert_eq!(
            hex::encode(&bytes),
            format!("8101{}80808080808080808001", "00".repeat(14))
        );
        assert_eq!(postcard::from_bytes(&bytes), Ok(set(&[0, 7, 1023])));
    }
}
