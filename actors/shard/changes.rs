//! What changed in a range since a seen marker.

use std::collections::{BTreeSet, VecDeque};
use troupe_base::clock::WallMs;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{ItemKey, PartitionHash, SortKey, WriterId};
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{Dot, SeenMarker};
use troupe_store::Position;
use troupe_store::range::KeyRange;

/// The answer to "what changed since this marker?".
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// The new marker. Any snapshot taken from now on contains everything that it covers.
    pub marker: SeenMarker,
    /// Where the changes are.
    pub since: Since,
    /// Selects the rows that changed since the old marker; `None` if that marker covers nothing of this replica.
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

/// Selects the rows of this replica that a reader has not seen. An item's live dots cannot do that: a merge may bring
/// dots that are older than the marker, or bring none and only remove values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unseen {
    /// The reader has seen everything up to this position.
    after: Position,
}

impl Unseen {
    /// For a reader that has seen everything up to `after`.
    #[cfg(test)]
    pub(super) fn after(after: Position) -> Unseen {
        Unseen { after }
    }

    /// Whether the reader has not seen the row of this replica that changed at `changed`.
    pub fn is_unseen(self, changed: Position) -> bool {
        changed > self.after
    }
}

/// The latest commits of a shard. They spare a reader that keeps up a scan of its range.
///
/// Positions ascend as long as the shard is open, whichever of its writer ids mints.
#[derive(Clone, Debug)]
pub(super) struct RecentChanges {
    /// Every commit above this position is in `changes`.
    floor: u64,
    /// Ascending by position.
    changes: VecDeque<(u64, ItemKey)>,
    /// The newest committed position.
    committed: Option<Dot>,
    /// The writer id that was minting when the shard was opened, and the position that it had reached.
    opened: Option<Dot>,
    /// The first position that was committed since.
    first_commit: Option<u64>,
    /// The last writer id of the previous epoch, and the highest of its positions that the rows may have.
    previous: Option<Dot>,
    changes_max: usize,
}

impl RecentChanges {
    /// Starts with a history that reaches up to `committed`, and remembers at most `changes_max` commits. If another
    /// epoch came before, `previous` is its last writer id, with the watermark that it left.
    pub(super) fn new(committed: Option<Dot>, previous: Option<Dot>, changes_max: usize) -> RecentChanges {
        RecentChanges {
            floor: committed.map_or(0, |dot| dot.time),
            changes: VecDeque::new(),
            committed,
            opened: committed,
            first_commit: None,
            previous,
            changes_max,
        }
    }

    /// Records a commit, with its item unless nothing of the item is left to return. Commits come in the order of
    /// minting.
    pub(super) fn committed(&mut self, dot: Dot, key: Option<ItemKey>) {
        self.committed = Some(dot);
        self.first_commit.get_or_insert(dot.time);
        let Some(key) = key else { return };
        if self.changes.len() >= self.changes_max
            && let Some((time, _)) = self.changes.pop_front()
            && !is_on(Mutation::RingFloorNotRaised)
        {
            self.floor = time;
        }
        self.changes.push_back((dot.time, key));
    }

    /// What changed in a range since `marker`. `writers` are the shard's, oldest first.
    pub(super) fn since(
        &self,
        writers: &[WriterId],
        partition: PartitionHash,
        range: &KeyRange,
        marker: &SeenMarker,
    ) -> Changes {
        // A marker that names a writer id no longer in the history would not be recognised. Positions continue under the
        // newest writer id.
        let named = |dot: &Dot| match writers.last() {
            Some(newest) if !writers.contains(&dot.writer) => (*newest, dot.time),
            Some(_) | None => (dot.writer, dot.time),
        };
        let reach = SeenMarker { seen: self.committed.iter().map(named).collect() };
        let Some(after) = self.seen_up_to(writers, marker) else {
            return Changes { marker: reach, since: Since::Everything, unseen: None };
        };
        let since = if self.floor <= after {
            Since::Recent(self.recent(after, partition, range))
        } else {
            coverage::reach(Situation::MarkerOlderThanRecentChanges);
            Since::Unseen
        };
        Changes { marker: reach, since, unseen: Some(Unseen { after: Position(after) }) }
    }

    /// Whether the holder of `marker` may have received changes that a restore has undone. No row tells of those.
    ///
    /// The watermark proves a restore only to a marker beyond it, and only in the next epoch. So a marker from before
    /// `restored_at` counts too, unless it names the present writer id: then the clock that dated it was behind.
    pub(super) fn is_undone(&self, marker: &SeenMarker, restored_at: WallMs) -> bool {
        let Some(issued) = marker.issued() else { return false };
        let time_of = |dot: Dot| marker.positions().find(|pair| pair.0 == dot.writer).map(|pair| pair.1);
        let is_ahead = self.previous.is_some_and(|end| time_of(end).is_some_and(|time| time > end.time));
        let is_lost = self.opened.and_then(time_of).is_some_and(|time| !self.has_reached(time));
        let is_older = issued < restored_at && self.committed.and_then(time_of).is_none();
        ((is_ahead || is_lost) && !is_on(Mutation::MarkerAheadLowered))
            || (is_older && !is_on(Mutation::MarkerFromBeforeRestoreAccepted))
    }

    /// Whether this history can have had `position`. A disk that was rolled back to a clean stop resumes its epoch. The
    /// positions that it lost are beyond its watermark, and before the time of its first new commit.
    fn has_reached(&self, position: u64) -> bool {
        let is_within = |end: Option<Dot>| end.is_some_and(|end| position <= end.time);
        is_within(self.opened)
            || (self.first_commit.is_some_and(|first| first <= position) && is_within(self.committed))
    }

    /// The position up to which the reader has seen everything; `None` if that is not known.
    ///
    /// The rows of the previous epoch are a prefix of its last writer id's history. A restored image cuts that prefix off
    /// at its watermark. Where the histories of earlier writer ids were cut off is not known.
    fn seen_up_to(&self, writers: &[WriterId], marker: &SeenMarker) -> Option<u64> {
        // If the first writer id has left the history, all remaining writer ids are newer.
        let first = self.opened.map(|opened| opened.writer);
        let since_opened = writers.iter().position(|writer| first == Some(*writer)).unwrap_or(0);
        let position = |&(writer, time): &(WriterId, u64)| {
            if writers[since_opened..].contains(&writer) || is_on(Mutation::MarkerOfAnotherReplica) {
                return Some(time);
            }
            self.previous.filter(|previous| previous.writer == writer).map(|previous| time.min(previous.time))
        };
        marker.seen.iter().filter_map(position).max()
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

    #[test]
    fn a_marker_beyond_the_watermark_or_from_before_a_restore_is_undone() {
        let dot = |writer| Some(Dot { writer: WriterId(writer), time: 50 });
        let is_undone = |writer, time, restored_at| {
            let marker = SeenMarker { seen: vec![(WriterId(writer), time)] }.issued_at(WallMs(100));
            RecentChanges::new(dot(2), dot(1), 8).is_undone(&marker, WallMs(restored_at))
        };
        assert!(!is_undone(1, 50, 0), "a crash");
        assert!(is_undone(1, 51, 0));
        assert!(is_undone(1, 50, 101) && is_undone(9, 50, 101));
        assert!(!is_undone(1, 50, 100), "a crash after the restore");
        assert!(!is_undone(2, 50, 101), "the restored replica issued it");
    }

    #[test]
    fn a_marker_from_after_the_clean_stop_that_a_disk_was_rolled_back_to_is_undone() {
        let dot = |time| Dot { writer: WriterId(1), time };
        let undone = |recent: &RecentChanges| {
            let marker = |time| SeenMarker { seen: vec![(WriterId(1), time)] }.issued_at(WallMs(100));
            [49, 50, 51, 89, 90, 95, 96].map(|time| recent.is_undone(&marker(time), WallMs(0)))
        };
        let mut recent = RecentChanges::new(Some(dot(50)), None, 8);
        assert_eq!(undone(&recent), [false, false, true, true, true, true, true]);
        recent.committed(dot(90), None);
        recent.committed(dot(95), None);
        assert_eq!(undone(&recent), [false, false, true, true, false, false, true]);
    }

    #[test]
    fn a_position_continues_under_the_newest_writer_once_its_own_has_left_the_history() {
        let recent = RecentChanges::new(Some(Dot { writer: WriterId(1), time: 5 }), None, 8);
        let since = |marker: &SeenMarker| {
            recent.since(&[WriterId(2)], PartitionHash([0; 16]), &KeyRange::all(), marker)
        };
        let marker = since(&SeenMarker::default()).marker;
        assert_eq!(since(&marker).unseen, Some(Unseen { after: Position(5) }));
    }
}
