//! A read transaction. Rows are borrowed from the memory map.

use super::databases::Databases;
use super::page_cache::{Leaf, OnMiss, PageCache};
use super::read_ahead::{Absent, ReadAhead};
use crate::rows::{Keyspace, RawRow, RowBounds, RowIter, RowView};
use crate::{FailureCause, StoreError};
use heed::{RoTxn, WithoutTls};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_base::lock;

/// A view of an LMDB environment.
pub struct LmdbSnapshot<'s> {
    txn: RoTxn<'s, WithoutTls>,
    tables: &'s Databases,
    cache: &'s PageCache,
    /// Set if reads must not wait for the disk.
    probe: Option<Box<Probe<'s>>>,
}

struct Probe<'s> {
    has_missed: &'s AtomicBool,
    /// The leaf of the last lookup, and whether it is in memory. Adjacent keys of a batch need no
    /// check of their own.
    last_leaf: Mutex<Option<(Keyspace, Leaf, bool)>>,
}

impl<'s> LmdbSnapshot<'s> {
    pub(super) fn new(
        txn: RoTxn<'s, WithoutTls>,
        tables: &'s Databases,
        cache: &'s PageCache,
    ) -> LmdbSnapshot<'s> {
        LmdbSnapshot {
            txn,
            tables,
            cache,
            probe: None,
        }
    }

    /// See [`Store::probe`](crate::Store::probe).
    pub(super) fn into_probe(self, has_missed: &'s AtomicBool) -> LmdbSnapshot<'s> {
        LmdbSnapshot {
            probe: Some(Box::new(Probe {
                has_missed,
                last_leaf: Mutex::default(),
            })),
            ..self
        }
    }

    /// How many rows a keyspace has.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn rows(&self, keyspace: Keyspace) -> Result<u64, StoreError> {
        Ok(self.tables.of(keyspace).len(&self.txn)?)
    }

    fn on_miss(&self) -> OnMiss {
        if self.probe.is_some() {
            OnMiss::Fail
        } else {
            OnMiss::Wait
        }
    }

    fn missed(&self, _: Absent) -> StoreError {
        self.probe
            .iter()
            .for_each(|probe| probe.has_missed.store(true, Ordering::Relaxed));
        StoreError::Unreadable(FailureCause::NotInMemory.into())
    }
}

impl Probe<'_> {
    /// Whether the pages from the root to the leaf of `key` are in memory.
    fn holds_path(&self, cache: &PageCache, keyspace: Keyspace, key: &[u8]) -> bool {
        let mut last = lock(&self.last_leaf);
        if let Some((of, leaf, is_present)) = &*last
            && *of == keyspace
            && &leaf.low[..] <= key
            && leaf.high.as_deref().is_none_or(|high| key < high)
        {
            return *is_present;
        }

        let root = cache.root(keyspace);
        if root.depth == 0 {
            return true;
        }
        let Some(leaf) = cache.leaf_of(root, key) else {
            return false;
        };

        // A reader fetches one leaf after the other, so the further reads of a batch are started
        // here.
        let is_present = if last.is_none() {
            cache.probably_holds(leaf.page)
        } else {
            cache.holds(leaf.page..leaf.page + 1)
        };
        *last = Some((keyspace, leaf, is_present));
        is_present
    }
}

impl RowView for LmdbSnapshot<'_> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        if self
            .probe
            .as_ref()
            .is_some_and(|probe| !probe.holds_path(self.cache, keyspace, key))
        {
            return Err(self.missed(Absent));
        }
        let Some(value) = self.tables.of(keyspace).get(&self.txn, key)? else {
            return Ok(None);
        };
        ReadAhead::value(self.cache, keyspace, (key, value), self.on_miss())
            .map_err(|it| self.missed(it))?;
        Ok(Some(value))
    }

    fn range<'v>(
        &'v self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'v>, StoreError> {
        let ahead = ReadAhead::begin(self.cache, keyspace, &bounds, descending, self.on_miss());
        let mut ahead = ahead.map_err(|absent| self.missed(absent))?;
        let mut has_missed = false;
        let next = move |row: heed::Result<RawRow<'v>>| {
            // The rows behind a missing page are not checked.
            (!has_missed).then(|| {
                let row = row?;
                ahead
                    .reached(row)
                    .inspect_err(|_| has_missed = true)
                    .map_err(|absent| self.missed(absent))?;
                Ok(row)
            })
        };

        let table = self.tables.of(keyspace);
        let bounds = (
            bounds.0.as_ref().map(Vec::as_slice),
            bounds.1.as_ref().map(Vec::as_slice),
        );
        Ok(if descending {
            Box::new(table.rev_range(&self.txn, &bounds)?.map_while(next))
        } else {
            Box::new(table.range(&self.txn, &bounds)?.map_while(next))
        })
    }

    fn report_damage(&self, _error: &StoreError) {}
}
