//! Merges the pages of several replicas. Each page must have passed
//! [`Selection::has_page`](super::Selection::has_page).

use super::items::{ItemEntry, SourcePage};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use troupe_base::ids::SortKey;
use troupe_causality::{Context, Item};

/// One replica's page, together with the shard clock that was stripped from its items' contexts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaPage<'a> {
    /// The replica's shard clock, which was read before the snapshot that the items come from.
    pub clock: Context,
    pub page: SourcePage<'a>,
}

impl ReplicaPage<'_> {
    /// Returns each sort key of the page with the hash of its item's state.
    pub(crate) fn hashes(&self) -> BTreeSet<(String, u64)> {
        self.page
            .items
            .iter()
            .map(|(key, item)| (key.to_string(), item.state_hash()))
            .collect()
    }
}

/// One replica's page, with a hash instead of each state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HashPage {
    /// The sort keys and their state hashes, in the order of the selection.
    pub rows: Vec<(String, u64)>,
    /// The last key that the replica scanned; `None` if it scanned the whole selection.
    pub upto: Option<String>,
}

impl HashPage {
    pub fn of(page: &SourcePage<'_>) -> HashPage {
        let rows = page
            .items
            .iter()
            .map(|(key, item)| (key.to_string(), item.state_hash()));
        HashPage {
            rows: rows.collect(),
            upto: page.upto.as_deref().map(str::to_owned),
        }
    }

    /// Returns the state hash for each of `keys`, the ascending keys that the page was requested
    /// for. Stops at the end of the scanned range. The hash of a key that is missing from the page
    /// is zero.
    pub fn hashes_of(&self, keys: &[SortKey]) -> Vec<u64> {
        let is_read = |key: &&SortKey| self.upto.as_deref().is_none_or(|upto| key.as_str() <= upto);
        let row = |key: &SortKey| {
            self.rows
                .binary_search_by(|(row, _)| row.as_str().cmp(key.as_str()))
        };
        keys.iter()
            .take_while(is_read)
            .map(|key| row(key).map_or(0, |at| self.rows[at].1))
            .collect()
    }
}

/// The keys on which the replicas' pages differ.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageDifferences {
    /// The differing keys, in the order of the range.
    pub keys: Vec<SortKey>,
    /// The last key that every replica scanned; `None` if all scanned the whole selection.
    pub upto: Option<String>,
}

/// Compares one replica's page of `states` with the other replicas' pages of hashes, and returns
/// the keys that differ. Compares only up to the last key that all replicas scanned.
pub fn differences(
    states: &SourcePage<'_>,
    others: &[HashPage],
    is_descending: bool,
) -> PageDifferences {
    let ends = others.iter().filter_map(|other| other.upto.as_deref());
    let ends = ends.chain(states.upto.as_deref());
    let upto = ends.min_by(|a, b| order(a, b, is_descending));

    let is_same_page = |other: &HashPage| {
        let rows = other.rows.iter().map(|(key, hash)| (key.as_str(), *hash));
        rows.eq(states
            .items
            .iter()
            .map(|(key, item)| (&**key, item.state_hash())))
    };
    if others.iter().all(is_same_page) {
        return PageDifferences {
            keys: Vec::new(),
            upto: upto.map(str::to_owned),
        };
    }

    // The replicas agree on a key if all of them list it with the same hash.
    let is_within = |key: &str| upto.is_none_or(|upto| order(key, upto, is_descending).is_le());
    let mut counted: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (key, item) in states.items.iter().filter(|(key, _)| is_within(key)) {
        counted.entry(key).or_default().push(item.state_hash());
    }
    let their_rows = others.iter().flat_map(|other| &other.rows);
    for (key, hash) in their_rows.filter(|(key, _)| is_within(key)) {
        counted.entry(key).or_default().push(*hash);
    }

    let is_equal = |hashes: &[u64]| {
        hashes.len() == others.len() + 1 && hashes.iter().all(|hash| *hash == hashes[0])
    };
    let differing = counted.iter().filter(|(_, hashes)| !is_equal(hashes));
    // An invalid key cannot be on any replica's disk.
    let mut keys: Vec<SortKey> = differing
        .filter_map(|(key, _)| SortKey::new(key).ok())
        .collect();
    if is_descending {
        keys.reverse();
    }
    debug_assert!(
        keys.is_sorted_by(|a, b| order(a.as_str(), b.as_str(), is_descending).is_lt()),
        "each key that differs is fetched once, in the order of the range"
    );
    PageDifferences {
        keys,
        upto: upto.map(str::to_owned),
    }
}

/// The result of merging several replicas' pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergedPage<'a> {
    /// The merged items that have at least one value or tombstone, up to the last key that all
    /// replicas scanned.
    pub page: SourcePage<'a>,
    /// The merged states of the items on which the replicas differed. Their contexts include the
    /// shard clocks, so they can be sent as read repairs.
    pub repairs: Vec<ItemEntry<'a>>,
    /// The shard clock that was stripped from the contexts of the items on which the replicas
    /// agreed. Add it back before sending such an item as a repair.
    pub clock: Context,
}

impl MergedPage<'_> {
    /// Returns whether the page ends before the end of the selection, and has more tombstones that
    /// need repair than live items. This indicates a replica that has missed many deletions.
    pub(crate) fn is_mostly_deleted(&self) -> bool {
        let missed = self
            .repairs
            .iter()
            .filter(|(_, item)| item.is_tombstone())
            .count();
        let values = self
            .page
            .items
            .iter()
            .filter(|(_, item)| !item.is_tombstone());
        self.page.upto.is_some() && missed > values.count()
    }
}

/// Merges `others`, the other replicas' states of the differing keys, into one replica's page
/// `states`. All pages must include tombstones.
pub(crate) fn merge_differences<'a>(
    states: ReplicaPage<'a>,
    differences: &PageDifferences,
    others: Vec<ReplicaPage<'a>>,
    is_descending: bool,
) -> MergedPage<'a> {
    let (agreed, differing) = split(states, differences);
    merge_into(agreed, differing, others, is_descending)
}

/// Merges the full pages of several replicas. All pages must include tombstones.
pub fn merge_whole<'a>(
    first: ReplicaPage<'a>,
    others: Vec<ReplicaPage<'a>>,
    is_descending: bool,
) -> MergedPage<'a> {
    let hashes: Vec<HashPage> = others
        .iter()
        .map(|other| HashPage::of(&other.page))
        .collect();
    let differences = differences(&first.page, &hashes, is_descending);
    let others = others
        .into_iter()
        .map(|other| split(other, &differences).1)
        .collect();
    merge_differences(first, &differences, others, is_descending)
}

/// Merges the states of the differing keys into a page that omits tombstones. Otherwise this is
/// like [`merge_differences`].
///
/// A key that is missing from such a page may still have a row. `fetched` must therefore contain
/// the states of the differing keys, including tombstones, from every replica, including the
/// replica that sent `states`. A key that all replicas omit has no value on any of them, and so has
/// none after a merge.
pub(crate) fn merge_fetched<'a>(
    states: ReplicaPage<'a>,
    differences: &PageDifferences,
    fetched: Vec<ReplicaPage<'a>>,
    is_descending: bool,
) -> MergedPage<'a> {
    let (agreed, ReplicaPage { clock, page }) = split(states, differences);
    // The fetched states replace this page's differing items, but the merged page must still end
    // where the comparison ended.
    let end = ReplicaPage {
        clock: Context::empty(),
        page: SourcePage {
            items: Vec::new(),
            upto: page.upto,
        },
    };
    MergedPage {
        clock,
        ..merge_into(agreed, end, fetched, is_descending)
    }
}

/// Splits a page into the items on which the replicas agree, and a page of the differing items that
/// ends where the comparison ended.
fn split<'a>(
    states: ReplicaPage<'a>,
    differences: &PageDifferences,
) -> (Vec<ItemEntry<'a>>, ReplicaPage<'a>) {
    let keys: BTreeSet<&str> = differences.keys.iter().map(SortKey::as_str).collect();
    let (items, agreed) = states
        .page
        .items
        .into_iter()
        .partition(|(key, _)| keys.contains(key.as_ref()));
    let page = SourcePage {
        items,
        upto: differences.upto.clone().map(Cow::Owned),
    };
    let differing = ReplicaPage {
        clock: states.clock,
        page,
    };
    (agreed, differing)
}

/// Merges the pages `first` and `others`, and combines the result with the `agreed` items. The
/// merged items also become the result's `repairs`.
fn merge_into<'a>(
    mut agreed: Vec<ItemEntry<'a>>,
    first: ReplicaPage<'a>,
    others: Vec<ReplicaPage<'a>>,
    is_descending: bool,
) -> MergedPage<'a> {
    let clock = first.clock.clone();
    let merged = merge_pages(std::iter::once(first).chain(others), is_descending);

    let is_within = |key: &str| {
        merged
            .upto
            .as_ref()
            .is_none_or(|upto| order(key, upto, is_descending).is_le())
    };
    agreed.retain(|(key, item)| is_within(key) && item.sibling_count() > 0);

    let repairs = merged.items.clone();
    agreed.extend(
        merged
            .items
            .into_iter()
            .filter(|(_, item)| item.sibling_count() > 0),
    );
    agreed.sort_by(|(a, _), (b, _)| order(a, b, is_descending));

    // Beyond that key, a replica that has not scanned an item would count as having deleted it.
    debug_assert!(
        agreed
            .last()
            .into_iter()
            .chain(&repairs)
            .all(|(key, _)| is_within(key)),
        "items are returned and repaired only as far as every replica has scanned"
    );

    MergedPage {
        page: SourcePage {
            items: agreed,
            upto: merged.upto,
        },
        repairs,
        clock,
    }
}

/// Merges the pages, up to the last key that all replicas scanned. A key that is missing from a
/// page is treated as an empty item with that page's shard clock. The result includes items without
/// siblings.
pub(crate) fn merge_pages<'a>(
    pages: impl IntoIterator<Item = ReplicaPage<'a>>,
    is_descending: bool,
) -> SourcePage<'a> {
    let mut merger = Merger {
        sources: Vec::new(),
        upto: None,
        is_descending,
    };
    for ReplicaPage { clock, page } in pages {
        // The merge ends where the shortest page does.
        if let Some(upto) = page.upto
            && merger
                .upto
                .as_ref()
                .is_none_or(|least| order(&upto, least, is_descending).is_lt())
        {
            merger.upto = Some(upto);
        }

        merger
            .sources
            .push((clock, page.items.into_iter().peekable()));
    }

    let items = std::iter::from_fn(|| merger.next()).collect();
    SourcePage {
        items,
        upto: merger.upto,
    }
}

struct Merger<'a> {
    sources: Vec<(Context, Peekable<std::vec::IntoIter<ItemEntry<'a>>>)>,
    upto: Option<Cow<'a, str>>,
    is_descending: bool,
}

impl<'a> Merger<'a> {
    fn next(&mut self) -> Option<ItemEntry<'a>> {
        let is_descending = self.is_descending;
        let upto = self.upto.as_ref();
        let heads = self.sources.iter_mut().filter_map(|(_, rows)| rows.peek());
        let keys = heads.map(|(key, _)| key);
        let key = keys.min_by(|a, b| order(a, b, is_descending))?.clone();
        if upto.is_some_and(|upto| order(&key, upto, is_descending).is_gt()) {
            return None;
        }

        let states = self.sources.iter_mut().map(|(clock, rows)| {
            let item = rows
                .next_if(|(head, _)| *head == key)
                .map_or_else(Item::empty, |(_, item)| item);
            filled(item, clock)
        });
        let merged = states.reduce(|mut merged, other| {
            merged.merge(&other);
            merged
        })?;
        Some((key, merged))
    }
}

/// Compares two keys in the order in which a range is read: reversed if `is_descending`.
pub fn order(a: &str, b: &str, is_descending: bool) -> Ordering {
    if is_descending { b.cmp(a) } else { a.cmp(b) }
}

/// Returns `item` with the shard `clock` added to its context. A stored state must be filled in
/// this way before it is merged with another replica's state.
pub fn filled<'a>(mut item: Item<'a>, clock: &Context) -> Item<'a> {
    item.fill(clock);
    item
}
