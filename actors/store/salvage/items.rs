//! Copies the intact items of a damaged store.
//!
//! Each item is written as if it were new, by the same code as in a normal commit. That code
//! derives the partition index, the partition names, the expiry schedule, the deleted runs and the
//! summary, so all of these are consistent with the surviving items.

use super::names::PartitionNames;
use super::{Gap, Losses, SalvageError};
use crate::group::CommitGroup;
use crate::keys::{items, shards};
use crate::rows::{Keyspace, OwnedRow, RowBounds, RowView};
use crate::segments::SegmentDigests;
use crate::tree::Tree;
use crate::write_set::WriteSet;
use crate::{CommitError, StoreError, Write, out_of_line};
use std::ops::Bound;
use troupe_base::ids::{Partition, ShardIndex, SortKey};
use troupe_base::limits::{CHECKPOINT_STEP_BYTES_MAX, SALVAGE_STEP_ITEMS_MAX};
use troupe_causality::{Context, Item};

/// Copies the intact items of `view` to `destination`, and records the damaged items in `losses`.
/// Returns the per-segment digests of the copied items.
pub(super) fn copy(
    view: &impl RowView,
    names: &PartitionNames,
    destination: &impl Tree,
    losses: &mut Losses,
) -> Result<SegmentDigests, SalvageError> {
    let digests = SegmentDigests::default();
    let mut low = Some(Bound::Unbounded);
    while let Some(start) = low {
        let mut batch = Batch::default();
        low = batch.read(view, names, (start, Bound::Unbounded), losses)?;
        commit(&batch.writes, destination, &digests)?;
    }
    Ok(digests)
}

/// Adds the clock of `shard` to the contexts of its items in `destination`, which [`copy`] has
/// filled. Does nothing if the clock is lost.
///
/// A shard that has lost rows discards its clock, but its stored items rely on that clock to record
/// which values they have overwritten. If a second replica lost its clock too, a third replica that
/// has missed a write could otherwise bring the overwritten value back.
pub(super) fn fill_contexts(
    view: &impl RowView,
    names: &PartitionNames,
    shard: ShardIndex,
    destination: &impl Tree,
    digests: &SegmentDigests,
) -> Result<(), SalvageError> {
    let row = view.row(Keyspace::Shards, &shards::key(shard))?;
    let Some(meta) = row.and_then(|row| shards::decode(shard, row)) else {
        return Ok(());
    };

    let all = Gap::of_items(shard);
    let high = || all.high.clone().map_or(Bound::Unbounded, Bound::Excluded);
    let mut low = Some(Bound::Included(all.low.clone()));
    while let Some(start) = low {
        let mut batch = Batch {
            clock: Some(&meta.clock),
            ..Batch::default()
        };
        // `copy` has already recorded the damaged items.
        low = batch.read(view, names, (start, high()), &mut Losses::default())?;
        commit(&batch.writes, destination, digests)?;
    }
    Ok(())
}

/// The items that a salvage copies in one LMDB transaction.
#[derive(Default)]
struct Batch<'c> {
    /// The shard clock to add to items that are already copied, or `None` to copy the items.
    clock: Option<&'c Context>,
    writes: Vec<Write>,
    bytes: usize,
}

impl Batch<'_> {
    /// Fills the batch with the first intact items within `bounds`, and records damaged items in
    /// `losses`. Returns the bound at which the next batch starts, or `None` if all items have been
    /// read.
    fn read(
        &mut self,
        view: &impl RowView,
        names: &PartitionNames,
        bounds: RowBounds,
        losses: &mut Losses,
    ) -> Result<Option<Bound<Vec<u8>>>, StoreError> {
        let mut partition: Option<Partition> = None;
        for row in view.range(Keyspace::Items, bounds, false)? {
            let (key, row) = row?;
            let is_full = self.bytes >= CHECKPOINT_STEP_BYTES_MAX
                || self.writes.len() >= SALVAGE_STEP_ITEMS_MAX;
            if is_full {
                return Ok(Some(Bound::Included(key.to_vec())));
            }

            let hash = items::hash_of(key);
            if partition.as_ref().map(|partition| partition.hash) != hash {
                partition = hash
                    .map(|hash| names.get(view, hash))
                    .transpose()?
                    .flatten();
            }
            let write = partition
                .as_ref()
                .map(|it| write_of(view, it, key, row, self.clock));
            match write.transpose()?.flatten() {
                Some(write) => {
                    self.bytes += write.bytes();
                    self.writes.push(write);
                }
                None => losses.add_item(partition.as_ref(), key),
            }
        }
        Ok(None)
    }
}

/// Returns a write that inserts the stored item `row` into the new store, or `None` if the item's
/// key, its row or one of its values is damaged. With a `clock`, the write instead adds that clock
/// to the item in the new store.
fn write_of(
    view: &impl RowView,
    partition: &Partition,
    key: &[u8],
    row: &[u8],
    clock: Option<&Context>,
) -> Result<Option<Write>, StoreError> {
    let decoded = items::decode(key, row).and_then(|(mut stored, references)| {
        out_of_line::load_values(view, key, &mut stored.item, &references)?;
        Ok(stored)
    });
    let stored = match decoded {
        Ok(stored) => stored,
        Err(StoreError::Corrupt { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };

    let sort_key = items::sort_key(key).and_then(|text| SortKey::new(text).ok());
    Ok(sort_key.map(|sort_key| {
        let put = |old: &Item<'_>, new: &Item<'_>| {
            Write::put_item(partition.clone(), sort_key, stored.changed, old, new)
        };
        let Some(clock) = clock else {
            return put(&Item::empty(), &stored.item);
        };
        let mut filled = stored.item.clone();
        filled.fill(clock);
        put(&stored.item, &filled)
    }))
}

fn commit(
    writes: &[Write],
    destination: &impl Tree,
    digests: &SegmentDigests,
) -> Result<(), CommitError> {
    let group = CommitGroup::of(&mut writes.iter())?;
    let view = destination.view()?;
    let rows = WriteSet::of(&group, &view, digests)?;
    let summary = rows.summary().tree_rows(&view)?;
    drop(view);

    // The tree writes sorted rows fastest, and packs them best.
    let mut changes: Vec<_> = rows.iter().collect();
    changes.extend(summary.iter().map(OwnedRow::change));
    changes.sort_by_key(|change| (change.keyspace, change.key));
    destination.apply(&mut changes.into_iter())?;
    digests.apply(rows.summary());
    Ok(())
}
