//! Quorum reads and writes over the replicas of a shard, from any node.
//!
//! | module | purpose |
//! |---|---|
//! | [`write`](mod@write) | chooses the replica that coordinates a write |
//! | [`index`] | lists a bucket's partitions with exact counters |
//! | [`item_read`], [`range_read`] | read one item, or a range page by page |
//! | [`subscription`] | subscribes to commits at a read quorum |
//! | [`repair`] | sends a merged state to a stale replica |
//! | [`local_replica`] | reads this node's replica, for this node and for other nodes |
//! | [`history`] | records which commits, of this node and of other nodes, this node's data contains |
//! | [`router`] | chooses replicas and sends requests to them |
//! | [`message`] | defines all requests to replicas, including requests for transactions and polls |
//! | [`page`] | limits, filters and merges pages |
//!
//! Each operation has a *core*, a state machine without I/O that decides which replicas to query
//! and what to return, and a *shell*, which sends the requests. If this node is the only replica,
//! the shell uses a fast path: it passes borrowed items from a snapshot directly to the caller.

mod error;
pub mod history;
pub mod index;
pub mod item_read;
pub mod local_replica;
pub mod message;
pub mod page;
pub mod range_read;
pub mod repair;
pub mod router;
pub mod subscription;
#[cfg(test)]
mod tests;
pub mod write;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/quorums.md")]
    pub mod quorums {}
}

pub use error::ReadError;
