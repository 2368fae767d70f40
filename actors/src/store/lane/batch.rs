//! A batch as the lane's core sees it.

use super::{Fence, Owner};

/// A batch with the properties that the core schedules by. The core does not inspect the payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch<B> {
    /// The sender.
    pub owner: Owner,
    /// The batch depends on the owner's earlier batches with the same fence.
    pub fence: Fence,
    /// The arrival order, strictly increasing.
    pub order: u64,
    /// Whether the batch grows the store.
    pub grows: bool,
    /// The approximate size of its rows.
    pub bytes: usize,
    /// The writes and the reply address.
    pub payload: B,
}
