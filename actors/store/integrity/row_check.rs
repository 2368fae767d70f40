//! The row check: finds rows that the disk lost silently.
//!
//! A checksum reveals a damaged row. A flipped bit in a key or in a branch page hides a row
//! instead, and the shard clock would then declare the missing values overwritten. The check
//! detects this by comparing the items of a segment with its stored count and digest, which lies in
//! another B-tree.

use crate::keys::names::{self, NamesRow};
use crate::keys::{items, partitions};
use crate::partition::item_digest;
use crate::range::KeyRange;
use crate::rows::{Keyspace, RowView};
use crate::segments::{Segment, SegmentSet, SegmentSum};
use crate::{SerialNumber, Snapshot, Store, StoreError, Write};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow, RangeInclusive};
use troupe_base::ids::{Partition, PartitionHash, ShardIndex, SortKey};
use troupe_base::limits::ROW_CHECK_ROWS_MAX;
use troupe_causality::Item;

/// What a check reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckDepth {
    /// Items and names, which are two contiguous ranges of rows. This is all that replicas rely on.
    Items,
    /// Also the row of each partition in the index, wherever it lies.
    Index,
}

/// The result of checking some segments of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// The segments that were read.
    pub checked: SegmentSet,
    /// Those whose items differ from their sum.
    pub lacking: SegmentSet,
    /// Those in which a partition's row in the names or in the index is missing, damaged or wrong.
    pub misfiled: SegmentSet,
    /// Bytes of the items that were read.
    pub bytes: usize,
}

/// What a shard must store after a check has found a fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repair {
    /// Whether items are gone. Then the writes must not be stored before the shard's clock is
    /// cleared, because they remove the evidence.
    pub is_loss: bool,
    pub writes: Vec<Write>,
}

impl Findings {
    /// The segments without a fault.
    pub fn intact(&self) -> SegmentSet {
        self.checked.without(self.lacking).without(self.misfiled)
    }
}

/// Checks the first adjacent segments of `wanted` in one snapshot. It stops at the end of a segment
/// after [`ROW_CHECK_ROWS_MAX`] rows. The shard may be written meanwhile.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub fn check_some(
    store: &dyn Store,
    shard: ShardIndex,
    wanted: SegmentSet,
    depth: CheckDepth,
) -> Result<Findings, StoreError> {
    let Some(run) = wanted.first_run() else {
        return Ok(Findings {
            checked: wanted,
            ..Findings::default()
        });
    };
    let (view, sums) = store.digests().beside(shard, || store.snapshot());
    let view = view?;
    let survey = read(&view, shard, run, ROW_CHECK_ROWS_MAX)?;
    let checked = survey.segments.clone().collect();
    let mut findings = Findings {
        checked,
        bytes: survey.bytes,
        ..Findings::default()
    };

    // A segment lacks rows if its items do not add up to its stored sum.
    let mut tallies: BTreeMap<u8, RowTally> = BTreeMap::new();
    for (hash, found) in &survey.partitions {
        tallies
            .entry(Segment::of(*hash).index)
            .or_default()
            .add(found.tally);
    }
    for index in survey.segments {
        if !tallies
            .remove(&index)
            .unwrap_or_default()
            .matches(sums[usize::from(index)])
        {
            findings.lacking.insert(index);
        }
    }

    // Each partition's own rows must agree with its items.
    for (hash, found) in &survey.partitions {
        let index = Segment::of(*hash).index;
        if is_misfiled(&view, found, depth, findings.lacking.contains(index))? {
            findings.misfiled.insert(index);
        }
    }
    Ok(findings)
}

/// Checks all of `wanted`. Each step takes a new snapshot, so that a large shard does not pin old
/// pages.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub fn check(
    store: &dyn Store,
    shard: ShardIndex,
    wanted: SegmentSet,
    depth: CheckDepth,
) -> Result<Findings, StoreError> {
    let mut all = Findings::default();
    while !wanted.without(all.checked).is_empty() {
        let some = check_some(store, shard, wanted.without(all.checked), depth)?;
        all = Findings {
            checked: all.checked.and(some.checked),
            lacking: all.lacking.and(some.lacking),
            misfiled: all.misfiled.and(some.misfiled),
            bytes: all.bytes + some.bytes,
        };
    }
    Ok(all)
}

/// Checks a whole shard, and returns its repair if it has a fault. Items whose partition has lost
/// its key cannot be sent to other replicas. If the shard `has_peers`, they are removed, and come
/// back from there.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub fn plan_repair(
    store: &dyn Store,
    shard: ShardIndex,
    has_peers: bool,
) -> Result<Option<Repair>, StoreError> {
    let findings = check(store, shard, SegmentSet::ALL, CheckDepth::Index)?;
    if findings.intact() == SegmentSet::ALL {
        return Ok(None);
    }

    let mut nameless = BTreeSet::new();
    for index in findings.misfiled.iter() {
        let survey = read(&store.snapshot()?, shard, index..=index, usize::MAX)?;
        let found = survey.partitions.into_iter();
        nameless.extend(
            found
                .filter(|(_, found)| found.is_nameless())
                .map(|(hash, _)| hash),
        );
    }

    // A partition that lost its items and its name may be left in the index.
    let may_be_in_the_index = !nameless.is_empty() || !findings.lacking.is_empty();
    let unnamed = if may_be_in_the_index {
        only_in_the_index(store, shard)?
    } else {
        Vec::new()
    };
    for partition in &unnamed {
        nameless.remove(&partition.hash);
    }

    let mut writes = vec![Write::Rebuild { shard, unnamed }];
    if has_peers {
        for hash in nameless {
            remove_items(&store.snapshot()?, hash, &mut writes)?;
        }
    }
    let removes_items = writes.len() > 1;
    Ok(Some(Repair {
        is_loss: !findings.lacking.is_empty() || removes_items,
        writes,
    }))
}

/// `lacks_rows` explains why a partition's state may differ from its items.
fn is_misfiled(
    view: &impl RowView,
    found: &FoundPartition,
    depth: CheckDepth,
    lacks_rows: bool,
) -> Result<bool, StoreError> {
    let Some(names) = &found.names else {
        return Ok(found.is_nameless() || found.has_damaged_names);
    };
    if depth == CheckDepth::Items {
        return Ok(false);
    }
    Ok(names
        .stored_state(view)?
        .is_none_or(|state| !lacks_rows && !found.tally.matches(state.into())))
}

/// The partitions of a shard that the index lists and the names lack. It reads the whole index.
fn only_in_the_index(store: &dyn Store, shard: ShardIndex) -> Result<Vec<Partition>, StoreError> {
    let mut found = Vec::new();
    let mut low = Bound::Unbounded;
    loop {
        let view = store.snapshot()?;
        let mut last = None;
        for row in view
            .range(Keyspace::Partitions, (low, Bound::Unbounded), false)?
            .take(ROW_CHECK_ROWS_MAX)
        {
            let (key, row) = row?;
            // A damaged key is no place to continue from.
            last = partitions::decode(key, row).map(|_| key).or(last);

            let Some(partition) =
                partitions::partition_of(&view, key)?.filter(|at| at.shard() == shard)
            else {
                continue;
            };
            let row = view.row(Keyspace::Names, &partition.hash.0)?;
            if names::decode(&view, partition.hash, row.unwrap_or_default())?.is_none() {
                found.push(partition);
            }
        }

        let Some(last) = last else { return Ok(found) };
        low = Bound::Excluded(last.to_vec());
    }
}

/// A damaged row is kept, because its key may be what is damaged.
fn remove_items(
    view: &impl Snapshot,
    hash: PartitionHash,
    writes: &mut Vec<Write>,
) -> Result<(), StoreError> {
    view.scan_items(hash, &KeyRange::all(), &mut |sort_key, scanned| {
        if let (Ok(sort_key), Ok(stored)) = (SortKey::new(sort_key), scanned) {
            let partition = Partition::unnamed(hash);
            writes.push(Write::put_item(
                partition,
                sort_key,
                SerialNumber(0),
                &stored.item,
                &Item::empty(),
            ));
        }
        ControlFlow::Continue(())
    })
}

/// The content of adjacent segments.
pub(super) struct Survey {
    pub(super) segments: RangeInclusive<u8>,
    pub(super) partitions: BTreeMap<PartitionHash, FoundPartition>,
    /// Bytes of the item rows.
    pub(super) bytes: usize,
}

/// The rows under one hash.
#[derive(Default)]
pub(super) struct FoundPartition {
    pub(super) tally: RowTally,
    pub(super) names: Option<NamesRow>,
    has_damaged_names: bool,
}

/// The item rows of a partition or a segment.
#[derive(Clone, Copy, Default)]
pub(super) struct RowTally {
    intact: SegmentSum,
    /// Damaged rows with an intact key. Readers of these items get an error, so they are not
    /// missing.
    damaged: u32,
}

impl FoundPartition {
    /// Whether it has items, and no intact row in the names.
    fn is_nameless(&self) -> bool {
        self.names.is_none() && self.tally.intact.rows > 0
    }
}

impl RowTally {
    fn add(&mut self, other: RowTally) {
        self.intact.rows = self.intact.rows.wrapping_add(other.intact.rows);
        self.intact.digest ^= other.intact.digest;
        self.damaged = self.damaged.wrapping_add(other.damaged);
    }

    /// Whether these are the rows that `sum` was made of.
    pub(super) fn matches(&self, sum: SegmentSum) -> bool {
        self.intact == sum
            || (self.damaged > 0 && self.intact.rows.wrapping_add(self.damaged) == sum.rows)
    }

    /// The tally of one row; `None` if its key cannot be trusted.
    fn of(key: &[u8], row: &[u8]) -> Option<(PartitionHash, RowTally)> {
        let (hash, sort_key) = items::hash_of(key).zip(items::sort_key(key))?;
        let Ok((stored, _)) = items::decode(key, row) else {
            let tally = RowTally {
                intact: SegmentSum::default(),
                damaged: 1,
            };
            return items::has_intact_key(key, row).then_some((hash, tally));
        };
        let intact = SegmentSum {
            rows: 1,
            digest: item_digest(hash, sort_key, &stored.item),
        };
        Some((hash, RowTally { intact, damaged: 0 }))
    }
}

/// Reads `segments`, or as many of them as it takes to reach `rows_max` items.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub(super) fn read(
    view: &impl RowView,
    shard: ShardIndex,
    segments: RangeInclusive<u8>,
    rows_max: usize,
) -> Result<Survey, StoreError> {
    let first = *segments.start();
    let mut current = *segments.start();
    let rows = view.range(
        Keyspace::Items,
        Segment::bounds(shard, segments.clone()),
        false,
    )?;
    let mut survey = Survey {
        segments,
        partitions: BTreeMap::new(),
        bytes: 0,
    };

    for (read, row) in rows.enumerate() {
        let (key, row) = row?;
        let Some((hash, tally)) = RowTally::of(key, row) else {
            continue;
        };
        let index = Segment::of(hash).index;
        // Only a whole segment can be compared with its sum.
        if index > current && read >= rows_max {
            survey.segments = first..=current;
            break;
        }
        current = current.max(index);
        survey.bytes += key.len() + row.len();
        survey.partitions.entry(hash).or_default().tally.add(tally);
    }

    for row in view.range(
        Keyspace::Names,
        Segment::bounds(shard, survey.segments.clone()),
        false,
    )? {
        let (key, row) = row?;
        let Some(hash) = names::hash_of(key) else {
            continue;
        };
        let found = survey.partitions.entry(hash).or_default();
        found.names = names::decode(view, hash, row)?;
        found.has_damaged_names = found.names.is_none();
    }

    // A damaged page may return rows from anywhere.
    let segments = &survey.segments;
    let of = Segment::of;
    survey
        .partitions
        .retain(|hash, _| hash.shard() == shard && segments.contains(&of(*hash).index));
    Ok(survey)
}
