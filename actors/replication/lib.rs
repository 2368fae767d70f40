//! Reads and writes over the replicas of a shard, from any node.
//!
//! [`Replicas`] is the entry point. Each operation has a folder with a core, which decides whom to ask and what to answer,
//! and a shell, which sends the requests:
//!
//! | folder | operation |
//! |---|---|
//! | [`write`](mod@write) | chooses the coordinator of a write |
//! | [`transact`] | decides transactions, conditional writes and takes by Paxos |
//! | [`item_read`] | reads one item at a quorum |
//! | [`range_read`] | reads a range at a quorum, page by page |
//! | [`index`] | lists a bucket's partitions with exact counters |
//! | [`poll`] | subscribes to commits, for polls of items and of ranges |
//! | [`range_poll`] | reads what changed in a range since a seen marker |
//! | `bucket_watch` | names the items that change in a whole bucket |
//! | [`feed`] | turns the changes of a bucket or of some partitions into the events of a watch |
//! | `batch_gate` | holds back the batches of a bucket while a backup reads its last changes |
//! | `totals` | sums what a bucket holds, at one replica of each shard |
//! | `repair` | sends a merged state to a stale replica, or replaces a damaged row |
//!
//! The shells reach replicas through the `router`. This node's own replica is read by [`local_replica`], for its own shells
//! and, through [`ReplicaService`], for other nodes. If this node is the only replica of a shard, a shell takes a shortcut:
//! there is nothing to merge, so it passes borrowed items from a snapshot straight to the caller.

mod admission;
mod batch_gate;
mod bucket_watch;
mod error;
pub mod feed;
pub mod index;
pub mod item_read;
pub mod local_replica;
pub mod message;
pub mod poll;
pub mod quota;
pub mod range_poll;
pub mod range_read;
mod repair;
mod replicas;
pub mod revocation_archive;
mod router;
mod service;
#[cfg(test)]
mod tests;
mod totals;
pub mod transact;
pub mod write;

pub use admission::AdmittedWrite;
pub use batch_gate::{BATCH_HOLD, RunningBatch};
pub use bucket_watch::LoggedChanges;
pub use error::ReadError;
pub use replicas::{ReplaceRowError, Replicas};
pub use router::{ReplicaCounts, nearest_first};
pub use service::ReplicaService;
pub use totals::{CollectedTotals, RangeTotals};
