//! Statistics of a journalled store.

use super::{JournalledStore, NodeStore};
use crate::clock::monotonic_now;
use crate::store::StoreError;
use crate::store::journal::JournalFile;
use crate::store::lmdb::StoreStats;
use crate::store::rows::Keyspace;
use crate::store::tree::Tree;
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

impl NodeStore {
    /// Collects statistics. Looks up each memtable row in the tree, so the cost grows with the checkpoint lag.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn stats(&self) -> Result<NodeStats, StoreError> {
        let snapshot = self.snapshot()?;
        let mut tree = self.tree.stats()?;
        tree.items = snapshot.rows(Keyspace::Items)?;
        tree.partitions = snapshot.rows(Keyspace::Partitions)?;
        Ok(NodeStats { tree, journal: self.journal_stats() })
    }
}

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// How far the tree is behind.
    pub fn journal_stats(&self) -> JournalStats {
        let writer = self.writer();
        let (since, tables) = (writer.active_since, self.tables.load());
        JournalStats {
            journal_bytes: writer.journal.used_bytes(),
            journal_bytes_max: writer.journal.capacity(),
            memtable_bytes: tables.bytes(),
            last_checkpoint: writer.last_checkpoint,
            lag_groups: writer.journal.last().sequence - writer.applied.sequence,
            lag: since.map_or(Duration::ZERO, |since| monotonic_now().saturating_duration_since(since)),
            commits: writer.commits,
            is_checkpointing: tables.frozen.is_some(),
        }
    }
}
