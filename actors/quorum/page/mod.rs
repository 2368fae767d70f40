//! Pages of items and of partitions: their limits, the position of a reader, and their merge.
//! Nothing here sends a request.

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

/// The limits of a page. The simulator lowers them so that they are reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageLimits {
    /// Items that one page scans, emitted or not.
    pub items_max: usize,
    /// Bytes of keys and values that it scans. The item that exceeds the limit is the last one.
    pub bytes_max: usize,
    /// The largest item that the reader accepts from another node, in bytes. A page ends before a
    /// larger one. At least `bytes_max`.
    pub item_bytes_max: usize,
    /// Partitions that one source contributes to a page of the index.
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

/// What is left of the page that is being written.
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

    /// Charges one decoded item, whether or not it is returned.
    pub fn take_item(&mut self, sort_key: &str, item: &Item<'_>) {
        self.take(weight(sort_key, item));
        self.siblings = self.siblings.saturating_sub(item.sibling_count());
    }

    /// Charges one query, or one row of the index.
    pub fn take(&mut self, bytes: usize) {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Charges what was taken from `part`, which began as the budget of a whole page of `limits`.
    pub fn take_used(&mut self, part: &PageBudget, limits: PageLimits) {
        let whole = PageBudget::new(limits);
        self.items = self.items.saturating_sub(whole.items - part.items);
        self.bytes = self.bytes.saturating_sub(whole.bytes - part.bytes);
        self.siblings = self.siblings.saturating_sub(whole.siblings - part.siblings);
    }

    /// How many parts are left, if a whole page has `parts` equal ones.
    pub fn parts_left(&self, parts: usize) -> usize {
        (self.items * parts / PAGE_ITEMS_MAX).min(self.bytes * parts / PAGE_BYTES_MAX)
    }

    /// The limits of one of `parts` equal parts of what is left.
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

    /// Whether the page is full.
    pub fn is_spent(&self) -> bool {
        self.items == 0 || self.bytes == 0 || self.siblings == 0
    }

    /// How many items the page may still scan.
    pub fn items(&self) -> usize {
        self.items
    }
}

/// What an item costs to read and to send, in bytes.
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
    /// These keys, ascending.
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

    /// The keys up to and including `last`, which is one of them; all keys without it.
    pub(crate) fn upto(&self, last: Option<&str>) -> Selection {
        let mut selection = self.clone();
        match (&mut selection, last) {
            (Selection::Range(range), Some(last)) => range.end_at(last),
            (Selection::Keys(keys), Some(last)) => keys.retain(|key| key.as_str() <= last),
            (_, None) => {}
        }
        selection
    }

    /// Whether no key at all is left.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Selection::Range(range) => range.is_empty(),
            Selection::Keys(keys) => keys.is_empty(),
        }
    }

    /// Whether the keys are read from the high end down.
    pub fn is_descending(&self) -> bool {
        match self {
            Selection::Range(range) => range.descending,
            Selection::Keys(_) => false,
        }
    }
}

/// How many keys may still be returned, counted after every filter; `None` for no limit.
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

/// Keys that changed at one replica, ascending, up to some key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangedKeys {
    pub keys: BTreeSet<String>,
    /// The last key that the replica scanned; `None` if it scanned the whole range.
    pub upto: Option<String>,
}
