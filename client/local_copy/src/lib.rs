//! A copy of a user's data in SQLite that works offline and syncs with Troupe.
//!
//! Each edit takes effect exactly once, and all devices converge to the same content. `client/local-copies.md` explains
//! the rules, which the JavaScript client shares. The modules depend on each other from top to bottom:
//!
//! | module | what it does |
//! |---|---|
//! | `client` | `LocalCopy`, the API for Rust applications, and its driver. |
//! | [`engine`] | The contract with a driver, which supplies threads, the network and the time. |
//! | `sync` | The engine's tasks, as async functions. |
//! | `handle` | The application's calls. |
//! | `file` | The SQLite file, and the rules that need a transaction. |
//! | [`encryption`] | Key rings, and the format of encrypted values. |
//! | `rules` | The rules without any I/O. |

#[cfg(feature = "client")]
mod client;
pub mod encryption;
pub mod engine;
mod error;
mod file;
mod handle;
mod item;
mod limits;
mod options;
mod rules;
#[cfg(feature = "simulation")]
pub mod simulation;
mod status;
mod sync;

pub use bytes::Bytes;
#[cfg(feature = "client")]
pub use client::{
    CHANGED_KEYS_MAX, Change, ChangeFeed, Changes, KeyRing, LocalCopy, LocalIndex, LocalPartition,
    remove_receipts,
};
pub use error::{Error, ErrorKind, Result, code};
pub use file::stored::{StoredCopy, erase_all, list_all, remove_erased};
pub use item::{Basis, Edit, IndexEntry, IndexPosition, Item, ItemKey, QueuedChange, Range};
pub use limits::RECEIPT_UNUSED_MIN;
pub use options::{
    Base, CallbackError, Conflict, Include, Index, IndexKeys, Merge, Options, Scope, Sharing,
};
pub use rules::index_key::{IndexKey, KeyPart};
pub use rules::merge_fields::{KeepBoth, merge_fields};
pub use rules::receipt::{RECEIPT_PREFIX, receipt_time};
pub use status::{Progress, Status};

/// Compiles the examples in this package's README.
#[cfg(all(doctest, feature = "client"))]
#[doc = include_str!("../README.md")]
struct Guide;
