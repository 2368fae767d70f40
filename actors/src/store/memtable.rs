//! The memtable: sorted rows that are in the journal and not yet in the tree.
//!
//! A memtable references the journal records that hold its rows, so a row costs only its key and a reference. It is a
//! persistent B+ tree (crate `imbl`): cloning is free, and later inserts copy only the nodes they change.
//!
//! The records are far larger than a processor's caches. The tree therefore holds the keys inline, so that searching
//! and copying nodes never touch records. Most lookups are for new items, and a Bloom filter answers those without a
//! search.

mod filter;

use super::journal::record::{self, HEAD_BYTES};
use super::rows::{Keyspace, RawRow, RowBounds, RowChange};
use super::tree::SpaceNeed;
use equivalent::{Comparable, Equivalent};
use filter::BloomFilter;
use imbl::{OrdSet, Vector};
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

/// Memory per row in addition to its record: the key, the reference, and a share of nodes that are two thirds full.
const ROW_OVERHEAD_BYTES: u64 = 128;

/// The longest key that is stored inline. Most item and partition keys fit.
const SHORT_KEY_BYTES: usize = 62;

/// A row's sort order: its keyspace followed by its key.
#[derive(Clone, Debug)]
enum OrderedKey {
    Short { length: u8, bytes: [u8; SHORT_KEY_BYTES] },
    Long(Arc<[u8]>),
}

impl OrderedKey {
    fn new(key: &[u8]) -> OrderedKey {
        let mut bytes = [0; SHORT_KEY_BYTES];
        match bytes.get_mut(..key.len()) {
            Some(place) => {
                place.copy_from_slice(key);
                OrderedKey::Short { length: key.len() as u8, bytes }
            }
            None => OrderedKey::Long(key.into()),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            OrderedKey::Short { length, bytes } => &bytes[..usize::from(*length)],
            OrderedKey::Long(key) => key,
        }
    }
}

/// A row in a record.
#[derive(Clone, Debug)]
struct RowRef {
    key: OrderedKey,
    /// The record's index in the memtable, and the row's offset in the record.
    record: u32,
    at: u32,
}

/// A borrowed key for lookups.
#[derive(Clone, Copy)]
struct LookupKey<'k> {
    keyspace: u8,
    key: &'k [u8],
}

impl<'k> LookupKey<'k> {
    /// The inverse of [`ordered_key`].
    fn of_ordered(key: &'k [u8]) -> LookupKey<'k> {
        let (keyspace, key) = key.split_first().unwrap_or((&0, &[]));
        LookupKey { keyspace: *keyspace, key }
    }
}

impl Equivalent<RowRef> for LookupKey<'_> {
    fn equivalent(&self, row: &RowRef) -> bool {
        self.compare(row).is_eq()
    }
}

impl Comparable<RowRef> for LookupKey<'_> {
    fn compare(&self, row: &RowRef) -> Ordering {
        let other = LookupKey::of_ordered(row.key.bytes());
        self.keyspace.cmp(&other.keyspace).then_with(|| self.key.cmp(other.key))
    }
}

impl PartialEq for RowRef {
    fn eq(&self, other: &RowRef) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RowRef {}

impl PartialOrd for RowRef {
    fn partial_cmp(&self, other: &RowRef) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RowRef {
    fn cmp(&self, other: &RowRef) -> Ordering {
        self.key.bytes().cmp(other.key.bytes())
    }
}

/// The newest state of each row, by key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memtable {
    rows: OrdSet<RowRef>,
    /// The rows of deleted runs once more, without removals. A long run may have absorbed thousands of shorter ones,
    /// and a search for its beginning must not pass them all.
    deleted_runs: OrdSet<RowRef>,
    records: Vector<Arc<[u8]>>,
    /// Bloom filter of the item keys.
    items: BloomFilter,
    item_removals: usize,
    records_bytes: u64,
    need: SpaceNeed,
}

impl Memtable {
    /// Inserts the rows of an unpadded record, replacing older states.
    pub(crate) fn insert(&mut self, record: &Arc<[u8]>) {
        let (mut at, number) = (HEAD_BYTES, self.records.len() as u32);
        while let Some((row, next)) = record::row_at(record, at) {
            self.need = self.need.and(SpaceNeed::of(&row));
            if row.keyspace == Keyspace::Items {
                self.items.add(row.key);
                self.item_removals += usize::from(row.value.is_none());
            }
            let key = OrderedKey::new(record::ordered_key_at(record, at));
            let row_ref = RowRef { key, record: number, at: at as u32 };
            if row.keyspace == Keyspace::DeletedRuns {
                match row.value {
                    Some(_) => self.deleted_runs.insert(row_ref.clone()),
                    None => self.deleted_runs.remove(&row_ref),
                };
            }
            self.rows.insert(row_ref);
            at = next;
        }
        self.records.push_back(Arc::clone(record));
        self.records_bytes += record.len() as u64;
    }

    /// Whether no row is in the table.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// How often the row of an item was removed.
    pub(crate) fn item_removals(&self) -> usize {
        self.item_removals
    }

    /// Approximate memory use.
    pub(crate) fn bytes(&self) -> u64 {
        self.records_bytes + (self.rows.len() + self.deleted_runs.len()) as u64 * ROW_OVERHEAD_BYTES
    }

    /// The worst-case space that the rows take in the tree.
    pub(crate) fn need(&self) -> SpaceNeed {
        self.need
    }

    /// `None` if the memtable has no entry for the row, `Some(None)` if the row was removed.
    pub(crate) fn row(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<&[u8]>> {
        if self.rows.is_empty() || (keyspace == Keyspace::Items && !self.items.may_contain(key)) {
            return None;
        }
        let row = self.rows.get(&LookupKey { keyspace: keyspace as u8, key })?;
        self.change(row).map(|change| change.value)
    }

    fn change(&self, row: &RowRef) -> Option<RowChange<'_>> {
        let record = self.records.get(row.record as usize)?;
        record::row_at(record, row.at as usize).map(|(change, _)| change)
    }

    /// The rows of a keyspace between two bounds, ascending.
    pub(crate) fn range<'t>(
        &'t self,
        keyspace: Keyspace,
        bounds: &RowBounds,
    ) -> impl DoubleEndedIterator<Item = RowChange<'t>> + use<'t> {
        self.between(lookup_bounds(keyspace, bounds))
    }

    /// The last row of a deleted run between two bounds that this table does not remove.
    pub(crate) fn last_deleted_run(&self, bounds: &RowBounds) -> Option<RawRow<'_>> {
        let bounds = lookup_bounds(Keyspace::DeletedRuns, bounds);
        let change = self.change(self.deleted_runs.range::<_, LookupKey<'_>>(bounds).next_back()?)?;
        Some((change.key, change.value?))
    }

    /// The rows of all keyspaces after the [`ordered_key`] `after`, or all rows.
    pub(crate) fn after<'t>(&'t self, after: Option<&[u8]>) -> impl Iterator<Item = RowChange<'t>> + use<'t> {
        let low = after.map_or(Bound::Unbounded, |after| Bound::Excluded(LookupKey::of_ordered(after)));
        self.between((low, Bound::Unbounded))
    }

    fn between<'t>(
        &'t self,
        bounds: (Bound<LookupKey<'_>>, Bound<LookupKey<'_>>),
    ) -> impl DoubleEndedIterator<Item = RowChange<'t>> + use<'t> {
        self.rows.range::<_, LookupKey<'_>>(bounds).filter_map(|row| self.change(row))
    }
}

fn lookup_bounds(keyspace: Keyspace, bounds: &RowBounds) -> (Bound<LookupKey<'_>>, Bound<LookupKey<'_>>) {
    fn place(keyspace: Keyspace, bound: &Bound<Vec<u8>>) -> Bound<LookupKey<'_>> {
        bound.as_ref().map(|key| LookupKey { keyspace: keyspace as u8, key })
    }
    let low = match &bounds.0 {
        Bound::Unbounded => Bound::Included(LookupKey { keyspace: keyspace as u8, key: &[] }),
        bound @ (Bound::Included(_) | Bound::Excluded(_)) => place(keyspace, bound),
    };
    let high = match &bounds.1 {
        Bound::Unbounded => Bound::Excluded(LookupKey { keyspace: keyspace as u8 + 1, key: &[] }),
        bound @ (Bound::Included(_) | Bound::Excluded(_)) => place(keyspace, bound),
    };
    (low, high)
}

/// Concatenates a keyspace and a key into the bytes that rows are ordered by.
pub(crate) fn ordered_key(keyspace: Keyspace, key: &[u8]) -> Vec<u8> {
    let mut ordered = Vec::with_capacity(1 + key.len());
    ordered.push(keyspace as u8);
    ordered.extend_from_slice(key);
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::journal::RecordStamp;
    use crate::store::journal::record::RecordBuilder;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Key = (Keyspace, Vec<u8>);
    type Model = BTreeMap<Key, Option<Vec<u8>>>;

    fn records() -> impl Strategy<Value = Vec<Vec<(Key, Option<Vec<u8>>)>>> {
        let lengths =
            prop::sample::select(vec![0, 1, 2, SHORT_KEY_BYTES - 2, SHORT_KEY_BYTES - 1, SHORT_KEY_BYTES]);
        let bytes = (lengths, 0..3u8, 0..3u8).prop_map(|(length, first, others)| {
            let mut key = vec![others; length];
            key.iter_mut().take(1).for_each(|byte| *byte = first);
            key
        });
        let key = (prop::sample::select(&Keyspace::ALL[..]), bytes);
        let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..4));
        prop::collection::vec(prop::collection::vec((key, value), 0..8), 0..8)
    }

    fn record(rows: &[(Key, Option<Vec<u8>>)]) -> Arc<[u8]> {
        let mut builder = RecordBuilder::with_capacity(0);
        for ((keyspace, key), value) in rows {
            builder.push(&RowChange { keyspace: *keyspace, key, value: value.as_deref() });
        }
        let mut record = builder.finish(1, RecordStamp::default(), 0);
        record.truncate(record::RecordHead::decode(&record).unwrap().bytes());
        record.into()
    }

    fn owned(change: RowChange<'_>) -> (Key, Option<Vec<u8>>) {
        ((change.keyspace, change.key.to_vec()), change.value.map(<[u8]>::to_vec))
    }

    proptest! {
        #[test]
        fn a_table_holds_the_newest_state_of_each_row(records in records(), low in 0..3u8, high in 0..3u8) {
            let (mut table, mut model) = (Memtable::default(), Model::new());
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
                    let scanned: Vec<_> = table.range(keyspace, &bounds).map(owned).collect();
                    let of_keyspace = model.iter().filter(|((other, key), _)| {
                        *other == keyspace && *key >= vec![low.min(high)] && *key < vec![low.max(high), 1]
                    });
                    let expected: Vec<_> = of_keyspace.map(|(key, value)| (key.clone(), value.clone())).collect();
                    prop_assert_eq!(scanned, expected);
                    let all = table.range(keyspace, &(Bound::Unbounded, Bound::Unbounded)).rev().count();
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
