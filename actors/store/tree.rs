//! The interface of the tree behind a journal, which holds the rows permanently.

use super::rows::{RowChange, RowView};
use super::{CommitError, Epoch, StoreError};
use std::sync::atomic::AtomicBool;

/// A durable tree of rows with one writer at a time.
pub trait Tree: Send + Sync + 'static {
    /// A read-only view of the tree as of one committed transaction.
    type View<'t>: RowView
    where
        Self: 't;

    /// Returns a view of the tree as of the last committed transaction.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn view(&self) -> Result<Self::View<'_>, StoreError>;

    /// Returns a view whose reads fail and set `has_missed` instead of waiting for the disk. See
    /// [`Store::probe`](crate::Store::probe).
    fn probe<'t>(&'t self, _has_missed: &'t AtomicBool) -> Option<Self::View<'t>> {
        None
    }

    /// Returns whether the tree is backed by a disk, so that a read can block on I/O.
    fn has_disk(&self) -> bool {
        false
    }

    /// Applies `rows` in one durable transaction. This is fastest if the rows are sorted by
    /// keyspace and key.
    ///
    /// # Errors
    /// [`CommitError`]. No view then contains any of the changes. After [`CommitError::Broken`],
    /// reopening the tree finds either all of the changes or none.
    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError>;

    /// Reserves space for rows that will be applied later, in addition to the reserve for
    /// deletions.
    ///
    /// # Errors
    /// [`CommitError::MapFull`] or [`CommitError::DiskFull`] if the space is not available;
    /// [`CommitError::Broken`].
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError>;

    /// Returns whether the tree is nearly full, so that [`Tree::reserve_space`] might fail soon.
    fn is_low_on_space(&self) -> bool {
        false
    }

    /// Returns approximately how many more bytes of rows fit into the tree.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Returns the approximate size of all idempotency records, in bytes.
    fn idempotency_bytes(&self) -> u64 {
        0
    }

    /// Releases the space that [`Tree::reserve_space`] reserved. Call this only when all committed
    /// rows have been applied to the tree.
    fn release_space(&self) {}

    /// Frees a part of the disk space that is reserved for deletions. Returns `false` if no such
    /// space is left.
    fn release_reserve(&self) -> bool {
        false
    }

    /// Returns the current [`Epoch`], which was started or resumed when the tree was opened.
    fn epoch(&self) -> Epoch;

    /// Forces a new [`Epoch`] when the tree is next opened, even after a clean shutdown.
    fn end_epoch(&self);
}

/// The worst-case space that rows take in a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceNeed {
    /// The bytes of rows that are small enough to share a page with other rows.
    pub shared_bytes: u64,
    /// The bytes of rows that are too large to share a page, each rounded up to whole pages.
    pub own_bytes: u64,
}

/// The smallest LMDB page size on any supported system, in bytes.
const PAGE_BYTES: u64 = 4096;

/// The size of the largest row that shares a page with other rows. Larger rows get their own pages,
/// because LMDB requires that two rows fit on a page.
const SHARED_ROW_BYTES_MAX: u64 = 2000;

/// A row's overhead: LMDB's node header and its slot in the page.
const NODE_BYTES: u64 = 16;

impl SpaceNeed {
    /// Returns the worst-case space for one row. A removal needs no space.
    pub(crate) fn of(row: &RowChange<'_>) -> SpaceNeed {
        let Some(value) = row.value else {
            return SpaceNeed::default();
        };
        let key_bytes = row.key.len() as u64 + NODE_BYTES;
        let value_bytes = value.len() as u64;
        if key_bytes + value_bytes <= SHARED_ROW_BYTES_MAX {
            SpaceNeed {
                shared_bytes: key_bytes + value_bytes,
                own_bytes: 0,
            }
        } else {
            let own_bytes = (value_bytes + NODE_BYTES).next_multiple_of(PAGE_BYTES);
            SpaceNeed {
                shared_bytes: key_bytes,
                own_bytes,
            }
        }
    }

    pub(crate) fn and(self, other: SpaceNeed) -> SpaceNeed {
        SpaceNeed {
            shared_bytes: self.shared_bytes + other.shared_bytes,
            own_bytes: self.own_bytes + other.own_bytes,
        }
    }

    /// Converts the estimate, which assumes 4 KiB pages, for a tree with pages of `page_bytes`.
    /// LMDB uses the kernel's page size for a new file, which is 16 KiB on a Raspberry Pi 5 and on
    /// a Mac.
    pub(crate) fn with_pages_of(self, page_bytes: u64) -> SpaceNeed {
        if page_bytes <= PAGE_BYTES {
            return self;
        }
        // With larger pages, a row that was counted as having its own pages either shares a page
        // that may be half empty, or fills at least half of its own pages.
        let large_rows = SpaceNeed {
            shared_bytes: self.own_bytes,
            own_bytes: 0,
        };
        SpaceNeed {
            shared_bytes: self.shared_bytes,
            own_bytes: large_rows.pages_bytes(),
        }
    }

    /// Returns the worst-case size of the pages that the rows need, in bytes. Shared pages count
    /// double because a split leaves two half-full pages, and each leaf page also takes a share of
    /// a branch page.
    pub(crate) fn pages_bytes(self) -> u64 {
        self.shared_bytes
            .saturating_mul(2)
            .saturating_add(self.shared_bytes / 8)
            .saturating_add(self.own_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::Keyspace;

    #[test]
    fn the_need_of_a_large_row_covers_its_pages_of_any_size() {
        let bytes = vec![0; 70_000];
        for page_bytes in [4 << 10, 16 << 10, 32 << 10] {
            for value_bytes in (page_bytes / 2..70_000).step_by(509) {
                let row = RowChange {
                    keyspace: Keyspace::Items,
                    key: b"key",
                    value: Some(&bytes[..value_bytes as usize]),
                };
                let need = SpaceNeed::of(&row).with_pages_of(page_bytes);
                let taken = (value_bytes + NODE_BYTES).next_multiple_of(page_bytes);
                assert!(need.own_bytes >= taken, "{value_bytes} in {page_bytes}");
            }
        }
    }
}
