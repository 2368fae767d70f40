//! Reading the items of a partition at a quorum, page by page.

pub mod core;
pub mod cursor;
pub mod delete;
pub mod merge;
pub(super) mod shell;
