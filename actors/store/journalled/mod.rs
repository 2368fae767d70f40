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
//! A group of writes becomes one record in the journal. Once the record is synced, its rows are inserted into the
//! *active* memtable. A *checkpoint* freezes that memtable, writes it to the tree, and frees its records' space in the
//! journal. A reader sees the newest state among the active memtable, the frozen one and the tree.
//!
//! A checkpoint writes rows in key order and in bounded transactions, so that rows share pages and no transaction
//! occupies the disk for long. The tree's `applied` row advances in the last one. After a crash in between, recovery
//! finds all of the records in the journal and applies them again.
//!
//! Invariants:
//!
//! * **Durable before visible.** A row enters a memtable only after its record is synced (with relaxed durability:
//!   appended).
//! * **The tree is never ahead of the journal.** A frozen memtable's records are synced before its first row reaches
//!   the tree. The tree records the last sequence of which it may hold rows, and a journal that ends earlier is
//!   refused.
//! * **Journal space is freed last**, after the transaction with the last row and the `applied` row is durable.
//! * **A snapshot's memtables match its tree view** (`snapshot.rs`). Otherwise an old memtable could hide a newer row,
//!   or a row could be in neither.

mod durability;
mod folders;
mod marks;
mod memtables;
mod merge;
mod node_store;
mod pace;
mod snapshot;
mod stats;
mod store;

pub use durability::Durability;
pub use folders::StoreOptions;
pub use node_store::{JournalOptions, NodeStore};
pub use snapshot::JournalledSnapshot;
pub use stats::{Commits, JournalStats, NodeStats};
pub use store::{CheckpointStep, JournalledStore};

#[cfg(test)]
mod tests;
