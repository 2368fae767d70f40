//! A shard's part in Paxos: the requests of a leader, and the rules by which its [`Register`]
//! follows them.

use super::BatchId;
use super::head::RangeHead;
use super::register::{Lineage, Proposal, ProposalId, Register, RegisterBallot};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::borrow::Cow;
use troupe_base::ids::{ItemKey, ShardIndex};
use troupe_base::limits::CONDITIONAL_ITEMS_MAX;
use troupe_causality::{Context, Item};
use troupe_store::StoreError;
use troupe_store::idempotency::{IdempotencyState, TransactionId};

/// A request of a leader. The order of the variants is the wire format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegisterRequest {
    /// Promise the ballot, and return the register, items and outcomes. It costs no commit if the
    /// ballot is promised already.
    Prepare {
        ballot: RegisterBallot,
        /// The newest proposal that the leader knows to be finished. A request that reads nothing
        /// stores this fact.
        finished: ProposalId,
        lineage: Lineage,
        items: Vec<ItemQuery>,
        /// The requests whose outcomes are looked up.
        ids: Vec<TransactionId>,
        /// The ranges in which the replica looks for values that the leader lacks.
        heads: Vec<RangeHead>,
        /// A proposal that the leader has evaluated on its own replica alone. The replica accepts
        /// it if its promise would tell the leader nothing new. Any other reply means that it never
        /// will, because no request is delivered twice.
        offer: Option<Box<Register>>,
    },
    Accept {
        /// Its id, with the leader's ballot.
        id: ProposalId,
        proposal: Proposal,
        lineage: Lineage,
    },
}

/// An item that a leader asks for, and what the leader has of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemQuery {
    pub key: ItemKey,
    /// A state with this hash is only confirmed.
    pub hash: Option<u64>,
    /// The values that this covers are sent empty. The leader has them, or knows that they are
    /// overwritten.
    pub known: Context,
}

impl ItemQuery {
    /// The entry of [`RegisterPromise::items`].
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
    /// The ranges that it asks about.
    pub fn heads(&self) -> &[RangeHead] {
        if let RegisterRequest::Prepare { heads, .. } = self {
            heads
        } else {
            &[]
        }
    }

    /// The proposal that the replica may accept with it.
    pub fn proposal(&self) -> Option<&Proposal> {
        match self {
            RegisterRequest::Prepare { offer, .. } => offer.as_ref()?.open.as_ref(),
            RegisterRequest::Accept { proposal, .. } => Some(proposal),
        }
    }

    /// Whether it asks for an item, an outcome or a range.
    pub(super) fn reads(&self) -> bool {
        match self {
            RegisterRequest::Prepare {
                items, ids, heads, ..
            } => !items.is_empty() || !ids.is_empty() || !heads.is_empty(),
            RegisterRequest::Accept { .. } => false,
        }
    }
}

/// The reply to a [`RegisterRequest`]. It is sent only when all that it states is durable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegisterReply {
    /// The replica has promised this higher ballot, and did nothing.
    Rejected(RegisterBallot),
    /// The replica has promised the ballot.
    Promised(Box<RegisterPromise>),
    /// The replica has accepted the proposal, or the offer.
    Accepted { is_in_sync: bool },
    /// A sole replica is a majority, so it has accepted and stored the proposal in one commit.
    Finished,
}

/// What a replica reports with its promise.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterPromise {
    pub is_in_sync: bool,
    /// Its register, if that has a newer proposal than the finished one that the leader named.
    pub newer: Option<Register>,
    /// The newest time that the replica knows to be used. The leader mints above it.
    pub newest_time: u64,
    /// The first items of the request, as many as fit into
    /// [`super::ShardLimits::proposal_bytes_max`] and at least one. Each is encoded and stripped by
    /// `clock`, or `None`: see [`ItemQuery`].
    pub items: Vec<Option<ByteBuf>>,
    /// The replica's shard clock; empty if no item needs it.
    pub clock: Context,
    /// What it knows about the first ids of the request, again as many as fit and at least one.
    pub idempotency_records: Vec<IdempotencyState>,
    /// Whether a range of the request may have a value, here or at a third replica, that the leader
    /// has not listed.
    pub has_unlisted_keys: bool,
}

impl RegisterPromise {
    /// The promise of a complete replica to a leader that knows `finished`. The replica itself
    /// knows that the proposals up to `finished_time` are finished.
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

    /// Whether a leader that knows `finished` evaluates its group in the same way with this promise
    /// and without it.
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

/// Looks up a request id in a snapshot. Uncommitted outcomes may be missing, because their proposal
/// is not finished here.
pub type ReadIdempotencyState<'r> =
    &'r dyn Fn(TransactionId) -> Result<IdempotencyState, StoreError>;

/// [`RegisterPromise::items`] and [`RegisterPromise::idempotency_records`].
type PromisedRows = (Vec<Option<ByteBuf>>, Vec<IdempotencyState>);

/// Reads what a leader has asked for. `read` applies [`ItemQuery::answer`] to an item.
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

/// As many rows as fit into `bytes_max`, and at least one.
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
    /// Whether a request of another node is within its bounds, and all its items belong to `shard`.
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

    /// Whether a full disk must refuse it. Deletions continue there, conditional ones too.
    pub(super) fn grows(&self) -> bool {
        self.proposal().is_some_and(Proposal::grows)
    }
}

/// The register of one replica, and its changes that are not durable yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardAcceptor {
    /// Everything that was answered, and what was copied from other replicas.
    kept: Register,
    /// The registers in batches that are not committed yet, oldest first. A refused batch takes its
    /// change with it, so a full disk is not asked again and again to store a proposal.
    pending: Vec<(BatchId, Register)>,
    /// Whether `kept` has something that no stored or pending register has.
    is_dirty: bool,
    stored_promise: RegisterBallot,
    /// Changes whenever `kept` or `stored_promise` does.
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

    /// Whether the promise of [`ShardAcceptor::kept`] is durable. One that was copied may not be
    /// yet.
    pub(super) fn is_promise_stored(&self) -> bool {
        self.kept.promised == self.stored_promise
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// The register that the next request builds on.
    pub(super) fn current(&self) -> Register {
        let mut current = self.kept.clone();
        if let Some((_, pending)) = self.pending.last() {
            current.join(pending);
        }
        current
    }

    /// The register after `request`, or the higher promise that forbids the request.
    pub(super) fn after(&self, request: &RegisterRequest) -> Result<Register, RegisterBallot> {
        let mut register = self.current();
        let promised = register.promised;

        match request {
            RegisterRequest::Prepare { ballot, .. } if *ballot < promised => return Err(promised),
            // The next proposal will record the end of this one, so a leader that goes on causes no
            // commit here.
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

    /// Adds the register of another replica.
    pub(super) fn copy(&mut self, other: &Register) {
        let before = self.kept.clone();
        self.kept.join(other);

        if self.kept != before {
            self.is_dirty = true;
            self.revision += 1;
        }
    }

    /// Empties the register, because the shard has moved to other nodes.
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

    /// The newest uncommitted batch that stores the register.
    pub(super) fn pending_batch(&self) -> Option<BatchId> {
        self.pending.last().map(|(batch, _)| *batch)
    }

    /// Records that `batch` stores `register`, which includes the current one.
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

    /// Returns whether the batch has stored the register.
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

    /// All uncommitted batches are refused.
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
