//! History stamps, which let the cluster detect that it has lost data that a subscriber (a client
//! that polls or watches) has seen. A stamp records the last commit of each replica's store when
//! the subscriber last read, and when it last received an item.
//!
//! A seen marker says "I have everything up to here", and a stamp says "I have nothing beyond
//! here". See `actors/polls/design/commit-history.md`. A stamp is sealed like a seen marker, as pairs of 64-bit
//! numbers:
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

/// A reserved writer id that marks the first pair of an encoded history stamp. Real writer ids are
/// random, so they do not collide with it.
pub(crate) const STAMPED: WriterId = WriterId(u64::from_be_bytes(*b"stamped!"));

/// A reserved writer id that marks the start of the second frontier (`idle_since`) in an encoded
/// history stamp.
const RECEIVED: WriterId = WriterId(u64::from_be_bytes(*b"received"));

const LOW_48_BITS: u64 = (1 << 48) - 1;

/// A random id for one uninterrupted run of a node's store, from its start until the node stops or
/// is suspended. Each commit belongs to one timeline, and an id is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Timeline(u64);

impl Timeline {
    /// Creates a timeline id from the low 48 bits of `random`.
    pub const fn new(random: u64) -> Timeline {
        Timeline(random & LOW_48_BITS)
    }

    pub const fn number(self) -> u64 {
        self.0
    }
}

/// Identifies one commit that changed items in a node's store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct StoreChange {
    pub timeline: Timeline,
    /// The position of the commit among the store's changes. It starts at 1, and keeps counting
    /// across timelines.
    pub commit_number: u64,
}

impl StoreChange {
    /// Returns whether this commit is in the same timeline as `earlier`, and not before it. If so,
    /// a store that has this commit certainly has `earlier` too.
    pub fn continues(self, earlier: StoreChange) -> bool {
        self.timeline == earlier.timeline && self.commit_number >= earlier.commit_number
    }
}

/// The first 32 bits of a node id, which are enough to distinguish the nodes in a history stamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct NodeTag(u32);

impl NodeTag {
    pub fn of(node: NodeId) -> NodeTag {
        let [a, b, c, d, ..] = node.0;
        NodeTag(u32::from_be_bytes([a, b, c, d]))
    }
}

/// The last commit of each replica that a subscriber reads from, at one point in time.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Frontier {
    pub changes: Vec<(NodeTag, StoreChange)>,
    /// The number of commits in `changes` that must survive. If a shard's replicas still have this
    /// many of them, they have everything that a subscriber could have seen of the shard when the
    /// frontier was taken.
    pub needed: u8,
}

impl Frontier {
    /// A frontier that always counts as lost, because it needs one surviving commit and lists none.
    pub const GONE: Frontier = Frontier {
        changes: Vec::new(),
        needed: 1,
    };

    /// Returns the commit that the frontier records for `node`, if any.
    pub fn change_at(&self, node: NodeId) -> Option<StoreChange> {
        self.change_of(NodeTag::of(node))
    }

    /// Returns by how many commits the frontier falls short of `needed`. `is_confirmed` tells
    /// whether a commit is confirmed to have survived. A result of 0 means that the replicas still
    /// contain the frontier.
    pub fn missing(&self, is_confirmed: impl Fn(StoreChange) -> bool) -> usize {
        let confirmed = self.changes.iter().filter(|(_, it)| is_confirmed(*it));
        usize::from(self.needed).saturating_sub(confirmed.count())
    }

    /// Returns whether this frontier is certainly at or after `earlier`: for each node in
    /// `earlier`, it has the same or a later commit of the same timeline.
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

    /// Decodes a frontier. The low byte of the first pair is `needed`, and each further pair is the
    /// commit of one node. Returns `None` if `pairs` is empty.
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

/// The replica commits that a subscriber's cursor and its received items depend on. The cluster
/// checks them when the subscriber resumes, to detect that data was rolled back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryStamp {
    /// The replicas' last commits at the subscriber's last read. If the cluster no longer contains
    /// this frontier, the subscriber's cursor has expired.
    pub read: Frontier,
    /// Each replica's latest commit at the time of the subscriber's last activity (receiving an
    /// item or a listing, or writing). Set only while the subscriber's reads return nothing.
    pub idle_since: Option<Frontier>,
    /// When the stamp was issued. This time is never used to decide whether data was lost. It only
    /// tells whether a loss is newly discovered, and whether the subscriber was served by a node
    /// whose clock was ahead.
    pub issued: WallMs,
}

impl HistoryStamp {
    /// Returns the frontier that covers everything the subscriber has received: `idle_since` if it
    /// is set, and otherwise `read`.
    pub fn received(&self) -> &Frontier {
        self.idle_since.as_ref().unwrap_or(&self.read)
    }

    /// Returns the commits in `read` and in `idle_since`.
    pub fn changes(&self) -> impl Iterator<Item = StoreChange> {
        let frontiers = std::iter::once(&self.read).chain(&self.idle_since);
        let named = frontiers.flat_map(|frontier| &frontier.changes);
        named.map(|(_, change)| *change)
    }

    /// Encodes the stamp as pairs of 64-bit numbers, ready to be sealed.
    pub fn to_pairs(&self) -> Vec<(WriterId, u64)> {
        let mut pairs = vec![(STAMPED, (self.issued.0 << 8) | u64::from(self.read.needed))];
        pairs.extend(self.read.pairs());
        if let Some(received) = &self.idle_since {
            pairs.push((RECEIVED, received.needed.into()));
            pairs.extend(received.pairs());
        }
        pairs
    }

    /// Decodes the result of [`HistoryStamp::to_pairs`]. Returns `None` if the pairs are not a
    /// stamp.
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
