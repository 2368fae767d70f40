//! A batch: the one form that writes have between their owner and the commit.

use super::{Completion, Fence, Owner};
use crate::Write;

/// Writes that are stored in one transaction, or not at all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch<B = Completion> {
    /// The sender.
    pub owner: Owner,
    /// The owner raises it after each refusal. A refusal also refuses later batches with this or a lower fence.
    pub fence: Fence,
    /// The arrival order, strictly increasing. The lane's shell sets it.
    pub order: u64,
    /// Whether the batch grows the store.
    pub grows: bool,
    /// The approximate size of its rows.
    pub bytes: usize,
    /// The writes, in order.
    pub writes: Vec<Write>,
    /// What the shell needs to answer the batch. The core does not inspect it.
    pub payload: B,
}

impl<B> Batch<B> {
    /// A batch that has not arrived yet.
    pub fn new(owner: Owner, fence: Fence, writes: Vec<Write>, payload: B) -> Batch<B> {
        let (grows, bytes) = (writes.iter().any(Write::grows), writes.iter().map(Write::bytes).sum());
        Batch { owner, fence, order: 0, grows, bytes, writes, payload }
    }
}
