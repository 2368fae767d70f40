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
//! tree, and frees its records' space in the journal. A reader sees the newest state among the
//! active memtable, the frozen one and the tree.
//!
//! A checkpoint writes rows in key order and in bounded transactions, so that rows share pages and
//! no transaction occupies the disk for long. The tree's `applied` row advances in the last one.
//! After a crash in between, recovery finds all of the records in the journal and applies them
//! again.
//!
//! Invariants:
//!
//! * **Durable before visible.** A row enters a memtable only after its record is synced (with
//!   relaxed durability: appended).
//! * **The tree is never ahead of the journal.** A frozen memtable's records are synced before its
//!   first row reaches the tree. The tree records the last sequence of which it may hold rows, and
//!   a journal that ends earlier is refused.
//! * **Journal space is freed last**, after the transaction with the last row and the `applied` row
//!   is durable.
//! * **A snapshot's memtables match its tree view** (`snapshot.rs`). Otherwise an old memtable
//!   could hide a newer row, or a row could be in neither.

mod folders;
pub(crate) mod marks;
mod snapshot;
mod store;

pub use folders::{JournalOptions, NodeStore, StoreOptions};
pub(crate) use folders::{files_folder, store_folder};
pub use snapshot::JournalledSnapshot;
pub use store::{CheckpointStep, JournalledStore};

#[cfg(test)]
mod tests;

use crate::lmdb::StoreStats;
use std::time::Duration;

/// When a commit returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// After its record is synced. The commit survives any crash.
    Strict,
    /// After its record is written to the page cache. The commit survives a crash of the process. A
    /// crash of the machine may lose the newest groups of the last
    /// [`RELAXED_SYNC_INTERVAL_MS`](troupe_base::limits::RELAXED_SYNC_INTERVAL_MS), each as a
    /// whole.
    Relaxed,
}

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
    pub is_checkpointing: bool,
    /// Commits since the store was opened.
    pub commits: Commits,
}

/// Totals over committed groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Commits {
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
    pub journal: JournalStats,
}
