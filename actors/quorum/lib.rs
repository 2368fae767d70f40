//! Reads and writes over the replicas of a shard, from any node.
//!
//! | module | part |
//! |---|---|
//! | [`write`](mod@write) | chooses the coordinator of a write |
//! | [`index`] | lists a bucket's partitions with exact counters |
//! | [`item_read`], [`range_read`] | read one item, or a range page by page |
//! | [`subscription`] | asks as many replicas as a read does to report their next change |
//! | [`repair`] | sends a merged state to a stale replica |
//! | [`local_replica`] | reads this node's replica, also for other nodes |
//! | [`history`] | records which commits, its own and other nodes', this node's data contains |
//! | [`router`] | chooses and reaches replicas |
//! | [`message`] | all requests to replicas, also those of transactions and polls |
//! | [`page`] | limits, filters and merges pages |
//!
//! An operation has a core, which decides whom to ask and what to answer, and a shell, which sends
//! the requests. If this node is the only replica, a shell takes a shortcut: it passes borrowed
//! items from a snapshot straight to the caller.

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

pub use error::ReadError;
