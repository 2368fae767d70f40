//! Clients that follow a range with polls, and what they have received.

use crate::keyspace::{ITEM_COUNT, ItemIndex, PARTITION_COUNT};
use crate::oracle::Writes;
use crate::random::Random;
use troupe_causality::SeenMarker;
use troupe_store::range::KeyRange;

/// A client that keeps a copy of a range up to date.
pub(crate) struct Follower {
    pub(crate) partition: usize,
    pub(crate) range: KeyRange,
    pub(crate) marker: Option<SeenMarker>,
    /// For each item, the last state that the follower received.
    pub(crate) view: [Writes; ITEM_COUNT],
    /// For each item, every write that the follower ever received, or that a restore has brought
    /// back.
    pub(crate) seen: [Writes; ITEM_COUNT],
    /// Items that a restore rolled back. The follower's copy of such an item may differ until the
    /// next write to it.
    pub(crate) excused: [bool; ITEM_COUNT],
    pub(crate) repeats: u32,
    /// The node's last commit and its number of starts at the last answer.
    pub(crate) answered_at: (u64, u64),
}

impl Follower {
    pub(crate) fn new(random: &mut Random) -> Follower {
        let range = if random.percent(60) {
            KeyRange::all()
        } else {
            KeyRange::prefix("a")
        };
        Follower {
            partition: random.below(PARTITION_COUNT),
            range,
            marker: None,
            view: Default::default(),
            seen: Default::default(),
            excused: Default::default(),
            repeats: 0,
            answered_at: (0, 0),
        }
    }

    /// Drops the marker and the copy, because the marker cannot be used any more.
    pub(crate) fn begin_again(&mut self) {
        self.marker = None;
        self.view = Default::default();
        self.seen = Default::default();
    }

    pub(crate) fn view(&self, at: ItemIndex) -> &Writes {
        &self.view[at.0]
    }
}
