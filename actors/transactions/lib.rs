//! Transactions, including conditional writes and *takes* (requests that atomically remove or lease
//! the first items of a range, as from a queue).
//!
//! The replicas of a shard agree on each result with Paxos, and one of them acts as the leader.
//! There are three phases:
//!
//! 1. In *Prepare*, a majority promises to reject earlier leaders, and reports the items. The
//!    leader then evaluates the transactions, and proposes the new item states.
//! 2. In *Accept*, a majority records this proposal in the shard's *register*, a dedicated row.
//! 3. In *Store*, the new states are written like those of any other write. The proposal is then
//!    *finished*.
//!
//! If Prepare finds a proposal that an earlier leader has left unfinished (*open*), the leader
//! finishes that proposal first. To save a round trip, a leader can send its proposal together with
//! Prepare, as an *offer*.
//!
//! ```text
//!                      ┌─▶ evaluate on the local replica ─▶ offer to a peer ──────┐
//! route ─▶ queue ─▶ Prepare: promise; read items and records ──▶ evaluate ─▶ Accept ─▶ Store ─▶ responses
//!   │        ▲          ▲            │ another leader's proposal is open
//!   └▶ take ─┘          └─ Store ◀─ Accept
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `route` | [`Transactions`], which routes a transaction to the shard's leader |
//! | `leader_selection` | ranks the replicas that could lead, and decides when the leader hands over |
//! | `admission` | admits the large writes of users through a fair queue |
//! | [`batch_gate`] | pauses a bucket's batch writes while a backup reads its last changes |
//! | `take`, `candidates`, `take_waiter` | find the keys that a take may get, keep that list current, and wait until there are items |
//! | `backlog` | the leader's queue, which is fair between tenants |
//! | [`core`] | the leader's part in Paxos: start reading here |
//! | `shell` | the queues, tasks, timers and link probes around `core` and `leader_selection` |
//! | `early` | lets a replica that has forwarded a transaction respond one round trip sooner |
//! | `group` | evaluates queued transactions in order, each at most once |
//! | `apply` | applies the operations of a transaction to items |
//! | [`idempotency`] | limits the disk space of idempotency records |
//!
//! The shard actors vote on proposals: they are the *acceptors* of Paxos.
//! `actors/transactions/design/conditional-writes.md` explains the protocol, and `actors/transactions/design/transactions.md` the
//! features that are built on it.

mod admission;
mod apply;
mod backlog;
pub mod batch_gate;
mod candidates;
pub mod core;
mod early;
mod group;
pub mod idempotency;
mod leader_selection;
mod route;
mod shell;
mod take;
mod take_waiter;
#[cfg(test)]
mod tests;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/conditional-writes.md")]
    pub mod conditional_writes {}
    #[doc = include_str!("design/transactions.md")]
    pub mod transactions {}
}

pub use admission::AdmittedWrite;
pub use apply::LeaderTime;
pub use candidates::TakeCandidates;
pub use early::{ForwardedCalls, Forwarder};
pub use group::QueuedTransaction;
pub use leader_selection::HealthRank;
pub use route::Transactions;
pub use shell::LeaderQueues;
pub use shell::finder::LeaderFinder;
pub use shell::resolution::resolve;
pub use take_waiter::TakeWaiter;
