//! An LMDB write transaction that verifies each page before LMDB reads it.
//!
//! LMDB may crash on a damaged page, and a damaged free list makes it overwrite live pages. This
//! module predicts which pages LMDB will read. The prediction can miss a page if many deletions make
//! LMDB merge several pages in a row. The rows stay correct even then, because
//! [`commit_check`](super::commit_check) checks the result of each commit.

use super::cursor::Cursor;
use super::databases::{Databases, RowTable};
use super::environment::{SealedCommit, WriteError};
use super::page::{Link, StoredValue};
use super::page_map::{Pages, Position};
use crate::Damage;
use crate::rows::{Keyspace, RowChange};
use heed::{PutFlags, RwTxn};
use std::collections::BTreeMap;
use std::ops::Bound;

/// After a deletion, LMDB rebalances a leaf that is less than a quarter full. The estimate here is
/// not exact, so a leaf counts as underfilled below one part in this many.
const UNDERFILLED_PARTS: usize = 3;

/// The leaves on each side of an underfilled leaf that are verified. LMDB takes rows from one
/// neighbour, and may reach the next one after it has merged the two leaves.
const NEIGHBOURS: usize = 2;

pub(super) struct GuardedTxn<'t, 'e> {
    txn: &'t mut RwTxn<'e>,
    tables: &'t Databases,
    /// The commit on which the transaction builds.
    before: &'t SealedCommit,
    pages: Pages<'t>,
    /// The leaves of `before` that the transaction has changed, by page number.
    leaves: BTreeMap<u64, ChangedLeaf>,
}

struct ChangedLeaf {
    /// The bytes of the rows that the transaction has not touched.
    untouched_bytes: usize,
    has_verified_neighbours: bool,
}

impl<'t, 'e> GuardedTxn<'t, 'e> {
    /// `pages` must read the pages of `before`.
    pub(super) fn new(
        txn: &'t mut RwTxn<'e>,
        tables: &'t Databases,
        before: &'t SealedCommit,
        pages: Pages<'t>,
    ) -> Self {
        GuardedTxn {
            txn,
            tables,
            before,
            pages,
            leaves: BTreeMap::new(),
        }
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.pages.page_bytes()
    }

    /// Writes or removes one row.
    pub(super) fn apply(&mut self, row: &RowChange<'_>) -> Result<(), WriteError> {
        let Some(value) = row.value else {
            return self.delete(row.keyspace, row.key);
        };

        // LMDB merges nearly empty pages only after a removal, never after a row shrinks.
        let place = self.verify_path(row.keyspace, row.key)?;
        let table = self.table(row.keyspace);
        if row.keyspace == Keyspace::Items
            && let Some(stored) = table.get(self.txn, row.key)?
            && stored.len() > value.len()
        {
            self.verify_neighbours(place)?;
            table.delete(self.txn, row.key)?;
        }
        Ok(table.put(self.txn, row.key, value)?)
    }

    pub(super) fn put(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        self.verify_path(keyspace, key)?;
        Ok(self.table(keyspace).put(self.txn, key, value)?)
    }

    /// Adds a row whose key sorts after all others in its keyspace. Such rows fill their pages.
    pub(super) fn append(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        self.verify_path(keyspace, key)?;
        let table = self.table(keyspace);
        Ok(table.put_with_flags(self.txn, PutFlags::APPEND, key, value)?)
    }

    pub(super) fn delete(&mut self, keyspace: Keyspace, key: &[u8]) -> Result<(), WriteError> {
        let place = self.verify_path(keyspace, key)?;
        self.verify_neighbours(place)?;
        self.table(keyspace).delete(self.txn, key)?;
        Ok(())
    }

    /// Returns the current value of a row, with the changes of this transaction. A large value is
    /// not verified, so the caller may use only its length.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, WriteError> {
        self.pages.find(self.before.root(keyspace), key)?;
        Ok(self.table(keyspace).get(self.txn, key)?)
    }

    /// Returns the key that currently precedes `key`. The caller must have verified the stored rows
    /// on both sides of `key`, with [`GuardedTxn::stored_from`] and [`GuardedTxn::stored_before`].
    pub(super) fn key_before(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, WriteError> {
        let row = self.table(keyspace).get_lower_than(self.txn, key)?;
        Ok(row.map(|(key, _)| key.to_vec()))
    }

    /// Returns the first row at or after `key`, as it was before this transaction.
    pub(super) fn stored_from(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Position<'t>>, Damage> {
        let bounds = (Bound::Included(key), Bound::Unbounded);
        let mut rows = Cursor::new(self.pages, self.before.root(keyspace), bounds, false);
        rows.next().transpose()
    }

    /// Returns the row that preceded `row` before this transaction.
    pub(super) fn stored_before(&self, row: Position<'t>) -> Result<Option<Position<'t>>, Damage> {
        if let Some(node) = row.node.checked_sub(1) {
            return Ok(Some(Position { node, ..row }));
        }
        let bounds = (Bound::Unbounded, Bound::Excluded(row.key()));
        let mut rows = Cursor::new(self.pages, self.root_above(row), bounds, true);
        rows.next().transpose()
    }

    /// Verifies the pages from the root to the row of `key`, which is about to change. Returns the
    /// row's place, or `None` if its tree was empty.
    fn verify_path(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Position<'t>>, Damage> {
        let Some(root) = self.before.root(keyspace) else {
            return Ok(None);
        };
        let place = self.pages.locate(root, key)?;
        let changed = self.leaves.entry(place.leaf.link().page);
        let changed = changed.or_insert_with(|| ChangedLeaf {
            untouched_bytes: place.leaf.used_bytes(),
            has_verified_neighbours: false,
        });

        if place.has_key(key) {
            let row_bytes = place.leaf.row_bytes(place.node);
            changed.untouched_bytes = changed.untouched_bytes.saturating_sub(row_bytes);
            // LMDB reads from the first overflow page how many pages it must free.
            if let StoredValue::Overflow { first, .. } = place.value()? {
                self.pages.allocated_pages(first)?;
            }
        }
        Ok(Some(place))
    }

    /// Verifies the leaves beside `place` if a deletion there may make LMDB rebalance them.
    fn verify_neighbours(&mut self, place: Option<Position<'t>>) -> Result<(), Damage> {
        let Some(place) = place else { return Ok(()) };
        let Some(changed) = self.leaves.get_mut(&place.leaf.link().page) else {
            return Ok(());
        };
        let is_underfilled = changed.untouched_bytes < self.pages.page_bytes() / UNDERFILLED_PARTS;
        if !is_underfilled || changed.has_verified_neighbours {
            return Ok(());
        }
        changed.has_verified_neighbours = true;

        let own_key = Bound::Included(place.leaf.key(0));
        for (bounds, is_descending) in [
            ((own_key, Bound::Unbounded), false),
            ((Bound::Unbounded, own_key), true),
        ] {
            // The cursor's first leaf is the leaf of `place`.
            let mut leaves = Cursor::new(self.pages, self.root_above(place), bounds, is_descending);
            (0..=NEIGHBOURS).try_for_each(|_| leaves.next_leaf().map(drop))?;
        }
        Ok(())
    }

    fn root_above(&self, place: Position<'_>) -> Option<Link> {
        self.before.tree(place.leaf.link().tree).root
    }

    fn table(&self, keyspace: Keyspace) -> &'t RowTable<'static> {
        self.tables.of(keyspace)
    }
}
