//! Transactions, which include conditional writes and takes.
//!
//! The replicas of a shard agree on each result by Paxos. One of them leads. In *Prepare*, it has a
//! majority promise to refuse earlier leaders, and reads the items from them. It then evaluates the
//! transactions, and proposes the new states. In *Accept*, a majority records this proposal in the
//! shard's *register*, a row of its own. In *Store*, the states are written like any others. If
//! Prepare finds a proposal that an earlier leader has left unfinished (*open*), that one is
//! finished first. To save a round trip, a leader can send its proposal along with Prepare, as an
//! *offer*.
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
//! | `leader_ranking` | ranks the replicas that could lead, and decides when the leader hands over |
//! | `admission` | admits the large writes of users through a fair queue |
//! | [`batch_gate`] | holds back a bucket's batches while a backup reads its last changes |
//! | `take`, `candidates`, `take_waiter` | finds the candidates of takes, keeps them current, and waits until there are some |
//! | `backlog` | the leader's queue, which is fair between accounts |
//! | [`core`] | the leader's part in Paxos: begin to read here |
//! | `shell` | the queues, tasks, timers and checks of links around `core` and `leader_ranking` |
//! | `early` | lets a replica that has forwarded a transaction answer a round trip sooner |
//! | `group` | evaluates queued transactions in turn, each of them once |
//! | `apply` | what the operations do to items |
//! | [`results`] | bounds the stored outcomes |
//!
//! The shards' actors do the voting: they are the *acceptors* of Paxos.
//! `docs/design/conditional-writes.md` explains the protocol, and `docs/design/transactions.md`
//! what runs on it.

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
