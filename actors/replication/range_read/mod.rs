//! Reading the items of a partition at a quorum, page by page.
//!
//! ```text
//! nearest replica ── states ──┐
//! other replicas  ── hashes ──┴─▶ read again if they differ ─▶ merge ─▶ repair ─▶ filter ─▶ limit ─▶ items, in key order
//! ```
//!
//! Three laws, each with a test:
//!
//! * No filter, limit or count is applied to one replica's items before the merge. A replica may leave out its
//!   tombstones, but they are fetched for every key under which another replica has a value.
//! * Pages of any size, put together, contain every item of the range exactly once.
//! * Queries that fit into one page together are answered from one snapshot of each replica.

pub mod core;
pub mod cursor;
pub mod delete;
pub mod merge;
pub(super) mod pages;
mod repair;
pub(super) mod shell;
