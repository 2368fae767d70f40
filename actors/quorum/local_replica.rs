//! Reads from this node's own replica. Reads that start on this node call these functions directly.
//! `ReplicaService` calls the same functions for other nodes, and encodes the results.
//!
//! Each read first prefetches its rows into memory, so that the calling thread does not block on
//! the disk.

use crate::error::ReadError;
use crate::message::PageForm;
use crate::page::items::{ItemEntry, ItemsReader, PageQuery, ReadProgress, SourcePage};
use crate::page::key_order::is_page_of_range;
use crate::page::merge::HashPage;
use crate::page::outline::outline;
use crate::page::partitions::{
    CountedPartition, IndexPage, LocalIndexReader, LocalIndexStep, PartitionsPage,
};
use crate::page::{ChangedKeys, PageBudget, PageLimits, Selection, weight};
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;
use troupe_base::ids::{BucketId, ItemKey, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{EXPIRY_INDEX_ROWS_MAX, PAGE_ITEMS_MAX};
use troupe_causality::{Context, Item, SeenMarker};
use troupe_shard::{Shards, Unseen, View};
use troupe_store::range::KeyRange;
use troupe_store::readers::Fetch;
use troupe_store::{Snapshot, StoreError, StoreSnapshot, StoredItem};

/// One replica's reply to a read, and whether the reply counts towards the read quorum.
pub struct Vote<T> {
    /// Whether the reply counts towards a quorum. The replica must be allowed to serve reads both
    /// before and after the snapshot. This is sufficient because a replica starts serving reads
    /// after it has received its last rows, and stops before it removes any.
    pub counts: bool,
    pub reply: T,
}

impl<T> Vote<T> {
    /// Wraps `reply`, and counts the request in the shards' statistics. `had_vote` must be the
    /// result of [`Shards::may_read`] from before the snapshot was taken.
    fn of(shards: &Shards, shard: ShardIndex, had_vote: bool, reply: T) -> Vote<T> {
        shards.count_client_request();
        Vote {
            counts: had_vote && shards.may_read(shard),
            reply,
        }
    }

    /// Returns the reply if it counts towards a quorum, and `None` otherwise.
    pub fn counted(self) -> Option<T> {
        self.counts.then_some(self.reply)
    }
}

/// The result of reading the hash of an item's state. The hash is `None` if the item has no row.
pub type HashVote = Result<Vote<Option<u64>>, StoreError>;

/// A request for one page for each of several queries on a partition, all read from one snapshot.
#[derive(Clone, Copy)]
pub struct PageRequest<'r> {
    pub partition: PartitionHash,
    pub queries: &'r [PageQuery<'r>],
    /// The limits for the whole request. The queries share the byte limits, and may scan
    /// [`PAGE_ITEMS_MAX`] rows in total.
    pub limits: PageLimits,
}

/// One replica's reply to a [`PageRequest`].
pub struct PageReply<'a> {
    pub pages: Pages<'a>,
    /// The sum of the state hashes of the tombstones that were scanned but omitted from the pages,
    /// so that replicas can compare them. `None` if the queries did not fit into the limits.
    pub omitted: Option<u64>,
}

/// One page for each query of a request, for as many queries as fit into the limits.
pub enum Pages<'a> {
    /// Pages of item states or outlines, and the shard clock that was stripped from the items'
    /// contexts.
    States(Context, Vec<SourcePage<'a>>),
    Hashes(Vec<HashPage>),
    /// The first item exceeds the request's size limit. The field is the item's size in bytes.
    TooLarge(usize),
}

impl PageReply<'_> {
    pub(super) fn into_owned(self) -> PageReply<'static> {
        let owned = |key: Cow<'_, str>| Cow::Owned(key.into_owned());
        let owned_page = |page: SourcePage<'_>| {
            let items = page
                .items
                .into_iter()
                .map(|(key, item)| (owned(key), item.into_owned()));
            SourcePage {
                items: items.collect(),
                upto: page.upto.map(owned),
            }
        };

        let pages = match self.pages {
            Pages::States(clock, pages) => {
                Pages::States(clock, pages.into_iter().map(owned_page).collect())
            }
            Pages::Hashes(pages) => Pages::Hashes(pages),
            Pages::TooLarge(bytes) => Pages::TooLarge(bytes),
        };
        PageReply {
            pages,
            omitted: self.omitted,
        }
    }
}

/// Converts the result of a local read to an `Option`. A store error is logged and becomes `None`,
/// so that the quorum read continues with other replicas.
pub(super) fn or_log<T>(reply: Result<T, StoreError>) -> Option<T> {
    let log = |error: &StoreError| log::error!("reading from other replicas instead: {error}");
    reply.inspect_err(log).ok()
}

/// Prefetches an item's row from disk, so that the following read does not block.
pub fn fetch_item(shards: &Shards, key: &ItemKey) -> Fetch {
    shards.fetch(
        || key.clone(),
        |key, snapshot| _ = snapshot.stored_item(key),
    )
}

/// Prefetches from disk the rows that [`read_items`] will read for each of `readers`, within
/// `budget`. Neither the readers nor the budget are advanced.
pub fn fetch_items(
    shards: &Shards,
    partition: PartitionHash,
    readers: &[ItemsReader],
    budget: &PageBudget,
) -> Fetch {
    let request = || (partition, readers.to_vec(), budget.clone());
    shards.fetch(request, |(partition, readers, budget), snapshot| {
        let mut budget = budget.clone();
        for mut reader in readers.iter().cloned() {
            if !budget.is_spent() {
                let _ = read_items(
                    snapshot,
                    *partition,
                    &mut reader,
                    usize::MAX,
                    &mut budget,
                    &mut |_, _| (),
                );
            }
        }
    })
}

/// Prefetches from disk the rows that [`scan_page`] will read for each of `queries`, within
/// `budget`.
fn fetch_pages(
    shards: &Shards,
    partition: PartitionHash,
    queries: &[PageQuery<'_>],
    budget: &PageBudget,
) -> Fetch {
    // The prefetch may run on another thread, so it gets its own copy of the queries.
    let owned = |query: &PageQuery<'_>| {
        (
            query.selection.clone(),
            query.items_max,
            query.unseen,
            query.with_tombstones,
        )
    };
    let request = || {
        (
            partition,
            queries.iter().map(owned).collect::<Vec<_>>(),
            budget.clone(),
        )
    };

    shards.fetch(request, |(partition, queries, budget), snapshot| {
        let mut budget = budget.clone();
        for &(ref selection, items_max, unseen, with_tombstones) in queries {
            let query = PageQuery {
                selection,
                items_max,
                unseen,
                with_tombstones,
            };
            if !budget.is_spent()
                && let Ok(page) = items_page(snapshot, *partition, query, &mut budget)
            {
                page.items
                    .iter()
                    .for_each(|(key, item)| budget.take_item(key, item));
            }
        }
    })
}

/// Reads the hash of an item's state from the local replica.
pub async fn item_hash(shards: &Shards, key: &ItemKey) -> HashVote {
    fetch_item(shards, key).done().await?;
    let mut bytes_left = usize::MAX;
    fetched_hashes(shards, &[key], &mut bytes_left)?.remove(0)
}

/// Like [`item_hash`] for several items, which [`fetch_item`] has prefetched. All are read from one
/// snapshot, which verifies the pages on their common path from the root only once.
///
/// Subtracts each item's size from `bytes_left`, and returns fewer results if that reaches zero.
pub fn fetched_hashes(
    shards: &Shards,
    keys: &[&ItemKey],
    bytes_left: &mut usize,
) -> Result<Vec<HashVote>, StoreError> {
    let may_read = |key: &&ItemKey| shards.may_read(key.partition.shard());
    let had_votes: Vec<bool> = keys.iter().map(may_read).collect();
    let snapshot = shards.store().snapshot()?;

    let mut votes = Vec::with_capacity(keys.len());
    for (key, had_vote) in keys.iter().zip(had_votes) {
        if *bytes_left == 0 {
            break;
        }
        votes.push(snapshot.item(key).map(|item| {
            let bytes = item.as_ref().map_or(0, |item| weight("", item));
            *bytes_left = bytes_left.saturating_sub(bytes);
            let hash = item.map(|item| item.state_hash());
            Vote::of(shards, key.partition.shard(), had_vote, hash)
        }));
    }
    Ok(votes)
}

/// Reads an item from the local replica, and passes its stored state and the shard clock to `take`.
/// If the item's values exceed `bytes_max` bytes, `take` gets their size instead of the state.
pub async fn item_state<T>(
    shards: &Shards,
    key: &ItemKey,
    bytes_max: usize,
    take: impl FnOnce(Vote<(Result<Item<'_>, usize>, Context)>) -> T,
) -> Result<T, StoreError> {
    fetch_item(shards, key).done().await?;
    fetched_state(shards, key, bytes_max, take)
}

/// Like [`item_state`] for an item that [`fetch_item`] has prefetched.
pub fn fetched_state<T>(
    shards: &Shards,
    key: &ItemKey,
    bytes_max: usize,
    take: impl FnOnce(Vote<(Result<Item<'_>, usize>, Context)>) -> T,
) -> Result<T, StoreError> {
    let shard = key.partition.shard();
    let had_vote = shards.may_read(shard);
    let View {
        snapshot, clock, ..
    } = shards.view(shard)?;
    let item = item_within(&snapshot, key, bytes_max)?;
    Ok(take(Vote::of(shards, shard, had_vote, (item, clock))))
}

/// Reads an item from `snapshot`. Returns an empty item if there is no row. If the item's values
/// exceed `bytes_max` bytes, the inner result is an error with their size.
pub(super) fn item_within<'s>(
    snapshot: &'s impl Snapshot,
    key: &ItemKey,
    bytes_max: usize,
) -> Result<Result<Item<'s>, usize>, StoreError> {
    let item = snapshot.item(key)?.unwrap_or_default();
    let bytes = weight("", &item);
    Ok(if bytes > bytes_max {
        Err(bytes)
    } else {
        Ok(item)
    })
}

/// Reads the pages for `request` from one snapshot of the local replica, and passes them to `take`
/// in the requested `form`. The item states borrow from the snapshot.
pub async fn pages<T>(
    shards: &Shards,
    request: PageRequest<'_>,
    form: PageForm,
    take: impl FnOnce(Vote<PageReply<'_>>) -> T,
) -> Result<T, StoreError> {
    let PageRequest {
        partition,
        queries,
        limits,
    } = request;
    // Each query's own limit applies to the items that it returns. Omitted tombstones count only
    // against the limit of a full page.
    let mut budget = PageBudget::new(PageLimits {
        items_max: PAGE_ITEMS_MAX,
        ..limits
    });
    fetch_pages(shards, partition, queries, &budget)
        .done()
        .await?;
    let had_vote = shards.may_read(partition.shard());
    let View {
        snapshot, clock, ..
    } = shards.view(partition.shard())?;

    let mut pages = Vec::new();
    let mut omitted = 0_u64;
    for query in queries {
        let mut on_omitted = |item: &Item<'_>| omitted = omitted.wrapping_add(item.state_hash());
        let page = scan_page(&snapshot, partition, *query, &mut budget, &mut on_omitted)?;
        page.items
            .iter()
            .for_each(|(key, item)| budget.take_item(key, item));
        pages.push(page);
        if budget.is_spent() {
            break;
        }
    }

    let omitted = (!budget.is_spent()).then_some(omitted);
    let pages = match form {
        PageForm::StatesIfAllFit if omitted.is_none() => Pages::States(clock, Vec::new()),
        PageForm::States | PageForm::StatesIfAllFit => {
            // An oversized item uses up the budget, so only the last page can contain such an item.
            match pages.pop().map(|last| last.within(limits.item_bytes_max)) {
                Some(Err(bytes)) if pages.is_empty() => Pages::TooLarge(bytes),
                last => {
                    pages.extend(last.and_then(Result::ok));
                    Pages::States(clock, pages)
                }
            }
        }
        PageForm::Hashes => Pages::Hashes(pages.iter().map(HashPage::of).collect()),
        PageForm::Outlines => {
            pages
                .iter_mut()
                .flat_map(|page| &mut page.items)
                .for_each(|(_, item)| *item = outline(item));
            Pages::States(clock, pages)
        }
    };

    let reply = PageReply { pages, omitted };
    Ok(take(Vote::of(shards, partition.shard(), had_vote, reply)))
}

/// Returns the local state hashes of `keys`, in order, for as many keys as fit into one page. The
/// hash of an item without a row is zero. Returns no hashes if the read fails.
pub async fn key_hashes(shards: &Shards, partition: PartitionHash, keys: &[SortKey]) -> Vec<u64> {
    let selection = Selection::Keys(keys.to_vec());
    let queries = &[PageQuery::new(&selection, PAGE_ITEMS_MAX, true)];
    let request = PageRequest {
        partition,
        queries,
        limits: PageLimits::default(),
    };
    let first = |vote: Vote<PageReply<'_>>| match vote.reply.pages {
        Pages::Hashes(mut pages) => pages.pop(),
        Pages::States(..) | Pages::TooLarge(_) => None,
    };
    // Ignore errors here. The reader requests the items whose hashes are missing, and gets the
    // error then.
    let page = pages(shards, request, PageForm::Hashes, first)
        .await
        .ok()
        .flatten();
    page.map_or(Vec::new(), |page| page.hashes_of(keys))
}

/// Returns one page of the keys in `selection` that have changed at the local replica since a seen
/// marker. `seen` contains the marker's pairs of writer id and sequence number. If it is empty, all
/// keys count as changed.
pub async fn changed_keys(
    shards: &Shards,
    partition: PartitionHash,
    selection: &Selection,
    seen: Vec<(WriterId, u64)>,
) -> Result<ChangedKeys, ReadError> {
    let limits = PageLimits::default();
    let mut unseen = None;
    if !seen.is_empty() {
        let range = match selection {
            Selection::Range(range) => range.clone(),
            Selection::Keys(_) => KeyRange::all(),
        };
        unseen = shards
            .changes(partition, range, SeenMarker { seen })
            .await?
            .unseen;
    }

    // Scan the rows instead of using the shard's list of recent commits: there may be newer commits
    // by now.
    let query = PageQuery {
        selection,
        items_max: limits.items_max,
        unseen,
        with_tombstones: true,
    };
    let mut budget = PageBudget::new(limits);
    fetch_pages(shards, partition, &[query], &budget)
        .done()
        .await?;
    let snapshot = shards.store().snapshot()?;
    let page = items_page(&snapshot, partition, query, &mut budget)?;

    let keys = page
        .items
        .into_iter()
        .map(|(key, _)| key.into_owned())
        .collect();
    Ok(ChangedKeys {
        keys,
        upto: page.upto.map(Cow::into_owned),
    })
}

/// Lists at most `rows_max` non-empty partitions of `bucket` in `range` from the local store.
pub async fn partitions(
    shards: &Shards,
    bucket: BucketId,
    range: &KeyRange,
    rows_max: usize,
) -> Result<PartitionsPage, StoreError> {
    // As for a `Vote`, check both before and after the snapshots which shards may not serve reads.
    let voteless = || ShardIndex::all().filter(|shard| !shards.may_read(*shard));
    let mut page = PartitionsPage {
        voteless: voteless().collect(),
        upto: None,
        rows: Vec::new(),
    };

    let mut reader = LocalIndexReader::new(range, Some(rows_max as u64));
    loop {
        match reader.proceed() {
            LocalIndexStep::Ask(range) => {
                reader.page(fetch_index_page(shards, bucket, &range, rows_max).await?);
            }
            LocalIndexStep::Emit(key, state) => {
                page.rows.push(CountedPartition {
                    key,
                    counters: state.counters,
                    digest: state.digest,
                });
            }
            LocalIndexStep::End(next) => {
                page.upto = next.and_then(|_| page.rows.last().map(|row| row.key.clone()));
                page.voteless.extend(voteless());
                return Ok(page);
            }
        }
    }
}

/// Reads at most `rows_max` partitions of `bucket` from a new snapshot. Expired values are
/// subtracted from their counters.
pub(super) async fn fetch_index_page(
    shards: &Shards,
    bucket: BucketId,
    range: &KeyRange,
    rows_max: usize,
) -> Result<IndexPage, StoreError> {
    let store = shards.store();
    let now = shards.time().now().earliest;
    let read = move |snapshot: &StoreSnapshot<'_>, range: &KeyRange, due_rows_max| {
        let budget = &mut PageBudget::new(PageLimits::default());
        let page = index_page(snapshot, bucket, range, rows_max, budget)?;
        page.expire(snapshot, bucket, now, due_rows_max)
    };

    let prefetch = || {
        let range = range.clone();
        move |snapshot: &StoreSnapshot<'_>| _ = read(snapshot, &range, EXPIRY_INDEX_ROWS_MAX)
    };
    shards.readers().fetch(store, prefetch).done().await?;
    let page = read(&store.snapshot()?, range, EXPIRY_INDEX_ROWS_MAX)?;
    if let Some(page) = page {
        return Ok(page);
    }

    // Too many values have expired to subtract them on this thread. The expired values and the
    // counters must come from one snapshot, so the read cannot be split into time slices.
    let store = Arc::clone(store);
    let range = range.clone();
    let whole = move || read(&store.snapshot()?, &range, usize::MAX);
    Ok(Box::pin(shards.readers().run_long(whole))
        .await??
        .expect("no store has that many rows"))
}

/// Reads the next items of `reader` from one snapshot and passes them to `emit`, until the budget
/// is spent, the selection ends, or the next item exceeds `item_bytes_max`.
///
/// # Errors
/// [`ReadError::TooLarge`] if an item exceeds `item_bytes_max` before any item was emitted, or
/// [`ReadError::Store`].
pub fn read_items<'s>(
    snapshot: &'s impl Snapshot,
    partition: PartitionHash,
    reader: &mut ItemsReader,
    item_bytes_max: usize,
    budget: &mut PageBudget,
    emit: &mut dyn FnMut(&str, &Item<'_>),
) -> Result<ReadProgress, ReadError> {
    let emitted = reader.emitted();
    while let Some(query) = reader.query(budget) {
        let page = match items_page(snapshot, partition, query, budget)?.within(item_bytes_max) {
            Ok(page) => page,
            Err(_) if reader.emitted() > emitted => return Ok(ReadProgress::More),
            Err(bytes) => return Err(ReadError::TooLarge(bytes)),
        };
        let progress = reader.step(page, budget, emit);
        if progress != ReadProgress::More || budget.is_spent() {
            return Ok(progress);
        }
    }
    Ok(ReadProgress::End)
}

/// Reads a page of items. The page borrows from the snapshot, so no value is copied. This function
/// charges only skipped items to `budget`. The `ItemsReader` charges the returned items.
///
/// # Errors
/// [`StoreError`] if the snapshot cannot be read, or returns rows out of order.
pub(crate) fn items_page<'s>(
    snapshot: &'s impl Snapshot,
    partition: PartitionHash,
    query: PageQuery<'_>,
    budget: &mut PageBudget,
) -> Result<SourcePage<'s>, StoreError> {
    scan_page(snapshot, partition, query, budget, &mut |_| ())
}

/// Reads a page of items like [`items_page`], and also passes each item that it scans but skips to
/// `on_omitted`.
fn scan_page<'s>(
    snapshot: &'s impl Snapshot,
    partition: PartitionHash,
    query: PageQuery<'_>,
    budget: &mut PageBudget,
    on_omitted: &mut dyn FnMut(&Item<'_>),
) -> Result<SourcePage<'s>, StoreError> {
    let mut page = SourcePage {
        items: Vec::new(),
        upto: None,
    };

    // `left` is charged for every row, and ends the page. `budget` is charged only for the rows
    // that are skipped.
    let mut left = budget.clone();
    let mut visit = |items: &mut Vec<ItemEntry<'s>>, key: Cow<'s, str>, stored: StoredItem<'s>| {
        left.take_item(&key, &stored.item);
        if is_listed(query, &stored) {
            items.push((key, stored.item));
        } else {
            budget.take_item(&key, &stored.item);
            on_omitted(&stored.item);
        }
        left.is_spent()
    };

    match query.selection {
        Selection::Range(range) => {
            let mut visit_row = |sort_key: &'s str, stored: StoredItem<'s>| {
                let is_spent = visit(&mut page.items, Cow::Borrowed(sort_key), stored);
                if is_spent || page.items.len() >= query.items_max {
                    page.upto = Some(Cow::Borrowed(sort_key));
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            };

            if query.with_tombstones {
                snapshot.scan_items(partition, range, &mut visit_row)?;
            } else {
                snapshot.scan_items_skipping_runs(partition, range, &mut visit_row)?;
            }

            let keys = page.items.iter().map(|(key, _)| &**key);
            if !is_page_of_range(range, keys, page.upto.as_deref()) {
                return Err(StoreError::items_out_of_order(partition));
            }
        }
        Selection::Keys(keys) => {
            let mut is_spent = false;
            for (at, sort_key) in keys.iter().enumerate() {
                if at > 0 && (is_spent || at >= query.items_max) {
                    page.upto = Some(Cow::Owned(keys[at - 1].as_str().to_owned()));
                    break;
                }

                let key = ItemKey {
                    partition,
                    sort_key: sort_key.clone(),
                };
                if let Some(stored) = snapshot.stored_item(&key)? {
                    let name = Cow::Owned(sort_key.as_str().to_owned());
                    is_spent = visit(&mut page.items, name, stored);
                }
            }
        }
    }
    Ok(page)
}

/// Returns whether the row passes the filters of `query`, and so belongs in its page.
fn is_listed(query: PageQuery<'_>, stored: &StoredItem<'_>) -> bool {
    let is_unseen =
        |unseen: Unseen| unseen.is_unseen(stored.changed) && stored.item.sibling_count() > 0;
    query.unseen.is_none_or(is_unseen) && (query.with_tombstones || !stored.item.is_tombstone())
}

/// Reads at most `rows_max` partitions of `bucket` in `range` from `snapshot`, stopping early if
/// `budget` is spent.
///
/// # Errors
/// [`StoreError`] if the snapshot cannot be read, or returns rows out of order.
pub(crate) fn index_page(
    snapshot: &impl Snapshot,
    bucket: BucketId,
    range: &KeyRange,
    rows_max: usize,
    budget: &mut PageBudget,
) -> Result<IndexPage, StoreError> {
    let mut page = IndexPage::default();
    snapshot.scan_partitions(bucket, range, &mut |key, state| {
        budget.take(key.len());
        page.rows.push((key.to_owned(), state));
        if page.rows.len() >= rows_max || budget.is_spent() {
            page.upto = Some(key.to_owned());
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;

    let keys = page.rows.iter().map(|(key, _)| key.as_str());
    if !is_page_of_range(range, keys, page.upto.as_deref()) {
        return Err(StoreError::partitions_out_of_order(bucket));
    }
    Ok(page)
}
