//! The on-disk tree of a node's store: one LMDB environment, plus a checksum for each page.
//!
//! LMDB is a copy-on-write B+ tree in a memory map. A transaction writes and syncs its new pages,
//! then writes and syncs one of two meta pages, so a crash leaves either the old tree or the new
//! tree. The flags `NOSYNC` and `WRITEMAP` would weaken this guarantee and are never used.
//!
//! LMDB does not detect damaged pages, so it is used only for writing. All reads go through this
//! module's own cursor, which verifies each page before using it. A read therefore returns either
//! the stored rows or an error. An LMDB commit becomes visible only when it is *sealed*, which
//! means that the checksums of its pages are durable too. `actors/store/design/storage-faults.md` explains
//! the design.
//!
//! | modules | purpose |
//! |---|---|
//! | `page`, `checksum_file` | the formats of `data.mdb` and `data.sums` |
//! | `page_map`, `cursor`, `snapshot` | verified reads |
//! | `page_cache`, `read_ahead`, `device` | reads of pages that are not in memory, or that must come from the disk |
//! | `environment`, `guarded_txn`, `commit_check`, `packing` | verified commits |
//! | `stored_files`, `tree` | opening the files, and the [`Tree`](crate::tree::Tree) |
//! | `data_file`, `reserve` | disk space |
//! | `copy`, `compact`, `destination`, `replacement` | on-disk snapshots and compaction |
//! | `damage_record`, `remains`, `checksum_rebuild` | recording damage, and reading damaged files |
//!
//! Besides `data.mdb` and `data.sums`, the directory contains `in-use` (locked
//! by the process that has the environment open), `reserve` (space for deletions on a full disk)
//! and the files of `damage_record`. After a clean shutdown it also contains the marker file
//! `closed-cleanly` (see `integrity/shutdown_marker.rs`).

pub(crate) mod checksum_file;
mod checksum_rebuild;
mod commit_check;
mod compact;
mod copy;
mod cursor;
mod damage_record;
pub(crate) mod data_file;
pub(crate) mod databases;
mod destination;
mod device;
mod environment;
mod error;
mod guarded_txn;
mod packing;
mod page;
mod page_cache;
mod page_map;
mod page_set;
mod read_ahead;
mod remains;
pub(crate) mod replacement;
pub(crate) mod reserve;
mod snapshot;
mod stored_files;
mod tree;

pub(crate) use checksum_rebuild::{rebuild_checksums, write_checksums_of_pages};
pub use compact::CompactionStep;
pub use copy::CopyError;
pub(crate) use copy::copy_rows;
pub use data_file::StoreStats;
pub use databases::LmdbOptions;
pub use error::{OpenError, Unusable};
pub(crate) use remains::Remains;
pub use snapshot::LmdbSnapshot;
pub(crate) use stored_files::{check_stored_format, lacks_checksums};
pub use tree::{LmdbTree, PageCheckStep};
