//! The memtable: sorted rows that are in the journal and not yet in the tree.
//!
//! A memtable keeps the journal records that hold its rows, and an index of them by key. Both only
//! grow, and all clones of a memtable share them. A clone is a snapshot: it remembers how many
//! records there were, and ignores the later ones. So neither a snapshot nor the next insert copies
//! anything.
//!
//! Most lookups are for new items, and a Bloom filter answers those without a search.

use super::journal::record::{self, HEAD_BYTES};
use super::rows::{Keyspace, RawRow, RowBounds, RowChange};
use super::tree::SpaceNeed;
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// Memory per key in addition to its records: the key, a place, and a share of nodes that are two
/// thirds full.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// Memory for each further state of a row.
const VERSION_OVERHEAD_BYTES: u64 = 16;

/// The newest state of each row, by key. Only the newest of a memtable's clones may insert.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memtable {
    shared: Arc<SharedRows>,
    /// How many of the shared records this clone sees.
    records: u32,
    /// The rows of deleted runs once more, without removals. A long run may have absorbed thousands
    /// of shorter ones, and a search for its beginning must not pass them all.
    deleted_runs: OrdMap<Vec<u8>, RowPlace>,
    /// Bloom filter of the item keys.
    items: BloomFilter,
    /// Whether a keyspace has rows, by [`Keyspace::index`].
    is_used: [bool; Keyspace::ALL.len()],
    item_removals: usize,
    bytes: u64,
    need: SpaceNeed,
}

#[derive(Debug, Default)]
struct SharedRows {
    records: boxcar::Vec<Arc<[u8]>>,
    /// By [`Keyspace::index`].
    indexes: [RowIndex; Keyspace::ALL.len()],
}

impl Memtable {
    /// Inserts the rows of an unpadded record, replacing older states.
    pub(crate) fn insert(&mut self, record: &Arc<[u8]>) {
        let number = self.shared.records.push(Arc::clone(record));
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
        // Only starts and checkpoints read the summary, so it stays out of the index.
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

    /// The changes of the [summary](crate::summary), oldest first. A record that has one begins
    /// with it.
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

    /// Whether no row is in the table.
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_used.contains(&true)
    }

    /// How often the row of an item was removed.
    pub(crate) fn item_removals(&self) -> usize {
        self.item_removals
    }

    /// Approximate memory use.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.deleted_runs.len() as u64 * KEY_OVERHEAD_BYTES
    }

    /// The worst-case space that the rows take in the tree.
    pub(crate) fn need(&self) -> SpaceNeed {
        self.need
    }

    /// `None` if the memtable has no entry for the row, `Some(None)` if the row was removed.
    pub(crate) fn row(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<&[u8]>> {
        let index = self.index(keyspace)?;
        if keyspace == Keyspace::Items && !self.items.may_contain(key) {
            return None;
        }
        self.change(index.get(&IndexKey::new(key), self.records)?)
            .map(|change| change.value)
    }

    /// The rows of a keyspace between two bounds, ascending or descending.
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

    /// The last row of a deleted run between two bounds that this table does not remove.
    pub(crate) fn last_deleted_run(&self, bounds: &RowBounds) -> Option<RawRow<'_>> {
        let bounds = (bounds.0.as_ref(), bounds.1.as_ref());
        let change = self.change(*self.deleted_runs.range::<_, Vec<u8>>(bounds).next_back()?.1)?;
        Some((change.key, change.value?))
    }

    /// The rows of all keyspaces after the [`ordered_key`] `after`, or all rows.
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

/// Concatenates a keyspace and a key into the bytes that rows are ordered by.
pub(crate) fn ordered_key(keyspace: Keyspace, key: &[u8]) -> Vec<u8> {
    let mut ordered = Vec::with_capacity(1 + key.len());
    ordered.push(keyspace as u8);
    ordered.extend_from_slice(key);
    ordered
}

// The index of one keyspace of a memtable: where each state of each row is.
//
// It is a B-tree behind a lock. The writer holds the lock for one row, and a reader for one lookup
// or a few rows of a scan. Neither holds it while it waits for anything else.

/// The bytes of a key that the tree's nodes hold themselves. Most item and partition keys fit, so a
/// search touches no other memory.
const INLINE_BYTES: usize = 48;

/// How many keys a scan visits under one lock: few at first, because many scans want only one row.
const SCAN_KEYS_MIN: usize = 4;
const SCAN_KEYS_MAX: usize = 256;

/// Where a row is: the number of its record in the memtable, and its offset in that record.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowPlace {
    pub(super) record: u32,
    pub(super) at: u32,
}

/// A key in a form that has the order of its bytes, and is compared eight bytes at a time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct IndexKey {
    /// Big-endian, and padded with zeros.
    head: [u64; INLINE_BYTES / 8],
    rest: KeyRest,
}

/// Of two keys with the same head, the shorter one is a prefix of the other, unless both go beyond
/// the head.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum KeyRest {
    EndsAt(u8),
    Continues(Box<[u8]>),
}

impl IndexKey {
    fn new(key: &[u8]) -> IndexKey {
        let (inline, rest) = key.split_at(key.len().min(INLINE_BYTES));
        let mut padded = [[0; 8]; INLINE_BYTES / 8];
        padded.as_flattened_mut()[..inline.len()].copy_from_slice(inline);
        let rest = if rest.is_empty() {
            KeyRest::EndsAt(inline.len() as u8)
        } else {
            KeyRest::Continues(rest.into())
        };
        IndexKey {
            head: padded.map(u64::from_be_bytes),
            rest,
        }
    }
}

/// Every state of every row, by key.
#[derive(Debug, Default)]
struct RowIndex(RwLock<RowVersions>);

#[derive(Debug, Default)]
struct RowVersions {
    newest: BTreeMap<IndexKey, RowVersion>,
    replaced: Vec<RowVersion>,
}

#[derive(Clone, Copy, Debug)]
struct RowVersion {
    place: RowPlace,
    /// The state before it, as an index into [`RowVersions::replaced`].
    previous: Option<u32>,
}

impl RowVersions {
    /// The newest state that lies in the first `records`.
    fn visible(&self, newest: &RowVersion, records: u32) -> Option<RowPlace> {
        let previous = |version: &&RowVersion| self.replaced.get(version.previous? as usize);
        std::iter::successors(Some(newest), previous)
            .map(|version| version.place)
            .find(|place| place.record < records)
    }
}

impl RowIndex {
    /// Adds the newest state of a row, and returns whether the key is new.
    fn insert(&self, key: IndexKey, place: RowPlace) -> bool {
        let RowVersions { newest, replaced } =
            &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        match newest.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(RowVersion {
                    place,
                    previous: None,
                });
                true
            }
            Entry::Occupied(mut entry) => {
                let previous = Some(replaced.len() as u32);
                replaced.push(entry.insert(RowVersion { place, previous }));
                false
            }
        }
    }

    /// The state of a row after the first `records`.
    fn get(&self, key: &IndexKey, records: u32) -> Option<RowPlace> {
        let versions = self.read();
        versions.visible(versions.newest.get(key)?, records)
    }

    /// The states of the rows between two bounds after the first `records`.
    fn scan(&self, bounds: IndexBounds, descending: bool, records: u32) -> IndexScan<'_> {
        let left = Some(bounds);
        IndexScan {
            index: self,
            left,
            descending,
            records,
            keys: SCAN_KEYS_MIN,
            found: Vec::new(),
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, RowVersions> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

type IndexBounds = (Bound<IndexKey>, Bound<IndexKey>);

/// See [`RowIndex::scan`].
struct IndexScan<'i> {
    index: &'i RowIndex,
    /// The keys that were not visited yet.
    left: Option<IndexBounds>,
    descending: bool,
    records: u32,
    /// How many keys to visit next.
    keys: usize,
    /// The next rows, the last one first.
    found: Vec<RowPlace>,
}

impl IndexScan<'_> {
    fn visit(&mut self, (low, high): IndexBounds) {
        let versions = self.index.read();
        let mut range = versions.newest.range((low.as_ref(), high.as_ref()));
        let mut last = None;
        for _ in 0..self.keys {
            last = if self.descending {
                range.next_back()
            } else {
                range.next()
            };
            let Some((_, newest)) = last else { break };
            self.found.extend(versions.visible(newest, self.records));
        }
        let last = last.map(|(key, _)| Bound::Excluded(key.clone()));
        self.left = last.map(|last| {
            if self.descending {
                (low, last)
            } else {
                (last, high)
            }
        });
        self.keys = SCAN_KEYS_MAX.min(self.keys * 8);
        self.found.reverse();
    }
}

impl Iterator for IndexScan<'_> {
    type Item = RowPlace;

    fn next(&mut self) -> Option<RowPlace> {
        while self.found.is_empty() {
            let left = self.left.take().filter(may_hold_keys)?;
            self.visit(left);
        }
        self.found.pop()
    }
}

/// `BTreeMap::range` panics for some other bounds.
fn may_hold_keys(bounds: &IndexBounds) -> bool {
    match bounds {
        (Bound::Included(low), Bound::Included(high)) => low <= high,
        (
            Bound::Included(low) | Bound::Excluded(low),
            Bound::Included(high) | Bound::Excluded(high),
        ) => low < high,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => true,
    }
}

// A scalable Bloom filter.
//
// Each key sets two bits in one word of the newest layer. A full layer is followed by a larger one,
// so keys are never rehashed (P. S. Almeida, C. Baquero, N. Preguiça, D. Hutchison: "Scalable Bloom
// Filters", Information Processing Letters 101, 2007). Clones share their layers: a key added to
// one clone may be a false positive in another, which only costs a search.

/// Words of the first layer.
const WORDS_MIN: usize = 512;

/// Words of the largest layers: 2 MiB.
const WORDS_MAX: usize = 1 << 18;

/// The size ratio between successive layers.
const GROWTH: usize = 8;

/// Keys for each word of a layer. They set at most six of its 64 bits, for about 1 % false
/// positives.
const KEYS_PER_WORD: usize = 3;

/// A set of keys that only grows.
#[derive(Clone, Debug, Default)]
struct BloomFilter {
    newest: Option<Arc<FilterLayer>>,
    /// The remaining capacity of the newest layer, in keys.
    keys_left: usize,
}

#[derive(Debug)]
struct FilterLayer {
    /// The length is a power of two.
    words: Box<[AtomicU64]>,
    older: Option<Arc<FilterLayer>>,
}

impl FilterLayer {
    fn word(&self, hash: u64) -> &AtomicU64 {
        &self.words[(hash >> 20) as usize & (self.words.len() - 1)]
    }
}

impl BloomFilter {
    fn add(&mut self, key: &[u8]) {
        let layer = match &self.newest {
            Some(newest) if self.keys_left > 0 => newest,
            full => {
                let words = full
                    .as_ref()
                    .map_or(WORDS_MIN, |full| (full.words.len() * GROWTH).min(WORDS_MAX));
                self.keys_left = words * KEYS_PER_WORD;
                let words = (0..words).map(|_| AtomicU64::new(0)).collect();
                let older = self.newest.take();
                self.newest.insert(Arc::new(FilterLayer { words, older }))
            }
        };
        self.keys_left -= 1;
        let (hash, bits) = locate(key);
        // Relaxed ordering suffices: readers get the filter with its memtable, which is published
        // afterwards.
        layer.word(hash).fetch_or(bits, Ordering::Relaxed);
    }

    /// `false` means that the key is certainly absent.
    fn may_contain(&self, key: &[u8]) -> bool {
        let (hash, bits) = locate(key);
        let mut layers =
            std::iter::successors(self.newest.as_deref(), |layer| layer.older.as_deref());
        layers.any(|layer| layer.word(hash).load(Ordering::Relaxed) & bits == bits)
    }
}

/// The hash that selects a key's word, and the key's bits in that word.
fn locate(key: &[u8]) -> (u64, u64) {
    // A multiplication spreads the sum over the high bits (Knuth's multiplicative hashing).
    let hash = u64::from(crc32c::crc32c(key)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash, 1 << (hash >> 58) | 1 << (hash >> 52 & 63))
}

#[cfg(test)]
mod tests {
    use super::{INLINE_BYTES, *};
    use crate::journal::RecordStamp;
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

    fn record(rows: &[(Key, Option<Vec<u8>>)]) -> Arc<[u8]> {
        let mut builder = RecordBuilder::with_capacity(0);
        for ((keyspace, key), value) in rows {
            builder.push(&RowChange {
                keyspace: *keyspace,
                key,
                value: value.as_deref(),
            });
        }
        let mut record = builder.finish(1, RecordStamp::default(), 0);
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

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        let key = |number: u32| [&[7; 16][..], format!("item-{number:08}").as_bytes()].concat();
        let mut filter = BloomFilter::default();
        assert!(!filter.may_contain(&key(0)));
        let earlier = filter.clone();
        for number in 0..100_000 {
            filter.add(&key(number));
            assert!(filter.may_contain(&key(number)));
        }
        assert!((0..100_000).all(|number| filter.may_contain(&key(number))));
        assert!(!earlier.may_contain(&key(0)), "it had no layer to share");
        let wrong = (100_000..200_000)
            .filter(|number| filter.may_contain(&key(*number)))
            .count();
        assert!(wrong < 4_000, "{wrong} of 100,000 others seem to be there");
    }
}
