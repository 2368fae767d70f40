//! The memtable: a sorted in-memory index of the rows that are in the journal but not yet in the
//! LMDB tree.
//!
//! A memtable stores the journal records that contain its rows, and an index of the rows by key.
//! Both are append-only, and are shared by all clones of the memtable. A clone acts as a snapshot:
//! it remembers the number of records at the time of cloning, and ignores later records. Neither
//! taking a snapshot nor the next insert therefore has to copy the rows.
//!
//! Most lookups are for new items that are not in the memtable, and a Bloom filter answers these
//! lookups without a search.

mod bloom_filter;
mod index;

use super::journal::record::{self, HEAD_BYTES};
use super::rows::{Keyspace, RawRow, RowBounds, RowChange};
use super::tree::SpaceNeed;
use bloom_filter::BloomFilter;
use bytes::Bytes;
use imbl::OrdMap;
use index::{IndexKey, RowIndex, RowPlace};
use std::ops::Bound;
use std::sync::Arc;

/// The estimated memory per distinct key, in addition to the journal records: the index key, the
/// row's location, and a share of the B-tree's nodes, which are about two thirds full.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// The estimated index memory for each additional version of a row whose key is already in the
/// memtable.
const VERSION_OVERHEAD_BYTES: u64 = 16;

/// A sorted in-memory table of the rows that are in the journal but not yet in the LMDB tree. A
/// clone is a cheap snapshot that does not see later inserts. Only the most up-to-date clone may
/// insert.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memtable {
    shared: Arc<SharedRows>,
    /// The number of shared journal records that are visible to this clone.
    records: u32,
    /// A second index of the keyspace of deleted runs (key ranges that contain only tombstones),
    /// which omits removed rows. A long run may have replaced thousands of shorter runs, and a
    /// search for its beginning would otherwise have to skip all their removals.
    deleted_runs: OrdMap<Vec<u8>, RowPlace>,
    /// Bloom filter of the item keys.
    items: BloomFilter,
    /// Whether each keyspace has any rows in this memtable, indexed by [`Keyspace::index`].
    is_used: [bool; Keyspace::ALL.len()],
    item_removals: usize,
    bytes: u64,
    need: SpaceNeed,
}

#[derive(Debug, Default)]
struct SharedRows {
    records: boxcar::Vec<Bytes>,
    /// The row index of each keyspace, in the order of [`Keyspace::index`].
    indexes: [RowIndex; Keyspace::ALL.len()],
}

impl Memtable {
    /// Inserts the rows of a journal record, which must not include padding. The rows supersede
    /// older versions of the same keys.
    pub(crate) fn insert(&mut self, record: &Bytes) {
        let number = self.shared.records.push(record.clone());
        assert_eq!(number, self.records as usize, "a snapshot does not insert");
        let mut at = HEAD_BYTES;
        while let Some((row, next)) = record::row_at(record, at) {
            self.insert_row(
                row,
                RowPlace {
                    record: self.records,
                    at: at as u32,
                },
            );
            at = next;
        }
        self.records += 1;
        self.bytes += record.len() as u64;
    }

    fn insert_row(&mut self, row: RowChange<'_>, place: RowPlace) {
        self.need = self.need.and(SpaceNeed::of(&row));
        self.is_used[row.keyspace.index()] = true;
        // The summary rows in this keyspace are read only at startup and by checkpoints, so they
        // are not indexed.
        if row.keyspace == Keyspace::Environment {
            return;
        }

        if row.keyspace == Keyspace::Items {
            self.items.add(row.key);
            self.item_removals += usize::from(row.value.is_none());
        }
        if row.keyspace == Keyspace::DeletedRuns {
            match row.value {
                Some(_) => self.deleted_runs.insert(row.key.to_vec(), place),
                None => self.deleted_runs.remove(row.key),
            };
        }

        let is_new =
            self.shared.indexes[row.keyspace.index()].insert(IndexKey::new(row.key), place);
        self.bytes += if is_new {
            KEY_OVERHEAD_BYTES
        } else {
            VERSION_OVERHEAD_BYTES
        };
    }

    /// Returns the encoded changes to the [summary](crate::summary) in this memtable's journal
    /// records, oldest first. If a record changes the summary, that change is the record's first
    /// row.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = &[u8]> {
        let firsts = (0..self.records).filter_map(|record| {
            self.change(RowPlace {
                record,
                at: HEAD_BYTES as u32,
            })
        });
        firsts
            .filter(|row| row.keyspace == Keyspace::Environment)
            .filter_map(|row| row.value)
    }

    /// Returns whether the memtable contains no rows and no removals.
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_used.contains(&true)
    }

    /// Returns the number of item row removals that have been inserted into this memtable.
    pub(crate) fn item_removals(&self) -> usize {
        self.item_removals
    }

    /// Returns the approximate memory use of the memtable, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.deleted_runs.len() as u64 * KEY_OVERHEAD_BYTES
    }

    /// Returns the space that the memtable's rows will need in the LMDB tree in the worst case.
    pub(crate) fn need(&self) -> SpaceNeed {
        self.need
    }

    /// Looks up a row. Returns `Some(Some(value))` if the row was written, `Some(None)` if it was
    /// removed, and `None` if the memtable has no entry for the key.
    pub(crate) fn row(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<&[u8]>> {
        let index = self.index(keyspace)?;
        if keyspace == Keyspace::Items && !self.items.may_contain(key) {
            return None;
        }
        self.change(index.get(&IndexKey::new(key), self.records)?)
            .map(|change| change.value)
    }

    /// Returns the newest version of each row of `keyspace` within `bounds`, including removals, in
    /// ascending or descending key order.
    pub(crate) fn range<'t>(
        &'t self,
        keyspace: Keyspace,
        bounds: &RowBounds,
        descending: bool,
    ) -> impl Iterator<Item = RowChange<'t>> + use<'t> {
        let key = |bound: &Bound<Vec<u8>>| bound.as_ref().map(|key| IndexKey::new(key));
        let scan = |index: &'t RowIndex| {
            index.scan((key(&bounds.0), key(&bounds.1)), descending, self.records)
        };
        self.index(keyspace)
            .map(scan)
            .into_iter()
            .flatten()
            .filter_map(|place| self.change(place))
    }

    /// Returns the last row within `bounds` in the keyspace of deleted runs (key ranges that
    /// contain only tombstones). Rows that this memtable removes are skipped.
    pub(crate) fn last_deleted_run(&self, bounds: &RowBounds) -> Option<RawRow<'_>> {
        let bounds = (bounds.0.as_ref(), bounds.1.as_ref());
        let change = self.change(*self.deleted_runs.range::<_, Vec<u8>>(bounds).next_back()?.1)?;
        Some((change.key, change.value?))
    }

    /// Returns the rows and removals of all keyspaces in order, starting after the position
    /// `after`, which is an [`ordered_key`]. Starts at the first row if `after` is `None`.
    pub(crate) fn after<'t>(
        &'t self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = RowChange<'t>> + use<'t> {
        let (first, key) = after.and_then(<[u8]>::split_first).unwrap_or((&0, &[]));
        let first = *first;
        let key = key.to_vec();
        let keyspaces = Keyspace::ALL
            .into_iter()
            .filter(move |keyspace| *keyspace as u8 >= first);
        keyspaces.flat_map(move |keyspace| {
            let low = if keyspace as u8 == first {
                Bound::Excluded(key.clone())
            } else {
                Bound::Unbounded
            };
            self.range(keyspace, &(low, Bound::Unbounded), false)
        })
    }

    fn index(&self, keyspace: Keyspace) -> Option<&RowIndex> {
        self.is_used[keyspace.index()].then(|| &self.shared.indexes[keyspace.index()])
    }

    fn change(&self, place: RowPlace) -> Option<RowChange<'_>> {
        let record = self.shared.records.get(place.record as usize)?;
        record::row_at(record, place.at as usize).map(|(change, _)| change)
    }
}

/// Returns `key` prefixed with the number of `keyspace`. The results sort by keyspace first, and
/// then by key.
pub(crate) fn ordered_key(keyspace: Keyspace, key: &[u8]) -> Vec<u8> {
    let mut ordered = Vec::with_capacity(1 + key.len());
    ordered.push(keyspace as u8);
    ordered.extend_from_slice(key);
    ordered
}

#[cfg(test)]
mod tests {
    use super::index::INLINE_BYTES;
    use super::*;
    use crate::journal::Lsn;
    use crate::journal::record::RecordBuilder;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Key = (Keyspace, Vec<u8>);
    type Model = BTreeMap<Key, Option<Vec<u8>>>;

    fn records() -> impl Strategy<Value = Vec<Vec<(Key, Option<Vec<u8>>)>>> {
        let lengths = prop::sample::select(vec![
            0,
            1,
            2,
            INLINE_BYTES - 1,
            INLINE_BYTES,
            INLINE_BYTES + 1,
            INLINE_BYTES + 2,
        ]);
        let bytes = (lengths, 0..3u8, 0..3u8).prop_map(|(length, first, others)| {
            let mut key = vec![others; length];
            key.iter_mut().take(1).for_each(|byte| *byte = first);
            key
        });
        let key = (
            prop::sample::select(
                Keyspace::ALL
                    .into_iter()
                    .filter(|at| *at != Keyspace::Environment)
                    .collect::<Vec<_>>(),
            ),
            bytes,
        );
        let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..4));
        prop::collection::vec(prop::collection::vec((key, value), 0..8), 0..8)
    }

    fn record(rows: &[(Key, Option<Vec<u8>>)]) -> Bytes {
        let mut builder = RecordBuilder::with_capacity(0);
        for ((keyspace, key), value) in rows {
            builder.push(&RowChange {
                keyspace: *keyspace,
                key,
                value: value.as_deref(),
            });
        }
        let mut record = builder.finish(1, Lsn::default(), 0);
        record.truncate(record::RecordHead::decode(&record).unwrap().bytes());
        record.into()
    }

    fn owned(change: RowChange<'_>) -> (Key, Option<Vec<u8>>) {
        (
            (change.keyspace, change.key.to_vec()),
            change.value.map(<[u8]>::to_vec),
        )
    }

    #[test]
    fn a_scan_keeps_its_snapshot_while_rows_are_inserted_and_replaced_around_it() {
        let row = |number: u16, value: u8| {
            (
                (Keyspace::Items, number.to_be_bytes().to_vec()),
                Some(vec![value]),
            )
        };
        let old: Vec<_> = (0..500).map(|number| row(200 + 2 * number, 0)).collect();
        for descending in [false, true] {
            let mut table = Memtable::default();
            table.insert(&record(&old));
            let snapshot = table.clone();
            let mut scan = snapshot.range(
                Keyspace::Items,
                &(Bound::Unbounded, Bound::Unbounded),
                descending,
            );
            let mut scanned = Vec::new();
            for value in 1..=10 {
                table.insert(&record(
                    &(0..1400)
                        .map(|number| row(number, value))
                        .collect::<Vec<_>>(),
                ));
                scanned.extend(scan.by_ref().take(50).map(owned));
            }
            assert_eq!(scan.next(), None);
            if descending {
                scanned.reverse();
            }
            assert_eq!(scanned, old);
        }
    }

    #[test]
    fn bounds_that_exclude_each_other_select_nothing() {
        let mut table = Memtable::default();
        table.insert(&record(&[((Keyspace::Items, vec![1]), None)]));
        let one = vec![1];
        let two = vec![2];
        let excluded = Bound::Excluded(one.clone());
        for bounds in [
            (excluded.clone(), excluded),
            (Bound::Included(two), Bound::Included(one)),
        ] {
            assert_eq!(table.range(Keyspace::Items, &bounds, false).count(), 0);
        }
    }

    proptest! {
        #[test]
        fn a_table_holds_the_newest_state_of_each_row(records in records(), low in 0..3u8, high in 0..3u8) {
            let mut table = Memtable::default();
            let mut model = Model::new();
            let mut snapshots = Vec::new();
            for rows in &records {
                snapshots.push((table.clone(), model.clone()));
                table.insert(&record(rows));
                model.extend(rows.iter().cloned());
            }
            snapshots.push((table, model));
            for (table, model) in snapshots {
                prop_assert_eq!(table.is_empty(), model.is_empty());
                let all: Model = table.after(None).map(owned).collect();
                prop_assert_eq!(&all, &model);
                for ((keyspace, key), value) in &model {
                    prop_assert_eq!(table.row(*keyspace, key), Some(value.as_deref()));
                }
                for keyspace in Keyspace::ALL {
                    prop_assert_eq!(table.row(keyspace, &[9]), None);
                    let bounds = (Bound::Included(vec![low.min(high)]), Bound::Excluded(vec![low.max(high), 1]));
                    let scanned: Vec<_> = table.range(keyspace, &bounds, false).map(owned).collect();
                    let of_keyspace = model.iter().filter(|((other, key), _)| {
                        *other == keyspace && *key >= vec![low.min(high)] && *key < vec![low.max(high), 1]
                    });
                    let expected: Vec<_> = of_keyspace.map(|(key, value)| (key.clone(), value.clone())).collect();
                    prop_assert_eq!(&scanned, &expected);
                    let descending = table.range(keyspace, &bounds, true).map(owned);
                    prop_assert!(descending.eq(expected.into_iter().rev()));
                    let all = table.range(keyspace, &(Bound::Unbounded, Bound::Unbounded), true).count();
                    prop_assert_eq!(all, model.keys().filter(|(other, _)| *other == keyspace).count());
                }
                if let Some((key, _)) = model.iter().nth(model.len() / 2) {
                    let after = ordered_key(key.0, &key.1);
                    prop_assert_eq!(table.after(Some(&after)).count(), model.range(key..).count() - 1);
                }
            }
        }
    }
}
