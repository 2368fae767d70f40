//! Raw rows: the types shared by the tree, the journal and the memtable.

use super::StoreError;
use std::ops::Bound;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;

/// A separate ordered table of the store, for one kind of row. The numbers are stored in the
/// journal and must never change.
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
    /// Large values that are stored separately from their item's row (out of line).
    Values = 7,
    /// The key ranges of long runs of adjacent tombstones, which listings skip.
    DeletedRuns = 8,
    /// The expiry schedule: the items that have expiring values, ordered by expiry time.
    Expiries = 9,
    /// The full id of each bucket, keyed by the first eight bytes of the id.
    Buckets = 10,
    /// The stored responses to requests with an idempotency key.
    IdempotencyRecords = 11,
    /// The partitions that contain only tombstones, and are therefore omitted from listings.
    Unlisted = 12,
    /// A second copy of the expiry schedule, ordered by partition.
    PartitionExpiries = 13,
    /// The commit history: the last commit number of each run of the store, from a start to a stop.
    History = 14,
}

impl Keyspace {
    /// All keyspaces, ordered by number.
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

/// A change that sets or removes one row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowChange<'r> {
    pub keyspace: Keyspace,
    /// The row's key within the keyspace.
    pub key: &'r [u8],
    /// The row's new content, or `None` to remove the row.
    pub value: Option<&'r [u8]>,
}

/// An owned change that sets or removes a row of [`Keyspace::Environment`].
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

/// The lower and upper bound of a range of raw keys.
pub type RowBounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The key and the content of a row.
pub type RawRow<'v> = (&'v [u8], &'v [u8]);

/// An iterator over the keys and contents of rows, in the requested order.
pub type RowIter<'v> = Box<dyn Iterator<Item = Result<RawRow<'v>, StoreError>> + 'v>;

/// A consistent view of a store's rows. Every `RowView` is a [`Snapshot`](super::Snapshot).
pub trait RowView {
    /// Returns the content of the row under `key`, or `None` if there is no such row.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError>;

    /// Returns an iterator over the rows within `bounds`, in ascending or descending key order.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`], from this call or from the iterator.
    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError>;

    /// Returns the last row of [`Keyspace::DeletedRuns`] within `bounds`, provided that its run of
    /// tombstones extends to the upper bound. If no run extends that far, the result may be any
    /// earlier row or `None`, so the caller must check where the run ends.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn last_deleted_run(&self, bounds: RowBounds) -> Result<Option<RawRow<'_>>, StoreError> {
        self.range(Keyspace::DeletedRuns, bounds, true)?
            .next()
            .transpose()
    }

    /// Returns the minimum number of adjacent tombstones that this store records as a deleted run,
    /// which listings skip.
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
