//! Rebuilds lost partition rows while the store is opened.
//!
//! ```text
//! names ◀── each names the partition ──▶ its row in the index
//!     └───── the items determine its state ─────┘
//! ```
//!
//! Items, names and the index are separate B-trees, so one damaged page rarely affects two of them. Without the
//! rebuild, a write to a partition with a missing row would find wrong counters and end the process. If a shard's
//! checksum ([`super::metadata_sums`]) matches afterwards, nothing is lost. Otherwise unknown items are missing: the shard's
//! metadata row is made unreadable, so that the shard recovers from all other replicas.

use crate::keys::{names, partitions, shards};
use crate::partition::PartitionState;
use crate::rows::{Keyspace, RowChange, RowView};
use crate::segments::Segment;
use crate::tree::Tree;
use crate::{CommitError, Snapshot, StoreError};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use troupe_base::ids::{Partition, PartitionHash, ShardIndex};
use troupe_base::limits::{RESTORE_SHARDS_MAX, RESTORE_STEP_ROWS};

/// Final states of rows.
type RebuiltRows = BTreeMap<(Keyspace, Vec<u8>), Option<Vec<u8>>>;

/// Rebuilds the partition rows of these shards. The tree must hold everything in the journal. After a crash the next
/// opening starts over.
///
/// # Errors
/// [`CommitError`].
pub(crate) fn restore(tree: &impl Tree, lost: &BTreeSet<ShardIndex>) -> Result<(), CommitError> {
    let mut lost = lost.iter().copied();
    loop {
        let some: BTreeSet<ShardIndex> = lost.by_ref().take(RESTORE_SHARDS_MAX).collect();
        if some.is_empty() {
            return Ok(());
        }
        restore_some(tree, &some)?;
    }
}

fn restore_some(tree: &impl Tree, lost: &BTreeSet<ShardIndex>) -> Result<(), CommitError> {
    let rows = rows(&tree.view()?, lost)?;
    let rows: Vec<RowChange<'_>> = rows
        .iter()
        .map(|((keyspace, key), value)| RowChange { keyspace: *keyspace, key, value: value.as_deref() })
        .collect();
    rows.chunks(RESTORE_STEP_ROWS).try_for_each(|rows| tree.apply(&mut rows.iter().copied()))
}

/// Marks these shards as having lost data, by making their metadata rows unreadable.
///
/// # Errors
/// [`CommitError`].
pub(crate) fn mark_lost(tree: &impl Tree, lost: &BTreeSet<ShardIndex>) -> Result<(), CommitError> {
    let keys: Vec<_> = lost.iter().map(|shard| shards::key(*shard)).collect();
    let row = |key| RowChange { keyspace: Keyspace::Shards, key, value: Some(shards::UNKNOWN) };
    tree.apply(&mut keys.iter().map(|key| row(&key[..])))
}

fn rows(view: &impl RowView, lost: &BTreeSet<ShardIndex>) -> Result<RebuiltRows, StoreError> {
    let (mut rows, mut known) = (RebuiltRows::new(), BTreeMap::new());
    // Every existing row is removed, unless it is rebuilt below.
    for &shard in lost {
        let (first, last) = (Segment { shard, index: 0 }, Segment { shard, index: u8::MAX });
        let bounds = (Bound::Included(first.first().0.to_vec()), last.high());
        // Commits maintain a partition's runs only while its counters show enough tombstones.
        for row in view.range(Keyspace::DeletedRuns, bounds.clone(), false)? {
            rows.insert((Keyspace::DeletedRuns, row?.0.to_vec()), None);
        }
        for row in view.range(Keyspace::Names, bounds, false)? {
            let (key, row) = row?;
            let named = names::hash_of(key).and_then(|hash| names::decode(hash, row));
            known.extend(named.and_then(|named| checked(named.partition)));
            rows.insert((Keyspace::Names, key.to_vec()), None);
        }
    }
    for row in view.range(Keyspace::Partitions, (Bound::Unbounded, Bound::Unbounded), false)? {
        let (key, _) = row?;
        let partition = partitions::partition_of(key);
        if partition.as_ref().is_none_or(|partition| lost.contains(&partition.shard())) {
            known.extend(partition.map(|partition| (partition.hash, partition)));
            rows.insert((Keyspace::Partitions, key.to_vec()), None);
        }
    }
    for segment in lost.iter().copied().flat_map(Segment::all_of) {
        for (hash, state) in held(view, segment)? {
            // A partition whose key is lost cannot be rebuilt. Its items remain readable by key.
            if let Some(partition) = known.get(&hash) {
                put(&mut rows, partition, state);
            }
        }
    }
    Ok(rows)
}

/// Returns the partition if its bucket and key match its hash.
fn checked(partition: Partition) -> Option<(PartitionHash, Partition)> {
    let named = Partition::new(partition.bucket, partition.key.clone());
    (named.hash == partition.hash).then_some((partition.hash, partition))
}

/// Counts the intact items of each partition in a segment.
fn held(
    view: &impl RowView,
    segment: Segment,
) -> Result<BTreeMap<PartitionHash, PartitionState>, StoreError> {
    let mut held: BTreeMap<PartitionHash, PartitionState> = BTreeMap::new();
    view.scan_segment(segment, None, &mut |hash, sort_key, scanned| {
        if let Ok(stored) = scanned {
            let state = held.entry(hash).or_default();
            *state = state.and(PartitionState::of(hash, sort_key, &stored.item));
        }
        ControlFlow::Continue(())
    })?;
    Ok(held)
}

fn put(rows: &mut RebuiltRows, partition: &Partition, state: PartitionState) {
    let mut named = Vec::new();
    names::encode(partition, (!state.is_listed()).then_some(state), &mut named);
    rows.insert((Keyspace::Names, partition.hash.0.to_vec()), Some(named));
    if state.is_listed() {
        let mut key = Vec::new();
        partitions::write_key(&mut key, partition);
        let row = partitions::encode(state, &mut [0; partitions::ROW_BYTES_MAX]).to_vec();
        rows.insert((Keyspace::Partitions, key), Some(row));
    }
}
