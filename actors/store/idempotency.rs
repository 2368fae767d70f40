//! Idempotency records: the stored responses to requests with an idempotency key
//! (`actors/transactions/design/transactions.md`). The store treats them as opaque, immutable bytes.
//!
//! The commit that purges a record also marks its key as *forgotten*. A store therefore never
//! mistakes a retry of a recorded request for a new request, however wrong the clocks are.

use super::StoreError;
use super::keys::idempotency as rows;
use super::rows::{Keyspace, RowBounds, RowView, damaged};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::ops::Bound;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::FORGOTTEN_SPANS_MAX;

/// The idempotency key of a client's request. Keys are ordered by their timestamp first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct TransactionId {
    /// The client's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// A hash of the idempotency key's random part, the access key and the partition.
    pub hash: [u8; 16],
}

/// What one replica knows about an idempotency key. When the states of two replicas are compared,
/// the greater state has more information. The order of the variants is part of the wire format.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum IdempotencyState {
    /// The replica has never stored a record for the idempotency key.
    Unseen,
    /// The replica may have stored a record for the idempotency key, but that record was purged or
    /// lost.
    Forgotten,
    Recorded(ByteBuf),
}

/// A set of one shard's idempotency records that are to be added to a store.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IdempotencyRecords {
    /// The encoded responses, each with its idempotency key.
    pub recorded: Vec<(TransactionId, ByteBuf)>,
    /// The time ranges of the idempotency keys whose records the sender has purged or lost.
    pub forgotten: ForgottenIds,
}

/// A set of time ranges that covers the timestamps of all idempotency keys whose records were
/// purged.
///
/// A single cutoff time would be equally safe. But if clocks were briefly a year ahead, a cutoff
/// would reject every idempotency key for a year.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ForgottenIds(Vec<(u64, u64)>);

/// A range of idempotency keys, which selects some of a shard's idempotency records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencySpan {
    /// The exclusive lower bound, or `None` to start at the first idempotency key.
    pub after: Option<TransactionId>,
    /// The inclusive upper bound for the key's timestamp, in milliseconds since the Unix epoch.
    pub upto_ms: u64,
}

/// One change to a shard's idempotency records: the shard, the records to add, and the keys to
/// purge.
pub(crate) type IdempotencyChange<'w> = (ShardIndex, &'w IdempotencyRecords, &'w [TransactionId]);

impl IdempotencyState {
    pub fn bytes(&self) -> usize {
        if let IdempotencyState::Recorded(result) = self {
            result.len()
        } else {
            0
        }
    }
}

impl IdempotencyRecords {
    /// Returns whether the set has neither records nor forgotten keys, so that storing it would
    /// change nothing.
    pub fn is_empty(&self) -> bool {
        self.recorded.is_empty() && self.forgotten.0.is_empty()
    }

    /// Returns the approximate size of the records, in bytes.
    pub fn bytes(&self) -> usize {
        self.recorded
            .iter()
            .map(|(id, result)| size_of_val(id) + result.len())
            .sum()
    }
}

impl ForgottenIds {
    /// Creates a set that covers every idempotency key whose timestamp is at most `time_ms`.
    pub fn up_to(time_ms: u64) -> ForgottenIds {
        ForgottenIds(vec![(0, time_ms)])
    }

    /// Returns whether the timestamp of `id` is in one of the ranges, so that its record may have
    /// been purged.
    pub fn covers(&self, id: TransactionId) -> bool {
        self.0
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&id.time_ms))
    }

    /// Extends the time ranges to cover the timestamp of `id`.
    pub fn insert(&mut self, id: TransactionId) {
        self.cover(id.time_ms, id.time_ms);
    }

    /// Extends the time ranges to cover all ranges of `other`.
    pub fn join(&mut self, other: &ForgottenIds) {
        other
            .0
            .iter()
            .for_each(|(first, last)| self.cover(*first, *last.max(first)));
    }

    /// Adds the time range `first..=last`, and keeps the ranges sorted and disjoint. If there are
    /// then more than `FORGOTTEN_SPANS_MAX` ranges, merges the two neighbours whose gap is smallest
    /// relative to its age.
    fn cover(&mut self, first: u64, last: u64) {
        let spans = &mut self.0;
        spans.insert(spans.partition_point(|span| span.0 < first), (first, last));
        spans.dedup_by(|later, earlier| {
            let overlaps = later.0 <= earlier.1;
            if overlaps {
                earlier.1 = earlier.1.max(later.1);
            }
            overlaps
        });
        let Some(&(_, newest)) = spans.get(FORGOTTEN_SPANS_MAX) else {
            return;
        };
        let relative_gap = |at: &usize| {
            (u128::from(spans[*at].0 - spans[at - 1].1) << 64)
                / (u128::from(newest - spans[*at].0) + 1)
        };
        if let Some(at) = (1..spans.len()).min_by_key(relative_gap) {
            let (_, last) = spans.remove(at);
            spans[at - 1].1 = last;
        }
    }
}

impl IdempotencySpan {
    fn bounds(self, shard: ShardIndex) -> RowBounds {
        let first = || Bound::Included(rows::key(shard, 0, &[0; 16]));
        let low = self
            .after
            .map_or_else(first, |after| Bound::Excluded(key(shard, after)));
        (
            low,
            Bound::Included(rows::key(shard, self.upto_ms, &[0xff; 16])),
        )
    }
}

/// Looks up the idempotency key `id` in a shard. Returns its stored response, or else whether the
/// key is unseen or may have been purged.
///
/// # Errors
/// [`StoreError`].
pub fn lookup(
    view: &impl RowView,
    shard: ShardIndex,
    id: TransactionId,
) -> Result<IdempotencyState, StoreError> {
    let key = key(shard, id);
    Ok(match view.row(Keyspace::IdempotencyRecords, &key)? {
        Some(row) => IdempotencyState::Recorded(ByteBuf::from(decode(view, &key, row)?)),
        None if forgotten(view, shard)?.covers(id) => IdempotencyState::Forgotten,
        None => IdempotencyState::Unseen,
    })
}

/// Returns the timestamp of the newest idempotency key that a shard has recorded or forgotten, or
/// `None` if there is no such key.
///
/// # Errors
/// [`StoreError`].
pub fn newest_ms(view: &impl RowView, shard: ShardIndex) -> Result<Option<u64>, StoreError> {
    let all = IdempotencySpan {
        after: None,
        upto_ms: u64::MAX,
    };
    let last = view
        .range(Keyspace::IdempotencyRecords, all.bounds(shard), true)?
        .next()
        .transpose()?;
    let recorded = last
        .map(|(key, _)| id_of(view, key))
        .transpose()?
        .map(|id| id.time_ms);
    Ok(recorded.max(forgotten(view, shard)?.0.last().map(|(_, last)| *last)))
}

/// Reads the first page of a shard's idempotency records in `span`. Returns the records together
/// with the shard's forgotten keys, and whether `span` has more records.
///
/// The page ends after `rows_max` records, or with the record that takes its size above
/// `bytes_max`.
///
/// # Errors
/// [`StoreError`].
pub fn page(
    view: &impl RowView,
    shard: ShardIndex,
    span: IdempotencySpan,
    rows_max: usize,
    bytes_max: usize,
) -> Result<(IdempotencyRecords, bool), StoreError> {
    let mut page = IdempotencyRecords {
        recorded: Vec::new(),
        forgotten: forgotten(view, shard)?,
    };

    let mut bytes = 0;
    for row in view.range(Keyspace::IdempotencyRecords, span.bounds(shard), false)? {
        if page.recorded.len() >= rows_max || bytes > bytes_max {
            return Ok((page, true));
        }
        let (key, row) = row?;
        let result = decode(view, key, row)?;
        bytes += result.len();
        page.recorded
            .push((id_of(view, key)?, ByteBuf::from(result)));
    }
    Ok((page, false))
}

/// Returns the keys of a shard's first `rows_max` idempotency records in `span`.
///
/// # Errors
/// [`StoreError`].
pub fn ids(
    view: &impl RowView,
    shard: ShardIndex,
    span: IdempotencySpan,
    rows_max: usize,
) -> Result<Vec<TransactionId>, StoreError> {
    let found = view.range(Keyspace::IdempotencyRecords, span.bounds(shard), false)?;
    found
        .map(|row| id_of(view, row?.0))
        .take(rows_max)
        .collect()
}

/// Returns the final state of each idempotency row that `changes` affect, by key. `None` removes
/// the row. `view` is the store before the commit.
pub(crate) fn changed_rows(
    view: &impl RowView,
    changes: &[IdempotencyChange<'_>],
) -> Result<BTreeMap<Vec<u8>, Option<Vec<u8>>>, StoreError> {
    let mut changed = BTreeMap::new();
    let mut forgotten_now = BTreeMap::new();
    for &(shard, added, purged) in changes {
        for (id, result) in &added.recorded {
            let key = key(shard, *id);
            let row = rows::encode(&key, result);
            changed.insert(key, Some(row));
        }

        if !purged.is_empty() || !added.forgotten.0.is_empty() {
            let ids = forgotten_now
                .entry(shard)
                .or_insert(forgotten(view, shard)?);
            ids.join(&added.forgotten);
            for id in purged {
                ids.insert(*id);
                changed.insert(key(shard, *id), None);
            }
        }
    }

    for (shard, ids) in forgotten_now {
        let key = rows::forgotten_key(shard);
        let spans = postcard::to_vec(&ids).expect("a vector grows");
        changed.insert(key.to_vec(), Some(rows::encode(&key, &spans)));
    }
    Ok(changed)
}

fn forgotten(view: &impl RowView, shard: ShardIndex) -> Result<ForgottenIds, StoreError> {
    let key = rows::forgotten_key(shard);
    let Some(row) = view.row(Keyspace::IdempotencyRecords, &key)? else {
        return Ok(ForgottenIds::default());
    };
    postcard::from_bytes(decode(view, &key, row)?).map_err(|_| damaged(view, rows::NAME, &key))
}

fn decode<'r>(view: &impl RowView, key: &[u8], row: &'r [u8]) -> Result<&'r [u8], StoreError> {
    rows::decode(key, row).ok_or_else(|| damaged(view, rows::NAME, key))
}

fn key(shard: ShardIndex, id: TransactionId) -> Vec<u8> {
    rows::key(shard, id.time_ms, &id.hash)
}

fn id_of(view: &impl RowView, key: &[u8]) -> Result<TransactionId, StoreError> {
    let (time_ms, hash) = rows::split_key(key).ok_or_else(|| damaged(view, rows::NAME, key))?;
    Ok(TransactionId { time_ms, hash })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::memory_store;
    use crate::{Store, Write};
    use proptest::prelude::*;

    const ALL: IdempotencySpan = IdempotencySpan {
        after: None,
        upto_ms: u64::MAX,
    };

    fn id(time_ms: u64) -> TransactionId {
        TransactionId {
            time_ms,
            hash: [1; 16],
        }
    }

    fn shard() -> ShardIndex {
        ShardIndex::new(1023).unwrap()
    }

    fn change(store: &impl Store, added: IdempotencyRecords, purged: Vec<TransactionId>) {
        store
            .commit(
                &mut [Write::IdempotencyRecords {
                    shard: shard(),
                    added,
                    purged,
                    grows: false,
                }]
                .iter(),
            )
            .unwrap();
    }

    #[test]
    fn a_purged_id_is_not_taken_for_a_new_one_here_or_in_a_copy() {
        let store = memory_store();
        let copy = memory_store();
        assert_eq!(newest_ms(&store.snapshot().unwrap(), shard()), Ok(None));
        let recorded = [10, 20, 30]
            .map(|time| (id(time), ByteBuf::from(vec![time as u8])))
            .into();
        change(
            &store,
            IdempotencyRecords {
                recorded,
                ..IdempotencyRecords::default()
            },
            Vec::new(),
        );
        let old = ids(
            &store.snapshot().unwrap(),
            shard(),
            IdempotencySpan { upto_ms: 10, ..ALL },
            9,
        )
        .unwrap();
        change(&store, IdempotencyRecords::default(), old);
        for (after, has_more) in [(None, true), (Some(id(20)), false)] {
            let page = page(
                &store.snapshot().unwrap(),
                shard(),
                IdempotencySpan { after, ..ALL },
                1,
                99,
            )
            .unwrap();
            assert_eq!(page.1, has_more);
            change(&copy, page.0, Vec::new());
        }
        for view in [store.snapshot().unwrap(), copy.snapshot().unwrap()] {
            let known = [10, 15, 30].map(|time| lookup(&view, shard(), id(time)).unwrap());
            let last = IdempotencyState::Recorded(vec![30].into());
            assert_eq!(
                known,
                [IdempotencyState::Forgotten, IdempotencyState::Unseen, last]
            );
            assert_eq!(newest_ms(&view, shard()), Ok(Some(30)));
        }
    }

    #[test]
    fn new_ids_work_again_after_the_clocks_were_a_day_ahead_for_two_hours() {
        let mut forgotten = ForgottenIds::default();
        let minute = 60_000;
        let day = 86_400_000;
        (0..=100).for_each(|week| forgotten.insert(id(7 * day * week)));
        (0..120).for_each(|minutes| forgotten.insert(id(701 * day + minutes * minute)));
        for now in (120..1400).map(|minutes| id(700 * day + minutes * minute)) {
            assert!(!forgotten.covers(now), "{now:?}");
            forgotten.insert(now);
        }
    }

    proptest! {
        #[test]
        fn forgotten_ids_stay_forgotten_within_a_bounded_size(ours: Vec<u64>, theirs: Vec<u8>) {
            let theirs: Vec<u64> = theirs.into_iter().map(|time| u64::from(time) << 56).collect();
            let [mut joined, other] = [&ours, &theirs].map(|times| {
                let mut forgotten = ForgottenIds::default();
                times.iter().for_each(|time| forgotten.insert(id(*time)));
                forgotten
            });
            joined.join(&other);
            prop_assert!(ours.iter().chain(&theirs).all(|time| joined.covers(id(*time))));
            prop_assert!(joined.0.len() <= FORGOTTEN_SPANS_MAX);
        }
    }
}
