//! Filters and limits a partition's items, page by page. The pages of several replicas are merged
//! first ([`super::merge`]).

use super::{PageBudget, ResultLimit, Selection, weight};
use std::borrow::Cow;
use troupe_base::cluster_time::ClusterTime;
use troupe_causality::Item;
use troupe_shard::Unseen;

/// The next page that a reader needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageQuery<'c> {
    pub selection: &'c Selection,
    /// How many items at most; at least one.
    pub items_max: usize,
    /// Skip rows that have not changed at this replica since a seen marker.
    pub unseen: Option<Unseen>,
    /// Whether the page includes items without a value. If not, a key that it lacks may still have
    /// a row.
    pub with_tombstones: bool,
}

impl<'c> PageQuery<'c> {
    /// A query that any replica can answer.
    pub fn new(selection: &'c Selection, items_max: usize, with_tombstones: bool) -> PageQuery<'c> {
        PageQuery {
            selection,
            items_max,
            unseen: None,
            with_tombstones,
        }
    }
}

/// An item under its sort key.
pub type ItemEntry<'a> = (Cow<'a, str>, Item<'a>);

/// All items of a selection up to some key, from one replica or merged from several.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourcePage<'a> {
    /// In the order of the selection.
    pub items: Vec<ItemEntry<'a>>,
    /// The last key that was scanned; `None` if the whole selection was.
    pub upto: Option<Cow<'a, str>>,
}

impl SourcePage<'_> {
    /// Cuts the page before the first item that has more than `item_bytes_max` bytes.
    ///
    /// # Errors
    /// The item's size, if it is the first of the page.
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

/// Which of the merged items are returned.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ItemFilter {
    /// Include items that hold only tombstones.
    pub with_tombstones: bool,
    /// Only items with several distinct values, a tombstone counting as one.
    pub conflicts_only: bool,
    /// Only items that changed since a seen marker. Serial numbers are local to a replica, so this
    /// applies to one replica only.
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
    /// There is more to ask for.
    More,
    /// Nothing is left of the selection.
    End,
    /// The limit is reached. This is the first key that was left out.
    Limit(String),
}

/// A reader of items, between two pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemsReader {
    rest: Selection,
    filter: ItemFilter,
    limit: ResultLimit,
    /// How many items to request next. A reader with a limit starts with few, and doubles the
    /// number with each page.
    items_wanted: usize,
    emitted: u64,
    /// Values that are due at this time are read as tombstones.
    now: ClusterTime,
}

impl ItemsReader {
    /// A reader of `selection` that emits at most `limit` items that pass `filter`.
    pub fn new(selection: Selection, filter: ItemFilter, limit: Option<u64>) -> ItemsReader {
        // One item beyond the limit gives the start of the next listing.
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

    /// From the next page on, values that are due at `now` are read as tombstones.
    pub fn set_time(&mut self, now: ClusterTime) {
        self.now = now;
    }

    /// The next query, within the page's budget; `None` if no key is left.
    pub fn query(&self, budget: &PageBudget) -> Option<PageQuery<'_>> {
        (!self.rest.is_empty()).then(|| self.query_within(budget.items()))
    }

    /// The next query, for at most `items_max` items, also if no key is left.
    pub(crate) fn query_within(&self, items_max: usize) -> PageQuery<'_> {
        PageQuery {
            selection: &self.rest,
            items_max: self.items_wanted.min(items_max).max(1),
            unseen: self.filter.unseen,
            with_tombstones: self.filter.with_tombstones,
        }
    }

    /// Asks for more items from now on, if `page` would not finish the reader and a longer one
    /// might. Returns whether it does. The caller then reads the same keys again, so that all items
    /// come from one snapshot.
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
        // Expired values, and items beyond the limit, were read all the same.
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

    /// How many items were emitted so far.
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
