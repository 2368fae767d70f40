//! A shard's role as a Paxos acceptor: the requests that a leader sends, and the rules by which
//! they change the shard's [`Register`].

use super::copies::{self, ValueCopy};
use super::head::RangeHead;
use super::register::{Lineage, Proposal, ProposalId, Register, RegisterBallot};
use super::{BatchId, States};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::borrow::Cow;
use std::sync::Arc;
use troupe_base::ids::{ItemKey, ShardIndex};
use troupe_base::limits::CONDITIONAL_ITEMS_MAX;
use troupe_causality::{Context, Item};
use troupe_store::StoreError;
use troupe_store::idempotency::{IdempotencyState, TransactionId};

/// A Paxos request from a leader to a replica. The order of the variants is part of the wire
/// format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegisterRequest {
    /// Paxos phase 1: asks the replica to promise `ballot`, and to return its register and the
    /// requested items and idempotency records. If the request reads something and the ballot is
    /// already promised, no commit is needed.
    Prepare {
        ballot: RegisterBallot,
        /// The newest proposal that the leader knows to be finished (chosen and stored at a
        /// majority). The replica records this in its register, unless the request only reads under
        /// a ballot that is already promised.
        finished: ProposalId,
        lineage: Lineage,
        items: Vec<ItemQuery>,
        /// The idempotency keys whose records the replica should look up.
        ids: Vec<TransactionId>,
        /// The key ranges in which the replica should check for values that the leader has not
        /// listed.
        heads: Vec<RangeHead>,
        /// An optional proposal that is sent with Prepare to save a round trip. The leader has
        /// evaluated it using only its own replica.
        ///
        /// The replica accepts the offer if its promise would tell the leader nothing new. After
        /// any other reply it will never accept the offer, because no request is delivered twice.
        offer: Option<Box<Register>>,
    },
    /// Paxos phase 2: asks the replica to accept `proposal`, unless it has promised a higher
    /// ballot.
    Accept {
        /// The id of the proposal, which contains the leader's ballot.
        id: ProposalId,
        proposal: Proposal,
        lineage: Lineage,
    },
}

/// A leader's request for one item. It describes the leader's own state of the item, so that the
/// replica can omit what the leader already has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemQuery {
    pub key: ItemKey,
    /// The hash of the leader's state of the item. If the replica's state has the same hash, the
    /// replica returns `None` instead of the state.
    pub hash: Option<u64>,
    /// A context that covers the values which the leader already has or knows to be overwritten.
    /// The replica returns these values with empty contents.
    pub known: Context,
}

impl ItemQuery {
    /// Builds the entry of [`RegisterPromise::items`] for this query from the replica's `item`.
    ///
    /// Returns `None` if the item matches `self.hash`. Otherwise returns the encoded item, without
    /// the contents of the values that `self.known` covers.
    pub(super) fn answer(&self, mut item: Item<'_>) -> Option<ByteBuf> {
        if self.hash == Some(item.state_hash()) {
            return None;
        }

        for (dot, value) in item.siblings_mut() {
            if self.known.covers(dot)
                && let Some(bytes) = value.bytes_mut()
            {
                *bytes = Cow::Borrowed(&[]);
            }
        }
        Some(item.encode().into())
    }
}

impl RegisterRequest {
    /// Returns the key ranges that a `Prepare` asks the replica to check. Empty for an `Accept`.
    pub fn heads(&self) -> &[RangeHead] {
        if let RegisterRequest::Prepare { heads, .. } = self {
            heads
        } else {
            &[]
        }
    }

    /// Returns the proposal that the request carries: the proposal of an `Accept`, or the offer of
    /// a `Prepare` if there is one.
    pub fn proposal(&self) -> Option<&Proposal> {
        match self {
            RegisterRequest::Prepare { offer, .. } => offer.as_ref()?.open.as_ref(),
            RegisterRequest::Accept { proposal, .. } => Some(proposal),
        }
    }

    /// Returns the request with the copies in its proposal emptied, and those copies. Returns
    /// `None` if there are no copies. [`super::Shards::restore_request`] reverses this.
    pub fn without_copies(&self) -> Option<(RegisterRequest, Vec<ValueCopy>)> {
        let copies = &self.proposal()?.states.copies;
        if copies.is_empty() {
            return None;
        }

        let mut request = self.clone();
        let states = request.proposed_mut()?;
        states.items = copies::omit(&states.items, copies);
        Some((request, copies.clone()))
    }

    /// Returns the item states of [`RegisterRequest::proposal`] for modification.
    pub(super) fn proposed_mut(&mut self) -> Option<&mut States> {
        let proposal = match self {
            RegisterRequest::Prepare { offer, .. } => offer.as_mut()?.open.as_mut()?,
            RegisterRequest::Accept { proposal, .. } => proposal,
        };
        Some(Arc::make_mut(&mut proposal.states))
    }

    /// Returns whether the request reads any item, idempotency record or key range.
    pub(super) fn reads(&self) -> bool {
        match self {
            RegisterRequest::Prepare {
                items, ids, heads, ..
            } => !items.is_empty() || !ids.is_empty() || !heads.is_empty(),
            RegisterRequest::Accept { .. } => false,
        }
    }
}

/// A replica's reply to a [`RegisterRequest`]. It is sent only once the state that it reports is
/// durable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegisterReply {
    /// The replica rejected the request, because it has already promised this higher ballot.
    Rejected(RegisterBallot),
    /// The replica has promised the ballot.
    Promised(Box<RegisterPromise>),
    /// The replica has accepted the proposal of an `Accept`, or the offer of a `Prepare`.
    Accepted { is_in_sync: bool },
    /// The replica has accepted the proposal and stored its items in the same commit. Only a
    /// shard's sole replica replies this way, because it is a majority by itself.
    Finished,
}

/// The data that a replica returns to the leader when it promises a ballot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterPromise {
    pub is_in_sync: bool,
    /// The replica's register, if it contains a proposal that is newer than the `finished` proposal
    /// in the leader's request.
    pub newer: Option<Register>,
    /// The highest proposal time that the replica knows to be in use. The leader must give its new
    /// dots higher times.
    pub newest_time: u64,
    /// The results for the requested items, in order. The list is truncated to fit into
    /// [`super::ShardLimits::proposal_bytes_max`], but always includes the first item.
    ///
    /// Each entry is the encoded item, stripped by `clock`, or `None` if the item equals the
    /// leader's state (see [`ItemQuery`]).
    pub items: Vec<Option<ByteBuf>>,
    /// The replica's shard clock, which is needed to restore the full contexts of `items`. Empty if
    /// all entries of `items` are `None`.
    pub clock: Context,
    /// The replica's state of each requested idempotency key, in order. The list is truncated to
    /// fit into `proposal_bytes_max`, but always includes the first key.
    pub idempotency_records: Vec<IdempotencyState>,
    /// Whether a requested key range may contain a value that the leader has not listed, either at
    /// this replica or at a third replica.
    pub has_unlisted_keys: bool,
}

impl RegisterPromise {
    /// Builds the promise of an in-sync replica.
    ///
    /// `finished` is the newest proposal that the leader knows to be finished. `finished_time` is
    /// the time up to which the replica itself knows all proposals to be finished.
    pub(super) fn new(
        register: Register,
        finished: ProposalId,
        finished_time: u64,
        (items, idempotency_records): PromisedRows,
        clock: Context,
    ) -> RegisterPromise {
        RegisterPromise {
            is_in_sync: true,
            newest_time: register.accepted.time.max(finished_time),
            newer: (register.accepted > finished).then_some(register),
            clock: if items.iter().any(Option::is_some) {
                clock
            } else {
                Context::empty()
            },
            items,
            idempotency_records,
            has_unlisted_keys: false,
        }
    }

    /// Returns whether this promise contains nothing that could change the leader's evaluation of
    /// its transactions, so that the replica may accept the leader's offer. `finished` is the
    /// newest proposal that the leader knows to be finished.
    pub(super) fn tells_nothing_new(&self, finished: ProposalId) -> bool {
        let is_new = |known: &IdempotencyState| *known != IdempotencyState::Unseen;
        let has_same_rows = self.items.iter().all(Option::is_none);

        self.is_in_sync
            && self.newer.is_none()
            && self.newest_time <= finished.time
            && has_same_rows
            && !self.idempotency_records.iter().any(is_new)
            && !self.has_unlisted_keys
    }
}

/// A callback that looks up an idempotency key in a snapshot. It may miss uncommitted records,
/// which is acceptable because their proposal is not finished at this replica.
pub type ReadIdempotencyState<'r> =
    &'r dyn Fn(TransactionId) -> Result<IdempotencyState, StoreError>;

/// The data read for a promise: the values of [`RegisterPromise::items`] and
/// [`RegisterPromise::idempotency_records`].
type PromisedRows = (Vec<Option<ByteBuf>>, Vec<IdempotencyState>);

/// Reads the items and idempotency records that a leader has requested, and truncates each of the
/// two lists to `bytes_max`. `read` must read one item and apply [`ItemQuery::answer`] to it.
pub(super) fn read_for_leader(
    queries: &[ItemQuery],
    ids: &[TransactionId],
    bytes_max: usize,
    read_idempotency_state: ReadIdempotencyState<'_>,
    read: impl FnMut(&ItemQuery) -> Result<Option<ByteBuf>, StoreError>,
) -> Result<PromisedRows, StoreError> {
    let items = queries.iter().map(read);
    let items = first_within(items, bytes_max, |item| {
        item.as_ref().map_or(0, |encoded| encoded.len())
    })?;

    let idempotency_records = ids.iter().copied().map(read_idempotency_state);
    let idempotency_records =
        first_within(idempotency_records, bytes_max, IdempotencyState::bytes)?;
    Ok((items, idempotency_records))
}

/// Collects the leading `rows` whose total `size` fits into `bytes_max`. The first row is included
/// even if it is larger.
fn first_within<T>(
    rows: impl ExactSizeIterator<Item = Result<T, StoreError>>,
    bytes_max: usize,
    size: fn(&T) -> usize,
) -> Result<Vec<T>, StoreError> {
    let mut first = Vec::with_capacity(rows.len());
    let mut bytes = 0;
    for row in rows {
        let row = row?;
        bytes += size(&row);
        if bytes > bytes_max && !first.is_empty() {
            break;
        }
        first.push(row);
    }
    Ok(first)
}

impl RegisterRequest {
    /// Validates a request received from another node. Returns whether it is within the size
    /// limits, and all its items belong to `shard`.
    pub fn is_of(&self, shard: ShardIndex) -> bool {
        let reads_within_it = match self {
            RegisterRequest::Prepare {
                items, ids, heads, ..
            } => {
                items.len().max(ids.len()).max(heads.len()) <= CONDITIONAL_ITEMS_MAX
                    && items.iter().all(|item| item.key.partition.shard() == shard)
                    && heads.iter().all(|head| head.is_of(shard))
            }
            RegisterRequest::Accept { .. } => true,
        };
        reads_within_it && self.proposal().is_none_or(|proposal| proposal.is_of(shard))
    }

    /// Returns whether the request carries a proposal that adds data, and must therefore be
    /// rejected if the disk is full. Deletions, including conditional deletions, are still allowed
    /// on a full disk.
    pub(super) fn grows(&self) -> bool {
        self.proposal().is_some_and(Proposal::grows)
    }
}

/// The Paxos acceptor state of one replica: its register, and the changes to the register that are
/// not durable yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardAcceptor {
    /// The register with all committed changes, and with everything copied from other replicas. It
    /// includes all that this replica has reported to a leader.
    kept: Register,
    /// The registers in uncommitted batches, oldest first. If a batch is rejected, its change is
    /// discarded, so that a proposal is not written again and again to a full disk.
    pending: Vec<(BatchId, Register)>,
    /// Whether the next batch must store the register, because `kept` may contain changes that are
    /// neither stored nor pending.
    is_dirty: bool,
    stored_promise: RegisterBallot,
    /// A counter that is incremented whenever `kept` or `stored_promise` changes.
    revision: u64,
}

impl ShardAcceptor {
    pub(super) fn new(stored: Register) -> ShardAcceptor {
        ShardAcceptor {
            stored_promise: stored.promised,
            kept: stored,
            ..ShardAcceptor::default()
        }
    }

    pub(super) fn kept(&self) -> &Register {
        &self.kept
    }

    /// Returns whether the promised ballot of [`ShardAcceptor::kept`] is durable. A promise that
    /// was copied from another replica may not be stored yet.
    pub(super) fn is_promise_stored(&self) -> bool {
        self.kept.promised == self.stored_promise
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the register including its uncommitted changes. The next request is applied to this
    /// state.
    pub(super) fn current(&self) -> Register {
        let mut current = self.kept.clone();
        if let Some((_, pending)) = self.pending.last() {
            current.join(pending);
        }
        current
    }

    /// Returns the register that would result from applying `request`, without changing the
    /// acceptor. Returns `Err` with the promised ballot if that is higher than the request's
    /// ballot.
    pub(super) fn after(&self, request: &RegisterRequest) -> Result<Register, RegisterBallot> {
        let mut register = self.current();
        let promised = register.promised;

        match request {
            RegisterRequest::Prepare { ballot, .. } if *ballot < promised => return Err(promised),
            // Do not record `finished` here, because the leader's next proposal will record it. A
            // stable leader thus causes no commit in this phase.
            RegisterRequest::Prepare { ballot, .. } if *ballot == promised && request.reads() => {}
            RegisterRequest::Prepare {
                ballot,
                finished,
                lineage,
                ..
            } => {
                register.join(&Register {
                    promised: *ballot,
                    accepted: *finished,
                    open: None,
                    lineage: *lineage,
                });
            }

            RegisterRequest::Accept {
                id,
                proposal,
                lineage,
            } => {
                if id.ballot < promised {
                    return Err(promised);
                }

                let open = Some(proposal.clone());
                register.join(&Register {
                    promised: id.ballot,
                    accepted: *id,
                    open,
                    lineage: *lineage,
                });
            }
        }
        Ok(register)
    }

    /// Merges the register of another replica into this replica's register, and marks it as dirty
    /// if it has changed.
    pub(super) fn copy(&mut self, other: &Register) {
        let before = self.kept.clone();
        self.kept.join(other);

        if self.kept != before {
            self.is_dirty = true;
            self.revision += 1;
        }
    }

    /// Resets the register to its empty state. Called when the shard has moved to other nodes.
    pub(super) fn clear(&mut self) {
        let is_dirty = self.is_dirty || self.current() != Register::default();
        *self = ShardAcceptor {
            is_dirty,
            revision: self.revision + 1,
            ..ShardAcceptor::default()
        };
    }

    /// Whether the next batch has to store the register.
    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Returns the newest uncommitted batch that writes the register, if any.
    pub(super) fn pending_batch(&self) -> Option<BatchId> {
        self.pending.last().map(|(batch, _)| *batch)
    }

    /// Records that the uncommitted `batch` writes `register`, which must include everything in the
    /// current register.
    pub(super) fn begin(&mut self, batch: BatchId, register: Register) {
        assert!(
            self.pending_batch() < Some(batch),
            "registers are stored in order"
        );
        assert!(
            register.promised >= self.kept.promised,
            "a promise is never taken back"
        );
        assert!(
            register.accepted >= self.kept.accepted,
            "an accepted proposal yields only to a later one"
        );
        debug_assert!(
            self.pending.last().is_none_or(|(_, earlier)| {
                earlier.promised <= register.promised && earlier.accepted <= register.accepted
            }),
            "a register includes the uncommitted one before it"
        );

        self.pending.push((batch, register));
        self.is_dirty = false;
    }

    /// Handles the commit of `batch`: if the batch wrote the register, merges that pending register
    /// into `kept`. Returns whether the batch wrote the register.
    pub(super) fn committed(&mut self, batch: BatchId) -> bool {
        assert!(
            self.pending
                .iter()
                .skip(1)
                .all(|(later, _)| *later != batch),
            "batches commit in order"
        );

        let oldest = self.pending.first().map(|(oldest, _)| *oldest);
        if oldest != Some(batch) {
            return false;
        }

        let (_, stored) = self.pending.remove(0);
        self.kept.join(&stored);
        self.stored_promise = stored.promised;
        self.revision += 1;
        true
    }

    /// Discards the pending registers after the committer has rejected the uncommitted batches. If
    /// there were any, the next batch stores the register again.
    pub(super) fn refused(&mut self) {
        self.is_dirty |= !self.pending.is_empty();
        self.pending.clear();
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            self.stored_promise <= self.kept.promised,
            "a stored promise is kept"
        );
        debug_assert!(
            self.is_promise_stored() || self.is_dirty || !self.pending.is_empty(),
            "a copied promise is on its way to the disk"
        );
    }
}
