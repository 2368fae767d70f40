//! A read snapshot of one sealed LMDB commit (a commit whose page checksums are durable). Pages are
//! verified when they are read, and rows are borrowed from the memory map.

use super::cursor::Cursor;
use super::damage_record::DamageRecord;
use super::environment::SealedCommit;
use super::page::{Link, TreeId};
use super::page_cache::{OnMiss, PageCache};
use super::page_map::{Pages, RecentPages};
use super::read_ahead::{Absent, ReadAhead};
use crate::rows::{Keyspace, RowBounds, RowIter, RowView};
use crate::{Damage, FailureCause, StoreError};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use troupe_base::lock;

/// A consistent, read-only snapshot of an LMDB environment. Reads verify the checksum of each page
/// that they use.
pub struct LmdbSnapshot<'s> {
    commit: Arc<SealedCommit>,
    recent: RecentPages,
    damage: &'s DamageRecord,
    cache: &'s PageCache,
    /// Set if the snapshot is a probe, whose reads fail instead of waiting for a page that is not
    /// in memory.
    probe: Option<Box<Probe<'s>>>,
}

struct Probe<'s> {
    has_missed: &'s AtomicBool,
    /// The result of the last check whether a leaf is in memory. Further keys in the same leaf
    /// reuse the result, which saves system calls for the adjacent keys of a batch.
    last_leaf: Mutex<Option<ProbedLeaf>>,
}

/// The leaf that a non-blocking lookup checked last, and whether the leaf was in memory. The leaf
/// covers the keys from `low`, inclusive, to `high`, exclusive.
struct ProbedLeaf {
    tree: TreeId,
    low: Vec<u8>,
    high: Option<Vec<u8>>,
    is_present: bool,
}

impl<'s> LmdbSnapshot<'s> {
    pub(super) fn new(
        commit: Arc<SealedCommit>,
        damage: &'s DamageRecord,
        cache: &'s PageCache,
    ) -> LmdbSnapshot<'s> {
        LmdbSnapshot {
            commit,
            recent: RecentPages::default(),
            damage,
            cache,
            probe: None,
        }
    }

    /// Converts the snapshot into a probe, whose reads fail and set `has_missed` instead of waiting
    /// for the disk. See [`Store::probe`](crate::Store::probe).
    pub(super) fn into_probe(self, has_missed: &'s AtomicBool) -> LmdbSnapshot<'s> {
        LmdbSnapshot {
            probe: Some(Box::new(Probe {
                has_missed,
                last_leaf: Mutex::default(),
            })),
            ..self
        }
    }

    /// Returns the number of rows in a keyspace.
    pub fn rows(&self, keyspace: Keyspace) -> u64 {
        self.commit.tree(TreeId::Rows(keyspace)).rows
    }

    fn on_miss(&self) -> OnMiss {
        if self.probe.is_some() {
            OnMiss::Fail
        } else {
            OnMiss::Wait
        }
    }

    fn missed(&self, _: Absent) -> StoreError {
        if let Some(probe) = &self.probe {
            probe.has_missed.store(true, Ordering::Relaxed);
        }
        StoreError::Unreadable(FailureCause::NotInMemory.into())
    }

    fn damaged(&self, damage: Damage) -> StoreError {
        self.damage.record(&damage);
        damage.into()
    }
}

impl Probe<'_> {
    /// Whether the pages from `root` to the leaf of `key` are in memory.
    fn holds_path(&self, cache: &PageCache, pages: Pages<'_>, root: Link, key: &[u8]) -> bool {
        let mut last = lock(&self.last_leaf);
        if let Some(leaf) = &*last
            && leaf.tree == root.tree
            && &leaf.low[..] <= key
            && leaf.high.as_deref().is_none_or(|high| key < high)
        {
            return leaf.is_present;
        }
        let Some((leaf, bounds)) = cache.leaf_of(pages, root, key) else {
            return false;
        };

        // Only the first leaf may be guessed. A thread of the reader pool fetches leaves one at a
        // time, so the other leaves of a batch are really checked, which starts their disk reads in
        // parallel.
        let is_present = if last.is_none() {
            cache.probably_holds(leaf.page)
        } else {
            cache.holds(leaf.page..leaf.page + 1)
        };
        *last = Some(ProbedLeaf {
            tree: root.tree,
            low: bounds.low.to_vec(),
            high: bounds.high.map(<[u8]>::to_vec),
            is_present,
        });
        is_present
    }
}

impl RowView for LmdbSnapshot<'_> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        let pages = self.commit.map.pages_with(&self.recent);
        let root = self.commit.root(keyspace);
        if let Some((probe, root)) = self.probe.as_ref().zip(root)
            && !probe.holds_path(self.cache, pages, root, key)
        {
            return Err(self.missed(Absent));
        }

        let damaged = |damage| self.damaged(damage);
        let Some(stored) = pages.find(root, key).map_err(damaged)? else {
            return Ok(None);
        };
        ReadAhead::value(self.cache, &stored, self.on_miss())
            .map_err(|absent| self.missed(absent))?;
        pages.value(&stored).map(Some).map_err(damaged)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        // A snapshot that is being copied can live for hours, so a scan verifies each page again
        // instead of using `recent`.
        let pages = self.commit.map.pages();
        let root = self.commit.root(keyspace);
        let ahead = ReadAhead::begin(self.cache, pages, root, &bounds, descending, self.on_miss());
        let mut ahead = ahead.map_err(|absent| self.missed(absent))?;

        let damaged = |damage| self.damaged(damage);
        let mut cursor = Cursor::new(pages, root, bounds, descending);
        let mut next_row = move || {
            let Some(row) = cursor.next().transpose().map_err(damaged)? else {
                return Ok(None);
            };
            let stored = row.value().map_err(damaged)?;
            ahead
                .reached(row.key(), &stored)
                .map_err(|absent| self.missed(absent))?;
            Ok(Some((row.key(), pages.value(&stored).map_err(damaged)?)))
        };

        // The scan ends with its first error, so that no caller can skip a row.
        let mut has_failed = false;
        Ok(Box::new(std::iter::from_fn(move || {
            let row = (!has_failed).then(&mut next_row)?.transpose()?;
            has_failed = row.is_err();
            Some(row)
        })))
    }

    fn report_damage(&self, error: &StoreError) {
        self.damage.record(&Damage::new(error.to_string()));
    }
}
