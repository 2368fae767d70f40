//! The store of a node: a journal and a memtable in front of a tree.
//!
//! ```text
//!              ┌── append, one sync ──▶ journal      what a writer waits for
//!  a group ────┤                                     ┌────────┐   ┌────────┐   ┌──────┐
//!              └── then its rows ──▶                 │ active │──▶│ frozen │──▶│ tree │
//!                                                    └────────┘   └────────┘   └──────┘
//!                                             freeze ─────┘            │           │
//!                             checkpoint: sorted, in bounded transactions ─────────┘
//! ```
//!
//! A group of writes becomes one record in the journal. Once the record is synced, its rows are
//! inserted into the *active* memtable. A *checkpoint* freezes that memtable, writes it to the
//! tree, and frees the space of its records in the journal. A reader sees the newest state of each
//! row among the active memtable, the frozen memtable and the tree.
//!
//! A checkpoint writes rows in key order and in bounded LMDB transactions, so that rows share pages
//! and no transaction occupies the disk for long. The tree's `applied` row, which marks where
//! replay starts, advances in the last transaction. After a crash during a checkpoint, recovery
//! therefore finds all of the records in the journal and applies them again.
//!
//! Invariants:
//!
//! * **Durable before visible.** A row enters a memtable only after its record is synced (with
//!   relaxed durability: appended).
//! * **The tree is never ahead of the journal.** A frozen memtable's records are synced before its
//!   first row reaches the tree. The tree stores the sequence number of the last record of which it
//!   may contain rows, and recovery rejects a journal that ends earlier.
//! * **Journal space is freed last**, after the transaction with the last row and the `applied` row
//!   is durable.
//! * **A snapshot's memtables match its tree view** (`snapshot.rs`). Otherwise an old memtable
//!   could hide a newer row, or a row could be in neither.

mod folders;
pub(crate) mod marks;
mod snapshot;
mod store;

pub use folders::files_folder;
pub(crate) use folders::store_folder;
pub use folders::{JournalOptions, NodeStore, StoreOptions};
pub use snapshot::JournalledSnapshot;
pub use store::{CheckpointStep, JournalledStore};

#[cfg(test)]
mod tests;

use crate::lmdb::StoreStats;
use std::time::Duration;

/// How durable the writes of a commit are when the commit returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// A commit returns after its journal record is synced, and survives any crash.
    Strict,
    /// A commit returns after its journal record is written to the page cache, and survives a crash
    /// of the process. A crash of the machine may lose the commits of the last
    /// [`RELAXED_SYNC_INTERVAL_MS`](troupe_base::limits::RELAXED_SYNC_INTERVAL_MS), but never only
    /// a part of a commit.
    Relaxed,
}

/// Statistics about the journal, the memtables and the checkpoint lag.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JournalStats {
    /// The journal space occupied by records that are not fully checkpointed, in bytes.
    pub journal_bytes: u64,
    /// The journal's capacity, in bytes.
    pub journal_bytes_max: u64,
    /// The approximate memory use of the memtables, in bytes.
    pub memtable_bytes: u64,
    /// How long the last checkpoint took.
    pub last_checkpoint: Duration,
    /// The number of commit groups that are not fully checkpointed.
    pub lag_groups: u64,
    /// The age of the oldest row in the active memtable.
    pub lag: Duration,
    pub is_checkpointing: bool,
    /// Totals over the commits since the store was opened.
    pub commits: Commits,
}

/// Cumulative statistics about the commit groups that were written to the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Commits {
    pub groups: u64,
    /// The total number of rows that the commits set or removed.
    pub rows: u64,
    /// The total duration of the commits, each measured from its first lookup to the end of its
    /// sync.
    pub took: Duration,
}

/// Statistics about the size of a node's store and its checkpoint lag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeStats {
    /// The tree's size. The item and partition counts include the memtables.
    pub tree: StoreStats,
    pub journal: JournalStats,
}
