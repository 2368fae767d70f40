//! A consistent view of the memtables and the tree.
//!
//! A snapshot loads the memtables, takes a view of the tree, and then checks that no memtable was frozen or dropped in
//! between; otherwise it retries. If none was, rows can have reached the tree only from the loaded frozen memtable,
//! which still hides them, and every memtable dropped earlier is in the view.
//!
//! Without the check, old memtables would hide some newer rows of the view and expose others.

use super::memtables::Memtables;
use super::merge::{MergedRows, RowLayer};
use crate::StoreError;
use crate::lmdb::LmdbSnapshot;
use crate::memtable::Memtable;
use crate::rows::{Keyspace, RawRow, RowBounds, RowIter, RowView};
use crate::tree::Tree;
use arc_swap::ArcSwap;
use std::ops::Bound;
use std::sync::Arc;
use troupe_base::coverage::{self, Situation};
use troupe_base::mutation::{Mutation, is_on};

/// A view of a journalled store.
pub struct JournalledSnapshot<V> {
    tables: Arc<Memtables>,
    tree: V,
    deleted_run_rows_min: usize,
}

impl<V: RowView> JournalledSnapshot<V> {
    /// Consistent only if no memtable was frozen or dropped since `tables` was loaded.
    pub(super) fn over(
        tables: Arc<Memtables>,
        tree: V,
        deleted_run_rows_min: usize,
    ) -> JournalledSnapshot<V> {
        JournalledSnapshot { tables, tree, deleted_run_rows_min }
    }

    pub(super) fn take<'t, T: Tree<View<'t> = V>>(
        tables: &ArcSwap<Memtables>,
        tree: &'t T,
        deleted_run_rows_min: usize,
    ) -> Result<JournalledSnapshot<V>, StoreError> {
        let mut taken = tables.load_full();
        loop {
            let view = tree.view()?;
            let now = tables.load();
            if now.generation == taken.generation || is_on(Mutation::OldTableHidesNewerTree) {
                return Ok(JournalledSnapshot::over(taken, view, deleted_run_rows_min));
            }
            coverage::reach(Situation::SnapshotRacesCheckpoint);
            taken = Arc::clone(&now);
        }
    }
}

impl<V: RowView> JournalledSnapshot<V> {
    /// The net number of rows that the memtables add to a keyspace.
    fn rows_added_by_memtables(&self, keyspace: Keyspace) -> Result<i64, StoreError> {
        let mut more = 0;
        let everything = (Bound::Unbounded, Bound::Unbounded);
        for (newer, table) in self.tables.layers().enumerate() {
            for row in table.range(keyspace, &everything, false) {
                let is_newest = self.tables.layers().take(newer).all(|t| t.row(keyspace, row.key).is_none());
                if is_newest {
                    let is_stored = self.tree.row(keyspace, row.key)?.is_some();
                    more += i64::from(row.value.is_some()) - i64::from(is_stored);
                }
            }
        }
        Ok(more)
    }
}

impl JournalledSnapshot<LmdbSnapshot<'_>> {
    /// How many rows a keyspace has.
    pub(super) fn rows(&self, keyspace: Keyspace) -> Result<u64, StoreError> {
        let beyond = self.rows_added_by_memtables(keyspace)?;
        Ok(self.tree.rows(keyspace)?.saturating_add_signed(beyond))
    }
}

impl<V: RowView> RowView for JournalledSnapshot<V> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        match self.tables.row(keyspace, key) {
            Some(value) => Ok(value),
            None => self.tree.row(keyspace, key),
        }
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        let layers = self.tables.layers().map(|table| layer(table, keyspace, &bounds, descending));
        let mut layers: Vec<RowLayer<'_>> = layers.collect();
        let tree = self.tree.range(keyspace, bounds, descending)?;
        if layers.is_empty() {
            return Ok(tree);
        }
        layers.push(Box::new(tree.map(|row| row.map(|(key, value)| (key, Some(value))))));
        Ok(Box::new(MergedRows::new(layers, descending)))
    }

    /// The runs of one layer do not overlap, so a run that reaches the high bound is the last one of its layer. Merging
    /// the layers instead would pass every older run that it absorbed.
    fn last_deleted_run(&self, bounds: RowBounds) -> Result<Option<RawRow<'_>>, StoreError> {
        let stored = self.tree.last_deleted_run(bounds.clone())?;
        let last_rows =
            self.tables.layers().filter_map(|table| table.last_deleted_run(&bounds)).chain(stored);
        let current = last_rows.filter_map(|(key, row)| {
            Some((key, self.tables.row(Keyspace::DeletedRuns, key).unwrap_or(Some(row))?))
        });
        Ok(current.max())
    }

    fn deleted_run_rows_min(&self) -> usize {
        self.deleted_run_rows_min
    }

    fn report_damage(&self, key: &[u8]) {
        self.tree.report_damage(key);
    }
}

fn layer<'v>(table: &'v Memtable, keyspace: Keyspace, bounds: &RowBounds, descending: bool) -> RowLayer<'v> {
    Box::new(table.range(keyspace, bounds, descending).map(|row| Ok((row.key, row.value))))
}
