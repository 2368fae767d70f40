//! Copies a K2V bucket while both sides are in use. `k2v-cli copy` and `troupe garage import` run
//! this engine.
//!
//! 1. Copying never undoes a write or a deletion that the target has acknowledged, unless one of
//!    the [`Options`] asks for it.
//! 2. A write or delete at the source arrives if the target's item has not changed since both were
//!    last equal.
//! 3. The [`Report`] counts every item that still differs.
//!
//! Each server numbers the versions of an item in its own way, so two differing items do not show
//! which is newer. A copy therefore keeps a *record* of each item's last common state, and compares
//! three ways. `docs/design/copy.md` has the reasons and the limits.
//!
//! `decision` is the core, without I/O. `state` keeps the records on disk. `side_by_side` lists
//! both buckets and the records in key order, `walk` carries out the decisions, and [`Copier`]
//! repeats the walk.

mod decision;
mod error;
mod limits;
mod refusal;
mod report;
mod side_by_side;
mod state;
mod walk;
mod writer;

pub use decision::{Difference, Options, Side, TimedValue, ValueSet, with_expiry};
pub use error::CopyError;
pub use report::{Finding, Progress, Report};
pub use walk::{Copier, Location, read_all, retry_policy};
pub use writer::{Change, OnRefusal, Refusal, WriteFailure, Writer};
