//! The node's handle to the tombstone collector.

use arc_swap::ArcSwap;
use std::sync::Arc;

/// Counters of tombstone collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CollectionProgress {
    /// Tombstones collected since the start.
    pub forgotten: u64,
    /// Tombstones that the last pass kept: they are too young, or not known to have reached all replicas.
    pub kept: u64,
    /// Passes over all shards since the start.
    pub passes: u64,
    /// Shards finished in the current pass; `None` between passes.
    pub shards: Option<usize>,
}

/// A handle to the tombstone collection of a running node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct TombstoneCollector {
    pub(super) progress: Arc<ArcSwap<CollectionProgress>>,
}

impl TombstoneCollector {
    /// The current counters.
    pub fn progress(&self) -> CollectionProgress {
        **self.progress.load()
    }
}
