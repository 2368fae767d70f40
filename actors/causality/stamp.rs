//! Stamps: how far the stores had come when a follower last received something from them.
//!
//! A seen marker says "I have everything up to here", and a stamp "I have nothing beyond here".
//! See `docs/design/history.md`. A stamp is sealed like a marker, as pairs of 64 bits:
//!
//! ```text
//! first pair   "stamped!"  ‖ time of issue in ms, 56 bits ‖ needed, 8 bits
//! each node    its id's first 32 bits ‖ timeline, 48 bits ‖ position, 48 bits
//! ```

use serde::{Deserialize, Serialize};
use troupe_base::clock::WallMs;
use troupe_base::ids::{NodeId, WriterId};

/// Begins a stamp. Writer ids are random, so no shard has it.
pub(crate) const STAMPED: WriterId = WriterId(u64::from_be_bytes(*b"stamped!"));

const LOW_48_BITS: u64 = (1 << 48) - 1;

/// The random name of one run of one store, up to a stop or a sleep. It is never used again.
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
    pub position: u64,
}

impl StoreChange {
    /// Whether a store whose last change is this one certainly has `earlier`.
    pub fn continues(self, earlier: StoreChange) -> bool {
        self.timeline == earlier.timeline && self.position >= earlier.position
    }
}

/// Enough of a node's id to tell it from the other nodes of a stamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodeTag(u32);

impl NodeTag {
    pub fn of(node: NodeId) -> NodeTag {
        let [a, b, c, d, ..] = node.0;
        NodeTag(u32::from_be_bytes([a, b, c, d]))
    }
}

/// The last change of each node from which a follower may have received something.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryStamp {
    pub changes: Vec<(NodeTag, StoreChange)>,
    /// If a shard's replicas still have this many of `changes`, they have all that the follower
    /// has seen of the shard.
    pub needed: u8,
    /// Never decides whether something was lost, only whether that loss is news, and whether the
    /// follower was served by a clock that was ahead.
    pub issued: WallMs,
}

impl HistoryStamp {
    /// The change that it names for `node`.
    pub fn change_at(&self, node: NodeId) -> Option<StoreChange> {
        let tag = NodeTag::of(node);
        let found = self.changes.iter().find(|(named, _)| *named == tag);
        found.map(|(_, change)| *change)
    }

    /// The pairs that are sealed.
    pub fn to_pairs(&self) -> Vec<(WriterId, u64)> {
        let mut pairs = vec![(STAMPED, (self.issued.0 << 8) | u64::from(self.needed))];
        for (NodeTag(node), change) in &self.changes {
            let timeline = change.timeline.0 & LOW_48_BITS;
            let high = (u64::from(*node) << 32) | (timeline >> 16);
            let low = (timeline << 48) | (change.position & LOW_48_BITS);
            pairs.push((WriterId(high), low));
        }
        pairs
    }

    /// The inverse of [`HistoryStamp::to_pairs`]; `None` if the pairs are no stamp.
    pub fn from_pairs(pairs: &[(WriterId, u64)]) -> Option<HistoryStamp> {
        let [(STAMPED, head), nodes @ ..] = pairs else {
            return None;
        };
        let unpack = |&(WriterId(high), low): &(WriterId, u64)| {
            let change = StoreChange {
                timeline: Timeline::new((high << 16) | (low >> 48)),
                position: low & LOW_48_BITS,
            };
            (NodeTag((high >> 32) as u32), change)
        };
        Some(HistoryStamp {
            changes: nodes.iter().map(unpack).collect(),
            needed: head.to_le_bytes()[0],
            issued: WallMs(head >> 8),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SeenMarker;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_marker_carries_a_stamp_beside_its_positions(
            changes: Vec<(u32, u64, u64)>, needed: u8, issued in 0..LOW_48_BITS,
        ) {
            let change = |(node, timeline, position): (u32, u64, u64)| {
                let timeline = Timeline::new(timeline);
                (NodeTag(node), StoreChange { timeline, position: position & LOW_48_BITS })
            };
            let changes = changes.into_iter().map(change).collect();
            let stamp = HistoryStamp { changes, needed, issued: WallMs(issued) };
            let plain = SeenMarker { seen: vec![(WriterId(1), 2)] };

            let mut marker = plain.stamped(&stamp).issued_at(WallMs(3));
            prop_assert_eq!(marker.positions().count(), 1);
            prop_assert_eq!(marker.take_stamp(), Some(stamp));
            prop_assert_eq!(marker, plain.issued_at(WallMs(3)));
        }
    }
}
