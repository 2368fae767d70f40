//! The progress of nodes through a layout change.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;

/// A number that identifies a node's data between two data losses. A node whose disk was wiped or
/// rolled back gets a new incarnation, because its earlier progress reports no longer describe its
/// data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// The progress through layout changes that one incarnation of a node reports. No field ever moves
/// backwards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Tracker {
    /// The newest layout version that the node has acked: all of its in-flight and future writes
    /// use this version or a newer version, possibly in addition to older versions.
    pub acked: u64,
    /// The node has released all layout versions below this number: none of its in-flight or future
    /// reads uses them.
    pub released: u64,
    /// The node knows that all layout versions below this number have retired, which means that new
    /// requests no longer use them.
    pub retired: u64,
    /// The node has drained all layout versions below this number: none of its in-flight requests
    /// uses their replicas any more.
    pub drained: u64,
    /// For each layout version, the shards for which the node has fetched all data from the
    /// replicas in older live versions. Entries for versions up to `retired` are no longer needed
    /// and are removed.
    pub synced: BTreeMap<u64, ShardSet>,
}

impl Tracker {
    /// Returns whether the node has synced `shard` for layout version `version` or for a later
    /// version.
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

/// A decision that layout changes up to a given version do not wait for a dead node. It is made by
/// an operator, or automatically for an unreachable joining node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Skipped {
    /// The newest layout version for which the dead node counts as having acked, and as having
    /// released and drained all older versions.
    pub acked: u64,
    /// The newest layout version for which the dead node counts as synced. Data that existed only
    /// on that node may be lost.
    pub synced: u64,
}

impl Skipped {
    /// Merges `other` into `self` by taking the maximum of each version number.
    pub fn join(&mut self, other: &Skipped) {
        self.acked = self.acked.max(other.acked);
        self.synced = self.synced.max(other.synced);
    }
}

/// A node's progress through layout changes: the tracker of its current incarnation, and any
/// decision to skip the node because it is dead.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeProgress {
    /// The progress that the node's current incarnation has reported.
    pub tracker: Tracker,
    /// The layout versions that do not wait for this node, because it was declared dead.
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

    /// Returns whether the node has synced `shard` for `version`, or counts as synced because an
    /// operator has accepted the loss of its data.
    pub fn has_synced(&self, shard: ShardIndex, version: u64) -> bool {
        self.skipped.synced >= version || self.tracker.has_synced(shard, version)
    }
}

/// A summary of the outdated layouts that a node's in-flight requests still use. Each field is the
/// minimum over those layouts, and limits the progress that the node may report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LayoutsInUse {
    /// The minimum, over the layouts in use, of the layout's newest version number.
    pub newest: u64,
    /// The minimum, over the layouts in use, of the version number that serves reads.
    pub reads_by: u64,
    /// The minimum, over the layouts in use, of the layout's oldest live version number.
    pub oldest: u64,
}

impl LayoutsInUse {
    /// The value for a node on which no request uses an outdated layout.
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

    /// Returns the shards in the set, in ascending order.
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

    /// Returns the intersection of this set and `other`.
    #[must_use]
    pub fn within(&self, other: &ShardSet) -> ShardSet {
        ShardSet(std::array::from_fn(|at| self.0[at] & other.0[at]))
    }

    /// Returns the shards that are in this set but not in `other`.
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
        let bytes = postcard::to_vec(&set(&[0, 7, 1023])).unwrap();
        assert_eq!(
            hex::encode(&bytes),
            format!("8101{}80808080808080808001", "00".repeat(14))
        );
        assert_eq!(postcard::from_bytes(&bytes), Ok(set(&[0, 7, 1023])));
    }
}
