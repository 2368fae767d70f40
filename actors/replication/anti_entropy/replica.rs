//! The local replica as anti-entropy reads it. Each call sees one snapshot.

use super::span::Span;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_causality::Context;
use troupe_shard::{ItemState, Moment, Register, ReplicaStatus};
use troupe_store::StoreError;
use troupe_store::outcomes::{OutcomeSpan, Outcomes};

/// A shard's commit position and digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardSummary {
    /// Its current writer id.
    pub writer: WriterId,
    /// Every dot of `writer` up to this time is in the snapshot or was overwritten: what was committed before the
    /// snapshot was taken, not what was minted.
    pub committed: u64,
    /// The logical time of the shard clock. A round that begins now proves nothing about later events.
    pub learned: Moment,
    /// Whether the replica counts towards read quorums.
    pub may_vote: bool,
    /// XOR of the digests of all items that hold a value or a tombstone.
    pub digest: u64,
    /// Writer ids with values in flight, here or elsewhere, that the digest does not include.
    pub under_way: BTreeSet<WriterId>,
    /// The conditional writes up to this time were finished before the digest was read.
    pub finished: u64,
}

/// Requested states, with the clock that fills them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FetchedStates {
    /// The shard's clock: the one that belongs to the snapshot.
    pub clock: Context,
    /// The states of as many requested keys as fit, in order; `None` where there is no row.
    pub states: Vec<Option<ItemState>>,
}

/// Read access to this node's shards.
pub trait LocalReplica {
    /// The status that a shard has published.
    fn status(&self, shard: ShardIndex) -> ReplicaStatus;

    /// A shard's register, with everything that it has promised or accepted.
    fn register(&self, shard: ShardIndex) -> Register;

    /// See [`troupe_store::outcomes::newest_ms`].
    ///
    /// # Errors
    /// [`StoreError`].
    fn newest_outcome_ms(&self, shard: ShardIndex) -> Result<Option<u64>, StoreError>;

    /// See [`troupe_store::outcomes::page`].
    ///
    /// # Errors
    /// [`StoreError`].
    fn outcomes(
        &self,
        shard: ShardIndex,
        span: OutcomeSpan,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(Outcomes, bool), StoreError>;

    /// A shard's summary. The commit position is read before the digest.
    ///
    /// # Errors
    /// [`StoreError`].
    fn summary(&self, shard: ShardIndex) -> Result<ShardSummary, StoreError>;

    /// The number of items that a shard stores, including deleted ones. Reads no rows.
    fn items(&self, shard: ShardIndex) -> u64;

    /// The digests of a shard's segments, [`troupe_base::limits::SHARD_SEGMENTS`] of them.
    ///
    /// # Errors
    /// [`StoreError`].
    fn segments(&self, shard: ShardIndex) -> Result<Vec<u64>, StoreError>;

    /// Visits the key and digest of each item in the span that holds a value or a tombstone, ascending, until `visit`
    /// breaks.
    ///
    /// # Errors
    /// [`StoreError`].
    fn scan(
        &self,
        shard: ShardIndex,
        span: &Span,
        visit: &mut dyn FnMut(ItemKey, u64) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// The digest of each item; `None` for one that holds neither a value nor a tombstone.
    ///
    /// # Errors
    /// [`StoreError`].
    fn digests(&self, shard: ShardIndex, keys: &[ItemKey]) -> Result<Vec<Option<u64>>, StoreError>;

    /// The states of the first of these items: as many as fit into `bytes_max`, at least one.
    ///
    /// # Errors
    /// [`StoreError`].
    fn states(
        &self,
        shard: ShardIndex,
        keys: &[ItemKey],
        bytes_max: usize,
    ) -> Result<FetchedStates, StoreError>;

    /// Visits the state of each item in the spans that holds a value or a tombstone, in order, until `visit` breaks.
    /// Returns the clock that fills them.
    ///
    /// # Errors
    /// [`StoreError`], also for a damaged row.
    fn scan_states(
        &self,
        shard: ShardIndex,
        spans: &[Span],
        visit: &mut dyn FnMut(ItemState) -> ControlFlow<()>,
    ) -> Result<Context, StoreError>;
}
