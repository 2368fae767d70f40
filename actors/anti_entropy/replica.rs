//! The interface through which anti-entropy reads the local replicas. Each call reads from a single
//! store snapshot.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_causality::Context;
use troupe_shard::{ItemState, Moment, Register, ReplicaStatus};
use troupe_store::StoreError;
use troupe_store::idempotency::{IdempotencyRecords, IdempotencySpan};
use troupe_store::segments::Segment;

/// A summary of the local replica of a shard, including its commit position and digest, from which
/// a comparison is started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardSummary {
    pub writer: WriterId,
    /// The time (dot counter) up to which the writes of `writer` were committed before the snapshot
    /// was taken. Every such write is in the snapshot or has been overwritten. Dots that are
    /// assigned but not yet committed are not included.
    pub committed: u64,
    /// The logical time of the shard clock, which advances whenever the shard learns something new.
    /// A comparison that begins with this summary proves nothing about later events.
    pub learned: Moment,
    /// Whether the replica counts towards read quorums.
    pub may_vote: bool,
    /// The XOR of the digests of all items in the shard that have a value or a tombstone.
    pub digest: u64,
    /// The writer ids that have values in flight to or from this replica. `digest` does not include
    /// these values.
    pub in_progress: BTreeSet<WriterId>,
    /// The time in the shard's Paxos register up to which all transactions were known to be
    /// finished (chosen and stored at a majority) before `digest` was read.
    pub finished: u64,
}

/// Item states that were read from a replica, together with its shard clock. The receiver needs the
/// clock to restore each state's full causal context.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FetchedStates {
    /// The shard clock that corresponds to the snapshot from which `states` were read.
    pub clock: Context,
    /// The states of as many requested items as fit in the size limit, in request order. A state is
    /// `None` if the item has no row.
    pub states: Vec<Option<ItemState>>,
}

/// Read access to this node's shards.
pub trait LocalReplica {
    /// Returns the sync status that `shard` has most recently published.
    fn status(&self, shard: ShardIndex) -> ReplicaStatus;

    /// Returns the Paxos register of `shard`, with everything that the local replica has promised
    /// or accepted.
    fn register(&self, shard: ShardIndex) -> Register;

    /// Returns the time of the newest idempotency key that `shard` has recorded or forgotten, or
    /// `None` if there is none. See [`troupe_store::idempotency::newest_ms`].
    fn newest_idempotency_record_ms(&self, shard: ShardIndex) -> Result<Option<u64>, StoreError>;

    /// Returns the first page of the idempotency records of `shard` in `span`, and whether the span
    /// has more records. See [`troupe_store::idempotency::page`].
    fn idempotency_records(
        &self,
        shard: ShardIndex,
        span: IdempotencySpan,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(IdempotencyRecords, bool), StoreError>;

    /// Returns the summary of `shard` for a comparison. The commit position is read before the
    /// digest, so that the digest includes every write up to that position.
    fn summary(&self, shard: ShardIndex) -> Result<ShardSummary, StoreError>;

    /// Returns the number of items that `shard` stores, including deleted items. Does not read any
    /// rows.
    fn items(&self, shard: ShardIndex) -> u64;

    /// Returns the digest of each of the [`troupe_base::limits::SHARD_SEGMENTS`] segments of
    /// `shard`.
    fn segments(&self, shard: ShardIndex) -> Result<Vec<u64>, StoreError>;

    /// Calls `visit` with the key and digest of each item in `span` that has a value or a
    /// tombstone, in ascending key order, until `visit` returns `Break`.
    fn scan(
        &self,
        shard: ShardIndex,
        span: &Span,
        visit: &mut dyn FnMut(ItemKey, u64) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Returns the digest of each item in `keys`, or `None` for an item that has neither a value
    /// nor a tombstone.
    fn digests(&self, shard: ShardIndex, keys: &[ItemKey]) -> Result<Vec<Option<u64>>, StoreError>;

    /// Returns the shard clock and the states of a prefix of `keys`: as many states as fit in
    /// `bytes_max`, but at least one if `keys` is not empty.
    fn states(
        &self,
        shard: ShardIndex,
        keys: &[ItemKey],
        bytes_max: usize,
    ) -> Result<FetchedStates, StoreError>;

    /// Calls `visit` with the state of each item in `spans` that has a value or a tombstone, in key
    /// order, until `visit` returns `Break`. Returns the shard clock of the same snapshot, which is
    /// needed to restore the states' full causal contexts.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn scan_states(
        &self,
        shard: ShardIndex,
        spans: &[Span],
        visit: &mut dyn FnMut(ItemState) -> ControlFlow<()>,
    ) -> Result<Context, StoreError>;
}

/// Like [`LocalReplica::scan`], but fails at the first key that is out of order or outside `span`.
///
/// Without this check, a repair could skip items of a damaged store and still conclude that the
/// replicas are equal. The peer's shard clock would then cover items that the peer lacks, which
/// means that the peer would treat them as deleted.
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

/// A range of items within one segment of a shard. Items are ordered by partition hash and then by
/// sort key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    pub segment: u8,
    /// The exclusive lower bound of the range, or `None` for the start of the segment.
    pub after: Option<ItemKey>,
    /// The inclusive upper bound of the range, or `None` for the end of the segment.
    pub last: Option<ItemKey>,
}

impl Span {
    /// Returns the span that covers all of `segment`.
    pub fn segment(segment: u8) -> Span {
        Span {
            segment,
            after: None,
            last: None,
        }
    }

    /// Returns whether `key` belongs to this span's segment of `shard` and lies within the span's
    /// bounds.
    pub fn contains(&self, shard: ShardIndex, key: &ItemKey) -> bool {
        self.is_within(shard, key)
            && self.after.as_ref().is_none_or(|after| key > after)
            && self.last.as_ref().is_none_or(|last| key <= last)
    }

    /// Returns the part of this span that follows `key`.
    pub fn after_key(&self, key: ItemKey) -> Span {
        Span {
            segment: self.segment,
            after: Some(key),
            last: self.last.clone(),
        }
    }

    /// Returns whether the span's bounds both lie in its segment of `shard`, and the lower bound
    /// does not exceed the upper bound.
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
