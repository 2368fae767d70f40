use super::{Violation, counters, require};
use crate::keyspace::{ItemIndex, PARTITIONS};
use crate::oracle::{Histories, Oracle};
use std::collections::BTreeSet;
use std::fmt::Display;
use troupe_causality::Item;
use troupe_quorum::page::items::{ItemFilter, ReadProgress};
use troupe_store::range::KeyRange;

pub(crate) const ONCE: &str = "pages hold every key once, in order";
pub(crate) const WHOLE: &str = "pages leave nothing out that was there all the time";
pub(crate) const WANTED: &str = "a page holds what the filter lets through, and nothing else";
pub(crate) const LIMIT: &str = "a listing is as long as its limit if there is more";

/// Checks one answer across its pages.
pub(crate) struct PageCheck {
    range: KeyRange,
    /// `None` if this check does not decide which items belong in the answer.
    filter: Option<ItemFilter>,
    limit: Option<u64>,
    partition: usize,
    returned: Vec<String>,
    /// The keys that belonged in the answer at the time of every page. `None` before the first
    /// page.
    always: Option<BTreeSet<String>>,
}

impl PageCheck {
    /// For a range of items of one partition, or for a range of partitions.
    pub(crate) fn new(
        partition: usize,
        range: KeyRange,
        filter: Option<ItemFilter>,
        limit: Option<u64>,
    ) -> PageCheck {
        PageCheck {
            range,
            filter,
            limit,
            partition,
            returned: Vec::new(),
            always: None,
        }
    }

    /// Checks the keys of a page.
    pub(crate) fn page<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k str>,
    ) -> Result<(), Violation> {
        for key in keys {
            let last = self.returned.last().map(String::as_str);
            let goes_on = last.is_none_or(|last| {
                if self.range.descending {
                    key < last
                } else {
                    key > last
                }
            });
            require(ONCE, goes_on && self.range.contains(key), || {
                format!("{key} after {:?} of {:?}", self.returned, self.range)
            })?;
            self.returned.push(key.to_owned());
        }
        Ok(())
    }

    /// Checks a page of items against the disk's present contents.
    pub(crate) fn items(
        &mut self,
        oracle: &Oracle,
        held: &Histories,
        items: &[(ItemIndex, Item<'static>)],
    ) -> Result<(), Violation> {
        let Some(filter) = self.filter.clone() else {
            return Ok(());
        };
        let is_wanted = |at: ItemIndex| is_wanted(oracle, held, at, &filter);
        for (at, _) in items {
            require(WANTED, is_wanted(*at), || format!("{at:?} with {filter:?}"))?;
        }
        let there =
            ItemIndex::all().filter(|at| at.is_in(self.partition, &self.range) && is_wanted(*at));
        self.there(
            there
                .map(|at| at.key().sort_key.as_str().to_owned())
                .collect(),
        );
        Ok(())
    }

    /// Records the partitions that exist at this moment.
    pub(crate) fn partitions(&mut self, oracle: &Oracle, held: &Histories) {
        let holds_something = |at: usize| counters::count(oracle, held, at).entries > 0;
        let there = (0..PARTITIONS.len()).filter(|at| holds_something(*at));
        let there = there.map(|at| PARTITIONS[at].key.as_str().to_owned());
        self.there(there.filter(|key| self.range.contains(key)).collect());
    }

    fn there(&mut self, now: BTreeSet<String>) {
        self.always = Some(match self.always.take() {
            Some(always) => always.intersection(&now).cloned().collect(),
            None => now,
        });
    }

    /// Checks the end of an answer, complete or truncated.
    pub(crate) fn end(&self, progress: &ReadProgress) -> Result<(), Violation> {
        let next = match progress {
            ReadProgress::More => return Ok(()),
            ReadProgress::End => None,
            ReadProgress::Limit(next) => Some(next),
        };
        if let Some(next) = next {
            let is_full =
                self.limit == Some(self.returned.len() as u64) && !self.returned.contains(next);
            require(LIMIT, is_full, || {
                format!("{:?} of {:?}, next: {next}", self.returned, self.limit)
            })?;
        }
        let is_before_next = |key: &String| {
            next.is_none_or(|next| {
                if self.range.descending {
                    key > next
                } else {
                    key < next
                }
            })
        };
        let mut always = self.always.iter().flatten();
        let missing = always.find(|key| is_before_next(key) && !self.returned.contains(key));
        require(WHOLE, missing.is_none(), || {
            format!("{missing:?} is not among {:?}", self.returned)
        })
    }
}

fn is_wanted(oracle: &Oracle, held: &Histories, at: ItemIndex, filter: &ItemFilter) -> bool {
    let live = held.of(at).live();
    let values = live
        .iter()
        .filter(|id| oracle.tried(*id).value.is_some())
        .count();
    let tombstones = live.iter().any(|id| oracle.tried(id).value.is_none());
    !live.is_empty()
        && (filter.with_tombstones || values > 0)
        && (!filter.conflicts_only || values + usize::from(tombstones) > 1)
}

/// A page could not be read.
pub(crate) fn broken(error: &impl Display) -> Violation {
    Violation {
        invariant: "a page holds keys that were written",
        what: error.to_string(),
    }
}
