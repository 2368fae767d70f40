//! Reading the items of a partition at a quorum, page by page.
//!
//! ```text
//! nearest replica ── states ──┐
//! other replicas  ── hashes ──┴─▶ fetch what differs ─▶ merge ─▶ repair ─▶ filter ─▶ limit ─▶ items, in key order
//! ```
//!
//! Two laws, each with a test:
//!
//! * No filter, limit or count is applied to one replica's items before the merge. A replica may leave out its
//!   tombstones, but they are fetched for every key under which another replica has a value.
//! * Pages of any size, put together, contain every item of the range exactly once.

pub mod core;
pub mod cursor;
pub mod delete;
pub mod merge;
mod repair;
pub(super) mod shell;
