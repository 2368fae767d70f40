//! Detects whether this node has lost data. A node cannot detect that by itself, because a restored
//! disk image looks like a disk without recent writes. Its peers can, because they record the
//! newest commit that the node has reported.
//!
//! ```text
//!  start ─▶ Verifying ── enough peers replied, none contradicts ──▶ Intact ◀── every shard has recovered ──┐
//!               │                                                     │                                    │
//!               └── a peer recorded a later commit or incarnation ────┴──▶ Lost (old image, empty disk) ───┘
//! ```
//!
//! Rules:
//!
//! * **Only an intact node votes.** A node in the state `Verifying` or `Lost` stores and
//!   acknowledges writes, but does not count towards read quorums, because it may have lost a write
//!   that only this node and one other replica had acknowledged.
//! * **The state survives restarts.** A node verifies the commits that it had when verification
//!   began, even if it has committed more since. A node that has lost data stays in `Lost` until
//!   its shards have recovered. Both states are persisted before the node acts on them.
//! * **Data loss starts a new incarnation**, with a higher number. Before they reply, peers
//!   invalidate the old incarnation's acknowledgements of writes that are still in flight.
//! * **A crash image counts as a loss** as soon as any peer has a record of the node, because
//!   reports lag behind acknowledgements.
//! * **Every node replies in every state**, so that a cluster that restarts after a power failure
//!   does not deadlock.
//!
//! Detection assumes that enough replicas recorded the later commit for every majority of replies
//! to include one of them. Peers receive a report at each start and within a second of each change,
//! and save it shortly afterwards.

pub mod actor;
mod core;
mod message;
mod record;

#[cfg(test)]
mod tests;

pub use actor::{IncarnationHandle, IncarnationStatus, LocalShards};
pub use message::{CommitReport, IncarnationId, Message, QueryReply};
pub use record::{DataLoss, DataState, IncarnationRecord, RecordError, SavedState, StoreOrigin};
