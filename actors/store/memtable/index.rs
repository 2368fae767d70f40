//! The index of one keyspace of a memtable: where each state of each row is.
//!
//! It is a B-tree behind a lock. The writer holds the lock for one row, and a reader for one lookup
//! or a few rows of a scan. Neither holds it while it waits for anything else.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

/// The bytes of a key that the tree's nodes hold themselves. Most item and partition keys fit, so a
/// search touches no other memory.
pub(super) const INLINE_BYTES: usize = 48;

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
pub(super) struct IndexKey {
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

/// Every state of every row, by key.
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

    /// The state of a row after the first `records`.
    pub(super) fn get(&self, key: &IndexKey, records: u32) -> Option<RowPlace> {
        let versions = self.read();
        versions.visible(versions.newest.get(key)?, records)
    }

    /// The states of the rows between two bounds after the first `records`.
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

/// See [`RowIndex::scan`].
pub(super) struct IndexScan<'i> {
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
