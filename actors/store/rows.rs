//! Raw rows: the vocabulary shared by the tree, the journal and the memtable.

use super::StoreError;
use std::ops::Bound;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;

/// A keyspace. The numbers are stored in the journal and must never change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Keyspace {
    Items = 1,
    /// Partitions and their counters.
    Partitions = 2,
    Shards = 3,
    Control = 4,
    /// The store's own metadata.
    Environment = 5,
    /// The bucket and key of each partition, by hash.
    Names = 6,
    /// Out-of-line values.
    Values = 7,
    /// Long runs of tombstones.
    DeletedRuns = 8,
    /// The schedule of expiries.
    Expiries = 9,
    /// The id of each bucket, by its first bytes.
    Buckets = 10,
    /// The outcomes of requests with an id.
    IdempotencyRecords = 11,
    /// The partitions that hold only tombstones.
    Unlisted = 12,
    /// The schedule of expiries once more, by partition.
    PartitionExpiries = 13,
    /// How far each run of the store has come.
    History = 14,
}

impl Keyspace {
    /// Every keyspace, by number.
    pub const ALL: [Keyspace; 14] = [
        Keyspace::Items,
        Keyspace::Partitions,
        Keyspace::Shards,
        Keyspace::Control,
        Keyspace::Environment,
        Keyspace::Names,
        Keyspace::Values,
        Keyspace::DeletedRuns,
        Keyspace::Expiries,
        Keyspace::Buckets,
        Keyspace::IdempotencyRecords,
        Keyspace::Unlisted,
        Keyspace::PartitionExpiries,
        Keyspace::History,
    ];

    /// The keyspace's position in [`Keyspace::ALL`].
    pub const fn index(self) -> usize {
        self as usize - 1
    }

    pub fn of_number(number: u8) -> Option<Keyspace> {
        Keyspace::ALL
            .into_iter()
            .find(|keyspace| *keyspace as u8 == number)
    }
}

/// The final state of one row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowChange<'r> {
    pub keyspace: Keyspace,
    /// Its key within the keyspace.
    pub key: &'r [u8],
    /// Its content; `None` removes it.
    pub value: Option<&'r [u8]>,
}

/// The final state of a row of [`Keyspace::Environment`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OwnedRow {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<Vec<u8>>,
}

impl OwnedRow {
    pub(crate) fn change(&self) -> RowChange<'_> {
        RowChange {
            keyspace: Keyspace::Environment,
            key: &self.key,
            value: self.value.as_deref(),
        }
    }
}

/// Two bounds of raw keys.
pub type RowBounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The key and the content of a row.
pub type RawRow<'v> = (&'v [u8], &'v [u8]);

/// Keys and contents of rows, in the order that was asked for.
pub type RowIter<'v> = Box<dyn Iterator<Item = Result<RawRow<'v>, StoreError>> + 'v>;

/// A consistent view of a store's rows. Every `RowView` is a [`Snapshot`](super::Snapshot).
pub trait RowView {
    /// The content of one row.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError>;

    /// The rows between two bounds, ascending by key, or descending.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`], here or from the iterator.
    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError>;

    /// The last row of [`Keyspace::DeletedRuns`] between two bounds, if its run reaches the high
    /// bound. Otherwise the result may be an earlier row, or none.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn last_deleted_run(&self, bounds: RowBounds) -> Result<Option<RawRow<'_>>, StoreError> {
        self.range(Keyspace::DeletedRuns, bounds, true)?
            .next()
            .transpose()
    }

    /// How many adjacent tombstones make a run in this store.
    fn deleted_run_rows_min(&self) -> usize {
        DELETED_RUN_ROWS_MIN
    }

    /// Reports that a row cannot be decoded or contradicts another row, so that the store gets
    /// salvaged. The read or commit that found the row fails.
    fn report_damage(&self, _error: &StoreError) {}
}

impl RowView for Box<dyn RowView + '_> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        (**self).row(keyspace, key)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        (**self).range(keyspace, bounds, descending)
    }

    fn last_deleted_run(&self, bounds: RowBounds) -> Result<Option<RawRow<'_>>, StoreError> {
        (**self).last_deleted_run(bounds)
    }

    fn deleted_run_rows_min(&self) -> usize {
        (**self).deleted_run_rows_min()
    }

    fn report_damage(&self, error: &StoreError) {
        (**self).report_damage(error);
    }
}

/// Reports `error` to [`RowView::report_damage`], and returns it.
pub(crate) fn reported(view: &impl RowView, error: StoreError) -> StoreError {
    view.report_damage(&error);
    error
}

/// Reports the row under `key` as damaged, and returns the error for it.
pub(crate) fn damaged(view: &impl RowView, keyspace: &'static str, key: &[u8]) -> StoreError {
    reported(view, StoreError::corrupt(keyspace, key))
}
