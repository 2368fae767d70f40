//! The local replica as anti-entropy reads it. Each call sees one snapshot.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_causality::Context;
use troupe_shard::{ItemState, Moment, Register, ReplicaStatus};
use troupe_store::StoreError;
use troupe_store::idempotency::{IdempotencyRecords, IdempotencySpan};
use troupe_store::segments::Segment;

/// A shard's commit position and digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardSummary {
    pub writer: WriterId,
    /// Every dot of `writer` up to this time is in the snapshot or was overwritten: what was
    /// committed before the snapshot was taken, not what was minted.
    pub committed: u64,
    /// The logical time of the shard clock. A round that begins now proves nothing about later
    /// events.
    pub learned: Moment,
    /// Whether the replica counts towards read quorums.
    pub may_vote: bool,
    /// XOR of the digests of all items that hold a value or a tombstone.
    pub digest: u64,
    /// Writer ids with values in flight, here or elsewhere, that the digest does not include.
    pub in_progress: BTreeSet<WriterId>,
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

    /// See [`troupe_store::idempotency::newest_ms`].
    fn newest_idempotency_record_ms(&self, shard: ShardIndex) -> Result<Option<u64>, StoreError>;

    /// See [`troupe_store::idempotency::page`].
    fn idempotency_records(
        &self,
        shard: ShardIndex,
        span: IdempotencySpan,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(IdempotencyRecords, bool), StoreError>;

    /// A shard's summary. The commit position is read before the digest.
    fn summary(&self, shard: ShardIndex) -> Result<ShardSummary, StoreError>;

    /// The number of items that a shard stores, including deleted ones. Reads no rows.
    fn items(&self, shard: ShardIndex) -> u64;

    /// The digests of a shard's segments, [`troupe_base::limits::SHARD_SEGMENTS`] of them.
    fn segments(&self, shard: ShardIndex) -> Result<Vec<u64>, StoreError>;

    /// Visits the key and digest of each item in the span that holds a value or a tombstone,
    /// ascending, until `visit` breaks.
    fn scan(
        &self,
        shard: ShardIndex,
        span: &Span,
        visit: &mut dyn FnMut(ItemKey, u64) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// The digest of each item; `None` for one that holds neither a value nor a tombstone.
    fn digests(&self, shard: ShardIndex, keys: &[ItemKey]) -> Result<Vec<Option<u64>>, StoreError>;

    /// The states of the first of these items: as many as fit into `bytes_max`, at least one.
    fn states(
        &self,
        shard: ShardIndex,
        keys: &[ItemKey],
        bytes_max: usize,
    ) -> Result<FetchedStates, StoreError>;

    /// Visits the state of each item in the spans that holds a value or a tombstone, in order,
    /// until `visit` breaks. Returns the clock that fills them.
    ///
    /// # Errors
    /// [`StoreError`].
    fn scan_states(
        &self,
        shard: ShardIndex,
        spans: &[Span],
        visit: &mut dyn FnMut(ItemState) -> ControlFlow<()>,
    ) -> Result<Context, StoreError>;
}

/// Like [`LocalReplica::scan`], but fails at the first key that is out of order or outside `span`.
///
/// Otherwise a round could skip items and still end as if the replicas were equal. The peer's shard
/// clock would then cover items that the peer lacks, which is how it records a deletion.
pub(crate) fn scan_in_order(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    span: &Span,
    visit: &mut dyn FnMut(ItemKey, u64) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut rest = span.clone();
    let mut result = Ok(());
    replica.scan(shard, span, &mut |key, digest| {
        if !rest.contains(shard, &key) {
            result = Err(StoreError::items_out_of_order(key.partition));
            return ControlFlow::Break(());
        }
        rest.after = Some(key.clone());
        visit(key, digest)
    })?;
    result
}

/// Items of one segment, ascending by partition hash and sort key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    pub segment: u8,
    /// The exclusive lower bound.
    pub after: Option<ItemKey>,
    /// The inclusive upper bound; `None` for the end of the segment.
    pub last: Option<ItemKey>,
}

impl Span {
    /// A whole segment.
    pub fn segment(segment: u8) -> Span {
        Span {
            segment,
            after: None,
            last: None,
        }
    }

    /// Whether the item lies in the span of `shard`.
    pub fn contains(&self, shard: ShardIndex, key: &ItemKey) -> bool {
        self.is_within(shard, key)
            && self.after.as_ref().is_none_or(|after| key > after)
            && self.last.as_ref().is_none_or(|last| key <= last)
    }

    /// The rest of the span after `key`.
    pub fn after_key(&self, key: ItemKey) -> Span {
        Span {
            segment: self.segment,
            after: Some(key),
            last: self.last.clone(),
        }
    }

    /// Whether its bounds lie in the segment of `shard`, in order.
    pub fn is_well_formed(&self, shard: ShardIndex) -> bool {
        let bounds = [&self.after, &self.last];
        bounds
            .into_iter()
            .flatten()
            .all(|key| self.is_within(shard, key))
            && match bounds {
                [Some(after), Some(last)] => after <= last,
                [Some(_) | None, None] | [None, Some(_)] => true,
            }
    }

    fn is_within(&self, shard: ShardIndex, key: &ItemKey) -> bool {
        Segment::of(key.partition)
            == Segment {
                shard,
                index: self.segment,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::{PartitionHash, SortKey};

    fn key(partition: [u8; 16], sort_key: &str) -> ItemKey {
        ItemKey {
            partition: PartitionHash(partition),
            sort_key: SortKey::new(sort_key).unwrap(),
        }
    }

    #[test]
    fn a_span_excludes_its_lower_bound_and_includes_its_upper() {
        let shard = ShardIndex::new(0).unwrap();
        let a = key([0; 16], "a");
        let b = key([0; 16], "b");
        let c = key([0; 16], "c");
        let span = Span {
            segment: 0,
            after: Some(a.clone()),
            last: Some(b.clone()),
        };
        assert!(span.contains(shard, &b) && !span.contains(shard, &a) && !span.contains(shard, &c));
        assert!(!Span::segment(1).contains(shard, &a) && Span::segment(0).contains(shard, &a));
        assert!(
            !Span {
                segment: 0,
                after: Some(b),
                last: Some(a)
            }
            .is_well_formed(shard)
        );
    }
}
