//! Makes room for new partitions on a full leaf by shifting rows to the next leaves, as a B*-tree
//! does.
//!
//! Partitions arrive in the random order of their hashes, and splits alone would leave a third of
//! each leaf empty.
//!
//! LMDB cannot be asked to move a row. But when a removal leaves a page less than a quarter full,
//! LMDB gives it the last row of the previous page. So removing most rows of a leaf and writing
//! them again shifts rows into it.
//!
//! ```text
//! pages of eight rows   a b c d e f g h | p q r s
//! p, q and r removed    a b c d e f g   | h s
//! and written again     a b c d e f g   | h p q r s
//! ```
//!
//! The plan assumes rows of similar size. A wrong plan costs space, and never changes what the
//! transaction stores.

use super::databases::RowTable;
use super::page::{Page, ROW_HEADER_BYTES, Root};
use super::page_cache::{OnMiss, PageCache};
use crate::keys::items::hash_of;
use crate::rows::{Keyspace, RowChange};
use heed::RwTxn;
use std::collections::BTreeMap;
use troupe_base::limits::SHIFT_LEAVES_MAX;

/// LMDB refills a page of which less than one part in this many is used.
const REFILL_PARTS: usize = 4;

/// Less room than one part in this many of a page is not worth a shift.
const ROOM_PARTS: usize = 16;

/// Prepares `table` for `rows`, which are of its keyspace and ascend. `txn` should not have changed
/// the table yet.
pub(super) fn make_room(
    cache: &PageCache,
    table: &RowTable<'_>,
    txn: &mut RwTxn<'_>,
    rows: &[RowChange<'_>],
) -> heed::Result<()> {
    let Some(keyspace @ (Keyspace::Items | Keyspace::Names)) = rows.first().map(|row| row.keyspace)
    else {
        return Ok(());
    };
    let partitions: Vec<_> = rows
        .chunk_by(|a, b| hash_of(a.key) == hash_of(b.key))
        .collect();
    let mut plan = Plan {
        cache,
        arriving_bytes: BTreeMap::new(),
        crowded: Vec::new(),
    };
    plan.survey(cache.root(keyspace), &partitions);
    // The file does not show the shifts of this transaction, so each leaf takes part in one at
    // most.
    let mut shifted: &[Root] = &[];
    for neighbours in &plan.crowded {
        if !shifted.contains(&neighbours[0])
            && let Some(shift) = plan.shift(neighbours)
        {
            shift.apply(table, txn)?;
            shifted = &neighbours[..=shift.receivers.len()];
        }
    }
    Ok(())
}

struct Plan<'c> {
    cache: &'c PageCache,
    /// The rows of new partitions, by the page number of their leaf.
    arriving_bytes: BTreeMap<u64, usize>,
    /// Each leaf that would split, followed by the next leaves of its branch.
    crowded: Vec<Vec<Root>>,
}

/// Each of some adjacent leaves receives the last rows of the one before it.
struct Shift {
    receivers: Vec<Page>,
    rows: usize,
    /// LMDB refills a leaf that has fewer rows.
    leaf_rows_min: usize,
}

impl Plan<'_> {
    /// Finds the crowded leaves under `at`, and has the kernel fetch their neighbours.
    fn survey(&mut self, at: Root, partitions: &[&[RowChange<'_>]]) {
        let Some(branch) = (at.depth > 1)
            .then(|| self.cache.read(at, OnMiss::Wait))
            .flatten()
        else {
            return;
        };
        for group in
            partitions.chunk_by(|a, b| branch.node_of(a[0].key) == branch.node_of(b[0].key))
        {
            let node = branch.node_of(group[0][0].key);
            let child = branch.child(at, node);
            if child.depth > 1 {
                self.survey(child, group);
            } else if let Some(leaf) = self.cache.read(child, OnMiss::Wait) {
                let bytes = group
                    .iter()
                    .map(|rows| new_partition_bytes(&leaf, rows))
                    .sum();
                self.arriving_bytes.insert(child.page, bytes);
                if bytes > leaf.free_bytes() {
                    let nodes = (node..branch.nodes()).take(1 + SHIFT_LEAVES_MAX);
                    let neighbours: Vec<_> = nodes.map(|node| branch.child(at, node)).collect();
                    neighbours[1..]
                        .iter()
                        .for_each(|leaf| self.cache.fetch(leaf.page..leaf.page + 1));
                    self.crowded.push(neighbours);
                }
            }
        }
    }

    /// Shares the room of the nearest leaf that has enough with the first of `neighbours`.
    fn shift(&self, neighbours: &[Root]) -> Option<Shift> {
        let arriving_bytes = |at: Root| self.arriving_bytes.get(&at.page).copied().unwrap_or(0);
        let crowded = self.cache.read(neighbours[0], OnMiss::Wait)?;
        let row_bytes = (crowded.used_bytes() / crowded.nodes()).max(1);
        let leaf_rows_min = (self.cache.page_bytes() / REFILL_PARTS).div_ceil(row_bytes);
        let excess = arriving_bytes(neighbours[0])
            .saturating_sub(crowded.free_bytes())
            .div_ceil(row_bytes);
        if excess > leaf_rows_min {
            return None;
        }
        let mut receivers = Vec::new();
        for &at in &neighbours[1..] {
            let leaf = self.cache.read(at, OnMiss::Wait)?;
            // A large value would be written again.
            if (0..leaf.nodes()).any(|node| leaf.own_pages(node).is_some()) {
                return None;
            }
            let room = leaf.free_bytes().saturating_sub(arriving_bytes(at)) / row_bytes;
            receivers.push(leaf);
            if room >= excess.max(self.cache.page_bytes() / ROOM_PARTS / row_bytes) {
                let rows = (excess + room).div_ceil(2).min(leaf_rows_min);
                return Some(Shift {
                    receivers,
                    rows,
                    leaf_rows_min,
                });
            }
        }
        None
    }
}

impl Shift {
    fn apply(&self, table: &RowTable<'_>, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        for (turn, leaf) in self.receivers.iter().rev().enumerate() {
            // Every leaf but the last has already passed on as many rows as it receives.
            let final_rows = leaf.nodes() + if turn == 0 { self.rows } else { 0 };
            let mut removed = Vec::new();
            for key in (0..final_rows.saturating_sub(self.leaf_rows_min)).map(|node| leaf.key(node))
            {
                // A row whose key the disk damaged is not found, and stays where it is.
                if let Ok(Some(value)) = table.get(txn, key) {
                    removed.push((key, value.to_vec()));
                    table.delete(txn, key)?;
                }
            }
            removed
                .iter()
                .try_for_each(|(key, value)| table.put(txn, key, value))?;
        }
        Ok(())
    }
}

/// The space that the rows of one partition take on `leaf`; 0 if the partition is there already.
fn new_partition_bytes(leaf: &Page, rows: &[RowChange<'_>]) -> usize {
    if hash_of(leaf.key(leaf.node_of(rows[0].key))) == hash_of(rows[0].key) {
        return 0;
    }
    rows.iter()
        .filter_map(|row| Some(ROW_HEADER_BYTES + row.key.len() + row.value?.len()))
        .sum()
}
