//! The row check: finds rows that the disk lost silently.
//!
//! A checksum reveals a damaged row. A flipped bit in a key or in a branch page hides a row instead, and the shard
//! clock would then declare the missing values overwritten. The check detects this by comparing the items of a segment
//! with its stored count and digest, which lies in another B-tree.

use super::survey::{self, FoundPartition, RowTally};
use crate::keys::{names, partitions};
use crate::range::KeyRange;
use crate::rows::{Keyspace, RowView};
use crate::segments::{Segment, SegmentSet};
use crate::{Position, Snapshot, Store, StoreError, Write};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use troupe_base::ids::{Partition, PartitionHash, ShardIndex, SortKey};
use troupe_base::limits::ROW_CHECK_ROWS_MAX;
use troupe_base::mutation::{Mutation, is_on};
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
    /// Whether items are gone. Then the writes must not be stored before the shard's clock is cleared, because they
    /// remove the evidence.
    pub is_loss: bool,
    /// The corrections.
    pub writes: Vec<Write>,
}

impl Findings {
    /// The segments without a fault.
    pub fn intact(&self) -> SegmentSet {
        self.checked.without(self.lacking).without(self.misfiled)
    }
}

/// Checks the first adjacent segments of `wanted` in one snapshot. It stops at the end of a segment after
/// [`ROW_CHECK_ROWS_MAX`] rows. The shard may be written meanwhile.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub fn check_some(
    store: &dyn Store,
    shard: ShardIndex,
    wanted: SegmentSet,
    depth: CheckDepth,
) -> Result<Findings, StoreError> {
    let Some(run) = wanted.first_run().filter(|_| !is_on(Mutation::MissingRowsVouchedFor)) else {
        return Ok(Findings { checked: wanted, ..Findings::default() });
    };
    let (view, sums) = store.digests().beside(shard, || store.snapshot());
    let view = view?;
    let survey = survey::read(&view, shard, run, ROW_CHECK_ROWS_MAX)?;
    let checked = survey.segments.clone().collect();
    let mut findings = Findings { checked, bytes: survey.bytes, ..Findings::default() };
    let mut tallies: BTreeMap<u8, RowTally> = BTreeMap::new();
    for (hash, found) in &survey.partitions {
        tallies.entry(Segment::of(*hash).index).or_default().add(found.tally);
    }
    for index in survey.segments {
        if !tallies.remove(&index).unwrap_or_default().matches(sums[usize::from(index)]) {
            findings.lacking.insert(index);
        }
    }
    for (hash, found) in &survey.partitions {
        let index = Segment::of(*hash).index;
        if is_misfiled(&view, found, depth, findings.lacking.contains(index))? {
            findings.misfiled.insert(index);
        }
    }
    Ok(findings)
}

/// Checks all of `wanted`. Each step takes a new snapshot, so that a large shard does not pin old pages.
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

/// Checks a whole shard, and returns its repair if it has a fault. Items whose partition has lost its key cannot be sent
/// to other replicas. If the shard `has_peers`, they are removed, and come back from there.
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
        let survey = survey::read(&store.snapshot()?, shard, index..=index, usize::MAX)?;
        let found = survey.partitions.into_iter();
        nameless.extend(found.filter(|(_, found)| found.is_nameless()).map(|(hash, _)| hash));
    }
    // A partition that lost its items and its name may be left in the index.
    let may_be_in_the_index = !nameless.is_empty() || !findings.lacking.is_empty();
    let unnamed = if may_be_in_the_index { only_in_the_index(store, shard)? } else { Vec::new() };
    unnamed.iter().for_each(|partition| _ = nameless.remove(&partition.hash));
    let mut writes = vec![Write::Rebuild { shard, unnamed }];
    for hash in nameless.into_iter().filter(|_| has_peers) {
        remove_items(&store.snapshot()?, hash, &mut writes)?;
    }
    Ok(Some(Repair { is_loss: !findings.lacking.is_empty() || writes.len() > 1, writes }))
}

/// `lacks_rows` explains why a partition's state may differ from its items.
fn is_misfiled(
    view: &impl RowView,
    found: &FoundPartition,
    depth: CheckDepth,
    lacks_rows: bool,
) -> Result<bool, StoreError> {
    let Some(names) = &found.names else { return Ok(found.is_nameless() || found.has_damaged_names) };
    if depth == CheckDepth::Items {
        return Ok(false);
    }
    Ok(names.stored_state(view)?.is_none_or(|state| !lacks_rows && !found.tally.matches(state.into())))
}

/// The partitions of a shard that the index lists and the names lack. It reads the whole index.
fn only_in_the_index(store: &dyn Store, shard: ShardIndex) -> Result<Vec<Partition>, StoreError> {
    let (mut found, mut low) = (Vec::new(), Bound::Unbounded);
    loop {
        let (view, mut last) = (store.snapshot()?, None);
        for row in view.range(Keyspace::Partitions, (low, Bound::Unbounded), false)?.take(ROW_CHECK_ROWS_MAX)
        {
            let (key, row) = row?;
            // A damaged key is no place to continue from.
            last = partitions::decode(key, row).map(|_| key).or(last);
            let Some(partition) = partitions::partition_of(&view, key)?.filter(|at| at.shard() == shard)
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
            writes.push(Write::put_item(partition, sort_key, Position(0), &stored.item, &Item::empty()));
        }
        ControlFlow::Continue(())
    })
}
