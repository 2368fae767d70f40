//! Removes data that a replica no longer needs. Each replica does this independently, without
//! sending messages to other nodes.
//!
//! | module | removes |
//! |---|---|
//! | [`expiries`] | values that have expired |
//! | [`tombstones`] | tombstones that are older than the configured tombstone delay |
//! | [`removal`] | a shard that has moved to other nodes |

pub mod expiries;
pub mod removal;
#[cfg(test)]
mod tests;
pub mod tombstones;
