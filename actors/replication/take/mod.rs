//! Take: reads the first items of a range and deletes them, so that each value goes to at most one client.
//!
//! ```text
//! Replicas::take ─▶ the shard's leader ─▶ read a page at a quorum ─▶ delete it, each item if its ETag is unchanged
//!                                                  ▲                                  │
//!                                                  └───────────── refused ◀───────────┘
//! ```
//!
//! The conditional delete alone makes a take correct. The rest makes it fast: takes run at the node that decides the
//! shard's conditional writes, and skip the items that others have claimed there. Otherwise all takers would read the same
//! head of a queue, and only one would win each round.

pub(super) mod claims;
pub(super) mod shell;

use troupe_base::ids::{Partition, SortKey};
use troupe_causality::Item;
use troupe_store::range::KeyRange;

/// What a take asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeQuery {
    /// The partition.
    pub partition: Partition,
    /// Which sort keys, and from which end.
    pub range: KeyRange,
    /// Items at most: 1 to [`troupe_base::limits::TAKE_ITEMS_MAX`].
    pub items_max: usize,
    /// Bytes of sort keys and values at most. The caller has reserved the memory to answer with that many.
    pub bytes_max: usize,
}

/// The outcome of a take that did not fail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Taken {
    /// These items are deleted, and are shown as they were before. There are none only if every value that the range held
    /// when the take began has been deleted or replaced.
    Items(Vec<(SortKey, Item<'static>)>),
    /// Nothing was deleted, because the first item has this many bytes. The caller may reserve them and ask again.
    TooLarge(usize),
}
