//! What changed in a range since a seen marker.

use super::dots::Dots;
use std::collections::{BTreeSet, VecDeque};
use troupe_base::ids::{ItemKey, PartitionHash, SortKey, WriterId};
use troupe_causality::{Dot, SeenMarker};
use troupe_store::SequenceNumber;
use troupe_store::range::KeyRange;

/// The answer to "what changed since this marker?".
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// The new marker. Any snapshot taken from now on contains everything that it covers.
    pub marker: SeenMarker,
    /// Where the changes are.
    pub since: Since,
    /// Selects the rows that changed since the old marker; `None` if that marker covers nothing of
    /// this replica.
    pub unseen: Option<Unseen>,
}

/// Where the changes since a marker are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Since {
    /// Everywhere: the marker covers nothing that this replica knows of.
    Everything,
    /// In these items of the range, and no other.
    Recent(Vec<SortKey>),
    /// In the items of the range that [`Changes::unseen`] selects.
    Unseen,
}

/// Selects the rows of this replica that a reader has not seen. An item's live dots cannot do that:
/// a merge may bring dots that are older than the marker, or bring none and only remove values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unseen {
    /// The reader has seen everything up to this serial number.
    after: SequenceNumber,
}

impl Unseen {
    /// For a reader that has seen everything up to `after`.
    #[cfg(test)]
    pub(super) fn after(after: SequenceNumber) -> Unseen {
        Unseen { after }
    }

    /// Whether the reader has not seen the row of this replica that changed at `changed`.
    pub fn is_unseen(self, changed: SequenceNumber) -> bool {
        changed > self.after
    }
}

/// The latest commits of a shard. They spare a reader that keeps up a scan of its range.
///
/// Serial numbers ascend as long as the shard is open, whichever of its writer ids mints.
#[derive(Clone, Debug)]
pub(super) struct RecentChanges {
    /// Every commit above this serial number is in `changes`.
    floor: u64,
    /// Ascending by serial number.
    changes: VecDeque<(u64, ItemKey)>,
    /// The newest committed serial number.
    committed: Option<Dot>,
    changes_max: usize,
}

impl RecentChanges {
    /// Starts with a history that reaches up to `committed`, and remembers at most `changes_max`
    /// commits.
    pub(super) fn new(committed: Option<Dot>, changes_max: usize) -> RecentChanges {
        RecentChanges {
            floor: committed.map_or(0, |dot| dot.time),
            changes: VecDeque::new(),
            committed,
            changes_max,
        }
    }

    /// Records a commit, with its item unless nothing of the item is left to return. Commits come
    /// in the order of minting.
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

    /// What changed in a range since `marker`.
    pub(super) fn since(
        &self,
        dots: &Dots,
        partition: PartitionHash,
        range: &KeyRange,
        marker: &SeenMarker,
    ) -> Changes {
        // A marker that names a writer id no longer in the history would not be recognised.
        // Serial numbers continue under the newest writer id.
        let named = |dot: &Dot| match dots.end_of(dot.writer) {
            Some(_) => (dot.writer, dot.time),
            None => (dots.writer(), dot.time),
        };
        let reach = SeenMarker {
            seen: self.committed.iter().map(named).collect(),
        };

        // Only this replica's writer ids count, each as far as its history goes here.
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
