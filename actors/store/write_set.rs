//! The write set of a commit group: the encoded rows that are written to the journal and later to
//! the tree.

use super::deleted_runs::{self, RunChanges};
use super::group::CommitGroup;
use super::keys::{buckets, expiries, items, names, partitions, shards};
use super::partition::PartitionState;
use super::rows::{Keyspace, RowChange, RowView};
use super::segments::{SegmentDigests, SummaryChange};
use super::totals::IndexChange;
use super::{CommitError, FailureCause, StoreError, idempotency, out_of_line, timelines};
use std::ops::Range;
use troupe_base::ids::Partition;
use troupe_causality::StoreChange;

/// The encoded rows that one commit group sets or removes. Each row appears once.
pub(crate) struct WriteSet<'w> {
    rows: Vec<PendingRow<'w>>,
    /// The buffer for all keys, and for values that are encoded here.
    buffer: Vec<u8>,
    summary: SummaryChange,
}

struct PendingRow<'w> {
    keyspace: Keyspace,
    key: Range<usize>,
    value: PendingValue<'w>,
}

#[derive(Clone)]
enum PendingValue<'w> {
    Borrowed(&'w [u8]),
    Buffered(Range<usize>),
    Removed,
}

impl<'w> WriteSet<'w> {
    /// Encodes the rows of `group`, and applies its partition deltas to the states in `view`.
    /// `view` and `digests` must both show the store just before the group.
    ///
    /// # Errors
    /// [`CommitError::Broken`] if the store cannot be read, or if a write would make a counter of
    /// its partition negative.
    pub(crate) fn of(
        group: &CommitGroup<'w>,
        view: &impl RowView,
        digests: &SegmentDigests,
    ) -> Result<WriteSet<'w>, CommitError> {
        let count = group.items.len()
            + group.partitions.len()
            + group.shards.len()
            + group.registers.len()
            + group.control.len();
        let register_bytes: usize = group.registers.values().map(|row| row.len()).sum();
        let rows = Vec::with_capacity(count);
        let buffer = Vec::with_capacity(count * 64 + register_bytes);
        let mut rows = WriteSet {
            rows,
            buffer,
            summary: SummaryChange::default(),
        };

        let mut key = Vec::with_capacity(64);
        let mut values = Vec::new();
        for change in &group.items {
            items::write_key(&mut key, change.partition, change.sort_key);
            let split = out_of_line::split(view, &key, change.row, change.replaces_out_of_line)?;
            let value = match (split.row, change.row) {
                (Some(row), _) => rows.encode(|buffer| buffer.extend_from_slice(&row)),
                (None, Some(row)) => PendingValue::Borrowed(row),
                (None, None) => PendingValue::Removed,
            };
            rows.push(Keyspace::Items, &key, value);
            values.extend(split.values);
        }

        rows.push_partitions(group, view, digests)?;
        rows.push_buckets(group, view, digests)?;

        for (shard, meta) in &group.shards {
            let value =
                rows.encode(|buffer| buffer.extend_from_slice(&shards::encode(*shard, meta)));
            rows.push(Keyspace::Shards, &shards::key(*shard), value);
        }
        for (shard, register) in &group.registers {
            let value = rows.encode(|buffer| shards::encode_register(*shard, register, buffer));
            rows.push(Keyspace::Shards, &shards::register_key(*shard), value);
        }
        for (key, value) in &group.control {
            rows.push(Keyspace::Control, key, PendingValue::Borrowed(value));
        }

        values.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for (key, value) in values {
            rows.push(
                Keyspace::Values,
                &key,
                value.map_or(PendingValue::Removed, PendingValue::Borrowed),
            );
        }

        // The schedule is stored twice: by time, and by partition.
        for (key, delta) in &group.schedule {
            let row =
                delta.map(|delta| rows.encode(|buffer| buffer.extend(expiries::encode(delta))));
            let row = row.unwrap_or(PendingValue::Removed);
            rows.push(Keyspace::Expiries, key, row.clone());
            rows.push(
                Keyspace::PartitionExpiries,
                &expiries::by_partition(key.clone()),
                row,
            );
        }

        for (key, row) in idempotency::changed_rows(view, &group.idempotency_records)? {
            let value = row.map_or(PendingValue::Removed, |row| {
                rows.encode(|buffer| buffer.extend(row))
            });
            rows.push(Keyspace::IdempotencyRecords, &key, value);
        }
        Ok(rows)
    }

    /// Adds the rows of the commit history: the row for `change` if the group has a commit number,
    /// and the adopted history if the group replaces it.
    pub(crate) fn push_history(&mut self, group: &CommitGroup<'w>, change: Option<StoreChange>) {
        if let Some((key, row)) = change.map(timelines::change_row) {
            let value = self.encode(|buffer| buffer.extend(row));
            self.push(Keyspace::History, &key, value);
        }
        if let Some((key, row)) = group.adopted_history.map(timelines::adopted_row) {
            let value = self.encode(|buffer| buffer.extend(row));
            self.push(Keyspace::History, key, value);
        }
    }

    /// Adds the rows that change for each partition of `group`: its index row, its `names` and
    /// `unlisted` rows, and its deleted runs. Also adds the partition's delta to the summary.
    fn push_partitions(
        &mut self,
        group: &CommitGroup<'w>,
        view: &impl RowView,
        digests: &SegmentDigests,
    ) -> Result<(), CommitError> {
        let mut runs = RunChanges::new();

        let mut key = Vec::with_capacity(64);
        for &(partition, delta) in &group.partitions {
            let before = names::read_state(view, partition)?.unwrap_or_default();
            let Some(after) = before.checked_add(delta) else {
                // The write removes rows that the partition's counters do not include.
                view.report_damage(&StoreError::corrupt(partitions::NAME, &partition.hash.0));
                return Err(FailureCause::Miscounted.into());
            };
            let listing = IndexChange::between(before.is_listed(), after.is_listed());
            self.summary.add(digests, partition, delta, listing);

            // The state is stored in the index row while the partition has a value, and otherwise
            // in the `names` row.
            if before.is_listed() || after.is_listed() {
                self.push_index_row(&mut key, partition, after);
            }
            if !(before.is_listed() && after.is_listed()) {
                self.push_names_row(partition, after);
            }
            if before.has_only_tombstones() != after.has_only_tombstones() {
                self.push_unlisted_row(&mut key, partition, after);
            }
            deleted_runs::follow(
                view,
                partition.hash,
                [before, after],
                &group.items,
                &mut runs,
            )?;
        }

        for (key, row) in runs {
            let value = row.map_or(PendingValue::Removed, |row| {
                self.encode(|buffer| buffer.extend(row))
            });
            self.push(Keyspace::DeletedRuns, &key, value);
        }
        Ok(())
    }

    /// Adds a row that maps the bucket's tag (id prefix) to its full id, for each bucket of `group`
    /// that has neither items nor such a row in this store.
    fn push_buckets(
        &mut self,
        group: &CommitGroup<'w>,
        view: &impl RowView,
        digests: &SegmentDigests,
    ) -> Result<(), StoreError> {
        for same in group
            .partitions
            .chunk_by(|(a, _), (b, _)| a.bucket == b.bucket)
        {
            let bucket = same[0].0.bucket;
            if !digests.buckets().has(bucket)
                && buckets::read(view, buckets::tag(&bucket))?.is_none()
            {
                let value = self.encode(|buffer| buffer.extend(buckets::encode(bucket)));
                self.push(Keyspace::Buckets, buckets::tag(&bucket), value);
            }
        }
        Ok(())
    }

    /// Writes the partition's index row if the partition has a value, and removes the row
    /// otherwise.
    fn push_index_row(&mut self, key: &mut Vec<u8>, partition: &Partition, state: PartitionState) {
        partitions::write_key(key, partition);
        let value = match state.is_listed() {
            true => self.encode(|buffer| partitions::encode(key, state, buffer)),
            false => PendingValue::Removed,
        };
        self.push(Keyspace::Partitions, key, value);
    }

    fn push_unlisted_row(
        &mut self,
        key: &mut Vec<u8>,
        partition: &Partition,
        state: PartitionState,
    ) {
        partitions::write_key(key, partition);
        let value = match state.has_only_tombstones() {
            true => self.encode(|buffer| buffer.extend(partition.hash.0)),
            false => PendingValue::Removed,
        };
        self.push(Keyspace::Unlisted, key, value);
    }

    /// Writes the partition's `names` row (its bucket and key) if the partition has item rows, and
    /// removes the `names` row otherwise.
    fn push_names_row(&mut self, partition: &Partition, state: PartitionState) {
        let unlisted = (!state.is_listed()).then_some(state);
        let value = match state.rows {
            0 => PendingValue::Removed,
            _ => self.encode(|buffer| names::encode(partition, unlisted, buffer)),
        };
        self.push(Keyspace::Names, &partition.hash.0, value);
    }

    fn encode(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> PendingValue<'w> {
        let start = self.buffer.len();
        write(&mut self.buffer);
        PendingValue::Buffered(start..self.buffer.len())
    }

    fn push(&mut self, keyspace: Keyspace, key: &[u8], value: PendingValue<'w>) {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(key);
        self.rows.push(PendingRow {
            keyspace,
            key: start..self.buffer.len(),
            value,
        });
    }

    /// Returns the new values of the segment sums and bucket totals that the group changes.
    pub(crate) fn summary(&self) -> &SummaryChange {
        &self.summary
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = RowChange<'_>> {
        self.rows.iter().map(|row| RowChange {
            keyspace: row.keyspace,
            key: &self.buffer[row.key.clone()],
            value: match &row.value {
                PendingValue::Borrowed(value) => Some(*value),
                PendingValue::Buffered(range) => Some(&self.buffer[range.clone()]),
                PendingValue::Removed => None,
            },
        })
    }
}
