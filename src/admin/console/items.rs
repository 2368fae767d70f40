//! Reads and writes items for the console. The operations follow the rules of the K2V API, except
//! that a console session replaces the access key, and a listing scans only a bounded part of the
//! store. The caller must have checked the session's permission.

use super::limits::{INDEX_READ_ROWS_MAX, ITEMS_BYTES_MAX, SCANNED_PAGES_MAX};
use actix_web::HttpResponse;
use std::hash::{Hash, Hasher};
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_causality::{ETag, Expiry, Item, Value};
use troupe_control::Control;
use troupe_data_plane::Replicas;
use troupe_gateway::budget::Share;
use troupe_gateway::http::k2v::rules::{
    check_layout, check_serving, check_still_open, checked_value,
};
use troupe_gateway::http::k2v::{
    Listing, Seconds, requested_expiry, set_if, transaction_of, without_receipts,
};
use troupe_gateway::http::{ApiError, ResponseBudget, attach_share_if_any};
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_quorum::subscription::QuorumSubscription;
use troupe_shard::{Condition, Watched};
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// The console's access to the items of all buckets.
#[derive(Clone)]
pub struct ConsoleItems {
    replicas: Replicas,
    control: Control,
    value_bytes_max: usize,
    /// The memory budget for the console's reads. It is separate from the K2V API's budgets, so
    /// that neither can exhaust the other's memory.
    memory: ResponseBudget,
}

/// One page of a listing of partitions or items.
#[derive(Hash)]
pub(super) struct ListingPage<T> {
    /// The keys in listing order, each with its row data.
    pub(super) rows: Vec<(String, T)>,
    /// The key at which the next page starts, or `None` if this is the last page.
    pub(super) next: Option<String>,
}

/// The values and ETag of an item, as read for a console page.
pub(super) struct ItemView {
    /// The item's distinct values. Empty if the item does not exist.
    pub(super) values: Vec<ValueView>,
    /// The item's ETag, with which a later write can require that the item is unchanged.
    pub(super) etag: ETag,
    share: Option<Share>,
}

/// One value of an item.
pub(super) struct ValueView {
    /// The value's bytes, or `None` for a tombstone.
    pub(super) bytes: Option<Vec<u8>>,
    /// The value's expiry time in milliseconds since 1970, or `None` if it does not expire.
    pub(super) expires: Option<u64>,
}

/// Hashes the ETag instead of the values' bytes, because every write of a value changes the ETag.
impl Hash for ItemView {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.etag.0.hash(hasher);
        self.values
            .iter()
            .for_each(|value| value.bytes.is_some().hash(hasher));
    }
}

impl ItemView {
    /// Attaches this item's share of the memory budget to `response`, so that the memory stays
    /// reserved until the response has been sent.
    pub(super) fn attach_share(self, response: HttpResponse) -> HttpResponse {
        attach_share_if_any(response, self.share)
    }
}

impl ConsoleItems {
    /// Creates the console's access to items. Writes of values larger than `value_bytes_max` are
    /// rejected.
    pub fn new(replicas: Replicas, control: Control, value_bytes_max: usize) -> ConsoleItems {
        let memory = ResponseBudget::separate(ITEMS_BYTES_MAX);
        ConsoleItems {
            replicas,
            control,
            value_bytes_max,
            memory,
        }
    }

    /// Returns the id of the bucket whose global alias or id is `name`.
    pub(super) fn bucket(&self, name: &str) -> Result<BucketId, ApiError> {
        self.control
            .snapshot()
            .resolve_global(name)
            .map(|bucket| bucket.id)
            .ok_or(ApiError::NoSuchBucket)
    }

    /// Lists the first [`INDEX_READ_ROWS_MAX`] partitions in `range` with their counters, like the
    /// K2V call `ReadIndex`.
    pub(super) async fn index(
        &self,
        bucket: BucketId,
        range: KeyRange,
    ) -> Result<ListingPage<PartitionCounters>, ApiError> {
        self.admit(bucket)?;
        let mut index = self
            .replicas
            .index(bucket, range, Some(INDEX_READ_ROWS_MAX));
        let mut rows = Vec::new();
        let next = loop {
            match index.next().await? {
                IndexEntry::Partition(key, counters, _) => rows.push((key, counters)),
                IndexEntry::End(next) => break next,
            }
        };
        Ok(ListingPage { rows, next })
    }

    /// Lists partitions like [`ConsoleItems::index`], but does not count the receipts of local
    /// copies. That costs a read of each partition.
    pub(super) async fn partitions(
        &self,
        bucket: BucketId,
        range: KeyRange,
    ) -> Result<ListingPage<PartitionCounters>, ApiError> {
        let ListingPage { rows, next } = self.index(bucket, range).await?;
        let partition = |key: &str| Some(Partition::new(bucket, PartitionKey::new(key).ok()?));
        let read =
            async |bytes_max| without_receipts(&self.replicas, partition, &rows, bytes_max).await;
        let (rows, _) = self.memory.read(PAGE_BYTES_MAX, read).await?;
        Ok(ListingPage { rows, next })
    }

    /// Lists items of a partition, like one query of the K2V call `ReadBatch`. Keeps only the
    /// result of `summary` for each item, and skips items for which it returns `None`. `listing`
    /// must have a limit.
    ///
    /// The scan stops after [`SCANNED_PAGES_MAX`] pages of the store. The result can therefore be
    /// short or empty even though more items follow, if `summary` accepts few items or the items
    /// are large.
    pub(super) async fn items<T: Send>(
        &self,
        partition: &Partition,
        listing: &Listing,
        with_tombstones: bool,
        summary: impl Fn(&str, &Item<'_>) -> Option<T> + Sync,
    ) -> Result<ListingPage<T>, ApiError> {
        self.admit(partition.bucket)?;
        let filter = ItemFilter {
            with_tombstones,
            ..ItemFilter::default()
        };
        let mut reader = ItemsReader::new(Selection::Range(listing.range()?), filter, None);
        let mut page = ListingPage {
            rows: Vec::new(),
            next: None,
        };

        let mut pages = 0;
        while page.next.is_none() {
            pages += 1;
            let read = async |item_bytes_max| {
                let mut emit = |sort_key: &str, item: &Item<'_>| {
                    let is_full = Some(page.rows.len() as u64) == listing.limit;
                    if is_full || pages > SCANNED_PAGES_MAX {
                        page.next.get_or_insert_with(|| sort_key.to_owned());
                    } else {
                        page.rows
                            .extend(summary(sort_key, item).map(|row| (sort_key.to_owned(), row)));
                    }
                };
                let limits = PageLimits {
                    item_bytes_max,
                    ..PageLimits::default()
                };
                self.replicas
                    .read_range(
                        partition,
                        &mut reader,
                        limits,
                        &mut PageBudget::new(limits),
                        &mut emit,
                    )
                    .await
            };

            if self.memory.read(PAGE_BYTES_MAX, read).await?.0 != ReadProgress::More {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(page)
    }

    /// Reads one item, like the K2V call `ReadItem`.
    pub(super) async fn read(
        &self,
        partition: &Partition,
        sort_key: &SortKey,
    ) -> Result<ItemView, ApiError> {
        self.admit(partition.bucket)?;
        let key = ItemKey {
            partition: partition.hash,
            sort_key: sort_key.clone(),
        };
        let render = |item: &Item<'_>| {
            let view = |value: &Value<'_>| ValueView {
                bytes: value.bytes().map(<[u8]>::to_vec),
                expires: value.expiry().map(Expiry::unix_ms),
            };
            (item.values().into_iter().map(view).collect(), item.etag())
        };

        let (((values, etag), _), share) = self
            .memory
            .read_item(&self.replicas, partition, &key, render)
            .await?;
        Ok(ItemView {
            values,
            etag,
            share,
        })
    }

    /// Writes `value` to an item, or deletes the item if `value` is a tombstone. This is a
    /// conditional write, which fails unless the item's ETag is still `etag`.
    pub(super) async fn write(
        &self,
        partition: &Partition,
        sort_key: &SortKey,
        etag: ETag,
        value: ValueView,
    ) -> Result<(), ApiError> {
        self.admit(partition.bucket)?;
        let expiry = requested_expiry(None, value.expires.map(Seconds::from_ms), Default::default)?;
        let value = value.bytes.map_or(Ok(Value::Tombstone), |bytes| {
            checked_value(bytes, expiry, self.value_bytes_max)
        })?;
        check_still_open(&self.control, partition.bucket).map_err(|_| ApiError::BucketClosing)?;
        let write = set_if(sort_key.clone(), Condition::Matches(etag), value);
        self.replicas
            .transact(transaction_of(partition.clone(), None, vec![write]))
            .await?;
        check_still_open(&self.control, partition.bucket)
    }

    /// Subscribes to the changes of a range.
    pub(super) async fn subscribe(
        &self,
        partition: &Partition,
        listing: &Listing,
    ) -> Result<QuorumSubscription, ApiError> {
        self.admit(partition.bucket)?;
        Ok(self
            .replicas
            .subscribe(Watched::Range(partition.hash, listing.range()?))
            .await?)
    }

    fn admit(&self, bucket: BucketId) -> Result<(), ApiError> {
        check_serving(&self.control)?;
        let control = self.control.snapshot();
        control.bucket(bucket).ok_or(ApiError::NoSuchBucket)?;
        check_layout(&control)
    }
}
