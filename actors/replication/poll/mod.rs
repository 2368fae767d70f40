//! Waiting for commits: the part that polls of items and of ranges share.

pub mod core;
pub mod read_set;
pub(super) mod remote;
pub mod shell;
pub mod subscriptions;
