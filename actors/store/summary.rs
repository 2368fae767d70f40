//! The store's *summary*: the row count and digest of each segment, and the totals of each bucket
//! in each shard.
//!
//! ```text
//! commit ──▶ an extra row in its journal record ──▶ checkpoint ──▶ rows in the tree
//!                           └───────────── startup reads both ───────────┘
//! ```
//!
//! A journal record contains the new absolute values of the sums that its commit changes, not
//! deltas. Replaying the record over the tree's rows therefore gives the exact result, even if an
//! interrupted checkpoint has already written some of the values.

use super::StoreError;
use super::keys::{environment, names, partitions, summary as layout};
use super::partition::{PartitionDelta, PartitionState};
use super::rows::{Keyspace, OwnedRow, RowView, damaged};
use super::segments::{Segment, SegmentDigests, SegmentSum, SummaryChange};
use super::totals::{BucketTotal, IndexChange};
use std::collections::BTreeSet;
use std::ops::Bound;
use troupe_base::ids::{Partition, ShardIndex};
use troupe_base::limits::{SHARD_COUNT, SHARD_SEGMENTS};

impl SummaryChange {
    /// Decodes the summary rows of several journal records and merges them into one change. `rows`
    /// must be ordered oldest first.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub(crate) fn of_records<'r>(
        rows: impl Iterator<Item = &'r [u8]>,
    ) -> Result<SummaryChange, StoreError> {
        let mut change = SummaryChange::default();
        for row in rows {
            layout::decode_change(row, &mut change)
                .ok_or_else(|| StoreError::corrupt("journal", layout::CHANGE_KEY))?;
        }
        Ok(change)
    }

    /// Sets a shard's segment sums and bucket totals to zero in this change, so that the shard can
    /// be recounted.
    fn clear(&mut self, current: &SegmentDigests, shard: ShardIndex) {
        self.segments
            .extend(Segment::all_of(shard).map(|segment| (segment, SegmentSum::default())));
        self.totals.retain(|(_, of), _| *of != shard);
        let buckets = current.buckets().in_shard(shard).into_iter();
        self.totals
            .extend(buckets.map(|(bucket, _)| ((bucket, shard), BucketTotal::default())));
    }

    /// Adds a partition's `delta` to the sum of its segment and the total of its bucket. A sum that
    /// is not yet part of this change starts from its value in `current`.
    pub(crate) fn add(
        &mut self,
        current: &SegmentDigests,
        partition: &Partition,
        delta: PartitionDelta,
        listing: IndexChange,
    ) {
        let segment = Segment::of(partition.hash);
        let bucket = partition.bucket;
        self.segments
            .entry(segment)
            .or_insert_with(|| current.sum(segment))
            .add(delta);
        let total = self.totals.entry((bucket, segment.shard));
        total
            .or_insert_with(|| current.buckets().stored(bucket, segment.shard))
            .add(partition, delta, listing);
    }

    /// Adds a partition's whole `state` to the sums, as part of recounting a shard after
    /// [`SummaryChange::clear`].
    fn count(&mut self, current: &SegmentDigests, partition: &Partition, state: PartitionState) {
        let listing = IndexChange::between(false, state.is_listed());
        self.add(
            current,
            partition,
            PartitionState::default().to(state),
            listing,
        );
    }

    /// Returns the rows that store this change in the tree, in ascending key order. The sums of
    /// unchanged segments are read from `view`.
    ///
    /// # Errors
    /// [`StoreError`].
    pub(crate) fn tree_rows(&self, view: &impl RowView) -> Result<Vec<OwnedRow>, StoreError> {
        let mut rows = Vec::new();
        let mut changed = self.segments.iter().peekable();
        while let Some(shard) = changed.peek().map(|(segment, _)| segment.shard) {
            let key = layout::segments_key(shard);
            let mut segments = match view.row(Keyspace::Environment, &key)? {
                Some(row) => layout::decode_segments(&key, row)
                    .ok_or_else(|| damaged(view, environment::NAME, &key))?,
                None => [SegmentSum::default(); SHARD_SEGMENTS],
            };
            while let Some((segment, sum)) = changed.next_if(|(segment, _)| segment.shard == shard)
            {
                segments[usize::from(segment.index)] = *sum;
            }
            rows.push(OwnedRow {
                value: layout::encode_segments(&key, &segments),
                key,
            });
        }

        for (&(bucket, shard), &total) in &self.totals {
            let key = layout::totals_key(bucket, shard);
            rows.push(OwnedRow {
                value: layout::encode_total(&key, total),
                key,
            });
        }
        Ok(rows)
    }
}

/// Returns whether the tree of `view` stores the summary (segment sums and bucket totals) of all
/// shards. A copy of a store has no summary until it is first opened, which counts its partitions
/// and stores the result.
///
/// # Errors
/// [`StoreError`].
pub(crate) fn is_complete(view: &impl RowView) -> Result<bool, StoreError> {
    let row = view.row(Keyspace::Environment, layout::COMPLETE_KEY)?;
    Ok(row.is_some())
}

/// Returns the row that makes [`is_complete`] true.
pub(crate) fn completion_row() -> OwnedRow {
    OwnedRow {
        key: layout::COMPLETE_KEY.to_vec(),
        value: Some(vec![1]),
    }
}

/// Loads the stored summary into `digests`, and applies the changes `replayed` from the journal.
/// `view` must include the journal's rows.
///
/// Recounts the shards whose summary is missing or incomplete, and returns the recounted sums so
/// that the caller can store them.
///
/// # Errors
/// [`StoreError`].
pub(crate) fn load(
    digests: &SegmentDigests,
    view: &impl RowView,
    replayed: &SummaryChange,
) -> Result<SummaryChange, StoreError> {
    let mut stored = SummaryChange::default();
    for row in view.range(
        Keyspace::Environment,
        layout::bounds(layout::SEGMENTS),
        false,
    )? {
        let (key, row) = row?;
        let (shard, segments) = layout::shard_of(key)
            .zip(layout::decode_segments(key, row))
            .ok_or_else(|| damaged(view, environment::NAME, key))?;
        digests.set_shard(shard, segments);
    }
    for row in view.range(Keyspace::Environment, layout::bounds(layout::TOTALS), false)? {
        let (key, row) = row?;
        let (shard, (bucket, total)) = layout::shard_of(key)
            .zip(layout::decode_total(key, row))
            .ok_or_else(|| damaged(view, environment::NAME, key))?;
        stored.totals.insert((bucket, shard), total);
    }

    digests.apply(&stored);
    digests.apply(replayed);

    let mut unknown = unsummarised(digests, view)?;
    unknown.extend(inconsistent(digests));
    if !is_complete(view)? {
        // The summary was never stored in full, so the sums that commits have stored may cover only
        // a part of their shard.
        unknown.extend(ShardIndex::all().filter(|shard| digests.holds_any(*shard)));
    }
    let counted = count(digests, view, &unknown)?;
    digests.apply(&counted);
    Ok(counted)
}

/// Returns the shards whose segment sums and bucket totals disagree about the number of items. This
/// happens if an earlier startup could not store its recounted summary, and later commits stored a
/// part of it.
fn inconsistent(digests: &SegmentDigests) -> impl Iterator<Item = ShardIndex> {
    let mut items = vec![0_u64; SHARD_COUNT];
    digests.buckets().visit(|shard, total| {
        items[shard.index()] = items[shard.index()].wrapping_add(total.stored_items);
    });
    // Segments count modulo 2^32.
    ShardIndex::all().filter(move |shard| digests.rows(*shard) != items[shard.index()] as u32)
}

/// Returns the shards that have partitions but no summary, as in a copy of a store.
fn unsummarised(
    digests: &SegmentDigests,
    view: &impl RowView,
) -> Result<BTreeSet<ShardIndex>, StoreError> {
    let mut found = BTreeSet::new();
    let mut shards = ShardIndex::all().peekable();
    while let Some(shard) = shards.find(|shard| !digests.holds_any(*shard)) {
        let low = Bound::Included(Segment { shard, index: 0 }.first().0.to_vec());
        let Some(row) = view
            .range(Keyspace::Names, (low, Bound::Unbounded), false)?
            .next()
        else {
            break;
        };
        let (key, _) = row?;
        let hash = names::hash_of(key).ok_or_else(|| damaged(view, names::NAME, key))?;
        let next = hash.shard();
        found.extend((!digests.holds_any(next)).then_some(next));
        while shards.next_if(|shard| *shard <= next).is_some() {}
    }
    Ok(found)
}

/// Recomputes the segment sums and bucket totals of `shards` from the stored states of their
/// partitions. Reads the whole partition index, unless `shards` is empty.
fn count(
    digests: &SegmentDigests,
    view: &impl RowView,
    shards: &BTreeSet<ShardIndex>,
) -> Result<SummaryChange, StoreError> {
    let mut change = SummaryChange::default();
    if shards.is_empty() {
        return Ok(change);
    }
    log::info!(
        "{} shards have no complete summary: recounting their partitions",
        shards.len()
    );
    for &shard in shards {
        change.clear(digests, shard);
    }

    for row in view.range(
        Keyspace::Partitions,
        (Bound::Unbounded, Bound::Unbounded),
        false,
    )? {
        let (key, row) = row?;
        let (partition, state) = partitions::partition_of(view, key)?
            .zip(partitions::decode(key, row))
            .ok_or_else(|| damaged(view, partitions::NAME, key))?;
        if shards.contains(&partition.shard()) {
            change.count(digests, &partition, state);
        }
    }

    // The state of a partition with only tombstones is stored in its `names` row.
    for &shard in shards {
        for row in view.range(Keyspace::Names, Segment::bounds(shard, 0..=u8::MAX), false)? {
            let (key, row) = row?;
            let hash = names::hash_of(key).ok_or_else(|| damaged(view, names::NAME, key))?;
            let names = names::decode_intact(view, hash, row)?;
            if let Some(state) = names.unlisted {
                change.count(digests, &names.partition, state);
            }
        }
    }
    Ok(change)
}
