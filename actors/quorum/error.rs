//! The one error of reads and polls.

use troupe_base::cluster_time::TimeUnknown;
use troupe_shard::PollError;
use troupe_store::StoreError;

/// A read or a poll failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Fewer replicas answered than a read quorum needs.
    #[error("too few replicas can be reached: try again, or see `troupe status`")]
    Unavailable,
    /// The item, or the first item of a page, has this many bytes, which exceeds the caller's
    /// limit. The caller may reserve the memory and repeat the call: a reader continues at that
    /// item.
    #[error("there is no memory for an item of {0} bytes: try again")]
    TooLarge(usize),
    /// The result has a value that may have expired.
    #[error(transparent)]
    Time(#[from] TimeUnknown),
    /// A shard refused the poll.
    #[error(transparent)]
    Poll(#[from] PollError),
    /// This node is the only replica and cannot read its store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This node is the only replica and has lost rows, and no operator has accepted the loss yet.
    #[error(
        "the disk has lost data of this shard, and no other node has a copy: see `troupe status`"
    )]
    DataLost,
}
