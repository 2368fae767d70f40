//! Pages of items and of partitions: page limits, readers that track their position, and the
//! merging of pages from several replicas. This module sends no requests.

pub mod items;
pub mod key_order;
pub mod merge;
pub(crate) mod outline;
pub mod partitions;

use std::collections::BTreeSet;
use troupe_base::ids::SortKey;
use troupe_base::knob::Knob;
use troupe_base::limits::{INDEX_PAGE_ROWS_MAX, PAGE_BYTES_MAX, PAGE_ITEMS_MAX, PAGE_SIBLINGS_MAX};
use troupe_causality::Item;
use troupe_store::range::KeyRange;

/// The size limits of one page of a read. The simulator lowers them so that tests reach them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageLimits {
    /// The maximum number of items that one page scans, including items that are not returned.
    pub items_max: usize,
    /// The maximum bytes of keys and values that one page scans. The item that reaches the limit is
    /// the page's last item.
    pub bytes_max: usize,
    /// The size in bytes of the largest item that the reader accepts from another node. A page ends
    /// before a larger item. Must be at least `bytes_max`.
    pub item_bytes_max: usize,
    /// The maximum number of partitions that one node returns per page of a partition listing.
    pub index_rows_max: usize,
}

impl Default for PageLimits {
    fn default() -> PageLimits {
        PageLimits {
            items_max: Knob::PageItems.or(PAGE_ITEMS_MAX),
            bytes_max: PAGE_BYTES_MAX,
            item_bytes_max: usize::MAX,
            index_rows_max: Knob::IndexPageRows.or(INDEX_PAGE_ROWS_MAX),
        }
    }
}

/// The number of items, bytes and siblings that the current page may still scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageBudget {
    items: usize,
    bytes: usize,
    siblings: usize,
}

impl PageBudget {
    pub fn new(limits: PageLimits) -> PageBudget {
        PageBudget {
            items: limits.items_max,
            bytes: limits.bytes_max,
            siblings: PAGE_SIBLINGS_MAX,
        }
    }

    /// Charges one scanned item to the budget, whether or not the item is returned.
    pub fn take_item(&mut self, sort_key: &str, item: &Item<'_>) {
        self.take(weight(sort_key, item));
        self.siblings = self.siblings.saturating_sub(item.sibling_count());
    }

    /// Charges one entry of `bytes` bytes to the budget, such as a query or a row of the partition
    /// index.
    pub fn take(&mut self, bytes: usize) {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Charges this budget with everything that was used from `part`, a separate budget that was
    /// created from `limits`.
    pub fn take_used(&mut self, part: &PageBudget, limits: PageLimits) {
        let whole = PageBudget::new(limits);
        self.items = self.items.saturating_sub(whole.items - part.items);
        self.bytes = self.bytes.saturating_sub(whole.bytes - part.bytes);
        self.siblings = self.siblings.saturating_sub(whole.siblings - part.siblings);
    }

    /// Returns how many shares fit into the remaining budget, if a full page is divided into
    /// `parts` equal shares.
    pub fn parts_left(&self, parts: usize) -> usize {
        (self.items * parts / PAGE_ITEMS_MAX).min(self.bytes * parts / PAGE_BYTES_MAX)
    }

    /// Returns the limits for one share, if the remaining budget is divided into `parts` equal
    /// shares.
    pub(crate) fn part(&self, parts: usize) -> PageLimits {
        let items_max = self.items / parts.max(1);
        let bytes_max = self.bytes / parts.max(1);
        PageLimits {
            items_max,
            bytes_max,
            item_bytes_max: bytes_max,
            ..PageLimits::default()
        }
    }

    /// Returns whether the budget is used up, so that the page must end.
    pub fn is_spent(&self) -> bool {
        self.items == 0 || self.bytes == 0 || self.siblings == 0
    }

    /// Returns how many items the page may still scan.
    pub fn items(&self) -> usize {
        self.items
    }
}

/// Returns the size of an item as it counts towards page limits: the bytes of its sort key and of
/// all its values.
pub fn weight(sort_key: &str, item: &Item<'_>) -> usize {
    let values = item
        .siblings()
        .map(|(_, value)| value.bytes().map_or(0, <[u8]>::len))
        .sum::<usize>();
    sort_key.len() + values
}

/// The keys of a partition that are still to be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selection {
    /// Every key of a range, in its direction.
    Range(KeyRange),
    /// A sorted list of keys. The list is ascending, except when a descending read fetches the keys
    /// on which replicas differ.
    Keys(Vec<SortKey>),
}

impl Selection {
    /// Skips all keys up to and including `key`.
    pub(crate) fn pass(&mut self, key: &str) {
        match self {
            Selection::Range(range) => range.pass(key),
            Selection::Keys(keys) => {
                let behind = keys.partition_point(|left| left.as_str() <= key);
                keys.drain(..behind);
            }
        }
    }

    /// Returns the part of the selection up to and including the selected key `last`, or the whole
    /// selection if `last` is `None`.
    pub(crate) fn upto(&self, last: Option<&str>) -> Selection {
        let mut selection = self.clone();
        match (&mut selection, last) {
            (Selection::Range(range), Some(last)) => range.end_at(last),
            (Selection::Keys(keys), Some(last)) => keys.retain(|key| key.as_str() <= last),
            (_, None) => {}
        }
        selection
    }

    /// Returns whether the selection contains no keys.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Selection::Range(range) => range.is_empty(),
            Selection::Keys(keys) => keys.is_empty(),
        }
    }

    /// Returns whether the selection is a range that is read in descending key order.
    pub fn is_descending(&self) -> bool {
        match self {
            Selection::Range(range) => range.descending,
            Selection::Keys(_) => false,
        }
    }
}

/// The number of keys that a read may still return, counted after filtering. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ResultLimit(pub(crate) Option<u64>);

impl ResultLimit {
    /// Counts a key that passed the filters. Returns `false` if the limit was already reached.
    pub(crate) fn admits(&mut self) -> bool {
        match &mut self.0 {
            None => true,
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                true
            }
        }
    }
}

/// One page of the keys that have changed at one replica since a seen marker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangedKeys {
    pub keys: BTreeSet<String>,
    /// The last key that the replica scanned; `None` if it scanned the whole range.
    pub upto: Option<String>,
}
