//! The stored part of a node's commit history that is not in its store's own timelines, mainly the
//! histories adopted from other nodes. It is encoded with postcard, so the field order is the
//! storage format.

use crate::message::HistoryEntry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::HISTORY_ENTRIES_MAX;
use troupe_causality::{HistoryStamp, StoreChange, Timeline};
use troupe_control::layout::ShardSet;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct AdoptedHistory {
    /// The entries adopted from other nodes, ordered approximately from newest to oldest.
    entries: Vec<HistoryEntry>,
    /// For each shard, the commit number up to which this store's own commits are not valid for
    /// that shard. The store either did not have the shard yet, or has since lost rows of it.
    disowned_upto: BTreeMap<ShardIndex, u64>,
    /// The rollbacks for which this node has raised an alarm.
    pub(super) reported: KnownRollbacks,
    /// The rollbacks for which this node has revoked temporary credentials.
    pub(super) signed_out: KnownRollbacks,
}

/// The timelines in the history stamps that have proved a rollback, newest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct KnownRollbacks(Vec<Timeline>);

impl KnownRollbacks {
    pub(super) fn has(&self, stamp: &HistoryStamp) -> bool {
        let mut changes = stamp.read.changes.iter();
        changes.all(|(_, change)| self.0.contains(&change.timeline))
    }

    pub(super) fn add(&mut self, stamp: &HistoryStamp) {
        let timelines = stamp.read.changes.iter().map(|(_, change)| change.timeline);
        self.0.splice(..0, timelines);
        self.0.truncate(HISTORY_ENTRIES_MAX);
        debug_assert!(
            stamp.read.changes.len() > HISTORY_ENTRIES_MAX || self.has(stamp),
            "the newest rollback is not the one that is dropped"
        );
    }
}

impl AdoptedHistory {
    pub(super) fn entries(&self) -> &[HistoryEntry] {
        &self.entries
    }

    /// Returns the shards for which the adopted entries contain `change`, a commit of another
    /// store.
    pub(super) fn shards_with(&self, change: StoreChange) -> ShardSet {
        covered_shards(&self.entries, change)
    }

    /// Returns the shards for which this store's own commit `commit_number` is valid, that is, has
    /// not been disowned.
    pub(super) fn shards_owned_at(&self, commit_number: u64) -> ShardSet {
        let disowned = self.disowned_upto.iter();
        let disowned =
            disowned.filter_map(|(shard, upto)| (commit_number <= *upto).then_some(*shard));
        ShardSet::ALL.without(&disowned.collect())
    }

    /// Removes `shards` from all adopted entries, and marks the store's own commits up to the
    /// commit number `upto` as invalid for these shards.
    pub(super) fn forget(&mut self, shards: &ShardSet, upto: u64) {
        self.disowned_upto
            .extend(shards.indexes().map(|shard| (shard, upto)));
        for (_, covered) in &mut self.entries {
            *covered = covered.without(shards);
        }
        self.entries.retain(|(_, covered)| !covered.is_empty());

        debug_assert!(
            shards.without(&self.shards_owned_at(upto)) == *shards,
            "the store's earlier changes vouch for no forgotten shard"
        );
    }

    /// Merges other nodes' commit histories into the adopted entries.
    pub(super) fn adopt(&mut self, mut histories: Vec<Vec<HistoryEntry>>) {
        histories.push(std::mem::take(&mut self.entries));
        self.entries = merge_entries(histories);

        debug_assert!(
            self.entries.len() <= HISTORY_ENTRIES_MAX,
            "a history stays bounded, whatever the peers send"
        );
        debug_assert!(
            self.entries.iter().all(|(_, shards)| !shards.is_empty()),
            "each entry vouches for a shard"
        );
    }
}

/// Returns the shards for which the history `entries` contain the commit `change`.
pub fn covered_shards(entries: &[HistoryEntry], change: StoreChange) -> ShardSet {
    let mut shards = ShardSet::default();
    for (end, more) in entries {
        if end.continues(change) {
            shards.extend_with(more);
        }
    }
    shards
}

/// Merges several commit histories, each ordered from newest to oldest. If the result exceeds
/// [`HISTORY_ENTRIES_MAX`] entries, drops the entries that are furthest back in their lists.
pub fn merge_entries(histories: Vec<Vec<HistoryEntry>>) -> Vec<HistoryEntry> {
    let mut merged: BTreeMap<StoreChange, (usize, ShardSet)> = BTreeMap::new();
    for history in histories {
        for (rank, (end, shards)) in history.into_iter().enumerate() {
            let entry = merged.entry(end).or_insert((rank, shards));
            entry.0 = entry.0.min(rank);
            entry.1.extend_with(&shards);
        }
    }

    // A later commit on a timeline makes an earlier entry redundant, for the shards that the later
    // entry covers.
    let mut ranked = Vec::new();
    let mut covered: BTreeMap<_, ShardSet> = BTreeMap::new();
    for (end, (rank, shards)) in merged.into_iter().rev() {
        let covered = covered.entry(end.timeline).or_default();
        let rest = shards.without(covered);
        covered.extend_with(&shards);
        if !rest.is_empty() {
            ranked.push((rank, (end, rest)));
        }
    }

    ranked.sort_unstable();
    ranked.truncate(HISTORY_ENTRIES_MAX);
    ranked.into_iter().map(|(_, entry)| entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::clock::WallMs;
    use troupe_base::ids::NodeId;
    use troupe_causality::{Frontier, NodeTag};

    fn change(timeline: u64, commit_number: u64) -> StoreChange {
        let timeline = Timeline::new(timeline);
        StoreChange {
            timeline,
            commit_number,
        }
    }

    fn shards(numbers: &[usize]) -> ShardSet {
        numbers
            .iter()
            .filter_map(|at| ShardIndex::new(*at))
            .collect()
    }

    #[test]
    fn a_timeline_is_adopted_up_to_its_end_and_only_for_the_shards_that_were_compared() {
        let mut history = AdoptedHistory::default();
        history.adopt(vec![vec![(change(7, 10), shards(&[1, 2]))]]);
        history.adopt(vec![vec![(change(7, 20), shards(&[2]))]]);

        assert_eq!(history.shards_with(change(7, 10)), shards(&[1, 2]));
        assert_eq!(history.shards_with(change(7, 11)), shards(&[2]));
        assert_eq!(history.shards_with(change(7, 21)), shards(&[]));
        assert_eq!(history.shards_with(change(8, 1)), shards(&[]));

        history.forget(&shards(&[2]), 0);
        assert_eq!(history.entries(), [(change(7, 10), shards(&[1]))]);
    }

    #[test]
    fn a_history_stays_bounded_and_keeps_the_newest_entries_of_each_peer() {
        let of_peer = |first: u64| {
            let ends = (first..).map(|timeline| (change(timeline, 1), shards(&[0])));
            ends.take(HISTORY_ENTRIES_MAX).collect()
        };
        let mut history = AdoptedHistory::default();
        history.adopt(vec![of_peer(0), of_peer(1 << 20)]);

        let has = |timeline| !history.shards_with(change(timeline, 1)).is_empty();
        assert_eq!(history.entries().len(), HISTORY_ENTRIES_MAX);
        assert!(has(0) && has(1 << 20));
        assert!(!has(HISTORY_ENTRIES_MAX as u64 - 1));
    }

    #[test]
    fn a_change_from_before_a_shard_came_says_nothing_about_it() {
        let mut history = AdoptedHistory::default();
        history.forget(&shards(&[3]), 10);
        let others = ShardSet::ALL.without(&shards(&[3]));
        assert_eq!(history.shards_owned_at(10), others);
        assert_eq!(history.shards_owned_at(11), ShardSet::ALL);
    }

    #[test]
    fn a_rollback_is_known_only_if_all_timelines_of_its_stamp_are() {
        let stamp = |timelines: &[u64]| {
            let named = |timeline: &u64| (NodeTag::of(NodeId([1; 32])), change(*timeline, 1));
            HistoryStamp {
                read: Frontier {
                    changes: timelines.iter().map(named).collect(),
                    needed: 1,
                },
                idle_since: None,
                issued: WallMs(0),
            }
        };
        let mut known = KnownRollbacks::default();
        known.add(&stamp(&[7, 8]));
        assert!(known.has(&stamp(&[8])));
        assert!(!known.has(&stamp(&[8, 9])));
    }
}
