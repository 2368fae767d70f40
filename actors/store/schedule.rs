//! The expiry schedule: an index of the items that have expiring values, ordered by expiry time.
//! The schedule changes in the same commit as the items.

use super::keys::expiries;
use super::partition::{CountersDelta, PartitionCounters};
use super::rows::{Keyspace, RowView, damaged};
use super::{Snapshot, StoreError};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use troupe_base::clock::WallMs;
use troupe_base::ids::{ItemKey, Partition, PartitionHash};
use troupe_base::limits::EXPIRY_PROMPT_ITEM_BYTES_MAX;
use troupe_causality::{Expiry, Item, Value};

/// The key of a row in the expiry schedule: an expiry time and an item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduleKey {
    /// The time at which some of the item's values expire.
    pub at: Expiry,
    pub item: ItemKey,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScheduleRow<'s> {
    /// The time at which some of the item's values expire.
    pub at: Expiry,
    pub partition: PartitionHash,
    /// The item's sort key.
    pub sort_key: &'s str,
    /// The change of the partition's counters when the values expire at time `at`.
    pub delta: CountersDelta,
}

/// A change to one of an item's rows in the expiry schedule: the row's expiry time, and its new
/// [`ScheduleRow::delta`] or `None` to remove the row.
pub type ScheduleChange = (Expiry, Option<CountersDelta>);

/// Returns the entries of `rows` that are still in the expiry schedule, each with its item's
/// partition.
pub fn still_scheduled(
    snapshot: &impl Snapshot,
    rows: Vec<ScheduleKey>,
) -> Result<Vec<(Partition, ScheduleKey)>, StoreError> {
    let mut named: Vec<(Partition, ScheduleKey)> = Vec::with_capacity(rows.len());
    for row in rows {
        if !snapshot.is_scheduled(&row)? {
            continue;
        }

        // Adjacent rows of one partition share a lookup.
        let hash = row.item.partition;
        let previous = named.last().map(|(last, _)| last);
        let partition = match previous.filter(|last| last.hash == hash) {
            Some(partition) => partition.clone(),
            None => snapshot.partition_of_item(hash)?,
        };
        named.push((partition, row));
    }
    Ok(named)
}

/// Returns the partitions that have rows in the expiry schedule that are due at `now`, or `None` if
/// more than `rows_max` rows are due.
///
/// # Errors
/// [`StoreError`].
pub fn due_partitions(
    view: &impl RowView,
    now: WallMs,
    rows_max: usize,
) -> Result<Option<BTreeSet<PartitionHash>>, StoreError> {
    let high = now.0.saturating_add(1).to_be_bytes().to_vec();
    let mut due = BTreeSet::new();
    // Scan in descending order, because an ascending scan would first have to skip all rows that
    // were removed since the last checkpoint.
    let mut rows = view
        .range(
            Keyspace::Expiries,
            (Bound::Unbounded, Bound::Excluded(high)),
            true,
        )?
        .fuse();
    for row in rows.by_ref().take(rows_max) {
        let (key, _) = row?;
        let (_, partition, _) =
            expiries::split_key(key).ok_or_else(|| damaged(view, expiries::NAME, key))?;
        due.insert(partition);
    }
    Ok(rows.next().transpose()?.is_none().then_some(due))
}

/// Returns a partition's stored `counters` minus the values that have expired by `now` but are not
/// deleted yet. Reads only this partition's rows of the expiry schedule.
///
/// Decrements `rows_left` for each due row, and returns `None` if more than `rows_left` rows are
/// due.
///
/// # Errors
/// [`StoreError`].
pub fn without_due(
    view: &impl RowView,
    partition: PartitionHash,
    mut counters: PartitionCounters,
    now: WallMs,
    rows_left: &mut usize,
) -> Result<Option<PartitionCounters>, StoreError> {
    // Scan in descending order, for the same reason as in `due_partitions`.
    for row in view.range(
        Keyspace::PartitionExpiries,
        expiries::due_bounds(partition, now),
        true,
    )? {
        let Some(left) = rows_left.checked_sub(1) else {
            return Ok(None);
        };
        *rows_left = left;
        let (key, row) = row?;
        counters = expiries::decode(row)
            .and_then(|delta| counters.checked_add(delta))
            .ok_or_else(|| damaged(view, expiries::BY_PARTITION, key))?;
    }
    Ok(Some(counters))
}

/// Returns the changes to the expiry schedule when an item changes from `old` to `new`. The result
/// is empty if neither state has an expiring value.
pub(super) fn changes(old: &Item<'_>, new: &Item<'_>) -> Vec<ScheduleChange> {
    if old.next_expiry().is_none() && new.next_expiry().is_none() {
        return Vec::new();
    }
    let old = rows_of(old);
    let new = rows_of(new);
    let removed = old
        .keys()
        .filter(|at| !new.contains_key(at))
        .map(|at| (*at, None));
    let put = new.iter().filter(|(at, delta)| old.get(at) != Some(delta));
    removed
        .chain(put.map(|(at, delta)| (*at, Some(*delta))))
        .collect()
}

/// Returns whether `new` has more expiring values than `old`, so that the expiry schedule may grow.
pub(super) fn grows(old: &Item<'_>, new: &Item<'_>) -> bool {
    let expiring = |item: &Item<'_>| {
        item.siblings()
            .filter(|(_, value)| value.expiry().is_some())
            .count()
    };
    expiring(new) > expiring(old)
}

/// Returns an item's rows in the expiry schedule: each time at which its expired values are
/// deleted, with the resulting change of the counters.
///
/// Each deletion rewrites the whole item. For an item larger than `EXPIRY_PROMPT_ITEM_BYTES_MAX`,
/// only the last expiry time, the second to last, the fourth to last and so on are therefore
/// scheduled. Values that expire in between are deleted at the next scheduled time.
fn rows_of(item: &Item<'_>) -> BTreeMap<Expiry, CountersDelta> {
    // Count the values and bytes that expire at each time. Equal values count once, at the latest
    // of their expiry times.
    let times = item
        .siblings()
        .filter_map(|(_, value)| value.expiry())
        .map(Expiry::scheduled);
    let mut ending: BTreeMap<Expiry, (u64, u64)> = times.map(|at| (at, (0, 0))).collect();
    for (at, value) in item
        .values()
        .into_iter()
        .filter_map(|value| value.expiry().zip(value.bytes()))
    {
        let (values, bytes) = ending.entry(at.scheduled()).or_default();
        *values += 1;
        *bytes += value.len() as u64;
    }

    let mut counters = PartitionCounters::of(item);
    let has_deletion = item.siblings().any(|(_, value)| *value == Value::Tombstone);
    let stored: usize = item
        .siblings()
        .filter_map(|(_, value)| value.bytes())
        .map(<[u8]>::len)
        .sum();

    let mut rows = BTreeMap::new();
    let mut values = counters.values;
    let mut bytes = counters.bytes;
    for (from_last, (at, (ended_values, ended_bytes))) in (1..=ending.len()).rev().zip(ending) {
        values -= ended_values;
        bytes -= ended_bytes;
        if stored <= EXPIRY_PROMPT_ITEM_BYTES_MAX || from_last.is_power_of_two() {
            let entries = u64::from(values > 0);
            let conflicts = u64::from(values + u64::from(has_deletion) > 1);
            let after = PartitionCounters {
                entries,
                conflicts,
                values,
                bytes,
            };
            rows.insert(at, counters.to(after));
            counters = after;
        }
    }
    rows
}

/// See [`super::Snapshot::scan_due`].
pub(super) fn scan_due<'v>(
    view: &'v impl RowView,
    after: Option<&ScheduleKey>,
    now: WallMs,
    visit: &mut dyn FnMut(ScheduleRow<'v>) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let low = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.raw()));
    let high = Bound::Excluded(now.0.saturating_add(1).to_be_bytes().to_vec());

    for row in view.range(Keyspace::Expiries, (low, high), false)? {
        let (key, row) = row?;
        let ((at, partition, sort_key), delta) = expiries::split_key(key)
            .zip(expiries::decode(row))
            .ok_or_else(|| damaged(view, expiries::NAME, key))?;

        let due = ScheduleRow {
            at,
            partition,
            sort_key,
            delta,
        };
        if visit(due).is_break() {
            break;
        }
    }
    Ok(())
}

impl ScheduleKey {
    pub(super) fn raw(&self) -> Vec<u8> {
        expiries::key(self.at, self.item.partition, self.item.sort_key.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Context, Dot};

    fn item() -> impl Strategy<Value = Item<'static>> {
        let value = prop::option::of(("[ab]{0,2}", prop::option::of(1..5_u64)));
        prop::collection::vec(value, 0..6).prop_map(|values| {
            let mut item = Item::empty();
            for (time, value) in (1..).zip(values) {
                let value = value.map_or(Value::Tombstone, |(text, at)| {
                    Value::until(text.into_bytes().into(), at.and_then(Expiry::at_ms))
                });
                item.write(
                    Dot {
                        writer: WriterId(1),
                        time,
                    },
                    &Context::empty(),
                    value,
                );
            }
            item
        })
    }

    #[test]
    fn a_large_item_is_rewritten_eight_times_for_255_expiries() {
        let mut item = Item::empty();
        let large = Value::Bytes(vec![0; EXPIRY_PROMPT_ITEM_BYTES_MAX].into());
        let small = (1..=255).map(|at: u8| Value::until(vec![at].into(), Expiry::at_ms(at.into())));
        for (time, value) in (1..).zip(small.chain([large])) {
            item.write(
                Dot {
                    writer: WriterId(1),
                    time,
                },
                &Context::empty(),
                value,
            );
        }
        let mut rewrites = Vec::new();
        while let Some((at, delta)) = rows_of(&item).pop_first() {
            let old = item.clone();
            item.expire(at.moment());
            assert_eq!(
                (CountersDelta::between(&old, &item), changes(&old, &item)),
                (delta, vec![(at, None)])
            );
            rewrites.push(at.unix_ms());
        }
        assert_eq!(rewrites, [128, 192, 224, 240, 248, 252, 254, 255]);
    }

    proptest! {
        #[test]
        fn the_rows_that_are_due_take_the_counters_to_those_of_the_expired_item(mut item in item(), now in 0..6_u64) {
            let due = rows_of(&item).into_iter().filter(|(at, _)| at.is_due(WallMs(now)));
            let counted = due.map(|(_, delta)| delta).try_fold(PartitionCounters::of(&item), PartitionCounters::checked_add);
            item.expire(WallMs(now));
            prop_assert_eq!(counted, Some(PartitionCounters::of(&item)));
        }

        #[test]
        fn the_changes_take_the_rows_of_the_old_item_to_those_of_the_new_one(old in item(), new in item()) {
            let mut rows = rows_of(&old);
            for (at, change) in changes(&old, &new) {
                match change {
                    Some(delta) => rows.insert(at, delta),
                    None => rows.remove(&at),
                };
            }
            prop_assert_eq!(rows, rows_of(&new));
        }

        /// A full disk accepts only writes that add nothing.
        #[test]
        fn expiring_only_removes_rows(old in item(), now in 0..6_u64) {
            let mut new = old.clone();
            new.expire(WallMs(now));
            prop_assert!(changes(&old, &new).iter().all(|(_, delta)| delta.is_none()));
            prop_assert!(new.encoded_bytes() <= old.encoded_bytes());
        }
    }
}
