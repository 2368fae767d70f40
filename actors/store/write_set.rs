//! The write set of a group: the encoded rows that the journal records and the tree receives.

use super::deleted_runs::{self, RunChanges};
use super::group::Group;
use super::keys::{expiries, items, names, partitions, shards};
use super::out_of_line;
use super::partition::PartitionState;
use super::rows::{Keyspace, RowChange, RowView};
use super::totals::IndexChange;
use super::{CommitError, FailureCause};
use std::ops::Range;
use troupe_base::ids::Partition;

/// Rows, ascending by keyspace and key.
pub(crate) struct WriteSet<'w> {
    rows: Vec<PendingRow<'w>>,
    /// The buffer for all keys, and for values that are encoded here.
    buffer: Vec<u8>,
    /// One for each partition of the group, in the group's order.
    listings: Vec<IndexChange>,
}

struct PendingRow<'w> {
    keyspace: Keyspace,
    key: Range<usize>,
    value: PendingValue<'w>,
}

enum PendingValue<'w> {
    Borrowed(&'w [u8]),
    Buffered(Range<usize>),
    Removed,
}

impl<'w> WriteSet<'w> {
    /// Encodes a group and applies its partition deltas to the states in `view`, which is the store before the group.
    ///
    /// # Errors
    /// [`CommitError::Broken`] if a row cannot be read or a partition's counter would become negative.
    pub(crate) fn of(group: &Group<'w>, view: &impl RowView) -> Result<WriteSet<'w>, CommitError> {
        let count = group.items.len() + group.partitions.len() + group.shards.len() + group.control.len();
        let listings = Vec::with_capacity(group.partitions.len());
        let (rows, buffer) = (Vec::with_capacity(count), Vec::with_capacity(count * 64));
        let mut rows = WriteSet { rows, buffer, listings };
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
        let (mut named, mut runs) = (Vec::new(), RunChanges::new());
        for (partition, delta) in &group.partitions {
            let before = names::read_state(view, partition)?;
            let after = before.unwrap_or_default().checked_add(*delta).ok_or(FailureCause::Miscounted)?;
            let was_listed = before.is_some_and(|state| state.is_listed());
            rows.listings.push(IndexChange::between(was_listed, after.is_listed()));
            rows.push_partition(&mut key, partition, before, after);
            let states = [before.unwrap_or_default(), after];
            deleted_runs::follow(view, partition.hash, states, &group.items, &mut runs)?;
            if let Some(change) = NamesChange::between(before, after) {
                named.push((*partition, change));
            }
        }
        for (shard, meta) in &group.shards {
            let value = rows.encode(|buffer| buffer.extend_from_slice(&shards::encode(*shard, meta)));
            rows.push(Keyspace::Shards, &shards::key(*shard), value);
        }
        for (shard, register) in &group.registers {
            let value = rows.encode(|buffer| shards::encode_register(*shard, register, buffer));
            rows.push(Keyspace::Shards, &shards::register_key(*shard), value);
        }
        for (key, value) in &group.control {
            rows.push(Keyspace::Control, key, PendingValue::Borrowed(value));
        }
        named.sort_unstable_by_key(|(partition, _)| partition.hash);
        for (partition, change) in named {
            let value = match change {
                NamesChange::Put(unlisted) => {
                    rows.encode(|buffer| names::encode(partition, unlisted, buffer))
                }
                NamesChange::Remove => PendingValue::Removed,
            };
            rows.push(Keyspace::Names, &partition.hash.0, value);
        }
        values.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for (key, value) in values {
            rows.push(Keyspace::Values, &key, value.map_or(PendingValue::Removed, PendingValue::Borrowed));
        }
        rows.push_runs(runs);
        for (key, delta) in &group.schedule {
            let row = delta.map(|delta| rows.encode(|buffer| buffer.extend(expiries::encode(delta))));
            rows.push(Keyspace::Expiries, key, row.unwrap_or(PendingValue::Removed));
        }
        Ok(rows)
    }

    fn push_runs(&mut self, runs: RunChanges) {
        for (key, row) in runs {
            let value = row.map_or(PendingValue::Removed, |row| self.encode(|buffer| buffer.extend(row)));
            self.push(Keyspace::DeletedRuns, &key, value);
        }
    }

    /// Writes the partition's index row if it is listed, and removes the row if it no longer is.
    fn push_partition(
        &mut self,
        key: &mut Vec<u8>,
        partition: &Partition,
        before: Option<PartitionState>,
        after: PartitionState,
    ) {
        let value = if after.is_listed() {
            let mut row = [0; partitions::ROW_BYTES_MAX];
            self.encode(|buffer| buffer.extend_from_slice(partitions::encode(after, &mut row)))
        } else if before.is_some_and(|state| state.is_listed()) {
            PendingValue::Removed
        } else {
            return;
        };
        partitions::write_key(key, partition);
        self.push(Keyspace::Partitions, key, value);
    }

    fn encode(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> PendingValue<'w> {
        let start = self.buffer.len();
        write(&mut self.buffer);
        PendingValue::Buffered(start..self.buffer.len())
    }

    fn push(&mut self, keyspace: Keyspace, key: &[u8], value: PendingValue<'w>) {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(key);
        self.rows.push(PendingRow { keyspace, key: start..self.buffer.len(), value });
    }

    /// Whether each partition of the group enters or leaves the index, in the group's order.
    pub(crate) fn listings(&self) -> &[IndexChange] {
        &self.listings
    }

    /// The rows in order.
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

/// The change to a partition's row in `names`.
enum NamesChange {
    Put(Option<PartitionState>),
    Remove,
}

impl NamesChange {
    /// `None` if the row stays as it is.
    fn between(before: Option<PartitionState>, after: PartitionState) -> Option<NamesChange> {
        if after.rows == 0 {
            return before.is_some().then_some(NamesChange::Remove);
        }
        if !after.is_listed() {
            return Some(NamesChange::Put(Some(after)));
        }
        let is_there = before.is_some_and(|state| state.is_listed());
        (!is_there).then_some(NamesChange::Put(None))
    }
}
