//! Detects whether this node has lost data. A node cannot tell by itself, because a restored disk
//! image looks like a disk without recent writes. Its peers can: they record the newest commit that
//! it reported.
//!
//! ```text
//!  start ─▶ Verifying ── enough peers replied, none contradicts ──▶ Intact ◀── every shard has recovered ──┐
//!               │                                                     │                                    │
//!               └── a peer recorded a later commit or incarnation ────┴──▶ Lost (old image, empty disk) ───┘
//! ```
//!
//! Rules:
//!
//! * **Only an intact node votes.** A verifying or lost node stores and acknowledges writes, but
//!   counts towards no read quorum: a write may have been acknowledged by only this node and one
//!   other replica.
//! * **The state survives restarts.** A node verifies the commits that it had when verification
//!   began, even if it has committed more since. A lost node stays lost until its shards have
//!   recovered. Both facts are durable before they matter.
//! * **Data loss starts a new incarnation**, with a higher number. Peers void the old incarnation's
//!   acknowledgements of unanswered writes before they reply.
//! * **Every node replies in every state**, so that a cluster that restarts after a power cut does
//!   not wait for itself.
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
pub use record::{DataLoss, DataState, IncarnationRecord, RecordError, SavedState};
