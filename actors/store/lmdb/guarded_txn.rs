//! An LMDB write transaction that verifies each page before LMDB reads it.
//!
//! LMDB may crash on a damaged page, and a damaged free list makes it overwrite live pages. This
//! module therefore predicts which pages LMDB will read:
//!
//! * Each change reads the path from the root to its row.
//! * The deletion of a leaf's last row reads the path to the next leaf.
//! * A deletion that leaves its leaf underfilled *rebalances* the leaf: LMDB takes a row from an
//!   adjacent leaf, or merges the two leaves.
//! * A merge can leave the parent with one child, and the parent is then rebalanced in the same way.
//!   To find the new separator key, LMDB reads the leftmost leaf below the branches involved.
//!
//! The prediction uses the tree as it was before the transaction, so it can miss a page if one
//! transaction both splits and merges the same branches. [`commit_check`](super::commit_check) does
//! not rely on the prediction.

use super::cursor::Cursor;
use super::databases::{Databases, RowTable};
use super::error::WriteError;
use super::page::{Link, Page, StoredValue, TreeId};
use super::page_map::{Pages, Position};
use super::stored_files::KeyspaceTrees;
use crate::Damage;
use crate::rows::{Keyspace, RowChange};
use heed::{PutFlags, RwTxn};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// LMDB rebalances a leaf after a deletion if the leaf's used bytes are less than the page size
/// divided by this number.
const LMDB_UNDERFILLED_PARTS: usize = 4;

/// This module assumes that LMDB may rebalance a leaf if the leaf's estimated used bytes are less
/// than the page size divided by this number. This adds a safety margin to
/// [`LMDB_UNDERFILLED_PARTS`].
const UNDERFILLED_PARTS: usize = 3;

/// The number of neighbouring pages on each side that are verified before LMDB may rebalance a
/// page. LMDB takes rows from the adjacent page, and may reach the page after that if it merges the
/// first two.
const NEIGHBOURS: usize = 2;

/// An upper bound on the bytes that a row takes in its leaf in addition to its key and value.
const ROW_OVERHEAD_BYTES: usize = 16;

pub(super) struct GuardedTxn<'t, 'e> {
    txn: &'t mut RwTxn<'e>,
    tables: &'t Databases,
    /// The trees of all keyspaces as they were before this transaction.
    before: &'t KeyspaceTrees,
    pages: Pages<'t>,
    /// The leaves of the trees in `before` that this transaction may have changed, by page number.
    leaves: BTreeMap<u64, ChangedLeaf>,
    /// The pages of the trees in `before` whose neighbours have already been verified, so that LMDB
    /// can safely rebalance them.
    rebalanceable: BTreeSet<u64>,
}

/// Lower bounds on the used and free bytes of a leaf that the transaction has changed. Both are 0
/// if LMDB may have split the leaf or moved rows out of it.
#[derive(Default)]
struct ChangedLeaf {
    used_bytes: usize,
    free_bytes: usize,
}

/// The state of a walk that verifies the neighbours of the page `start`. The walk visits pages of
/// the same height, in one direction.
struct NeighbourWalk<'k> {
    start: Link,
    /// A key in the subtree of `start`, used to find the path to that page from the root.
    key: &'k [u8],
    is_descending: bool,
    /// The number of neighbours that the walk has yet to verify.
    remaining: usize,
}

impl<'t, 'e> GuardedTxn<'t, 'e> {
    /// Wraps the LMDB write transaction `txn`. `before` must be the trees as they were when the
    /// transaction began, and `pages` must be a reader for the pages of those trees.
    pub(super) fn new(
        txn: &'t mut RwTxn<'e>,
        tables: &'t Databases,
        before: &'t KeyspaceTrees,
        pages: Pages<'t>,
    ) -> Self {
        GuardedTxn {
            txn,
            tables,
            before,
            pages,
            leaves: BTreeMap::new(),
            rebalanceable: BTreeSet::new(),
        }
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.pages.page_bytes()
    }

    /// Writes one row, or deletes it if the change has no value. First verifies the pages that LMDB
    /// will read.
    pub(super) fn apply(&mut self, row: &RowChange<'_>) -> Result<(), WriteError> {
        let Some(value) = row.value else {
            return self.delete(row.keyspace, row.key);
        };

        // LMDB merges nearly empty pages only after a deletion, never after a row shrinks. An item
        // that shrinks is therefore deleted and inserted again.
        let place = self.verify_path(row.keyspace, row.key)?;
        let table = self.table(row.keyspace);
        if row.keyspace == Keyspace::Items
            && let Some(stored) = table.get(self.txn, row.key)?
            && stored.len() > value.len()
        {
            self.verify_for_deletion(place)?;
            table.delete(self.txn, row.key)?;
        }
        self.record_growth(place, row.key, value);
        Ok(table.put(self.txn, row.key, value)?)
    }

    pub(super) fn put(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        let place = self.verify_path(keyspace, key)?;
        self.record_growth(place, key, value);
        Ok(self.table(keyspace).put(self.txn, key, value)?)
    }

    /// Appends a row whose key sorts after all existing keys in its keyspace. LMDB fills pages
    /// completely with appended rows.
    pub(super) fn append(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        let place = self.verify_path(keyspace, key)?;
        self.record_growth(place, key, value);
        let table = self.table(keyspace);
        Ok(table.put_with_flags(self.txn, PutFlags::APPEND, key, value)?)
    }

    pub(super) fn delete(&mut self, keyspace: Keyspace, key: &[u8]) -> Result<(), WriteError> {
        let place = self.verify_path(keyspace, key)?;
        self.verify_for_deletion(place)?;
        self.table(keyspace).delete(self.txn, key)?;
        Ok(())
    }

    /// Returns the current value of a row, including the changes made by this transaction. The
    /// overflow pages of a large value are not verified, so the caller may use only the length of
    /// such a value.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, WriteError> {
        self.pages.find(self.root(keyspace), key)?;
        Ok(self.table(keyspace).get(self.txn, key)?)
    }

    /// Returns the largest key below `key`, including the changes made by this transaction. The
    /// caller must first verify the pages of the rows on both sides of `key`, with
    /// [`GuardedTxn::stored_from`] and [`GuardedTxn::stored_before`].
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
        let mut rows = Cursor::new(self.pages, self.root(keyspace), bounds, false);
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

    /// Verifies the pages on the path from the root to `key`, before the row is changed. Returns
    /// the position where the row is or would be inserted, or `None` if the keyspace was empty
    /// before this transaction.
    fn verify_path(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Position<'t>>, Damage> {
        let Some(root) = self.root(keyspace) else {
            return Ok(None);
        };
        let place = self.pages.locate(root, key)?;
        let changed = self.leaves.entry(place.leaf.link().page);
        let changed = changed.or_insert_with(|| ChangedLeaf {
            used_bytes: place.leaf.used_bytes(),
            free_bytes: place.leaf.free_bytes(),
        });

        if place.has_key(key) {
            let row_bytes = place.leaf.row_bytes(place.node);
            changed.used_bytes = changed.used_bytes.saturating_sub(row_bytes);
            // LMDB reads from the first overflow page how many pages it must free.
            if let StoredValue::Overflow { first, .. } = place.value()? {
                self.pages.allocated_pages(first)?;
            }
        }
        Ok(Some(place))
    }

    /// Updates the estimated free space of the leaf at `place` for a row that is about to be
    /// written. If the row may not fit, records that LMDB may split the leaf.
    fn record_growth(&mut self, place: Option<Position<'t>>, key: &[u8], value: &[u8]) {
        let Some(place) = place else { return };
        let changed = self.leaves.entry(place.leaf.link().page).or_default();
        let row_bytes = key.len() + value.len() + ROW_OVERHEAD_BYTES;
        match changed.free_bytes.checked_sub(row_bytes) {
            Some(free_bytes) => changed.free_bytes = free_bytes,
            None => *changed = ChangedLeaf::default(),
        }
    }

    /// Verifies the additional pages that LMDB may read to delete the row at `place`: the next leaf
    /// if the row is the last in its leaf, and the neighbouring pages if the leaf may become
    /// underfilled.
    fn verify_for_deletion(&mut self, place: Option<Position<'t>>) -> Result<(), Damage> {
        let Some(place) = place else { return Ok(()) };
        let last = place.leaf.nodes() - 1;
        if place.node >= last {
            let bounds = (Bound::Excluded(place.leaf.key(last)), Bound::Unbounded);
            let mut rows = Cursor::new(self.pages, self.root_above(place), bounds, false);
            rows.next().transpose()?;
        }

        let leaf = place.leaf.link().page;
        let used_bytes = self.leaves.get(&leaf).map_or(0, |leaf| leaf.used_bytes);
        let may_be_underfilled = used_bytes < self.pages.page_bytes() / UNDERFILLED_PARTS;
        if may_be_underfilled && !self.rebalanceable.contains(&leaf) {
            self.verify_neighbours(place)?;
        }
        Ok(())
    }

    /// Verifies the neighbours of the leaf at `place`, and the neighbours of each branch above that
    /// leaf, because LMDB may read them when it rebalances the tree.
    fn verify_neighbours(&mut self, place: Position<'t>) -> Result<(), Damage> {
        let Some(root) = self.root_above(place) else {
            return Ok(());
        };

        let root = self.pages.page(root)?;
        let key = place.leaf.key(0);
        let mut page = root;
        while !page.is_leaf() {
            page = self.pages.page(page.child(page.node_of(key)))?;
            if !self.rebalanceable.insert(page.link().page) {
                continue;
            }
            for is_descending in [false, true] {
                let mut walk = NeighbourWalk {
                    start: page.link(),
                    key,
                    is_descending,
                    remaining: NEIGHBOURS,
                };
                self.walk_below(root, &mut walk)?;
            }
        }
        Ok(())
    }

    /// Continues `walk` in the subtree of `page`: verifies the neighbouring pages that the walk
    /// reaches there, and the leftmost leaf below each neighbour.
    fn walk_below(&mut self, page: Page<'t>, walk: &mut NeighbourWalk<'_>) -> Result<(), Damage> {
        if page.link().height > walk.start.height {
            // In a branch that is not on the path to the key, `node_of` returns the first node in
            // the direction of the walk.
            let mut node = Some(page.node_of(walk.key));
            while let Some(at) = node.filter(|at| *at < page.nodes() && walk.remaining > 0) {
                self.walk_below(self.pages.page(page.child(at))?, walk)?;
                node = at.checked_add_signed(if walk.is_descending { -1 } else { 1 });
            }
            return Ok(());
        }

        if page.is_leaf() {
            self.leaves.insert(page.link().page, ChangedLeaf::default());
        }
        // If LMDB merges a leaf with a nearly empty neighbour, the result may be underfilled again.
        let is_nearly_empty =
            page.is_leaf() && page.used_bytes() < self.pages.page_bytes() / LMDB_UNDERFILLED_PARTS;
        if walk.start != page.link() && !is_nearly_empty {
            walk.remaining -= 1;
        }

        let mut leftmost = page;
        while !leftmost.is_leaf() {
            leftmost = self.pages.page(leftmost.child(0))?;
        }
        Ok(())
    }

    fn root_above(&self, place: Position<'_>) -> Option<Link> {
        match place.leaf.link().tree {
            TreeId::Rows(keyspace) => self.root(keyspace),
            TreeId::Main | TreeId::FreeList => None,
        }
    }

    fn root(&self, keyspace: Keyspace) -> Option<Link> {
        self.before[keyspace.index()].root
    }

    fn table(&self, keyspace: Keyspace) -> &'t RowTable<'static> {
        self.tables.of(keyspace)
    }
}
