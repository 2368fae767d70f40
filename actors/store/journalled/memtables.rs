//! The memtables that readers consult before the tree.

use crate::memtable::Memtable;
use crate::rows::Keyspace;
use std::sync::Arc;

/// An immutable pair of memtables.
#[derive(Clone, Debug)]
pub(super) struct Memtables {
    /// Rows written since the last freeze.
    pub(super) active: Memtable,
    /// Rows that a checkpoint is writing to the tree.
    pub(super) frozen: Option<Arc<Memtable>>,
    /// Incremented when a memtable is frozen or dropped.
    pub(super) generation: u64,
}

impl Memtables {
    /// Replaces the active memtable.
    pub(super) fn with_active(&self, active: Memtable) -> Memtables {
        Memtables { active, frozen: self.frozen.clone(), generation: self.generation }
    }

    /// Freezes the active memtable.
    pub(super) fn with_frozen(&self, frozen: Arc<Memtable>) -> Memtables {
        Memtables { active: Memtable::default(), frozen: Some(frozen), generation: self.generation + 1 }
    }

    /// Drops the frozen memtable after its checkpoint.
    pub(super) fn without_frozen(&self) -> Memtables {
        Memtables { active: self.active.clone(), frozen: None, generation: self.generation + 1 }
    }

    /// The newest entry for a row: `None` if there is none, `Some(None)` if the row was removed.
    pub(super) fn row(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<&[u8]>> {
        self.active.row(keyspace, key).or_else(|| self.frozen.as_ref()?.row(keyspace, key))
    }

    /// Whether the tree holds everything.
    pub(super) fn are_empty(&self) -> bool {
        self.layers().next().is_none()
    }

    /// The non-empty memtables, newest first.
    pub(super) fn layers(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(self.frozen.as_deref()).filter(|table| !table.is_empty())
    }

    /// Approximate memory use.
    pub(super) fn bytes(&self) -> u64 {
        self.layers().map(Memtable::bytes).sum()
    }
}
