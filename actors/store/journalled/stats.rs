//! Statistics of a journalled store.

use crate::lmdb::StoreStats;
use std::time::Duration;

/// How far the tree is behind the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JournalStats {
    /// Bytes of the journal that hold records which the tree may lack.
    pub journal_bytes: u64,
    /// The journal's capacity.
    pub journal_bytes_max: u64,
    /// Approximate memory use of the memtables.
    pub memtable_bytes: u64,
    /// How long the last checkpoint took.
    pub last_checkpoint: Duration,
    /// The groups that were committed since the newest one that the tree holds.
    pub lag_groups: u64,
    /// The age of the oldest row in the active memtable.
    pub lag: Duration,
    /// Whether a checkpoint is in progress.
    pub is_checkpointing: bool,
    /// Commits since the store was opened.
    pub commits: Commits,
}

/// Totals over committed groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Commits {
    /// The number of groups.
    pub groups: u64,
    /// Rows in them.
    pub rows: u64,
    /// Their total duration, from the first lookup to the end of the sync.
    pub took: Duration,
}

/// How full a store is, and how far its tree is behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeStats {
    /// The tree's size. The item and partition counts include the memtables.
    pub tree: StoreStats,
    /// The journal's state.
    pub journal: JournalStats,
}
