//! Stamps: how far the stores had come when a subscriber last read, and last received something.
//!
//! A seen marker says "I have everything up to here", and a stamp "I have nothing beyond here".
//! See `docs/design/history.md`. A stamp is sealed like a marker, as pairs of 64 bits:
//!
//! ```text
//! stamp      head, node*, [received, node*]
//! head       "stamped!" ‖ time of issue in ms, 56 bits ‖ needed, 8 bits
//! received   "received" ‖ needed, 64 bits
//! node       its id's first 32 bits ‖ timeline, 48 bits ‖ commit number, 48 bits
//! ```

use serde::{Deserialize, Serialize};
use troupe_base::clock::WallMs;
use troupe_base::ids::{NodeId, WriterId};

/// Begins a stamp. Writer ids are random, so no shard has it.
pub(crate) const STAMPED: WriterId = WriterId(u64::from_be_bytes(*b"stamped!"));

/// Begins the second frontier of a stamp.
const RECEIVED: WriterId = WriterId(u64::from_be_bytes(*b"received"));

const LOW_48_BITS: u64 = (1 << 48) - 1;

/// The random name of one store's changes from a start to a stop or a sleep. It is never used
/// again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Timeline(u64);

impl Timeline {
    /// Takes the low 48 bits of a random number.
    pub const fn new(random: u64) -> Timeline {
        Timeline(random & LOW_48_BITS)
    }

    pub const fn number(self) -> u64 {
        self.0
    }
}

/// One commit that changed the items of a store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct StoreChange {
    pub timeline: Timeline,
    /// Counts the store's changes from 1, through all its timelines.
    pub commit_number: u64,
}

impl StoreChange {
    /// Whether a store whose last change is this one certainly has `earlier`.
    pub fn continues(self, earlier: StoreChange) -> bool {
        self.timeline == earlier.timeline && self.commit_number >= earlier.commit_number
    }
}

/// Enough of a node's id to tell it from the other nodes of a stamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct NodeTag(u32);

impl NodeTag {
    pub fn of(node: NodeId) -> NodeTag {
        let [a, b, c, d, ..] = node.0;
        NodeTag(u32::from_be_bytes([a, b, c, d]))
    }
}

/// The last change of each of a subscriber's replicas, at some moment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Frontier {
    pub changes: Vec<(NodeTag, StoreChange)>,
    /// If a shard's replicas still have this many of `changes`, they have all that a subscriber
    /// could see of the shard at that moment.
    pub needed: u8,
}

impl Frontier {
    /// No history contains it.
    pub const GONE: Frontier = Frontier {
        changes: Vec::new(),
        needed: 1,
    };

    /// The change that it names for `node`.
    pub fn change_at(&self, node: NodeId) -> Option<StoreChange> {
        self.change_of(NodeTag::of(node))
    }

    /// How many more of its changes would have to be vouched for; 0 if it is contained.
    pub fn missing(&self, is_covered: impl Fn(StoreChange) -> bool) -> usize {
        let covered = self.changes.iter().filter(|(_, it)| is_covered(*it));
        usize::from(self.needed).saturating_sub(covered.count())
    }

    /// Whether it certainly lies at or after `earlier`, at each node of that.
    pub fn continues(&self, earlier: &Frontier) -> bool {
        let is_continued = |&(tag, change): &(NodeTag, StoreChange)| {
            self.change_of(tag).is_some_and(|it| it.continues(change))
        };
        earlier.changes.iter().all(is_continued)
    }

    fn change_of(&self, tag: NodeTag) -> Option<StoreChange> {
        let found = self.changes.iter().find(|(named, _)| *named == tag);
        found.map(|(_, change)| *change)
    }

    fn pairs(&self) -> impl Iterator<Item = (WriterId, u64)> {
        self.changes.iter().map(|(NodeTag(node), change)| {
            let timeline = change.timeline.0 & LOW_48_BITS;
            let high = (u64::from(*node) << 32) | (timeline >> 16);
            let low = (timeline << 48) | (change.commit_number & LOW_48_BITS);
            (WriterId(high), low)
        })
    }

    /// The first pair ends with `needed`.
    fn from_pairs(pairs: &[(WriterId, u64)]) -> Option<Frontier> {
        let ((_, head), nodes) = pairs.split_first()?;
        let unpack = |&(WriterId(high), low): &(WriterId, u64)| {
            let change = StoreChange {
                timeline: Timeline::new((high << 16) | (low >> 48)),
                commit_number: low & LOW_48_BITS,
            };
            (NodeTag((high >> 32) as u32), change)
        };
        Some(Frontier {
            changes: nodes.iter().map(unpack).collect(),
            needed: head.to_le_bytes()[0],
        })
    }
}

/// What a subscriber's cursor and its items rely on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryStamp {
    /// As of its last read. If the store lacks that, its cursor has expired.
    pub read: Frontier,
    /// As of its last item, listing or write, if it has received nothing in later reads.
    pub idle_since: Option<Frontier>,
    /// Never decides whether something was lost, only whether that loss is news, and whether the
    /// subscriber was served by a clock that was ahead.
    pub issued: WallMs,
}

impl HistoryStamp {
    /// Covers all that the subscriber holds.
    pub fn received(&self) -> &Frontier {
        self.idle_since.as_ref().unwrap_or(&self.read)
    }

    /// The changes of both frontiers.
    pub fn changes(&self) -> impl Iterator<Item = StoreChange> {
        let frontiers = std::iter::once(&self.read).chain(&self.idle_since);
        let named = frontiers.flat_map(|frontier| &frontier.changes);
        named.map(|(_, change)| *change)
    }

    /// The pairs that are sealed.
    pub fn to_pairs(&self) -> Vec<(WriterId, u64)> {
        let mut pairs = vec![(STAMPED, (self.issued.0 << 8) | u64::from(self.read.needed))];
        pairs.extend(self.read.pairs());
        if let Some(received) = &self.idle_since {
            pairs.push((RECEIVED, received.needed.into()));
            pairs.extend(received.pairs());
        }
        pairs
    }

    /// The inverse of [`HistoryStamp::to_pairs`]; `None` if the pairs are no stamp.
    pub fn from_pairs(pairs: &[(WriterId, u64)]) -> Option<HistoryStamp> {
        let [(STAMPED, head), ..] = pairs else {
            return None;
        };
        let second = pairs.iter().position(|(name, _)| *name == RECEIVED);
        let (read, received) = pairs.split_at(second.unwrap_or(pairs.len()));
        Some(HistoryStamp {
            read: Frontier::from_pairs(read)?,
            idle_since: Frontier::from_pairs(received),
            issued: WallMs(head >> 8),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SeenMarker;
    use proptest::prelude::*;

    fn frontier() -> impl Strategy<Value = Frontier> {
        let change = (any::<u32>(), any::<u64>(), 0..LOW_48_BITS);
        let change = change.prop_map(|(node, timeline, commit_number)| {
            let timeline = Timeline::new(timeline);
            (
                NodeTag(node),
                StoreChange {
                    timeline,
                    commit_number,
                },
            )
        });
        (prop::collection::vec(change, 0..8), any::<u8>())
            .prop_map(|(changes, needed)| Frontier { changes, needed })
    }

    proptest! {
        #[test]
        fn a_marker_carries_a_stamp_beside_its_sequence_numbers(
            read in frontier(), idle_since in prop::option::of(frontier()), issued in 0..LOW_48_BITS,
        ) {
            let stamp = HistoryStamp { read, idle_since, issued: WallMs(issued) };
            let plain = SeenMarker { seen: vec![(WriterId(1), 2)] };

            let mut marker = plain.stamped(&stamp).issued_at(WallMs(3));
            prop_assert_eq!(marker.sequence_numbers().count(), 1);
            prop_assert_eq!(marker.take_stamp(), Some(stamp));
            prop_assert_eq!(marker, plain.issued_at(WallMs(3)));
        }
    }
}
