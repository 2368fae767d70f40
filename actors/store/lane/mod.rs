//! The lane: a store's single writer and its queue.
//!
//! ```text
//! writers ─── Batch ───▶ mailbox ──▶ pending ── one transaction, one fsync ──▶ disk
//!    ▲        + LanePermit                              │
//!    └───────────────────── Persisted ──────────────────┘
//! ```
//!
//! While a commit blocks the lane's thread, the next group collects in the mailbox: the busier the lane, the larger the
//! groups (*group commit*). Nothing waits for a timer.
//!
//! Invariants, each tested in [`core`]:
//!
//! * an owner's batches are applied and answered in arrival order;
//! * a batch is answered once, after its commit or when it is refused;
//! * a batch that depends on a refused one is refused too (the fence).

pub mod actor;
mod batch;
pub mod core;
mod handle;
mod queue;

pub use batch::Batch;
pub use handle::{LaneHandle, LanePermit};

use super::{CommitError, Failure, Write};
use actix::Message;
use std::fmt;
use std::sync::Arc;
use tokio::sync::mpsc;
use troupe_base::ids::ShardIndex;

/// The sender of a batch. The batches of one owner are stored in order; a refusal fences off only its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Owner {
    /// A shard, which writes items and its metadata.
    Shard(ShardIndex),
    /// The control plane of this node.
    Control,
    /// The repair of partition states, and the purge of outcomes.
    Repair,
}

/// A group of writes that is stored in one transaction, by its number. A shard numbers its batches in the order of sending.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BatchId(pub u64);

/// Marks which batches depend on each other: a batch may depend on its owner's earlier batches with the same fence.
///
/// A process never reuses a fence. A recreated owner, such as a shard that returns to this node, starts above every
/// fence of its predecessor, whose batches may still arrive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fence {
    /// Which instance of the owner sends under the fence.
    opening: u64,
    /// How many refusals that instance has received.
    refusals: u64,
}

impl Fence {
    /// The first fence of an owner. `opening` is larger than for every earlier owner of the process with the same name.
    pub const fn first(opening: u64) -> Fence {
        Fence { opening, refusals: 0 }
    }

    /// The fence after a refusal. Batches under it do not depend on earlier ones.
    #[must_use]
    pub const fn raised(self) -> Fence {
        Fence { refusals: self.refusals + 1, ..self }
    }
}

/// Store these batches. They are sent through a [`LaneHandle`].
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct PersistAll(pub Vec<Batch>);

/// Where the outcome of a batch goes.
#[derive(Debug)]
pub struct Completion {
    /// Comes back in [`Persisted`].
    pub batch: BatchId,
    /// The batch's lane capacity, held until the owner receives the outcome.
    pub permit: LanePermit,
    /// Receives the outcome. The lane's capacity bounds the number of undelivered outcomes.
    pub done: Arc<dyn OnPersisted>,
}

impl Completion {
    /// Delivers the outcome to the batch's owner.
    pub fn send(self, outcome: Result<(), PersistError>) {
        self.done.persisted(Persisted { batch: self.batch, outcome, permit: self.permit });
    }
}

/// Receives the outcomes of batches. It runs on the lane's thread and must not block.
pub trait OnPersisted: fmt::Debug + Send + Sync {
    /// Shows the writes of a batch that snapshots now contain, before its outcome is delivered.
    fn committed(&self, _writes: &[Write]) {}

    /// Delivers one outcome.
    fn persisted(&self, persisted: Persisted);
}

impl OnPersisted for mpsc::UnboundedSender<Persisted> {
    fn persisted(&self, persisted: Persisted) {
        // An owner that is gone needs no answer.
        let _ = self.send(persisted);
    }
}

/// The outcome of a batch. An owner receives its outcomes in the order of sending.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Persisted {
    /// Which batch.
    pub batch: BatchId,
    /// Whether it is durable.
    pub outcome: Result<(), PersistError>,
    /// The batch's lane capacity, freed when this is dropped.
    pub permit: LanePermit,
}

/// A batch is not known to be stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PersistError {
    /// Not stored: the store is full.
    #[error(transparent)]
    Full(CommitError),
    /// Not stored: a batch that it depends on was refused.
    #[error("a write that this one depends on was refused for lack of space: try again")]
    Fenced,
    /// The store failed while the batch was under way: it may or may not be stored.
    #[error("the store failed: {0}")]
    Broken(#[source] Failure),
    /// The lane has stopped: the batch may or may not be stored.
    #[error("the node is stopping")]
    Stopping,
}
