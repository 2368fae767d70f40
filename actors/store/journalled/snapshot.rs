//! A consistent view of the memtables and the tree.
//!
//! A snapshot loads the memtables, takes a view of the tree, and then checks that no memtable was
//! frozen or dropped in between. If the check fails, it retries. If the check passes, any rows that
//! reached the tree in between came from the loaded frozen memtable, which still shadows them, and
//! the view contains every memtable that was dropped earlier.
//!
//! Without the check, outdated memtables would shadow some newer rows of the view and expose
//! others.

use crate::StoreError;
use crate::lmdb::LmdbSnapshot;
use crate::memtable::Memtable;
use crate::rows::{Keyspace, RawRow, RowBounds, RowIter, RowView};
use crate::tree::Tree;
use arc_swap::ArcSwap;
use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;

/// A read-only view of a journalled store, which merges the memtables with a view of the tree.
pub struct JournalledSnapshot<V> {
    tables: Arc<Memtables>,
    tree: V,
    deleted_run_rows_min: usize,
    /// Whether `tables` and `tree` are known to show the same moment.
    is_consistent: bool,
}

impl<V: RowView> JournalledSnapshot<V> {
    /// Creates a view for [`Store::probe`](crate::Store::probe), without checking that `tables` and
    /// `tree` are consistent. Its rows may contradict each other if a memtable was frozen or
    /// dropped in between, so the view never reports damage.
    pub(super) fn probe(
        tables: Arc<Memtables>,
        tree: V,
        deleted_run_rows_min: usize,
    ) -> JournalledSnapshot<V> {
        JournalledSnapshot {
            tables,
            tree,
            deleted_run_rows_min,
            is_consistent: false,
        }
    }

    /// Returns a view of `tree` with the rows of `memtable` on top.
    pub(crate) fn over_memtable(memtable: Memtable, tree: V) -> JournalledSnapshot<V> {
        let tables = Memtables {
            active: memtable,
            frozen: None,
            generation: 0,
        };
        JournalledSnapshot {
            tables: Arc::new(tables),
            tree,
            deleted_run_rows_min: DELETED_RUN_ROWS_MIN,
            is_consistent: true,
        }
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
            if now.generation == taken.generation {
                return Ok(JournalledSnapshot {
                    tables: taken,
                    tree: view,
                    deleted_run_rows_min,
                    is_consistent: true,
                });
            }
            taken = Arc::clone(&now);
        }
    }
}

impl<V: RowView> JournalledSnapshot<V> {
    /// Returns the net number of rows that the memtables add to a keyspace. The result is negative
    /// if they remove more rows than they add.
    fn rows_added_by_memtables(&self, keyspace: Keyspace) -> Result<i64, StoreError> {
        let mut more = 0;
        let everything = (Bound::Unbounded, Bound::Unbounded);
        for (newer, table) in self.tables.layers().enumerate() {
            for row in table.range(keyspace, &everything, false) {
                let is_newest = self
                    .tables
                    .layers()
                    .take(newer)
                    .all(|t| t.row(keyspace, row.key).is_none());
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
    /// Returns the number of rows in a keyspace, taking the memtables into account.
    pub(super) fn rows(&self, keyspace: Keyspace) -> Result<u64, StoreError> {
        let beyond = self.rows_added_by_memtables(keyspace)?;
        Ok(self.tree.rows(keyspace).saturating_add_signed(beyond))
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
        let layers = self
            .tables
            .layers()
            .map(|table| layer(table, keyspace, &bounds, descending));
        let mut layers: Vec<RowLayer<'_>> = layers.collect();
        let tree = self.tree.range(keyspace, bounds, descending)?;
        if layers.is_empty() {
            return Ok(tree);
        }
        layers.push(Box::new(
            tree.map(|row| row.map(|(key, value)| (key, Some(value)))),
        ));
        Ok(Box::new(MergedRows::new(layers, descending)))
    }

    /// Finds the last deleted run by looking only at the last run of each layer (each memtable and
    /// the tree).
    ///
    /// The runs of one layer do not overlap, so a run that reaches the upper bound is the last run
    /// of its layer. A merged scan of the layers would have to step over every older run that was
    /// merged into that run.
    fn last_deleted_run(&self, bounds: RowBounds) -> Result<Option<RawRow<'_>>, StoreError> {
        let stored = self.tree.last_deleted_run(bounds.clone())?;
        let last_rows = self
            .tables
            .layers()
            .filter_map(|table| table.last_deleted_run(&bounds))
            .chain(stored);
        let current = last_rows.filter_map(|(key, row)| {
            Some((
                key,
                self.tables
                    .row(Keyspace::DeletedRuns, key)
                    .unwrap_or(Some(row))?,
            ))
        });
        Ok(current.max())
    }

    fn deleted_run_rows_min(&self) -> usize {
        self.deleted_run_rows_min
    }

    fn report_damage(&self, error: &StoreError) {
        if self.is_consistent {
            self.tree.report_damage(error);
        }
    }
}

fn layer<'v>(
    table: &'v Memtable,
    keyspace: Keyspace,
    bounds: &RowBounds,
    descending: bool,
) -> RowLayer<'v> {
    Box::new(
        table
            .range(keyspace, bounds, descending)
            .map(|row| Ok((row.key, row.value))),
    )
}

/// An immutable pair of memtables.
#[derive(Clone, Debug)]
pub(super) struct Memtables {
    /// The memtable with the rows that were written since the last checkpoint began.
    pub(super) active: Memtable,
    /// The memtable that a checkpoint is currently writing to the tree, if any.
    pub(super) frozen: Option<Arc<Memtable>>,
    /// Incremented when a memtable is frozen or dropped.
    pub(super) generation: u64,
}

impl Memtables {
    /// Returns a copy of the pair with `active` as the active memtable.
    pub(super) fn with_active(&self, active: Memtable) -> Memtables {
        Memtables {
            active,
            frozen: self.frozen.clone(),
            generation: self.generation,
        }
    }

    /// Returns the pair for the start of a checkpoint: `frozen` as the frozen memtable, and an
    /// empty active memtable.
    pub(super) fn with_frozen(&self, frozen: Arc<Memtable>) -> Memtables {
        Memtables {
            active: Memtable::default(),
            frozen: Some(frozen),
            generation: self.generation + 1,
        }
    }

    /// Returns a copy of the pair without the frozen memtable, for use after its checkpoint has
    /// finished.
    pub(super) fn without_frozen(&self) -> Memtables {
        Memtables {
            active: self.active.clone(),
            frozen: None,
            generation: self.generation + 1,
        }
    }

    /// Returns the newest memtable entry for a row: `None` if neither memtable has an entry, and
    /// `Some(None)` if the row was removed.
    pub(super) fn row(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<&[u8]>> {
        self.active
            .row(keyspace, key)
            .or_else(|| self.frozen.as_ref()?.row(keyspace, key))
    }

    /// Returns whether both memtables are empty, which means that all committed rows are in the
    /// tree.
    pub(super) fn are_empty(&self) -> bool {
        self.layers().next().is_none()
    }

    /// Returns the non-empty memtables, newest first.
    pub(super) fn layers(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.active)
            .chain(self.frozen.as_deref())
            .filter(|table| !table.is_empty())
    }

    /// Returns the approximate memory use of both memtables, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.layers().map(Memtable::bytes).sum()
    }
}

/// An iterator over the rows of one layer (a memtable or the tree), in scan order. A removed row
/// has the value `None`.
type RowLayer<'v> = Box<dyn Iterator<Item = Result<(&'v [u8], Option<&'v [u8]>), StoreError>> + 'v>;

/// An iterator that merges the rows of the memtables and the tree. It yields the newest state of
/// each row, and omits removed rows.
struct MergedRows<'v> {
    /// The iterators of the memtables and the tree, newest first.
    layers: Vec<Peekable<RowLayer<'v>>>,
    descending: bool,
}

impl<'v> MergedRows<'v> {
    /// Creates an iterator that merges `layers`, which must be ordered newest first. Every layer
    /// must yield its keys in the direction that `descending` specifies.
    fn new(layers: Vec<RowLayer<'v>>, descending: bool) -> MergedRows<'v> {
        MergedRows {
            layers: layers.into_iter().map(Iterator::peekable).collect(),
            descending,
        }
    }

    /// Returns the next key in scan order among all layers, without consuming it.
    fn next_key(&mut self) -> Option<Result<&'v [u8], StoreError>> {
        let mut next: Option<&'v [u8]> = None;
        for layer in &mut self.layers {
            match layer.peek() {
                Some(Ok((key, _))) => {
                    let order = next.map_or(Ordering::Less, |next| (*key).cmp(next));
                    let is_before = if self.descending && next.is_some() {
                        order.is_gt()
                    } else {
                        order.is_lt()
                    };
                    next = if is_before { Some(key) } else { next };
                }
                Some(Err(error)) => return Some(Err(error.clone())),
                None => {}
            }
        }
        next.map(Ok)
    }
}

impl<'v> Iterator for MergedRows<'v> {
    type Item = Result<(&'v [u8], &'v [u8]), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let key = match self.next_key()? {
                Ok(key) => key,
                Err(error) => {
                    self.layers.clear();
                    return Some(Err(error));
                }
            };
            let mut newest = None;
            for layer in &mut self.layers {
                if let Some(Ok((_, value))) =
                    layer.next_if(|row| matches!(row, Ok((other, _)) if *other == key))
                {
                    newest = newest.or(Some(value));
                }
            }
            if let Some(value) = newest.flatten() {
                return Some(Ok((key, value)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FailureCause;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    fn layers() -> impl Strategy<Value = Vec<Rows>> {
        let key = prop::collection::vec(0..4u8, 0..3);
        let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..3));
        prop::collection::vec(prop::collection::btree_map(key, value, 0..12), 0..4)
    }

    fn layer(rows: &Rows, descending: bool) -> RowLayer<'_> {
        let rows = rows
            .iter()
            .map(|(key, value)| Ok((key.as_slice(), value.as_deref())));
        if descending {
            Box::new(rows.rev())
        } else {
            Box::new(rows)
        }
    }

    proptest! {
        #[test]
        fn the_merge_yields_the_newest_state_of_each_row(layers in layers(), descending: bool) {
            let mut expected = Rows::new();
            for rows in layers.iter().rev() {
                expected.extend(rows.clone());
            }
            let mut expected: Vec<_> = expected.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
            if descending {
                expected.reverse();
            }
            let merge = MergedRows::new(layers.iter().map(|rows| layer(rows, descending)).collect(), descending);
            let scanned: Result<Vec<_>, _> = merge.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect();
            prop_assert_eq!(scanned, Ok(expected));
        }
    }

    #[test]
    fn a_layer_that_cannot_be_read_ends_the_merge() {
        let error = StoreError::Unreadable(
            FailureCause::Io(std::io::Error::other("a page is gone")).into(),
        );
        let broken: RowLayer<'_> =
            Box::new([Ok((&b"b"[..], None)), Err(error.clone())].into_iter());
        let sound: RowLayer<'_> =
            Box::new([Ok((&b"a"[..], Some(&b"1"[..]))), Ok((b"c", Some(b"2")))].into_iter());
        let scanned: Vec<_> = MergedRows::new(vec![sound, broken], false).collect();
        assert_eq!(scanned, [Ok((&b"a"[..], &b"1"[..])), Err(error)]);
    }
}
