//! Transactions, which include conditional writes and takes: Paxos over one register for each
//! shard.
//!
//! ```text
//!                      ┌─▶ evaluate on the own replica ─▶ offer to another one ───┐
//! route ─▶ queue ─▶ Prepare: promise; read items and outcomes ─▶ evaluate ─▶ Accept ─▶ Store ─▶ answers
//!   │        ▲          ▲            │ another leader's proposal is open
//!   └▶ take ─┘          └─ Store ◀─ Accept
//! ```
//!
//! | file | part |
//! |---|---|
//! | `route` | [`Transactions`], which brings a transaction to the shard's leader |
//! | `succession` | ranks the leaders, and decides when one steps down or yields |
//! | `admission` | admits the large writes of users through a fair queue |
//! | [`batch_gate`] | holds back a bucket's batches while a backup reads its last changes |
//! | `take`, `candidates`, `take_waiter` | finds the candidates of takes, keeps them current, and waits until there are some |
//! | `backlog` | the leader's queue, which is fair between accounts |
//! | [`core`] | the leader's part in Paxos: begin to read here |
//! | `shell` | the queues, tasks, timers and probes around `core` and `succession` |
//! | `early` | lets a replica that has forwarded a transaction answer a round trip sooner |
//! | `group` | evaluates queued transactions in turn, each of them once |
//! | `apply` | what the operations do to items |
//! | [`outcomes`] | bounds the stored outcomes |
//!
//! The acceptors are the shards. `docs/design/conditional-writes.md` explains the protocol, and
//! `docs/design/transactions.md` what runs on it.

mod admission;
mod apply;
mod backlog;
pub mod batch_gate;
mod candidates;
pub mod core;
mod early;
mod group;
pub mod outcomes;
mod route;
mod shell;
mod succession;
mod take;
mod take_waiter;
#[cfg(test)]
mod tests;

pub use admission::AdmittedWrite;
pub use apply::LeaderTime;
pub use candidates::TakeCandidates;
pub use early::{ForwardedCalls, Forwarder};
pub use group::QueuedTransaction;
pub use route::Transactions;
pub use shell::LeaderQueues;
pub use shell::finder::LeaderFinder;
pub use shell::settlement::settle;
pub use succession::Fitness;
pub use take_waiter::TakeWaiter;
