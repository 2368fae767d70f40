//! What changed in a range since a seen marker.

use super::dots::Dots;
use std::collections::{BTreeSet, VecDeque};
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
    /// The writer id that was minting when the shard was opened, and the position that it had
    /// reached.
    opened: Option<Dot>,
    /// The first position that was committed since.
    first_commit: Option<u64>,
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
            opened: committed,
            first_commit: None,
            changes_max,
        }
    }

    /// Records a commit, with its item unless nothing of the item is left to return. Commits come
    /// in the order of minting.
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

    /// What changed in a range since `marker`.
    pub(super) fn since(
        &self,
        dots: &Dots,
        partition: PartitionHash,
        range: &KeyRange,
        marker: &SeenMarker,
    ) -> Changes {
        // A marker that names a writer id no longer in the history would not be recognised.
        // Positions continue under the newest writer id.
        let named = |dot: &Dot| match dots.end_of(dot.writer) {
            Some(_) => (dot.writer, dot.time),
            None => (dots.writer(), dot.time),
        };
        let reach = SeenMarker {
            seen: self.committed.iter().map(named).collect(),
        };

        // Only this replica's writer ids count, each as far as its history goes here.
        let position = |(writer, time): (WriterId, u64)| {
            let end = dots
                .end_of(writer)
                .or(is_on(Mutation::MarkerOfAnotherReplica).then_some(time))?;
            Some(time.min(end))
        };
        let Some(after) = marker.positions().filter_map(position).max() else {
            return Changes {
                marker: reach,
                since: Since::Everything,
                unseen: None,
            };
        };

        let since = if self.floor <= after {
            Since::Recent(self.recent(after, partition, range))
        } else {
            coverage::reach(Situation::MarkerOlderThanRecentChanges);
            Since::Unseen
        };
        Changes {
            marker: reach,
            since,
            unseen: Some(Unseen {
                after: Position(after),
            }),
        }
    }

    /// Whether `marker` has a position that this history never reached, so that a restore has
    /// undone what its holder received.
    pub(super) fn is_ahead(&self, dots: &Dots, marker: &SeenMarker) -> bool {
        let is_ahead = |(writer, time): (WriterId, u64)| {
            let was_opened = self.opened.is_some_and(|opened| opened.writer == writer);
            dots.end_of(writer).is_some_and(|end| time > end)
                || (was_opened && !self.has_reached(time))
        };
        marker.issued().is_some()
            && marker.positions().any(is_ahead)
            && !is_on(Mutation::MarkerAheadLowered)
    }

    /// Whether this history can have had `position`. A disk that was rolled back to a clean stop
    /// resumes its epoch. The positions that it lost are beyond its watermark, and before the time
    /// of its first new commit.
    fn has_reached(&self, position: u64) -> bool {
        let is_within = |end: Option<Dot>| end.is_some_and(|end| position <= end.time);
        is_within(self.opened)
            || (self.first_commit.is_some_and(|first| first <= position)
                && is_within(self.committed))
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
    use troupe_base::clock::WallMs;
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
    fn a_marker_from_after_the_clean_stop_that_a_disk_was_rolled_back_to_is_undone() {
        let dot = |time| Dot {
            writer: WriterId(1),
            time,
        };
        let undone = |recent: &RecentChanges| {
            let marker = |time| {
                SeenMarker {
                    seen: vec![(WriterId(1), time)],
                }
                .issued_at(WallMs(100))
            };
            [49, 50, 51, 89, 90, 95, 96].map(|time| recent.is_ahead(&dots_of(1), &marker(time)))
        };
        let mut recent = RecentChanges::new(Some(dot(50)), 8);
        assert_eq!(
            undone(&recent),
            [false, false, true, true, true, true, true]
        );
        recent.committed(dot(90), None);
        recent.committed(dot(95), None);
        assert_eq!(
            undone(&recent),
            [false, false, true, true, false, false, true]
        );
    }

    #[test]
    fn a_position_continues_under_the_newest_writer_once_its_own_has_left_the_history() {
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
        assert_eq!(since(&marker).unseen, Some(Unseen { after: Position(5) }));
    }
}
