//! Transactions, which include conditional writes and takes: Paxos over one register for each shard.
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
//! | `request` | a transaction and its answer |
//! | `route` | brings it to the shard's leader |
//! | `take`, `candidates` | finds the candidates of takes, keeps them current, and waits until there are some |
//! | `backlog` | the leader's queue, which is fair between accounts |
//! | `shell`, [`core`] | the leader's task, and its part in Paxos |
//! | `group` | evaluates queued transactions in turn, each of them once |
//! | `apply` | what the operations do to items |
//! | [`outcomes`] | bounds the stored outcomes |
//!
//! The acceptors are the shards. `docs/design/conditional-writes.md` explains the protocol, and
//! `docs/design/transactions.md` what runs on it.

mod apply;
mod backlog;
mod candidates;
pub mod core;
mod group;
pub mod outcomes;
pub(super) mod request;
pub(super) mod route;
pub(super) mod shell;
pub(super) mod take;

pub use apply::LeaderTime;
pub use candidates::TakeCandidates;
pub use group::{QueuedTransaction, group_size, list_candidates};
pub use request::{
    Idempotency, ItemAction, ItemOperation, JobKey, OperationResult, RequestOutcome, RequeueReason, TakeKind,
    TakeQuery, Transaction, TransactionBody,
};
pub use take::TakeWaiter;
