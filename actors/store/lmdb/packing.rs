//! Chooses where LMDB splits a page: at the end for a run of ascending keys, and in the middle for
//! keys without order.
//!
//! LMDB splits a full page in the middle, unless the new row is the page's last one: then the page
//! stays full. The end of a partition nearly always shares its page with the beginning of the next,
//! so appending to it would leave many pages partly empty for good. The rows behind such a run are
//! therefore taken off the page while the run is written.
//!
//! ```text
//! a page of six rows     a1 a2 a3 b1
//! appended as they come  a1 a2 a3 a4 | a5 a6 a7 a8 | a9 aA b1
//! with b1 taken out      a1 a2 a3 a4 a5 | a6 a7 a8 a9 aA b1
//! ```
//!
//! The names of partitions lie in the order of the items, so a shard that is copied from a peer is
//! a run in both.
//!
//! A key without order that happens to be its page's last one has the opposite problem: it would
//! begin a page that stays nearly empty for long. So it is written before the row that precedes it.
//!
//! LMDB does not say which page a row is on, but in a read transaction its address does. That only
//! chooses the order of the operations: a wrong guess costs space, and never changes what the
//! transaction stores.

use super::databases::{Databases, RowTable};
use super::page::{HEADER_BYTES, ROW_HEADER_BYTES};
use crate::keys::items::hash_of;
use crate::rows::{Keyspace, RowChange};
use heed::{RoTxn, RwTxn};
use std::ops::Bound;

/// Applies `rows` to `txn`. `before` is the state in which `txn` began.
pub(super) fn apply<'r>(
    tables: &Databases,
    txn: &mut RwTxn<'_>,
    before: &RoTxn<'_>,
    page_bytes: usize,
    rows: impl Iterator<Item = RowChange<'r>>,
) -> heed::Result<()> {
    let pages = |keyspace| Pages {
        table: tables.of(keyspace),
        before,
        page_bytes,
    };

    let mut run: Option<Run<'_, 'r>> = None;
    for row in rows {
        if let Some(ended) = run.take_if(|run| !run.is_continued_by(&row)) {
            ended.put_back(tables, txn)?;
        }
        if run.is_none() {
            run = pages(row.keyspace).begin_run(&row)?;
        }
        match (&mut run, row.value) {
            (Some(run), Some(value)) => run.put(&pages(row.keyspace), txn, row.key, value)?,
            (None, _) | (_, None) => tables.apply(txn, &row)?,
        }
    }
    run.map_or(Ok(()), |run| run.put_back(tables, txn))
}

/// The pages of a table as they were before the transaction.
struct Pages<'t> {
    table: &'t RowTable<'static>,
    before: &'t RoTxn<'t>,
    page_bytes: usize,
}

/// New rows with ascending keys, and no stored row between them.
struct Run<'t, 'r> {
    keyspace: Keyspace,
    last_key: &'r [u8],
    /// The stored row behind the run.
    next_key: &'t [u8],
    /// Bytes of the run so far.
    bytes: usize,
    /// If the run extends a partition: the bytes of that partition on the page, which earlier runs
    /// probably appended.
    earlier_bytes: usize,
    /// Whether it lies at the end of a page, and does not extend a partition.
    is_last_by_chance: bool,
    state: RunState<'t>,
}

enum RunState<'t> {
    /// It may be one of many rows in random order, for which a split in the middle is best.
    Short,
    /// It still fits on the page, which ends with `last_key`.
    Fits {
        free_bytes: usize,
        last_key: &'t [u8],
    },
    /// It is at the end of its page, because these rows were taken out.
    Last(Vec<(Vec<u8>, Vec<u8>)>),
}

impl<'t> Pages<'t> {
    /// `None` unless `row` is a new item or name that some stored row follows.
    fn begin_run<'r>(&self, row: &RowChange<'r>) -> heed::Result<Option<Run<'t, 'r>>> {
        if !matches!(row.keyspace, Keyspace::Items | Keyspace::Names) || row.value.is_none() {
            return Ok(None);
        }
        let next = self
            .table
            .get_greater_than_or_equal_to(self.before, row.key)?;
        let Some((next_key, _)) = next.filter(|(key, _)| *key != row.key) else {
            return Ok(None);
        };

        let partition = hash_of(row.key);
        let previous_key = self
            .table
            .get_lower_than(self.before, next_key)?
            .map(|(key, _)| key);
        let is_appended =
            previous_key.and_then(hash_of) == partition && hash_of(next_key) != partition;
        let earlier_bytes = if is_appended {
            self.bytes_before(next_key, |key| hash_of(key) == partition)?
        } else {
            0
        };
        let is_last_by_chance =
            !is_appended && previous_key.is_some_and(|key| !self.share_a_page(key, next_key));

        Ok(Some(Run {
            keyspace: row.keyspace,
            last_key: row.key,
            next_key,
            bytes: 0,
            earlier_bytes,
            is_last_by_chance,
            state: RunState::Short,
        }))
    }

    /// How a run stands that is inserted before the stored row `next_key`.
    fn place_before(&self, next_key: &'t [u8]) -> heed::Result<RunState<'t>> {
        let mut used_bytes = self.bytes_before(next_key, |_| true)?;
        if used_bytes == 0 {
            // The run goes to the end of the previous page.
            return Ok(RunState::Last(Vec::new()));
        }
        let mut last_key = next_key;
        for row in self
            .table
            .range(self.before, &(Bound::Included(next_key), Bound::Unbounded))?
        {
            let (key, value) = row?;
            if !self.share_a_page(key, next_key) {
                break;
            }
            last_key = key;
            used_bytes += self.row_bytes(key, value);
        }
        Ok(RunState::Fits {
            free_bytes: self.page_bytes.saturating_sub(HEADER_BYTES + used_bytes),
            last_key,
        })
    }

    /// The bytes of the rows before `stored_key` on its page, back to the first that does not
    /// count.
    fn bytes_before(
        &self,
        stored_key: &'t [u8],
        counts: impl Fn(&[u8]) -> bool,
    ) -> heed::Result<usize> {
        let mut bytes = 0;
        for row in self.table.rev_range(
            self.before,
            &(Bound::Unbounded, Bound::Excluded(stored_key)),
        )? {
            let (key, value) = row?;
            if !self.share_a_page(key, stored_key) || !counts(key) {
                break;
            }
            bytes += self.row_bytes(key, value);
        }
        Ok(bytes)
    }

    fn share_a_page(&self, stored_key: &[u8], other: &[u8]) -> bool {
        stored_key.as_ptr().addr() / self.page_bytes == other.as_ptr().addr() / self.page_bytes
    }

    fn row_bytes(&self, key: &[u8], value: &[u8]) -> usize {
        let in_page = if self.is_large(key, value) {
            size_of::<usize>()
        } else {
            value.len()
        };
        (ROW_HEADER_BYTES + key.len() + in_page).next_multiple_of(2)
    }

    /// Whether the value has pages of its own, and the row only their number.
    fn is_large(&self, key: &[u8], value: &[u8]) -> bool {
        ROW_HEADER_BYTES + key.len() + value.len() > (self.page_bytes - HEADER_BYTES) / 2
    }
}

impl<'t, 'r> Run<'t, 'r> {
    fn is_continued_by(&self, row: &RowChange<'_>) -> bool {
        row.keyspace == self.keyspace
            && row.value.is_some()
            && self.last_key < row.key
            && row.key < self.next_key
    }

    fn put(
        &mut self,
        pages: &Pages<'t>,
        txn: &mut RwTxn<'_>,
        key: &'r [u8],
        value: &[u8],
    ) -> heed::Result<()> {
        self.last_key = key;
        self.bytes += pages.row_bytes(key, value);

        // A run counts as ascending once it fills half a page.
        if matches!(self.state, RunState::Short)
            && self.earlier_bytes + self.bytes > pages.page_bytes / 2
        {
            self.state = pages.place_before(self.next_key)?;
        }

        // The page is about to split: make the run its end.
        if let RunState::Fits {
            free_bytes,
            last_key,
        } = self.state
            && self.bytes > free_bytes
        {
            self.state = RunState::Last(take_out(pages, txn, self.next_key, last_key)?);
        }

        // A key without order must not be the last of its page while it is written.
        let mut taken = Vec::new();
        if matches!(self.state, RunState::Short)
            && self.is_last_by_chance
            && let Some(previous) = pages
                .table
                .get_lower_than(txn, key)?
                .map(|(key, _)| key.to_vec())
        {
            taken = take_out(pages, txn, &previous, &previous)?;
        }
        pages.table.put(txn, key, value)?;
        taken
            .iter()
            .try_for_each(|(key, value)| pages.table.put(txn, key, value))
    }

    fn put_back(self, tables: &Databases, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        let RunState::Last(taken) = self.state else {
            return Ok(());
        };
        taken
            .iter()
            .try_for_each(|(key, value)| tables.of(self.keyspace).put(txn, key, value))
    }
}

/// Removes and returns the rows from `first` to `last`; none if one is large, which would be
/// written again.
fn take_out(
    pages: &Pages<'_>,
    txn: &mut RwTxn<'_>,
    first: &[u8],
    last: &[u8],
) -> heed::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut rows = Vec::new();
    for row in pages
        .table
        .range(txn, &(Bound::Included(first), Bound::Included(last)))?
    {
        let (key, value) = row?;
        if pages.is_large(key, value) {
            return Ok(Vec::new());
        }
        rows.push((key.to_vec(), value.to_vec()));
    }

    let mut taken = Vec::new();
    for (key, value) in rows {
        // A row whose key the disk damaged is not found, and stays where it is.
        if pages.table.delete(txn, &key)? {
            taken.push((key, value));
        }
    }
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use crate::journalled::{Durability, JournalOptions, NodeStore};
    use crate::lmdb::{LmdbOptions, LmdbTree};
    use crate::rows::{Keyspace, RowChange, RowView};
    use crate::tree::Tree;
    use crate::{Epoch, SerialNumber, Store, Write};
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
            let stats = tree.stats().unwrap();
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
        let stats = tree.stats().unwrap();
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
                SerialNumber(1),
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
