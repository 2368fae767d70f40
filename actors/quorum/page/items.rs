//! Filters and limits a partition's items, page by page. The pages of several replicas are merged
//! first ([`super::merge`]).

use super::{PageBudget, ResultLimit, Selection, weight};
use std::borrow::Cow;
use troupe_base::cluster_time::ClusterTime;
use troupe_causality::Item;
use troupe_shard::Unseen;

/// A request for the next page of items in a selection of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageQuery<'c> {
    pub selection: &'c Selection,
    /// The maximum number of items to return. Must be at least 1.
    pub items_max: usize,
    /// If set, rows that have not changed at this replica since a seen marker are skipped.
    pub unseen: Option<Unseen>,
    /// Whether the page includes deleted items (tombstones). If not, a key that is missing from the
    /// page may still have a row.
    pub with_tombstones: bool,
}

impl<'c> PageQuery<'c> {
    /// Creates a query without a seen marker filter. Such a query can be sent to any replica.
    pub fn new(selection: &'c Selection, items_max: usize, with_tombstones: bool) -> PageQuery<'c> {
        PageQuery {
            selection,
            items_max,
            unseen: None,
            with_tombstones,
        }
    }
}

/// A sort key and its item.
pub type ItemEntry<'a> = (Cow<'a, str>, Item<'a>);

/// One page of items before the reader's filters and limit are applied. It comes from one replica,
/// or is merged from several, and covers the selection up to `upto`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourcePage<'a> {
    /// The items, in the order of the selection.
    pub items: Vec<ItemEntry<'a>>,
    /// The last key that was scanned, or `None` if the whole selection was scanned.
    pub upto: Option<Cow<'a, str>>,
}

impl SourcePage<'_> {
    /// Truncates the page before the first item that is larger than `item_bytes_max` bytes.
    ///
    /// # Errors
    /// Returns the size of that item if it is the first item of the page.
    pub(crate) fn within(mut self, item_bytes_max: usize) -> Result<Self, usize> {
        let weights = self.items.iter().map(|(key, item)| weight(key, item));
        let Some((at, bytes)) = weights
            .enumerate()
            .find(|(_, bytes)| *bytes > item_bytes_max)
        else {
            return Ok(self);
        };
        self.items.truncate(at);
        match self.items.last() {
            Some((last, _)) => {
                self.upto = Some(last.clone());
                Ok(self)
            }
            None => Err(bytes),
        }
    }
}

/// The filter that selects which items a range read returns, after the replicas' pages have been
/// merged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ItemFilter {
    /// Whether to include items that contain only tombstones.
    pub with_tombstones: bool,
    /// Whether to return only items with several distinct values. A tombstone counts as a value.
    pub conflicts_only: bool,
    /// If set, only items that have changed since a seen marker are returned. Sequence numbers are
    /// local to a replica, so this filter works only when reading a single replica.
    pub unseen: Option<Unseen>,
}

impl ItemFilter {
    fn admits(&self, item: &Item<'_>) -> bool {
        (self.with_tombstones || !item.is_tombstone())
            && (!self.conflicts_only || (item.sibling_count() > 1 && item.values().len() > 1))
    }
}

/// The state of a reader after a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadProgress {
    /// The selection may contain more items, so the caller should read another page.
    More,
    /// The whole selection has been read.
    End,
    /// The reader's item limit was reached. Contains the first key that was not returned.
    Limit(String),
}

/// The state of a paged read of items: the keys still to be read, the filter, and the remaining
/// limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemsReader {
    rest: Selection,
    filter: ItemFilter,
    limit: ResultLimit,
    /// How many items to request in the next page. A reader with a limit starts with the limit plus
    /// one, and doubles the number with each page.
    items_wanted: usize,
    emitted: u64,
    /// The cluster time of the read. Values that have expired by this time are read as tombstones.
    now: ClusterTime,
}

impl ItemsReader {
    /// Creates a reader of `selection` that emits at most `limit` items that pass `filter`.
    pub fn new(selection: Selection, filter: ItemFilter, limit: Option<u64>) -> ItemsReader {
        // Request one item more than the limit, because its key is where the next listing starts.
        let items_wanted = limit.map_or(usize::MAX, |limit| {
            usize::try_from(limit)
                .unwrap_or(usize::MAX)
                .saturating_add(1)
        });
        ItemsReader {
            rest: selection,
            filter,
            limit: ResultLimit(limit),
            items_wanted,
            emitted: 0,
            now: ClusterTime::default(),
        }
    }

    /// Sets the time by which later pages decide on expiry. Values that have expired by `now` are
    /// read as tombstones.
    pub fn set_time(&mut self, now: ClusterTime) {
        self.now = now;
    }

    /// Returns the query for the next page, limited to the items left in `budget`. Returns `None`
    /// if no keys are left to read.
    pub fn query(&self, budget: &PageBudget) -> Option<PageQuery<'_>> {
        (!self.rest.is_empty()).then(|| self.query_within(budget.items()))
    }

    /// Returns the query for the next page, for at most `items_max` items. Unlike `query`, this
    /// returns a query even if no keys are left.
    pub(crate) fn query_within(&self, items_max: usize) -> PageQuery<'_> {
        PageQuery {
            selection: &self.rest,
            items_max: self.items_wanted.min(items_max).max(1),
            unseen: self.filter.unseen,
            with_tombstones: self.filter.with_tombstones,
        }
    }

    /// Doubles the number of items to request if `page` would not finish the read but a longer page
    /// might, and returns whether it did so. The caller must then discard `page` and read the same
    /// keys again, so that all items come from one snapshot.
    pub(crate) fn widen(&mut self, page: &SourcePage<'_>, items_max: usize) -> bool {
        if page.upto.is_none() || self.items_wanted >= items_max {
            return false;
        }

        let is_emitted = |(_, item): &&ItemEntry<'_>| {
            let mut item = item.clone();
            item.expire(self.now);
            self.filter.admits(&item)
        };
        let emitted = page.items.iter().filter(is_emitted).count() as u64;
        let is_short = self.limit.0.is_none_or(|limit| emitted <= limit);
        if is_short {
            self.items_wanted = self.items_wanted.saturating_mul(2);
        }
        is_short
    }

    /// Consumes a page. Items that pass the filter count against the limit and go to `emit`. All
    /// items count against the budget.
    ///
    /// Items are passed by reference instead of as effects, because a page holds up to a thousand
    /// of them.
    pub fn step<'a>(
        &mut self,
        page: SourcePage<'a>,
        budget: &mut PageBudget,
        emit: &mut dyn FnMut(&str, &Item<'_>),
    ) -> ReadProgress {
        // Charge all items, because expired values and items beyond the limit were read too.
        page.items
            .iter()
            .for_each(|(key, item)| budget.take_item(key, item));

        for (key, mut item) in page.items {
            item.expire(self.now);
            let is_emitted = self.filter.admits(&item);
            if is_emitted && !self.limit.admits() {
                debug_assert_eq!(
                    self.limit.0,
                    Some(0),
                    "an item is left out only at the limit"
                );
                return ReadProgress::Limit(key.into_owned());
            }
            if is_emitted {
                self.emitted += 1;
                emit(&key, &item);
            }
        }

        self.items_wanted = self.items_wanted.saturating_mul(2);
        self.assert_invariants();
        match page.upto {
            Some(key) => {
                self.rest.pass(&key);
                ReadProgress::More
            }
            None => ReadProgress::End,
        }
    }

    /// Returns how many items the reader has emitted so far.
    pub fn emitted(&self) -> u64 {
        self.emitted
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.items_wanted == usize::MAX
                || self
                    .limit
                    .0
                    .is_some_and(|left| left + self.emitted < self.items_wanted as u64),
            "a reader asks for an item beyond its limit, where the next listing starts"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::PageLimits;
    use troupe_base::clock::WallMs;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Context, Dot, Expiry, Value};
    use troupe_store::range::KeyRange;

    /// Items under the keys 0, 1, …, each with these concurrent values. They expire at 1,000.
    fn page(items: &[&[&'static str]], upto: Option<&'static str>) -> SourcePage<'static> {
        let entry = |(key, values): (u8, &&[&'static str])| {
            let mut item = Item::empty();
            for (time, text) in (1..).zip(*values) {
                let value = Value::until(text.as_bytes().into(), Expiry::at_ms(1_000));
                item.write(
                    Dot {
                        writer: WriterId(1),
                        time,
                    },
                    &Context::empty(),
                    value,
                );
            }
            (key.to_string().into(), item)
        };
        SourcePage {
            items: (0..).zip(items).map(entry).collect(),
            upto: upto.map(Cow::from),
        }
    }

    fn reader(conflicts_only: bool, limit: u64) -> ItemsReader {
        let filter = ItemFilter {
            with_tombstones: false,
            conflicts_only,
            unseen: None,
        };
        ItemsReader::new(Selection::Range(KeyRange::all()), filter, Some(limit))
    }

    #[test]
    fn a_page_ends_before_an_item_that_is_too_large() {
        let within = |bytes_max| {
            let page = page(&[&["a"], &["bb"], &["c"]], None).within(bytes_max)?;
            Ok((page.items.len(), page.upto))
        };
        assert_eq!(
            [1, 2, 3].map(within),
            [Err(2), Ok((1, Some("0".into()))), Ok((3, None))]
        );
    }

    #[test]
    fn equal_values_are_no_conflict_and_neither_they_nor_expired_ones_count_against_the_limit() {
        for (now_ms, emitted) in [(0, 2), (2_000, 0)] {
            let mut reader = reader(true, 2);
            let mut budget = PageBudget::new(PageLimits::default());
            reader.set_time(WallMs(now_ms).into());
            let page = page(&[&["a"], &["a", "a"], &["a", "b"], &["a", "b", "c"]], None);
            assert_eq!(
                reader.step(page, &mut budget, &mut |_, _| {}),
                ReadProgress::End
            );
            assert_eq!(reader.emitted(), emitted);
        }
    }

    #[test]
    fn a_reader_asks_for_a_longer_page_only_if_that_may_finish_it() {
        for (items, upto, items_max, widens) in [
            (1, Some("1"), 9, true),
            (2, Some("1"), 9, false),
            (1, None, 9, false),
            (1, Some("1"), 2, false),
        ] {
            let mut reader = reader(false, 1);
            assert_eq!(
                reader.widen(&page(&vec![&["v"][..]; items], upto), items_max),
                widens
            );
            assert_eq!(reader.query_within(9).items_max, if widens { 4 } else { 2 });
        }
    }
}
