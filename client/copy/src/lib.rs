//! Copies a K2V bucket while applications keep using both the source and the target. `k2v-cli copy`
//! and `troupe garage import` are built on this crate.
//!
//! 1. Copying never undoes a write or a deletion that the target has acknowledged, unless one of
//!    the [`Options`] asks for it.
//! 2. A write or delete at the source is copied if the target's item has not changed since both
//!    items were last equal.
//! 3. The [`Report`] counts every item that still differs.
//!
//! Each server numbers the versions of an item in its own way, so comparing two items does not show
//! which is newer. A copy therefore keeps a *record* of each item's last common state, and does a
//! three-way comparison of the source, the target and the record. `client/copy/design/copy.md` explains
//! the design and its limits.
//!
//! The module `decision` decides what to do with one item, without I/O. `state` stores the records
//! on disk. `side_by_side` lists both buckets and the records in key order. `walk` makes one pass
//! over that listing (a *walk*) and carries out the decisions, and [`Copier`] repeats the walk
//! until nothing is left to write.

mod decision;
mod error;
mod limits;
mod refusal;
mod report;
mod side_by_side;
mod state;
mod walk;
mod writer;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("../design/copy.md")]
    pub mod copy {}
}

pub use decision::{Difference, Options, Side, TimedValue, ValueSet, with_expiry};
pub use error::CopyError;
pub use report::{Finding, Progress, Report};
pub use walk::{Copier, Location, read_all, retry_policy};
pub use writer::{Change, OnRefusal, Refusal, WriteFailure, Writer};
