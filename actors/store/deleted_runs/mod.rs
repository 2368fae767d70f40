//! Deleted runs: recorded key ranges that contain many tombstones and no value, so that listings
//! can skip them.
//!
//! ```text
//! items   a  † † † † † † † †  m  † †  p  † † † † † † † † † † †
//! runs      (a ───────────── m)         (p ──────────────── end)
//! ```
//!
//! A commit updates the runs together with the items, so the runs in every snapshot match its
//! items. Two invariants make skipping safe: no run contains a value, and no two runs overlap. A
//! missing run only makes reads slower. `actors/store/design/deleted-runs.md` has an example.

use super::StoreError;
use super::group::ItemChange;
use super::keys::deleted_runs::{
    DeletedRun, NAME, PARTITION_END, PARTITION_START, decode, encode, key,
};
use super::keys::items;
use super::partition::PartitionState;
use super::rows::{Keyspace, RowView, damaged, reported};
use std::collections::BTreeMap;
use std::ops::Bound;
use troupe_base::ids::PartitionHash;
use troupe_base::limits::DELETED_RUN_SEARCH_ROWS_MAX;

/// The final state of each changed row of deleted runs, by key. `None` removes the row.
pub(super) type RunChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Returns the deleted run (recorded range of tombstones) that contains `sort_key`, if any.
pub(super) fn containing<'v>(
    view: &'v impl RowView,
    partition: PartitionHash,
    sort_key: &[u8],
) -> Result<Option<DeletedRun<'v>>, StoreError> {
    let bounds = (
        Bound::Included(key(partition, PARTITION_START)),
        Bound::Excluded(key(partition, sort_key)),
    );
    let Some((key, row)) = view.last_deleted_run(bounds)? else {
        return Ok(None);
    };
    let run = decode(key, row).ok_or_else(|| damaged(view, NAME, key))?;
    Ok((sort_key < run.high).then_some(run))
}

/// Computes how a commit changes the deleted runs of one partition, and adds the result to
/// `changes`.
///
/// `view` is the store before the commit, `items` are the commit's items in all partitions, and
/// `states` are the partition's states before and after the commit. Reads nothing if the partition
/// has too few tombstones for a run in both states.
pub(super) fn follow(
    view: &impl RowView,
    partition: PartitionHash,
    states: [PartitionState; 2],
    items: &[ItemChange<'_>],
    changes: &mut RunChanges,
) -> Result<(), StoreError> {
    let rows_min = view.deleted_run_rows_min();
    let [had_enough, has_enough] = states.map(|state| state.tombstones() >= rows_min as u64);
    if !had_enough && !has_enough {
        return Ok(());
    }

    let items = &items[items.partition_point(|item| item.partition < partition)..];
    let items = items.iter().take_while(|item| item.partition == partition);
    let mut commit = PartitionCommit::new(view, partition, items, changes);

    // Runs are maintained only while the partition has enough tombstones for one.
    if had_enough != has_enough {
        commit.remove_overlapping(DeletedRun {
            low: PARTITION_START,
            high: PARTITION_END,
        })?;
    }
    if has_enough {
        commit.update_runs()
    } else {
        Ok(())
    }
}

/// The state of an item's row after a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NewRow {
    Value,
    Tombstone,
    Removed,
}

/// The state for updating one partition's deleted runs: the items that a commit changes in the
/// partition, and a view of the store before the commit.
struct PartitionCommit<'a, V> {
    view: &'a V,
    partition: PartitionHash,
    /// The sort key and new state of each changed item, in ascending order.
    items: Vec<(&'a [u8], NewRow)>,
    /// The sort keys of the changed items that have a value after the commit.
    values: Vec<&'a [u8]>,
    changes: &'a mut RunChanges,
}

impl<'a, V: RowView> PartitionCommit<'a, V> {
    fn new(
        view: &'a V,
        partition: PartitionHash,
        items: impl Iterator<Item = &'a ItemChange<'a>>,
        changes: &'a mut RunChanges,
    ) -> PartitionCommit<'a, V> {
        let new_row = |item: &ItemChange<'_>| match item.row.map(items::decode_inline) {
            None => NewRow::Removed,
            Some(Some((_, item))) if item.is_tombstone() => NewRow::Tombstone,
            Some(_) => NewRow::Value,
        };
        let items: Vec<_> = items
            .map(|item| (item.sort_key.as_bytes(), new_row(item)))
            .collect();
        let values = items
            .iter()
            .filter(|(_, row)| *row == NewRow::Value)
            .map(|(key, _)| *key)
            .collect();

        PartitionCommit {
            view,
            partition,
            items,
            values,
            changes,
        }
    }

    /// Recomputes the deleted runs that the commit affects: the range of tombstones around each
    /// deleted or removed item, and the ranges on both sides of each new value that splits a run.
    fn update_runs(&mut self) -> Result<(), StoreError> {
        // All ranges below this key have been processed.
        let mut done = PARTITION_START;
        for at in 0..self.items.len() {
            let (sort_key, row) = self.items[at];
            if sort_key < done {
                continue;
            }

            // The commit's nearest values on either side bound the search.
            let values_below = self.values.partition_point(|value| *value < sort_key);
            let floor = self.values[..values_below]
                .last()
                .map_or(done, |value| done.max(*value));
            let values_above = &self.values[values_below + usize::from(row == NewRow::Value)..];
            let ceiling = values_above.first().copied().unwrap_or(PARTITION_END);

            let mut tombstones = 0;
            if row != NewRow::Value {
                done = self.search(sort_key, ceiling, &mut tombstones)?;
                let low = self.search(sort_key, floor, &mut tombstones)?;
                self.record(DeletedRun { low, high: done }, tombstones)?;
            } else if containing(self.view, self.partition, sort_key)?.is_some() {
                if done < sort_key {
                    let low = self.search(sort_key, floor, &mut tombstones)?;
                    self.record(
                        DeletedRun {
                            low,
                            high: sort_key,
                        },
                        std::mem::take(&mut tombstones),
                    )?;
                }
                done = self.search(sort_key, ceiling, &mut tombstones)?;
                self.record(
                    DeletedRun {
                        low: sort_key,
                        high: done,
                    },
                    tombstones,
                )?;
            }
        }
        Ok(())
    }

    /// Searches from `from` towards `limit` for the end of a range of tombstones. Returns the sort
    /// key of the nearest stored value, or `limit` if there is none. The commit must not write a
    /// value between `from` and `limit`. Stops early, at a tombstone, after
    /// `DELETED_RUN_SEARCH_ROWS_MAX` tombstones that are in no recorded run.
    ///
    /// Increments `tombstones` for each visited tombstone that the commit does not change. Once the
    /// count is high enough for a run, its exact value no longer matters, and the search skips over
    /// recorded runs.
    fn search(
        &self,
        mut from: &'a [u8],
        limit: &'a [u8],
        tombstones: &mut usize,
    ) -> Result<&'a [u8], StoreError> {
        let rows_min = self.view.deleted_run_rows_min();
        let descending = limit < from;
        let mut unrecorded = 0;
        'seek: loop {
            let mut near = Bound::Excluded(key(self.partition, from));
            if *tombstones >= rows_min
                && let Some(run) = containing(self.view, self.partition, from)?
            {
                let edge = if descending {
                    run.low.max(limit)
                } else {
                    run.high.min(limit)
                };
                if edge == limit {
                    return Ok(limit);
                }
                near = Bound::Included(key(self.partition, edge));
                unrecorded = 0;
            }

            let far = Bound::Excluded(key(self.partition, limit));
            let bounds = if descending { (far, near) } else { (near, far) };
            for row in self.view.range(Keyspace::Items, bounds, descending)? {
                let (key, row) = row?;
                let sort_key = items::sort_key(key)
                    .ok_or_else(|| reported(self.view, items::corrupt(key)))?
                    .as_bytes();
                // The commit replaces this row.
                if self
                    .items
                    .binary_search_by_key(&sort_key, |(key, _)| *key)
                    .is_ok()
                {
                    unrecorded = 0;
                    continue;
                }

                let (stored, _) =
                    items::decode(key, row).map_err(|error| reported(self.view, error))?;
                if !stored.item.is_tombstone() || unrecorded == DELETED_RUN_SEARCH_ROWS_MAX {
                    return Ok(sort_key);
                }

                *tombstones += 1;
                unrecorded += 1;
                if tombstones.is_multiple_of(rows_min) {
                    from = sort_key;
                    continue 'seek;
                }
            }
            return Ok(limit);
        }
    }

    /// Records `run`, a range without values, as a deleted run, and removes the stored runs that
    /// overlap it. If the range has too few tombstones, only removes the stored runs. `tombstones`
    /// is the number of tombstones in the range, excluding the tombstones that the commit writes.
    fn record(&mut self, run: DeletedRun<'_>, tombstones: usize) -> Result<(), StoreError> {
        self.remove_overlapping(run)?;
        let items = &self.items[self.items.partition_point(|(key, _)| *key <= run.low)..];
        let items = items.iter().take_while(|(key, _)| *key < run.high);
        let written = items.filter(|(_, row)| *row == NewRow::Tombstone).count();
        if tombstones + written >= self.view.deleted_run_rows_min() {
            let key = key(self.partition, run.low);
            let row = encode(&key, run.high);
            self.changes.insert(key, Some(row));
        }
        Ok(())
    }

    /// Removes the stored runs that overlap `stretch`, unless the commit has already replaced their
    /// rows.
    fn remove_overlapping(&mut self, stretch: DeletedRun<'_>) -> Result<(), StoreError> {
        let first =
            containing(self.view, self.partition, stretch.low)?.map_or(stretch.low, |run| run.low);
        let mut from = key(self.partition, first);
        let end = key(self.partition, stretch.high);

        while from < end {
            let bounds = (Bound::Included(from), Bound::Excluded(end.clone()));
            let Some(found) = self
                .view
                .range(Keyspace::DeletedRuns, bounds, false)?
                .next()
            else {
                break;
            };
            let (found, row) = found?;
            self.changes.entry(found.to_vec()).or_insert(None);
            // Seek to the end of the run. This also skips the memtables' removal entries for older
            // runs that were merged into this run.
            let run = decode(found, row).ok_or_else(|| damaged(self.view, NAME, found))?;
            from = key(self.partition, run.high);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
