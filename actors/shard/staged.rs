//! What a shard reads in order to stage a request, and the result.

use super::in_flight::InFlightBatch;
use super::{BatchId, Register, States, WrittenVersion};
use troupe_base::ids::{ItemKey, Partition, SortKey};
use troupe_causality::Item;
use troupe_store::{SequenceNumber, StoreError, StoredItem, Write};

/// Reads an item from a snapshot that was taken after the shard handled every earlier event. `None`
/// if the item has no row.
pub type ReadItem<'r, 's> = &'r mut dyn FnMut(&ItemKey) -> Result<Option<Item<'s>>, StoreError>;

/// Like [`ReadItem`], with the serial number of the item's last change at this replica.
pub type ReadRow<'r, 's> =
    &'r mut dyn FnMut(&ItemKey) -> Result<Option<StoredItem<'s>>, StoreError>;

/// Why rows are removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// Tombstone collection: [`super::may_collect`] holds for them, up to the serial number of the
    /// last [`super::Event::AllowCollection`].
    Collected,
    /// No live layout version gives the shard to this node. Valid only while the shard is
    /// [`troupe_store::ShardState::Dropping`].
    Dropped,
}

/// The new states that one request produces. Either [`super::Event::Submit`] carries it as the
/// shard's very next event, or it is dropped.
#[derive(Clone, Debug)]
pub struct Staged {
    pub(super) id: BatchId,
    /// Whether it is a client's write that this replica coordinates, rather than a merge or a
    /// removal.
    pub(super) is_write: bool,
    /// One row for each item that changes.
    pub(super) writes: Vec<Write>,
    /// The same states for the other replicas, if they are to receive them. The clock is added when
    /// they are sent.
    pub(super) states: States,
    /// The newest uncommitted batch that the answer must wait for if `writes` is empty.
    pub(super) after: Option<BatchId>,
    /// One for each write in the client's order, if the plan asks for them.
    pub(super) item_versions: Box<[WrittenVersion]>,
    /// The collection horizon that a merge implies, because another replica has already collected
    /// tombstones.
    pub(super) collected_upto: SequenceNumber,
    /// The register to store, and whether it grows the store.
    pub(super) register: Option<Box<(Register, bool)>>,
    /// Whether a sole replica accepts and stores a proposal in it.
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

    /// The size of its rows, as [`Write::bytes`] counts it.
    pub fn bytes(&self) -> usize {
        self.batch.bytes
    }

    /// Takes the item versions, which are valid once [`super::Effect::Answer`] reports success.
    pub(crate) fn take_item_versions(&mut self) -> Vec<WrittenVersion> {
        std::mem::take(&mut self.item_versions).into_vec()
    }

    /// Whether it goes to the committer. A merge or a removal that changes nothing does not.
    pub fn needs_committer(&self) -> bool {
        self.is_write || !self.writes.is_empty() || self.register.is_some()
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            self.batch.dots.is_sorted_by_key(|(dot, _)| dot.time),
            "changes are in the order of minting"
        );
        debug_assert!(
            self.needs_committer() || self.batch.dots.is_empty(),
            "every change goes to the committer"
        );
        debug_assert!(
            !self.batch.quorum.has_peers() || self.states.items.len() >= self.item_count(),
            "peers receive every item that a write changes"
        );
        // The commit finds its overlay entries and its pollers by the dots.
        debug_assert!(
            self.batch.dots.len() >= self.item_count(),
            "every changed item has a serial number"
        );
        debug_assert!(
            !self.chooses_proposal || !self.batch.quorum.has_peers(),
            "a proposal that is not chosen yet reaches no peer"
        );
    }

    /// How many items it stores or removes.
    fn item_count(&self) -> usize {
        self.writes
            .iter()
            .filter(|write| matches!(write, Write::PutItem { .. } | Write::RemoveItem { .. }))
            .count()
    }
}

/// What the row of `item` adds to [`Staged::bytes`].
pub(super) fn row_bytes(partition: &Partition, sort_key: &SortKey, item: &Item<'_>) -> usize {
    partition.key.as_str().len() + sort_key.as_str().len() + item.encoded_bytes()
}
