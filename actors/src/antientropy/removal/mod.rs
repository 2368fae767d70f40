//! Removes a shard that no live layout version assigns to this node: its rows in bounded batches, then its clock.

mod actor;
mod core;

pub use self::core::rows_of;
pub(super) use actor::remove;
