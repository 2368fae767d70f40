//! Removes what a replica no longer needs. Each replica does this for itself, and sends nothing.
//!
//! | module | removes |
//! |---|---|
//! | [`expiries`] | values whose time has passed |
//! | [`tombstones`] | tombstones that are older than the delay |
//! | [`removal`] | a shard that has moved to other nodes |

pub mod expiries;
pub mod removal;
#[cfg(test)]
mod tests;
pub mod tombstones;
