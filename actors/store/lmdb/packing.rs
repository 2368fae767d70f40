//! Orders the writes of a transaction to control where LMDB splits a page: at the end for a *run*
//! (a sequence of new rows with ascending keys), and in the middle for keys in random order.
//!
//! LMDB splits a full page in the middle, unless the new row is the last row of the page, in which
//! case the page stays full. The end of a partition nearly always shares its page with the
//! beginning of the next partition, so appending to a partition would leave many pages permanently
//! underfilled. The rows that follow a run are therefore removed from the page while the run is
//! written, and reinserted afterwards.
//!
//! ```text
//! a page of six rows     a1 a2 a3 b1
//! appended as they come  a1 a2 a3 a4 | a5 a6 a7 a8 | a9 aA b1
//! with b1 taken out      a1 a2 a3 a4 a5 | a6 a7 a8 a9 aA b1
//! ```
//!
//! The keyspaces `names` and `items` are both ordered by partition hash, so copying a shard from a
//! peer produces a run in both keyspaces.
//!
//! A random key that happens to be the last of its page has the opposite problem: it would begin a
//! new page that stays nearly empty for a long time. The preceding row is therefore removed first,
//! and reinserted after the new row.
//!
//! How full a page is can only be estimated, from the previous commit. The estimate affects only
//! the order of the operations, so a wrong estimate wastes space but never changes what the
//! transaction stores.

use super::error::WriteError;
use super::guarded_txn::GuardedTxn;
use super::page::{HEADER_BYTES, ROW_HEADER_BYTES};
use super::page_map::Position;
use crate::keys::items::hash_of;
use crate::rows::{Keyspace, RowChange};

/// The keys and values of rows that were temporarily removed to control a page split, and must be
/// reinserted in the same transaction.
type TakenRows = Vec<(Vec<u8>, Vec<u8>)>;

/// Applies `rows` to `txn`. Temporarily removes and reinserts neighbouring rows where that makes
/// LMDB fill its pages better.
pub(super) fn apply(
    txn: &mut GuardedTxn<'_, '_>,
    rows: &[RowChange<'_>],
) -> Result<(), WriteError> {
    let mut run: Option<Run<'_, '_>> = None;
    for row in rows {
        if let Some(ended) = run.take_if(|run| !run.is_continued_by(row)) {
            ended.finish(txn)?;
        }
        if run.is_none() {
            run = Run::begin(txn, row)?;
        }
        match (&mut run, row.value) {
            (Some(run), Some(value)) => run.put(txn, row.key, value)?,
            (None, _) | (_, None) => txn.apply(row)?,
        }
    }
    run.map_or(Ok(()), |run| run.finish(txn))
}

/// A sequence of new rows with ascending keys that are inserted at the same position, with no
/// existing row between them.
struct Run<'t, 'r> {
    keyspace: Keyspace,
    last_key: &'r [u8],
    /// The existing row that follows the run.
    next: Position<'t>,
    /// The leaf space that the rows of the run have taken so far, in bytes.
    bytes: usize,
    /// If the run appends to a partition, the bytes that the partition's existing rows take on the
    /// same page, and otherwise 0. These rows count towards the length of the run, because earlier
    /// runs probably appended them.
    earlier_bytes: usize,
    /// Whether the run is inserted at the end of a page without appending to a partition, which
    /// suggests that its keys are in random order.
    is_last_by_chance: bool,
    state: RunState,
}

enum RunState {
    /// The run has not exceeded half a page. Its rows may be part of a random insertion pattern,
    /// for which a split in the middle of the page is best.
    Short,
    /// The run is long enough to count as ascending, but still fits into the `free_bytes` of its
    /// page.
    Fits { free_bytes: usize },
    /// The run is at the end of its page. The variant contains the rows, if any, that were removed
    /// to put the run there and must be reinserted when the run ends.
    Last(TakenRows),
}

impl<'t, 'r> Run<'t, 'r> {
    /// Starts a run of ascending inserts at `row`. Returns `None` unless `row` inserts a new key
    /// into the keyspace `items` or `names`, and an existing row follows that key.
    fn begin(txn: &GuardedTxn<'t, '_>, row: &RowChange<'r>) -> Result<Option<Self>, WriteError> {
        if !matches!(row.keyspace, Keyspace::Items | Keyspace::Names) || row.value.is_none() {
            return Ok(None);
        }
        let next = txn.stored_from(row.keyspace, row.key)?;
        let Some(next) = next.filter(|next| next.key() != row.key) else {
            return Ok(None);
        };

        let partition = hash_of(row.key);
        let previous = txn.stored_before(next)?;
        let is_appended = previous.and_then(|previous| hash_of(previous.key())) == partition
            && hash_of(next.key()) != partition;
        let earlier_rows = (0..next.node)
            .rev()
            .take_while(|node| is_appended && hash_of(next.leaf.key(*node)) == partition);

        Ok(Some(Run {
            keyspace: row.keyspace,
            last_key: row.key,
            next,
            bytes: 0,
            earlier_bytes: earlier_rows.map(|node| next.leaf.row_bytes(node)).sum(),
            is_last_by_chance: !is_appended && previous.is_some() && next.node == 0,
            state: RunState::Short,
        }))
    }

    fn is_continued_by(&self, row: &RowChange<'_>) -> bool {
        row.keyspace == self.keyspace
            && row.value.is_some()
            && self.last_key < row.key
            && row.key < self.next.key()
    }

    fn put(
        &mut self,
        txn: &mut GuardedTxn<'_, '_>,
        key: &'r [u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        let page_bytes = txn.page_bytes();
        let Position { leaf, node: next } = self.next;
        self.last_key = key;
        self.bytes += row_bytes(key, value, page_bytes);

        // A run counts as ascending once it fills half a page.
        if matches!(self.state, RunState::Short) && self.earlier_bytes + self.bytes > page_bytes / 2
        {
            self.state = match next {
                // The following row is the first of its page, so the run is already at the end of
                // the previous page.
                0 => RunState::Last(Vec::new()),
                _ => RunState::Fits {
                    free_bytes: page_bytes.saturating_sub(HEADER_BYTES + leaf.used_bytes()),
                },
            };
        }

        // The page is about to split. Remove the rows that follow the run, so that LMDB splits at
        // the end of the page.
        if let RunState::Fits { free_bytes } = self.state
            && self.bytes > free_bytes
        {
            let later_keys = (next..leaf.nodes()).map(|node| leaf.key(node));
            self.state = RunState::Last(take_out(txn, self.keyspace, later_keys)?);
        }

        // A random key must not be the last of its page when it is inserted, or it could start a
        // nearly empty page. Remove the preceding row, and reinsert it afterwards.
        let mut taken = Vec::new();
        if matches!(self.state, RunState::Short)
            && self.is_last_by_chance
            && let Some(previous) = txn.key_before(self.keyspace, key)?
        {
            taken = take_out(txn, self.keyspace, [&previous[..]])?;
        }
        txn.put(self.keyspace, key, value)?;
        put_back(txn, self.keyspace, &taken)
    }

    fn finish(self, txn: &mut GuardedTxn<'_, '_>) -> Result<(), WriteError> {
        match self.state {
            RunState::Last(taken) => put_back(txn, self.keyspace, &taken),
            RunState::Short | RunState::Fits { .. } => Ok(()),
        }
    }
}

/// Deletes the rows with the given `keys`, and returns them so that the caller can reinsert them.
/// Deletes nothing if any of the rows has a large value, because reinserting that row would rewrite
/// its overflow pages.
fn take_out<'k>(
    txn: &mut GuardedTxn<'_, '_>,
    keyspace: Keyspace,
    keys: impl IntoIterator<Item = &'k [u8]>,
) -> Result<TakenRows, WriteError> {
    let mut rows = Vec::new();
    for key in keys {
        match txn.get(keyspace, key)? {
            Some(value) if is_large(key, value, txn.page_bytes()) => return Ok(Vec::new()),
            Some(value) => rows.push((key.to_vec(), value.to_vec())),
            None => {}
        }
    }

    for (key, _) in &rows {
        txn.delete(keyspace, key)?;
    }
    Ok(rows)
}

fn put_back(
    txn: &mut GuardedTxn<'_, '_>,
    keyspace: Keyspace,
    rows: &TakenRows,
) -> Result<(), WriteError> {
    rows.iter()
        .try_for_each(|(key, value)| txn.put(keyspace, key, value))
}

/// Returns the number of bytes that a row will take in its leaf page.
fn row_bytes(key: &[u8], value: &[u8], page_bytes: usize) -> usize {
    let value_bytes = if is_large(key, value, page_bytes) {
        size_of::<u64>()
    } else {
        value.len()
    };
    (ROW_HEADER_BYTES + key.len() + value_bytes).next_multiple_of(2)
}

/// Returns whether LMDB will store the value in overflow pages, and only the first page's number in
/// the leaf.
fn is_large(key: &[u8], value: &[u8], page_bytes: usize) -> bool {
    ROW_HEADER_BYTES + key.len() + value.len() > (page_bytes - HEADER_BYTES) / 2
}

#[cfg(test)]
mod tests {
    use crate::journalled::{Durability, JournalOptions, NodeStore};
    use crate::lmdb::{LmdbOptions, LmdbTree};
    use crate::rows::{Keyspace, RowChange, RowView};
    use crate::tree::Tree;
    use crate::{Epoch, SequenceNumber, Store, Write};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};
    use std::ops::Bound;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey, WriterId};
    use troupe_causality::{Context, Dot, Item, Value};

    type Change = (Vec<u8>, Option<Vec<u8>>);

    fn open(dir: &tempfile::TempDir) -> LmdbTree {
        LmdbTree::open(
            dir.path(),
            &LmdbOptions {
                map_size: 256 << 20,
                fresh_epoch: Epoch(1),
            },
        )
        .unwrap()
    }

    fn key(partition: u8, number: u32) -> Vec<u8> {
        [
            [partition; 16].as_slice(),
            format!("{number:020}").as_bytes(),
        ]
        .concat()
    }

    fn apply(tree: &LmdbTree, changes: &[Change]) {
        let rows = changes.iter();
        let mut rows = rows.map(|(key, value)| RowChange {
            keyspace: Keyspace::Items,
            key,
            value: value.as_deref(),
        });
        tree.apply(&mut rows).unwrap();
    }

    #[test]
    fn appending_to_many_partitions_fills_their_pages() {
        const ROW_BYTES: usize = 286;
        const ROWS: u32 = 300;
        for rows_at_once in [2, 7, 100] {
            let dir = tempfile::tempdir().unwrap();
            let tree = open(&dir);
            for first in (0..ROWS).step_by(rows_at_once as usize) {
                let numbers = first..ROWS.min(first + rows_at_once);
                let keys = (0..40).flat_map(|partition| {
                    numbers.clone().map(move |number| key(partition, number))
                });
                apply(
                    &tree,
                    &keys
                        .map(|key| (key, Some(vec![1; ROW_BYTES])))
                        .collect::<Vec<_>>(),
                );
            }
            let stats = tree.stats();
            let bytes_per_row = stats.used_bytes / stats.items;
            // Full pages take 341 bytes for each row, and half-full ones twice as many.
            assert!(
                bytes_per_row < 430,
                "{bytes_per_row} bytes a row, {rows_at_once} rows at once"
            );
        }
    }

    #[test]
    fn keys_without_order_split_their_pages_in_the_middle() {
        let dir = tempfile::tempdir().unwrap();
        let tree = open(&dir);
        let scrambled = |number: u32| {
            (0..3).fold(number, |bits, _| {
                (bits ^ bits >> 16).wrapping_mul(0x045d_9f3b)
            })
        };
        for first in (0..30_000).step_by(300) {
            let keys: BTreeSet<_> = (first..first + 300)
                .map(|number| key(0, scrambled(number)))
                .collect();
            apply(
                &tree,
                &keys
                    .into_iter()
                    .map(|key| (key, Some(vec![1; 286])))
                    .collect::<Vec<_>>(),
            );
        }
        let stats = tree.stats();
        let bytes_per_row = stats.used_bytes / stats.items;
        // Left to itself, LMDB takes about 507.
        assert!(bytes_per_row < 498, "{bytes_per_row} bytes a row");
    }

    #[test]
    fn new_partitions_in_random_order_split_pages_in_the_middle_and_keep_every_row() {
        let dir = tempfile::tempdir().unwrap();
        let tree = open(&dir);
        let mut expected = BTreeMap::new();
        let row = |number: u32| {
            let hash = Partition::new(
                BucketId([1; 32]),
                PartitionKey::new(&number.to_string()).unwrap(),
            )
            .hash;
            (
                [&hash.0[..], b"k"].concat(),
                Some(vec![number as u8; 280 + number as usize % 20]),
            )
        };
        for first in (0..10_000).step_by(100) {
            let mut changes: BTreeMap<_, _> = (first..first + 100).map(row).collect();
            // A row that is taken out may be removed or replaced in the same transaction.
            changes.extend([(row(first / 2).0, None), (row(first / 3).0, row(first).1)]);
            apply(&tree, &Vec::from_iter(changes.clone()));
            expected.extend(changes);
        }
        let view = tree.view().unwrap();
        let stored = view
            .range(Keyspace::Items, (Bound::Unbounded, Bound::Unbounded), false)
            .unwrap();
        let expected = expected
            .iter()
            .filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        assert!(stored.map(Result::unwrap).eq(expected));
        // Splits in the middle fill about two thirds.
        let percent = percent_full(&tree, Keyspace::Items);
        assert!(percent >= 63, "{percent} %");
    }

    /// The writes of `count` items, in the order of their keys.
    fn items(count: usize, each_partition: usize) -> Vec<Write> {
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WriterId(1),
                time: 1,
            },
            &Context::empty(),
            Value::Bytes(vec![7; 256].into()),
        );
        let named = |number| PartitionKey::new(&format!("session{number:09}")).unwrap();
        let mut partitions: Vec<_> = (0..count / each_partition)
            .map(|number| Partition::new(BucketId([1; 32]), named(number)))
            .collect();
        partitions.sort_by_key(|partition| partition.hash);
        let put = |partition: &Partition, number| {
            let sort_key = SortKey::new(&format!("k{number:06}")).unwrap();
            Write::put_item(
                partition.clone(),
                sort_key,
                SequenceNumber(1),
                &Item::empty(),
                &item,
            )
        };
        partitions
            .iter()
            .flat_map(|partition| (0..each_partition).map(|number| put(partition, number)))
            .collect()
    }

    /// The share of their pages that the rows of a keyspace fill, in percent.
    fn percent_full(tree: &LmdbTree, keyspace: Keyspace) -> usize {
        let view = tree.view().unwrap();
        let page_bytes = 4096;
        let mut pages = BTreeSet::new();
        let mut bytes = 0;
        for row in view
            .range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)
            .unwrap()
        {
            let (key, value) = row.unwrap();
            pages.insert(key.as_ptr().addr() / page_bytes);
            bytes += super::ROW_HEADER_BYTES + key.len() + value.len();
        }
        bytes * 100 / (pages.len() * page_bytes)
    }

    /// As a new replica is filled: eight shards at a time, each in key order, between the rows that
    /// clients have written.
    #[test]
    fn shards_that_are_copied_side_by_side_fill_their_pages() {
        // Splits in the middle would leave half of each page empty. The names of a few large
        // partitions fit on one page.
        let cases = [
            (1, usize::MAX, [80, 80]),
            (1, 100, [75, 65]),
            (500, usize::MAX, [80, 0]),
            (500, 100, [75, 0]),
        ];
        for (each_partition, written_every, percent_min) in cases {
            let dir = tempfile::tempdir().unwrap();
            let options = LmdbOptions {
                map_size: 256 << 20,
                fresh_epoch: Epoch(1),
            };
            let journal = JournalOptions {
                bytes_max: 8 << 20,
                durability: Durability::Relaxed,
            };
            let store = NodeStore::open(dir.path(), &options, journal).unwrap();
            let mut written = Vec::new();
            let mut copied = Vec::new();
            for (number, write) in (1..).zip(items(8_000, each_partition)) {
                if number % written_every == 0 {
                    written.push(write);
                } else {
                    copied.push(write);
                }
            }
            let shards: Vec<_> = copied.chunks(500).collect();
            let pages = shards.chunks(8).flat_map(|shards| {
                (0..2).map(move |page| {
                    shards
                        .iter()
                        .filter_map(|shard| shard.chunks(250).nth(page))
                        .flatten()
                        .collect()
                })
            });
            for writes in [written.iter().collect::<Vec<_>>()]
                .into_iter()
                .chain(pages)
            {
                store.commit(&mut writes.into_iter()).unwrap();
                store.checkpoint().unwrap();
            }
            let full = [Keyspace::Items, Keyspace::Names]
                .map(|keyspace| percent_full(store.tree(), keyspace));
            assert!(
                full[0] >= percent_min[0] && full[1] >= percent_min[1],
                "{full:?} %, {each_partition} items a partition, one of {written_every} written before"
            );
        }
    }

    /// Consecutive keys that are all written with one length, or all removed.
    fn run() -> impl Strategy<Value = Vec<Change>> {
        let bytes =
            proptest::option::weighted(0.85, prop_oneof![8 => 0..600_usize, 1 => 1900..2200_usize]);
        (0..3_u8, 0..80_u32, 1..30_u32, bytes, any::<u8>()).prop_map(
            |(partition, first, count, bytes, byte)| {
                let value = bytes.map(|bytes| vec![byte; bytes]);
                (first..first + count)
                    .map(|number| (key(partition, number), value.clone()))
                    .collect()
            },
        )
    }

    proptest! {
        #[test]
        fn the_tree_holds_what_was_applied_in_whatever_order(transactions in vec(vec(run(), 1..8), 1..6)) {
            let dir = tempfile::tempdir().unwrap();
            let tree = open(&dir);
            let mut expected = BTreeMap::new();
            for changes in transactions.iter().map(|runs| runs.concat()) {
                apply(&tree, &changes);
                expected.extend(changes);
                let view = tree.view().unwrap();
                let stored = view.range(Keyspace::Items, (Bound::Unbounded, Bound::Unbounded), false).unwrap();
                let expected = expected.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
                prop_assert!(stored.map(Result::unwrap).eq(expected));
            }
        }
    }
}
