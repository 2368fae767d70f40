//! The error type of all reads and polls.

use troupe_base::cluster_time::TimeUnknown;
use troupe_shard::PollError;
use troupe_store::StoreError;

/// The reason why a read or a poll failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Fewer than a read quorum of replicas responded.
    #[error("too few replicas can be reached: try again, or see `troupe status`")]
    Unavailable,
    /// The item, or the first item of a page, exceeds the caller's size limit. The field is the
    /// item's size in bytes. The caller can reserve more memory and retry, and a reader then
    /// continues at that item.
    #[error("there is no memory for an item of {0} bytes: try again")]
    TooLarge(usize),
    /// The cluster time is unknown, and the result contains a value that may have expired.
    #[error(transparent)]
    Time(#[from] TimeUnknown),
    /// A shard rejected the poll.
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
