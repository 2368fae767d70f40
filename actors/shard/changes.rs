//! Determines which items of a range have changed since a seen marker was issued.

use super::dots::Dots;
use std::collections::{BTreeSet, VecDeque};
use troupe_base::ids::{ItemKey, PartitionHash, SortKey, WriterId};
use troupe_causality::{Dot, SeenMarker};
use troupe_store::SequenceNumber;
use troupe_store::range::KeyRange;

/// A description of what has changed in a range at this replica since a seen marker was issued.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// The new seen marker. Any snapshot taken from now on contains every change that this marker
    /// covers.
    pub marker: SeenMarker,
    /// Which items the caller must read to find the changes.
    pub since: Since,
    /// A filter for the rows that have changed since the old marker. `None` if the old marker
    /// contains no sequence number of this replica.
    pub unseen: Option<Unseen>,
}

/// Which items of a range a reader must read to find the changes since its seen marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Since {
    /// All items, because the marker contains no sequence number that this replica recognises.
    Everything,
    /// Only the items with these sort keys. No other item in the range has changed.
    Recent(Vec<SortKey>),
    /// The items that [`Changes::unseen`] selects. The reader must scan the range, because the
    /// marker is older than the shard's list of recent changes.
    Unseen,
}

/// A filter that selects, by sequence number, the rows of this replica that a reader has not seen.
///
/// An item's live dots cannot be used for this, because a merge may add dots that are older than
/// the marker, or add no dot and only remove values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unseen {
    /// The sequence number up to which the reader has seen all changes.
    after: SequenceNumber,
}

impl Unseen {
    /// Creates the filter for a reader that has seen all changes up to `after`.
    #[cfg(test)]
    pub(super) fn after(after: SequenceNumber) -> Unseen {
        Unseen { after }
    }

    /// Returns whether a row of this replica, last changed at sequence number `changed`, is new to
    /// the reader.
    pub fn is_unseen(self, changed: SequenceNumber) -> bool {
        changed > self.after
    }
}

/// A bounded list of the most recent commits of a shard. It lets a reader with a recent marker find
/// the changes without scanning its range.
///
/// Sequence numbers increase for as long as the shard is open, even if the writer id changes.
#[derive(Clone, Debug)]
pub(super) struct RecentChanges {
    /// The sequence number after which `changes` is complete. Earlier commits may be missing.
    floor: u64,
    /// The sequence number and item key of each recent commit, in ascending order.
    changes: VecDeque<(u64, ItemKey)>,
    /// The highest committed sequence number, with the writer id that it was issued under.
    committed: Option<Dot>,
    changes_max: usize,
}

impl RecentChanges {
    /// Creates an empty list for a shard whose last commit is `committed`. The list keeps at most
    /// `changes_max` commits.
    pub(super) fn new(committed: Option<Dot>, changes_max: usize) -> RecentChanges {
        RecentChanges {
            floor: committed.map_or(0, |dot| dot.time),
            changes: VecDeque::new(),
            committed,
            changes_max,
        }
    }

    /// Records a committed change. `key` is the changed item, or `None` if the change has left
    /// nothing that a poll could return. Changes must be recorded in the order of their sequence
    /// numbers.
    pub(super) fn committed(&mut self, dot: Dot, key: Option<ItemKey>) {
        // Otherwise a marker would already cover this change.
        debug_assert!(
            self.committed.is_none_or(|last| last.time <= dot.time),
            "commits come in the order of minting"
        );
        self.committed = Some(dot);
        let Some(key) = key else { return };
        if self.changes.len() >= self.changes_max
            && let Some((time, _)) = self.changes.pop_front()
        {
            self.floor = time;
        }
        self.changes.push_back((dot.time, key));
    }

    /// Returns which items of the range have changed since `marker`, together with a new marker.
    pub(super) fn since(
        &self,
        dots: &Dots,
        partition: PartitionHash,
        range: &KeyRange,
        marker: &SeenMarker,
    ) -> Changes {
        // If the writer id has been dropped from the shard's list, a marker that names it would not
        // be recognised. Use the current writer id, under which the sequence numbers continue.
        let named = |dot: &Dot| match dots.end_of(dot.writer) {
            Some(_) => (dot.writer, dot.time),
            None => (dots.writer(), dot.time),
        };
        let reach = SeenMarker {
            seen: self.committed.iter().map(named).collect(),
        };

        // Use only the entries for this replica's writer ids, each capped at the last sequence
        // number that this replica has for the writer id.
        let sequence_number = |(writer, time): (WriterId, u64)| {
            let end = dots.end_of(writer)?;
            Some(time.min(end))
        };
        let Some(after) = marker.sequence_numbers().filter_map(sequence_number).max() else {
            return Changes {
                marker: reach,
                since: Since::Everything,
                unseen: None,
            };
        };

        let since = if self.floor <= after {
            Since::Recent(self.recent(after, partition, range))
        } else {
            Since::Unseen
        };
        Changes {
            marker: reach,
            since,
            unseen: Some(Unseen {
                after: SequenceNumber(after),
            }),
        }
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            self.changes.len() <= self.changes_max.max(1),
            "the recent changes are bounded"
        );
        debug_assert!(
            self.changes
                .front()
                .is_none_or(|(time, _)| self.floor <= *time),
            "the oldest change is forgotten first"
        );
        debug_assert!(
            self.floor <= self.committed.map_or(0, |dot| dot.time),
            "a reader with the newest marker needs no scan"
        );
    }

    fn recent(&self, after: u64, partition: PartitionHash, range: &KeyRange) -> Vec<SortKey> {
        let first = self.changes.partition_point(|(time, _)| *time <= after);
        let touched: BTreeSet<&SortKey> = self
            .changes
            .range(first..)
            .filter(|(_, key)| key.partition == partition && range.contains(key.sort_key.as_str()))
            .map(|(_, key)| &key.sort_key)
            .collect();
        touched.into_iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::ShardLimits;
    use troupe_base::ids::ShardIndex;
    use troupe_store::{Epoch, ShardMeta};

    fn dots_of(writer: u64) -> Dots {
        let meta = ShardMeta::new(Epoch(1), vec![WriterId(writer)], 50);
        Dots::open(
            ShardIndex::new(0).unwrap(),
            Some(&meta),
            Epoch(1),
            ShardLimits::default(),
            [0; 32],
        )
    }

    #[test]
    fn a_sequence_number_continues_under_the_newest_writer_once_its_own_has_left_the_history() {
        let recent = RecentChanges::new(
            Some(Dot {
                writer: WriterId(1),
                time: 5,
            }),
            8,
        );
        let since = |marker: &SeenMarker| {
            recent.since(
                &dots_of(2),
                PartitionHash([0; 16]),
                &KeyRange::all(),
                marker,
            )
        };
        let marker = since(&SeenMarker::default()).marker;
        assert_eq!(
            since(&marker).unseen,
            Some(Unseen {
                after: SequenceNumber(5)
            })
        );
    }
}
