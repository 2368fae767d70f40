//! Conditional writes on several replicas: Paxos over one register for each shard.
//!
//! ```text
//! queue ─▶ Prepare: promise, and read the items ─▶ evaluate ─▶ Accept ─▶ Store: merge the states ─▶ answers
//!             ▲            │ another leader's proposal is open
//!             └─ Store ◀─ Accept
//! ```
//!
//! The acceptors are the shards. `docs/design/conditional-writes.md` explains the protocol.

pub mod core;
mod group;
pub(super) mod shell;

pub use group::{ConditionalRequest, LeaderTime, RequestOutcome, group_size};
