//! The writes that clients of a cluster may rely on: those that were acknowledged, and those that a
//! read has returned. Every later read must return them, or what overwrote them.

use crate::keyspace::{ITEM_COUNT, ItemIndex};
use crate::oracle::{WriteId, Writes};

#[derive(Default)]
pub(crate) struct Promises([Writes; ITEM_COUNT]);

impl Promises {
    /// The writes that a read must reflect if it begins now.
    pub(crate) fn of(&self, at: ItemIndex) -> Writes {
        self.0[at.0]
    }

    pub(crate) fn keep(&mut self, at: ItemIndex, id: WriteId) {
        self.0[at.0].insert(id);
    }

    /// A single node lost data: from now on, clients may rely only on what it still holds.
    pub(crate) fn reset(&mut self, at: ItemIndex, live: Writes) {
        self.0[at.0] = live;
    }

    pub(crate) fn keep_all(&mut self, at: ItemIndex, ids: &Writes) {
        self.0[at.0].extend(ids);
    }
}
