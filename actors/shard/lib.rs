//! The shard actor, which owns the items of one shard and serialises their writes. It is the only
//! place where dots (the unique ids of writes) are minted.
//!
//! ```text
//!             ShardActor (shell)                         CommitterActor
//!  Write, Merge ─▶ stage, Submit ─▶ ShardCore ─▶ Persist ───▶ group commit
//!                                   │  ▲  ▲                     │
//!  answer ◀───── Answer ◀───────────┤  │  └───── Persisted ◀────┘
//!  pollers ◀──── Wake   ◀───────────┤  │
//!  other replicas ◀─ SendMerge ◀────┘  └─ PeerAnswered ◀── other replicas
//! ```
//!
//! A write is first *staged*: the new state of its item is computed. The staged states are then
//! *submitted*, which sends them to the disk and to the other replicas. The capitalised names in
//! the diagram are the messages between the components.
//!
//! * [`ShardCore`] is a state machine without I/O. It computes the next state of an item and its
//!   dot, and decides when to respond to requests and to wake pollers.
//! * `ShardActor` is the actix actor around the core. It reads the items that the core needs, and
//!   executes the core's effects.
//! * [`Shards`] is the handle through which the rest of the node accesses all shards.

mod acceptor;
mod actor;
mod batch_lookup;
mod batch_sender;
mod change_log;
mod change_overflow;
mod changes;
pub mod clock;
mod copies;
mod core;
mod dots;
mod error;
mod event;
mod handle;
mod head;
mod in_flight;
mod inbox;
mod limits;
pub mod message;
mod overlay;
mod pollers;
mod published;
mod quota;
mod register;
mod request;
mod serve;
mod short_clock;
mod staged;
mod states;
mod sync_state;
#[cfg(test)]
mod tests;
mod tombstones;
mod write;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/fair-queueing.md")]
    pub mod fair_queueing {}
    #[doc = include_str!("design/in-sync-replicas.md")]
    pub mod in_sync_replicas {}
    #[doc = include_str!("design/shard-clock.md")]
    pub mod shard_clock {}
    #[doc = include_str!("design/writer-ids.md")]
    pub mod writer_ids {}
}

pub use self::core::ShardCore;
pub use acceptor::{
    ItemQuery, ReadIdempotencyState, RegisterPromise, RegisterReply, RegisterRequest,
};
pub use change_log::{ChangeLogs, LogId, LogPage, LogPosition};
pub use changes::{Changes, Since, Unseen};
pub use clock::{Moment, PeerSide, ShardClock};
pub use copies::ValueCopy;
pub use error::{PollError, UnknownCause, WriteError, WriteErrorClass};
pub use event::{Effect, Event, RepairEnd};
pub use handle::{ShardParts, Shards, StoredShards, Subscription, Votes};
pub use head::{HeadScan, RangeHead};
pub use limits::ShardLimits;
pub use published::View;
pub use quota::{IdempotencyLimits, Quota, QuotaExceeded, QuotaLimit, QuotaLookup, QuotaOwner};
pub use register::{
    Acceptors, Lineage, Proposal, ProposalId, ProposalStatus, Register, RegisterBallot,
};
pub use serve::{Holds, MergeServer};
pub use staged::{ReadItem, ReadRow, Removal, Staged};
pub use states::{ItemState, States};
pub use sync_state::{LossCount, ReplicaStatus, SyncState, Transition};
pub use tombstones::may_collect;
pub use write::{
    BatchPart, Condition, FailedCondition, FailureReason, ItemWrite, WritePlan, WrittenVersion,
    quota_charge,
};

use troupe_base::ids::{ItemKey, PartitionHash, ShardIndex};
use troupe_store::committer::{BatchId, Fence};
use troupe_store::range::KeyRange;

/// Identifies a request that is waiting for a shard's response. Unique within one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// Identifies a poller. Unique within one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PollId(pub u64);

/// The item or key range whose changes a poller waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Watched {
    /// Any write to one item.
    Item(ItemKey),
    /// Any write to a range of a partition.
    Range(PartitionHash, KeyRange),
}

impl Watched {
    /// Returns the shard that contains the watched item or range.
    pub fn shard(&self) -> ShardIndex {
        match self {
            Watched::Item(key) => key.partition.shard(),
            Watched::Range(partition, _) => partition.shard(),
        }
    }
}
