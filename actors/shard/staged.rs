//! The inputs and the result of staging, the step in which a shard computes the new item states of
//! a request.

use super::in_flight::InFlightBatch;
use super::{BatchId, Register, States, WrittenVersion};
use troupe_base::ids::{ItemKey, Partition, SortKey};
use troupe_causality::Item;
use troupe_store::{SequenceNumber, StoreError, StoredItem, Write};

/// A callback that reads an item, and returns `None` if the item has no row. It must read from a
/// snapshot that was taken after the shard handled every earlier event.
pub type ReadItem<'r, 's> = &'r mut dyn FnMut(&ItemKey) -> Result<Option<Item<'s>>, StoreError>;

/// Like [`ReadItem`], but also returns the sequence number of the item's last change at this
/// replica.
pub type ReadRow<'r, 's> =
    &'r mut dyn FnMut(&ItemKey) -> Result<Option<StoredItem<'s>>, StoreError>;

/// Why rows are removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// Tombstone collection. A row is removed only if [`super::may_collect`] is true for it, given
    /// the collection horizon set by the last [`super::Event::AllowCollection`].
    Collected,
    /// No live layout version assigns the shard to this node any more. Rows are removed only while
    /// the shard is in the state [`troupe_store::ShardState::Dropping`].
    Dropped,
}

/// The changes computed for one request, before they are submitted. The value must either be passed
/// in [`super::Event::Submit`] as the shard's very next event, or be dropped.
#[derive(Clone, Debug)]
pub struct Staged {
    pub(super) id: BatchId,
    /// Whether this replica coordinates the request, as for a client's write or a decided
    /// transaction, rather than applying a merge or a removal locally.
    pub(super) is_write: bool,
    /// The writes for the committer: one for each changed item, and one for any idempotency
    /// records.
    pub(super) writes: Vec<Write>,
    /// The new item states to send to the other replicas. Empty if the request is not replicated.
    /// The shard clock is added when the states are sent.
    pub(super) states: States,
    /// The newest uncommitted batch that the response must wait for, if the request has nothing to
    /// commit itself.
    pub(super) after: Option<BatchId>,
    /// The item version produced by each write, in the client's order. Empty unless
    /// `WritePlan::wants_item_versions` is set.
    pub(super) item_versions: Box<[WrittenVersion]>,
    /// The sequence number to which the shard must raise its tombstone collection horizon, because
    /// this merge removes items whose tombstones another replica has already collected.
    pub(super) collected_upto: SequenceNumber,
    /// The new Paxos register to store, if any, and whether it adds data and must therefore be
    /// rejected on a full disk.
    pub(super) register: Option<Box<(Register, bool)>>,
    /// Whether committing this batch chooses a Paxos proposal, because a sole replica both accepts
    /// and stores the proposal in it.
    pub(super) chooses_proposal: bool,
    pub(super) batch: InFlightBatch,
}

impl Staged {
    pub(super) fn empty(id: BatchId, batch: InFlightBatch) -> Staged {
        Staged {
            id,
            is_write: false,
            writes: Vec::new(),
            states: States::default(),
            after: None,
            item_versions: Box::default(),
            collected_upto: SequenceNumber(0),
            register: None,
            chooses_proposal: false,
            batch,
        }
    }

    /// Returns the size in bytes of the staged rows, as counted by [`Write::bytes`].
    pub fn bytes(&self) -> usize {
        self.batch.bytes
    }

    /// Takes the item versions, which are valid once [`super::Effect::Answer`] reports success.
    pub(crate) fn take_item_versions(&mut self) -> Vec<WrittenVersion> {
        std::mem::take(&mut self.item_versions).into_vec()
    }

    /// Returns whether the request has anything to commit. A merge or a removal that changes
    /// nothing does not.
    pub fn needs_committer(&self) -> bool {
        self.is_write || !self.writes.is_empty() || self.register.is_some()
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            self.batch.dots.is_sorted_by_key(|(dot, _)| dot.time),
            "changes are in the order of minting"
        );
        assert!(
            self.needs_committer() || self.batch.dots.is_empty(),
            "every change goes to the committer"
        );
        debug_assert!(
            !self.batch.quorum.has_peers() || self.states.items.len() >= self.item_count(),
            "peers receive every item that a write changes"
        );
        // After the commit, `dots` is used to find the overlay entries to remove and the pollers to
        // wake.
        debug_assert!(
            self.batch.dots.len() >= self.item_count(),
            "every changed item has a sequence number"
        );
        assert!(
            !self.chooses_proposal || !self.batch.quorum.has_peers(),
            "a proposal that is not chosen yet reaches no peer"
        );
    }

    /// Returns the number of items that the request writes or removes.
    fn item_count(&self) -> usize {
        self.writes
            .iter()
            .filter(|write| matches!(write, Write::PutItem { .. } | Write::RemoveItem { .. }))
            .count()
    }
}

/// Returns the number of bytes that the row of `item` adds to [`Staged::bytes`].
pub(super) fn row_bytes(partition: &Partition, sort_key: &SortKey, item: &Item<'_>) -> usize {
    partition.key.as_str().len() + sort_key.as_str().len() + item.encoded_bytes()
}
