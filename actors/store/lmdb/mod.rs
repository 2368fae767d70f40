//! The tree of a node's store: one LMDB environment.
//!
//! LMDB is a copy-on-write B+ tree in a memory map. A transaction writes and syncs its new pages,
//! then writes and syncs one of two root pages, so a crash leaves either the old root or the new
//! one. `NOSYNC` and `WRITEMAP` would give that up and are never used.
//!
//! Next to `data.mdb` and LMDB's `lock.mdb`, the folder holds `in-use` (locked by the process that
//! has it open), `reserve` (space for deletions on a full disk) and, while it is closed,
//! `closed-cleanly` (see `integrity/witness.rs`).

mod compact;
mod copy;
mod data_file;
mod databases;
mod destination;
mod error;
pub(crate) mod free_pages;
mod packing;
mod page;
mod page_cache;
mod read_ahead;
pub(crate) mod reserve;
mod snapshot;
mod tree;

pub use compact::CompactionStep;
pub use copy::CopyError;
pub(crate) use copy::copy_rows;
pub use data_file::StoreStats;
pub use databases::LmdbOptions;
pub use error::OpenError;
pub use snapshot::LmdbSnapshot;
pub use tree::LmdbTree;
