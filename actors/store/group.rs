//! A commit group: the writes of one commit, sorted by key and reduced to one change for each row.

use super::idempotency::IdempotencyChange;
use super::keys::expiries;
use super::partition::{CountersDelta, PartitionDelta};
use super::schedule::ScheduleChange;
use super::{ShardMeta, Write};
use std::collections::BTreeMap;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{Partition, PartitionHash, ShardIndex, SortKey};

/// The changes of one commit.
pub(crate) struct CommitGroup<'w> {
    /// The final state of each changed item, ordered by partition hash and sort key.
    pub(crate) items: Vec<ItemChange<'w>>,
    /// The summed delta of each partition, ascending by bucket and key. Zero deltas are omitted.
    pub(crate) partitions: Vec<(&'w Partition, PartitionDelta)>,
    /// The new metadata of each changed shard.
    pub(crate) shards: BTreeMap<ShardIndex, &'w ShardMeta>,
    /// The new encoded Paxos register of each changed shard.
    pub(crate) registers: BTreeMap<ShardIndex, &'w [u8]>,
    /// The changes to idempotency records, in the order of the writes.
    pub(crate) idempotency_records: Vec<IdempotencyChange<'w>>,
    /// The new rows of the control plane.
    pub(crate) control: BTreeMap<&'w [u8], &'w [u8]>,
    /// The final state of each changed row of the expiry schedule, by key. `None` removes the row.
    pub(crate) schedule: BTreeMap<Vec<u8>, Option<CountersDelta>>,
    /// The format version to which the store must be raised, if a write requests that.
    pub(crate) format: Option<FormatVersion>,
    /// Whether any write grows the store.
    pub(crate) grows: bool,
    /// Whether the commit gets a number in the store's commit history. Writes of backup sequence
    /// numbers and the removal of tombstones need no number, because no polling or watching client
    /// sees them.
    pub(crate) is_change: bool,
    /// The new content of the adopted history, if the group contains a
    /// [`Write::PutAdoptedHistory`].
    pub(crate) adopted_history: Option<&'w [u8]>,
}

/// The final state of an item's row.
pub(crate) struct ItemChange<'w> {
    pub(crate) partition: PartitionHash,
    pub(crate) sort_key: &'w str,
    /// The item's new encoded row, or `None` to remove the row.
    pub(crate) row: Option<&'w [u8]>,
    /// Whether the currently stored row may refer to large values in separate rows (out of line).
    pub(crate) replaces_out_of_line: bool,
}

impl<'w> ItemChange<'w> {
    fn new(
        partition: &Partition,
        sort_key: &'w SortKey,
        row: Option<&'w [u8]>,
        replaces_out_of_line: bool,
    ) -> ItemChange<'w> {
        ItemChange {
            partition: partition.hash,
            sort_key: sort_key.as_str(),
            row,
            replaces_out_of_line,
        }
    }
}

/// The sum of a partition's deltas overflowed. Valid deltas are far too small for that, so one of
/// the writes is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the changes of a partition's counters overflow")]
pub(crate) struct DeltaOverflow;

impl<'w> CommitGroup<'w> {
    /// Builds the group from `writes`: sorts them, keeps only the last write of each row, and sums
    /// the deltas of each partition.
    pub(crate) fn of(
        writes: &mut dyn Iterator<Item = &'w Write>,
    ) -> Result<CommitGroup<'w>, DeltaOverflow> {
        let mut group = CommitGroup {
            items: Vec::new(),
            partitions: Vec::new(),
            shards: BTreeMap::new(),
            registers: BTreeMap::new(),
            idempotency_records: Vec::new(),
            control: BTreeMap::new(),
            schedule: BTreeMap::new(),
            format: None,
            is_change: false,
            adopted_history: None,
            grows: false,
        };

        let mut changes = Vec::new();
        let mut recounts = Vec::new();
        for write in writes {
            group.grows |= write.grows();
            match write {
                Write::PutItem {
                    partition,
                    sort_key,
                    row,
                    delta,
                    replaces_out_of_line,
                    schedule,
                    ..
                } => {
                    group.is_change |= partition.bucket != crate::BACKUP_SEQUENCE_NUMBERS;
                    group.reschedule(partition, sort_key, schedule);
                    let change = ItemChange::new(
                        partition,
                        sort_key,
                        Some(row.as_bytes()),
                        *replaces_out_of_line,
                    );
                    changes.push((change, partition, *delta));
                }
                Write::RemoveItem {
                    partition,
                    sort_key,
                    delta,
                    replaces_out_of_line,
                    schedule,
                } => {
                    group.reschedule(partition, sort_key, schedule);
                    let change = ItemChange::new(partition, sort_key, None, *replaces_out_of_line);
                    changes.push((change, partition, *delta));
                }
                Write::Recount { partition, delta } => recounts.push((partition, *delta)),
                Write::PutAdoptedHistory(content) => group.adopted_history = Some(content),
                Write::EmptyChange => group.is_change = true,
                Write::RaiseFormat(version) => group.format = group.format.max(Some(*version)),
                Write::PutShardMeta { shard, meta } => {
                    group.shards.insert(*shard, meta);
                }
                Write::PutRegister {
                    shard, register, ..
                } => {
                    group.registers.insert(*shard, register);
                }
                Write::IdempotencyRecords {
                    shard,
                    added,
                    purged,
                    ..
                } => group.idempotency_records.push((*shard, added, purged)),
                Write::PutControl { key, value, .. } => {
                    group.control.insert(key, value);
                }
            }
        }

        group.add_items(changes)?;
        group.add_recounts(recounts)?;

        group
            .partitions
            .retain(|(_, delta)| *delta != PartitionDelta::default());
        group
            .partitions
            .sort_unstable_by(|(a, _), (b, _)| (a.bucket, &a.key).cmp(&(b.bucket, &b.key)));
        Ok(group)
    }

    /// Adds item changes to the group. Keeps only the last change of each item, but adds the deltas
    /// of all changes to their partitions.
    fn add_items(
        &mut self,
        mut changes: Vec<(ItemChange<'w>, &'w Partition, PartitionDelta)>,
    ) -> Result<(), DeltaOverflow> {
        let key = |change: &ItemChange<'w>| (change.partition, change.sort_key);
        // The sort is stable, so the later of two writes to a row stays last.
        changes.sort_by_key(|(change, ..)| key(change));

        self.items.reserve_exact(changes.len());
        for (change, partition, delta) in changes {
            self.change(partition, delta)?;
            match self.items.last_mut() {
                Some(last) if key(last) == key(&change) => {
                    last.row = change.row;
                    last.replaces_out_of_line |= change.replaces_out_of_line;
                }
                Some(_) | None => self.items.push(change),
            }
        }
        Ok(())
    }

    fn add_recounts(
        &mut self,
        recounts: Vec<(&'w Partition, PartitionDelta)>,
    ) -> Result<(), DeltaOverflow> {
        for (partition, delta) in recounts {
            let mut sums = self.partitions.iter_mut();
            match sums.find(|(changed, _)| changed.hash == partition.hash) {
                Some((_, sum)) => *sum = sum.checked_add(delta).ok_or(DeltaOverflow)?,
                None => self.partitions.push((partition, delta)),
            }
        }
        Ok(())
    }

    fn reschedule(
        &mut self,
        partition: &Partition,
        sort_key: &SortKey,
        changes: &[ScheduleChange],
    ) {
        for &(at, delta) in changes {
            self.schedule
                .insert(expiries::key(at, partition.hash, sort_key.as_str()), delta);
        }
    }

    fn change(
        &mut self,
        partition: &'w Partition,
        delta: PartitionDelta,
    ) -> Result<(), DeltaOverflow> {
        match self.partitions.last_mut() {
            Some((last, sum)) if last.hash == partition.hash => {
                *sum = sum.checked_add(delta).ok_or(DeltaOverflow)?;
            }
            Some(_) | None => self.partitions.push((partition, delta)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::CountersDelta;
    use crate::{Epoch, ItemRow, SequenceNumber};
    use troupe_base::ids::{BucketId, PartitionKey, WriterId};
    use troupe_causality::{Context, Dot, Item, Value};

    fn put(partition_key: &str, sort_key: &str, value: &'static [u8], bytes: i64) -> Write {
        let partition =
            Partition::new(BucketId([1; 32]), PartitionKey::new(partition_key).unwrap());
        let sort_key = SortKey::new(sort_key).unwrap();
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WriterId(1),
                time: 1,
            },
            &Context::empty(),
            Value::Bytes(value.into()),
        );
        let row = ItemRow::new(partition.hash, &sort_key, SequenceNumber(1), &item);
        let counters = CountersDelta {
            bytes,
            ..CountersDelta::default()
        };
        let delta = PartitionDelta {
            counters,
            ..PartitionDelta::default()
        };
        Write::PutItem {
            partition,
            sort_key,
            row,
            delta,
            replaces_out_of_line: false,
            schedule: Vec::new(),
            grows: bytes > 0,
        }
    }

    fn remove(put: &Write) -> Write {
        let Write::PutItem {
            partition,
            sort_key,
            delta,
            ..
        } = put.clone()
        else {
            panic!("{put:?}")
        };
        Write::RemoveItem {
            partition,
            sort_key,
            delta,
            replaces_out_of_line: false,
            schedule: Vec::new(),
        }
    }

    fn holds(change: &ItemChange<'_>, value: &[u8]) -> bool {
        change.row.is_some_and(|row| row.ends_with(value))
    }

    #[test]
    fn the_last_write_of_a_row_wins_and_every_change_counts() {
        let writes = [
            put("b", "y", b"1", 4),
            put("a", "x", b"2", 1),
            put("b", "x", b"3", 2),
            put("b", "y", b"4", -3),
        ];
        let group = CommitGroup::of(&mut writes.iter()).unwrap();
        let of_y = |change: &&ItemChange<'_>| change.sort_key == "y";
        let sums: Vec<_> = group
            .partitions
            .iter()
            .map(|(at, delta)| (at.key.as_str(), delta.counters.bytes))
            .collect();
        assert!(
            group
                .items
                .is_sorted_by(|a, b| (a.partition, a.sort_key) < (b.partition, b.sort_key))
        );
        assert_eq!(group.items.len(), 3);
        assert!(
            group
                .items
                .iter()
                .find(of_y)
                .is_some_and(|change| holds(change, b"4"))
        );
        assert_eq!(sums, [("a", 1), ("b", 3)]);
        assert!(group.grows);
    }

    #[test]
    fn a_row_that_is_removed_last_is_removed_and_one_that_is_put_last_is_put() {
        let writes = [put("a", "x", b"1", 1), put("a", "y", b"2", 1)];
        let removed = [&writes[0], &remove(&writes[0])];
        let put = [&remove(&writes[1]), &writes[1]];
        let group = CommitGroup::of(&mut removed.into_iter().chain(put)).unwrap();
        let rows: Vec<_> = group
            .items
            .iter()
            .map(|change| (change.sort_key, change.row.is_some()))
            .collect();
        assert_eq!(rows, [("x", false), ("y", true)]);
    }

    /// Regression: with duplicate rows, the tree's checksums counted the first one as removed.
    #[test]
    fn each_row_of_a_shard_and_of_the_control_plane_is_there_once() {
        let shard = |at, watermark| Write::PutShardMeta {
            shard: ShardIndex::new(at).unwrap(),
            meta: ShardMeta::new(Epoch(1), Vec::new(), watermark),
        };
        let control = |value: &[u8]| Write::PutControl {
            key: b"k".into(),
            value: value.into(),
            grows: false,
        };
        let writes = [
            shard(7, 1),
            control(b"old"),
            shard(3, 2),
            shard(7, 3),
            control(b"new"),
        ];
        let group = CommitGroup::of(&mut writes.iter()).unwrap();
        let shards: Vec<_> = group
            .shards
            .iter()
            .map(|(at, meta)| (at.index(), meta.watermark))
            .collect();
        assert_eq!(shards, [(3, 2), (7, 3)]);
        assert_eq!(group.control, [(&b"k"[..], &b"new"[..])].into());
    }

    #[test]
    fn a_partition_whose_changes_cancel_out_is_left_alone() {
        let writes = [put("a", "x", b"1", 5), put("a", "y", b"2", -5)];
        assert_eq!(
            CommitGroup::of(&mut writes.iter())
                .unwrap()
                .partitions
                .len(),
            0
        );
    }

    #[test]
    fn a_sum_that_overflows_is_refused() {
        let writes = [put("a", "x", b"1", i64::MAX), put("a", "y", b"2", 1)];
        assert_eq!(
            CommitGroup::of(&mut writes.iter()).err(),
            Some(DeltaOverflow)
        );
    }
}
