//! Removes a shard that no live layout version assigns to this node: its rows in bounded batches, then its clock.

mod core;
mod shell;

pub use self::core::rows_of;
pub(super) use shell::remove;
