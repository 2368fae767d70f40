//! Reading what changed at a sole replica: one pass over its rows, with nothing to merge.

use crate::range_read::core::{ItemFilter, ItemsReader};
use crate::range_read::cursor::Selection;
use troupe_causality::SeenMarker;
use troupe_shard::{Changes, Since};
use troupe_store::range::KeyRange;

/// A reader of the items that changed.
///
/// Its snapshots are taken after the shard reported the changes. They therefore contain everything that the marker covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesReader {
    /// Reads the changed items.
    pub items: ItemsReader,
    /// The client's next seen marker.
    pub marker: SeenMarker,
}

impl ChangesReader {
    /// A reader of the `changes` that the shard reported for `range`.
    pub fn new(range: KeyRange, changes: Changes) -> ChangesReader {
        let selection = match changes.since {
            Since::Everything | Since::Unseen => Selection::Range(range),
            Since::Recent(keys) => Selection::Keys(keys),
        };
        let filter = ItemFilter { with_tombstones: true, conflicts_only: false, unseen: changes.unseen };
        ChangesReader { items: ItemsReader::new(selection, filter, None), marker: changes.marker }
    }
}
