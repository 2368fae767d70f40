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

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/expiry.md")]
    pub mod expiry {}
    #[doc = include_str!("design/tombstone-collection.md")]
    pub mod tombstone_collection {}
}
