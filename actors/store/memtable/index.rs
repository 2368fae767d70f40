//! The index of one keyspace of a memtable. It maps each key to the locations of the row's versions
//! in the journal records.
//!
//! The index is a B-tree protected by a lock. The writer holds the lock to insert one row, and a
//! reader holds it for one lookup or for a few rows of a scan. No thread waits for anything else
//! while it holds the lock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

/// The number of leading key bytes that are stored inline in the B-tree's nodes. Most item and
/// partition keys fit, so a search does not have to follow pointers to the keys.
pub(super) const INLINE_BYTES: usize = 48;

/// The number of keys that a scan visits the first time it takes the index lock. The number starts
/// small because many scans need only one row, and grows up to [`SCAN_KEYS_MAX`].
const SCAN_KEYS_MIN: usize = 4;
const SCAN_KEYS_MAX: usize = 256;

/// The location of a row in a memtable: the index of the journal record that contains the row, and
/// the row's byte offset in that record.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowPlace {
    pub(super) record: u32,
    pub(super) at: u32,
}

/// A row key in a representation that sorts like the original bytes, but is compared eight bytes at
/// a time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct IndexKey {
    /// The first [`INLINE_BYTES`] bytes of the key as big-endian words, padded with zeros.
    head: [u64; INLINE_BYTES / 8],
    rest: KeyRest,
}

/// The part of an index key that breaks ties between equal zero-padded heads: the key's length if
/// the key fits into the head, and otherwise the remaining bytes.
///
/// Comparing lengths is correct because, of two keys with the same head, the shorter key is a
/// prefix of the longer key, unless both extend beyond the head.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum KeyRest {
    EndsAt(u8),
    Continues(Box<[u8]>),
}

impl IndexKey {
    pub(super) fn new(key: &[u8]) -> IndexKey {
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

/// An index from each key of one keyspace to the locations of all versions of its row in the
/// memtable.
#[derive(Debug, Default)]
pub(super) struct RowIndex(RwLock<RowVersions>);

#[derive(Debug, Default)]
struct RowVersions {
    newest: BTreeMap<IndexKey, RowVersion>,
    replaced: Vec<RowVersion>,
}

#[derive(Clone, Copy, Debug)]
struct RowVersion {
    place: RowPlace,
    /// The previous version of the same row, as an index into [`RowVersions::replaced`].
    previous: Option<u32>,
}

impl RowVersions {
    /// Returns the location of the newest version of a row that is visible to a snapshot of the
    /// first `records` journal records. Follows the chain of versions backwards from `newest`.
    fn visible(&self, newest: &RowVersion, records: u32) -> Option<RowPlace> {
        let previous = |version: &&RowVersion| self.replaced.get(version.previous? as usize);
        std::iter::successors(Some(newest), previous)
            .map(|version| version.place)
            .find(|place| place.record < records)
    }
}

impl RowIndex {
    /// Records `place` as the location of the newest version of a row, and returns whether the key
    /// is new to the index.
    pub(super) fn insert(&self, key: IndexKey, place: RowPlace) -> bool {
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

    /// Returns the location of the newest version of `key` within the memtable's first `records`
    /// journal records, or `None` if those records do not contain the key.
    pub(super) fn get(&self, key: &IndexKey, records: u32) -> Option<RowPlace> {
        let versions = self.read();
        versions.visible(versions.newest.get(key)?, records)
    }

    /// Returns an iterator over the locations of the rows within `bounds`. For each key, it yields
    /// the newest version within the memtable's first `records` journal records.
    pub(super) fn scan(
        &self,
        bounds: IndexBounds,
        descending: bool,
        records: u32,
    ) -> IndexScan<'_> {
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

pub(super) type IndexBounds = (Bound<IndexKey>, Bound<IndexKey>);

/// An iterator over the row locations in a key range of a memtable index, created by
/// [`RowIndex::scan`]. It reads the index in batches, and releases the lock between batches.
pub(super) struct IndexScan<'i> {
    index: &'i RowIndex,
    /// The key range that has not been visited yet, or `None` if the end was reached.
    left: Option<IndexBounds>,
    descending: bool,
    records: u32,
    /// The number of keys to visit in the next batch.
    keys: usize,
    /// The locations of the rows that were found but not yet returned, in reverse order so that
    /// they can be popped.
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

/// Returns `false` if `bounds` are reversed or obviously empty. The caller must check this because
/// `BTreeMap::range` panics on some such bounds.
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
