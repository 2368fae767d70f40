//! The interface of the tree behind a journal, which holds the rows permanently.

use super::rows::{RowChange, RowView};
use super::{CommitError, Epoch, StoreError};
use std::sync::atomic::AtomicBool;

/// A durable tree of rows with one writer at a time.
pub trait Tree: Send + Sync + 'static {
    /// A view as of one transaction.
    type View<'t>: RowView
    where
        Self: 't;

    /// A view as of the last transaction before it was taken.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn view(&self) -> Result<Self::View<'_>, StoreError>;

    /// See [`Store::probe`](crate::Store::probe).
    fn probe<'t>(&'t self, _has_missed: &'t AtomicBool) -> Option<Self::View<'t>> {
        None
    }

    /// Whether any read can wait for a disk.
    fn has_disk(&self) -> bool {
        false
    }

    /// Applies rows in one durable transaction. Fastest if they ascend by keyspace and key.
    ///
    /// # Errors
    /// [`CommitError`]; then no view shows any of them. After [`CommitError::Broken`], the next
    /// opening finds all of them or none.
    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError>;

    /// Reserves space for rows that will be applied later, in addition to the reserve for
    /// deletions.
    ///
    /// # Errors
    /// [`CommitError::MapFull`] or [`CommitError::DiskFull`] if the space is not available;
    /// [`CommitError::Broken`].
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError>;

    /// Whether a reservation might fail soon.
    fn is_low_on_space(&self) -> bool {
        false
    }

    /// About how many bytes of rows still fit.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// About how many bytes the rows of outcomes take.
    fn idempotency_bytes(&self) -> u64 {
        0
    }

    /// Releases reserved space. Call it only when no row waits for the tree.
    fn release_space(&self) {}

    /// The epoch that opening the tree began or resumed.
    fn epoch(&self) -> Epoch;

    /// Makes the next opening begin a new epoch.
    fn end_epoch(&self);
}

/// The worst-case space that rows take in a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceNeed {
    /// Bytes of rows that share pages with others.
    pub shared_bytes: u64,
    /// Bytes of rows that are too large for that, rounded up to pages of their own.
    pub own_bytes: u64,
}

/// The smallest page in use.
const PAGE_BYTES: u64 = 4096;

/// Larger rows get pages of their own, because LMDB needs two rows to fit on a page.
const SHARED_ROW_BYTES_MAX: u64 = 2000;

/// A row's overhead: LMDB's node header and its slot in the page.
const NODE_BYTES: u64 = 16;

impl SpaceNeed {
    /// The need of one row.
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

    /// The need in a tree with pages of this size. LMDB takes the size of the kernel's pages for a
    /// new file, which is 16 KiB on a Raspberry Pi 5 and on a Mac.
    pub(crate) fn with_pages_of(self, page_bytes: u64) -> SpaceNeed {
        if page_bytes <= PAGE_BYTES {
            return self;
        }
        // A row that was counted with small pages of its own now either shares a page that may be
        // half empty, or fills at least half of its own pages.
        let large_rows = SpaceNeed {
            shared_bytes: self.own_bytes,
            own_bytes: 0,
        };
        SpaceNeed {
            shared_bytes: self.shared_bytes,
            own_bytes: large_rows.pages_bytes(),
        }
    }

    /// The need in bytes of pages. A split leaves two half-full pages, and each leaf takes a share
    /// of a branch page.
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
