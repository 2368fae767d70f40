//! Implements [`Snapshot`] for every [`RowView`] by decoding the rows of each keyspace.

use super::deleted_runs;
use super::keys::{items, names, partitions, shards};
use super::out_of_line;
use super::partition::{PartitionState, StoredPartition};
use super::range::KeyRange;
use super::rows::{Keyspace, RowBounds, RowView, damaged, reported};
use super::schedule::{self, ScheduleKey, ScheduleRow};
use super::segments::Segment;
use super::{ControlRows, ShardMeta, Snapshot, StoreError, StoredItem};
use std::borrow::Cow;
use std::ops::{Bound, ControlFlow, RangeInclusive};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionHash, ShardIndex};

impl<V: RowView> Snapshot for V {
    fn stored_item(&self, key: &ItemKey) -> Result<Option<StoredItem<'_>>, StoreError> {
        let mut raw = Vec::with_capacity(64);
        items::write_key(&mut raw, key.partition, key.sort_key.as_str());
        let Some(row) = self.row(Keyspace::Items, &raw)? else {
            return Ok(None);
        };
        decode(self, &raw, row).map(Some)
    }

    fn scan_items<'s>(
        &'s self,
        partition: PartitionHash,
        range: &KeyRange,
        visit: &mut dyn FnMut(&'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }
        let bounds = items::bounds(partition, range);
        scan_rows(
            self,
            bounds,
            range.descending,
            &mut |_, sort_key, stored| visit(sort_key, stored),
        )
    }

    fn scan_items_skipping_runs<'s>(
        &'s self,
        partition: PartitionHash,
        range: &KeyRange,
        visit: &mut dyn FnMut(&'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let rows_min = self.deleted_run_rows_min();
        let mut rest = Cow::Borrowed(range);
        loop {
            // Scan until there are enough adjacent tombstones that a deleted run may be recorded
            // for them.
            let mut tombstones = 0;
            let mut long_run_at = None;
            self.scan_items(partition, &rest, &mut |sort_key, stored| {
                tombstones = if stored.item.is_tombstone() {
                    tombstones + 1
                } else {
                    0
                };
                visit(sort_key, stored)?;
                long_run_at = (tombstones == rows_min).then_some(sort_key);
                if long_run_at.is_some() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })?;
            let Some(sort_key) = long_run_at else {
                return Ok(());
            };

            // If a deleted run is recorded here, continue after its end.
            match deleted_runs::containing(self, partition, sort_key.as_bytes())? {
                Some(run) => {
                    let edge = if range.descending { run.low } else { run.high };
                    rest.to_mut().begin(Bound::Included(edge.to_vec()));
                }
                None => rest.to_mut().pass(sort_key),
            }
        }
    }

    fn scan_segments<'s>(
        &'s self,
        segments: RangeInclusive<Segment>,
        after: Option<&ItemKey>,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let low = after.map_or_else(
            || Bound::Included(segments.start().first().0.to_vec()),
            |after| {
                let mut key = Vec::with_capacity(64);
                items::write_key(&mut key, after.partition, after.sort_key.as_str());
                Bound::Excluded(key)
            },
        );
        scan_rows(self, (low, segments.end().high()), false, visit)
    }

    fn scan_shard<'s>(
        &'s self,
        shard: ShardIndex,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let first = Segment { shard, index: 0 };
        let last = Segment {
            shard,
            index: u8::MAX,
        };
        scan_rows(
            self,
            (Bound::Included(first.first().0.to_vec()), last.high()),
            false,
            visit,
        )
    }

    fn partition(&self, hash: PartitionHash) -> Result<Option<StoredPartition>, StoreError> {
        let Some(row) = self.row(Keyspace::Names, &hash.0)? else {
            return Ok(None);
        };
        names::read_partition(self, hash, row).map(Some)
    }

    fn partition_of_item(&self, hash: PartitionHash) -> Result<Partition, StoreError> {
        let row = self.row(Keyspace::Names, &hash.0)?;
        let row = row.ok_or_else(|| reported(self, StoreError::lost_name(hash)))?;
        Ok(names::decode_intact(self, hash, row)?.partition)
    }

    fn scan_segment_partitions(
        &self,
        segment: Segment,
        after: Option<PartitionHash>,
        visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        scan_names(
            self,
            after.unwrap_or(segment.first()),
            after.is_some(),
            segment.high(),
            visit,
        )
    }

    fn scan_shard_partitions(
        &self,
        shard: ShardIndex,
        after: Option<PartitionHash>,
        visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let first = Segment { shard, index: 0 };
        let last = Segment {
            shard,
            index: u8::MAX,
        };
        scan_names(
            self,
            after.unwrap_or(first.first()),
            after.is_some(),
            last.high(),
            visit,
        )
    }

    fn scan_partitions(
        &self,
        bucket: BucketId,
        range: &KeyRange,
        visit: &mut dyn FnMut(&str, PartitionState) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }

        for row in self.range(
            Keyspace::Partitions,
            partitions::bounds(bucket, range),
            range.descending,
        )? {
            let (key, row) = row?;
            let (name, state) = partitions::partition_key(key)
                .zip(partitions::decode(key, row))
                .ok_or_else(|| damaged(self, partitions::NAME, key))?;
            if visit(name, state).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_due<'s>(
        &'s self,
        after: Option<&ScheduleKey>,
        now: WallMs,
        visit: &mut dyn FnMut(ScheduleRow<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        schedule::scan_due(self, after, now, visit)
    }

    fn is_scheduled(&self, key: &ScheduleKey) -> Result<bool, StoreError> {
        Ok(self.row(Keyspace::Expiries, &key.raw())?.is_some())
    }

    fn shard_meta(&self, shard: ShardIndex) -> Result<Option<ShardMeta>, StoreError> {
        let key = shards::key(shard);
        let Some(row) = self.row(Keyspace::Shards, &key)? else {
            return Ok(None);
        };
        if row == shards::UNKNOWN {
            return Err(StoreError::corrupt(shards::NAME, &key));
        }
        shards::decode(shard, row)
            .map(Some)
            .ok_or_else(|| damaged(self, shards::NAME, &key))
    }

    fn register(&self, shard: ShardIndex) -> Result<Option<&[u8]>, StoreError> {
        let key = shards::register_key(shard);
        let Some(row) = self.row(Keyspace::Shards, &key)? else {
            return Ok(None);
        };
        shards::decode_register(shard, row)
            .map(Some)
            .ok_or_else(|| damaged(self, shards::NAME, &key))
    }

    fn control(&self) -> Result<ControlRows, StoreError> {
        let rows = self.range(
            Keyspace::Control,
            (Bound::Unbounded, Bound::Unbounded),
            false,
        )?;
        rows.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec())))
            .collect()
    }
}

/// Decodes an item's row, and loads the values that are stored in separate rows (out of line).
fn decode<'v>(
    view: &'v impl RowView,
    key: &[u8],
    row: &'v [u8],
) -> Result<StoredItem<'v>, StoreError> {
    let (mut stored, references) =
        items::decode(key, row).map_err(|error| reported(view, error))?;
    if !references.is_empty() {
        out_of_line::load_values(view, key, &mut stored.item, &references)?;
    }
    Ok(stored)
}

/// Visits partitions from `low` (exclusive if `is_exclusive`) until `visit` breaks.
fn scan_names(
    view: &impl RowView,
    low: PartitionHash,
    is_exclusive: bool,
    high: Bound<Vec<u8>>,
    visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let low = low.0.to_vec();
    let low = if is_exclusive {
        Bound::Excluded(low)
    } else {
        Bound::Included(low)
    };
    for row in view.range(Keyspace::Names, (low, high), false)? {
        let (key, row) = row?;
        let hash = names::hash_of(key).ok_or_else(|| damaged(view, names::NAME, key))?;
        if visit(names::read_partition(view, hash, row)?).is_break() {
            break;
        }
    }
    Ok(())
}

/// Visits item rows until `visit` breaks.
fn scan_rows<'v>(
    view: &'v impl RowView,
    bounds: RowBounds,
    descending: bool,
    visit: &mut dyn FnMut(PartitionHash, &'v str, StoredItem<'v>) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    for row in view.range(Keyspace::Items, bounds, descending)? {
        let (key, row) = row?;
        let (hash, sort_key) = items::hash_of(key)
            .zip(items::sort_key(key))
            .ok_or_else(|| reported(view, items::corrupt(key)))?;
        if visit(hash, sort_key, decode(view, key, row)?).is_break() {
            break;
        }
    }
    Ok(())
}
