//! The console's reads and writes of items. They follow the rules of the K2V calls, but a session
//! takes the place of the access key, and a listing scans a bounded part of the store. The caller
//! has checked the permission.

use super::limits::{INDEX_READ_ROWS_MAX, ITEMS_BYTES_MAX, SCANNED_PAGES_MAX};
use actix_web::HttpResponse;
use std::hash::{Hash, Hasher};
use troupe_base::ids::{BucketId, ItemKey, Partition, SortKey};
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_causality::{ETag, Expiry, Item, Value};
use troupe_control::Control;
use troupe_data_plane::Replicas;
use troupe_gateway::budget::Share;
use troupe_gateway::http::k2v::rules::{
    check_layout, check_serving, check_still_open, checked_value,
};
use troupe_gateway::http::k2v::{Listing, Seconds, requested_expiry, set_if, transaction_of};
use troupe_gateway::http::{ApiError, ResponseBudget, attach_share_if_any};
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_quorum::subscription::QuorumSubscription;
use troupe_shard::{Condition, Watched};
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// The items of all buckets.
#[derive(Clone)]
pub struct ConsoleItems {
    replicas: Replicas,
    control: Control,
    value_bytes_max: usize,
    /// Separate from the budgets of the K2V API, so that neither can use up the other's.
    memory: ResponseBudget,
}

/// The beginning of a listing.
#[derive(Hash)]
pub(super) struct ListingPage<T> {
    /// Keys in order, each with what the caller made of its row.
    pub(super) rows: Vec<(String, T)>,
    /// The `start` that continues the listing; `None` at its end.
    pub(super) next: Option<String>,
}

/// An item as a reader sees it.
pub(super) struct ItemView {
    /// Its distinct values. Empty if it was never written.
    pub(super) values: Vec<ValueView>,
    /// Names this state in a condition.
    pub(super) etag: ETag,
    share: Option<Share>,
}

/// One value of an item.
pub(super) struct ValueView {
    /// `None` for a tombstone.
    pub(super) bytes: Option<Vec<u8>>,
    /// In milliseconds since 1970.
    pub(super) expires: Option<u64>,
}

/// Every write of a value changes the ETag.
impl Hash for ItemView {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.etag.0.hash(hasher);
        self.values
            .iter()
            .for_each(|value| value.bytes.is_some().hash(hasher));
    }
}

impl ItemView {
    /// Counts a response that was made of this item until it is sent.
    pub(super) fn attach_share(self, response: HttpResponse) -> HttpResponse {
        attach_share_if_any(response, self.share)
    }
}

impl ConsoleItems {
    /// Values may have up to `value_bytes_max` bytes.
    pub fn new(replicas: Replicas, control: Control, value_bytes_max: usize) -> ConsoleItems {
        let memory = ResponseBudget::separate(ITEMS_BYTES_MAX);
        ConsoleItems {
            replicas,
            control,
            value_bytes_max,
            memory,
        }
    }

    /// The bucket with this global alias or id.
    pub(super) fn bucket(&self, name: &str) -> Result<BucketId, ApiError> {
        self.control
            .snapshot()
            .resolve_global(name)
            .map(|bucket| bucket.id)
            .ok_or(ApiError::NoSuchBucket)
    }

    /// ReadIndex, for the first [`INDEX_READ_ROWS_MAX`] partitions of a range.
    pub(super) async fn partitions(
        &self,
        bucket: BucketId,
        range: KeyRange,
    ) -> Result<ListingPage<PartitionCounters>, ApiError> {
        self.admit(bucket)?;
        let mut index = self
            .replicas
            .index(bucket, range, Some(INDEX_READ_ROWS_MAX));
        let mut rows = Vec::new();
        loop {
            match index.next().await? {
                IndexEntry::Partition(key, counters, _) => rows.push((key, counters)),
                IndexEntry::End(next) => return Ok(ListingPage { rows, next }),
            }
        }
    }

    /// One query of a ReadBatch, of which only the summary of each item is kept. `listing` must
    /// have a limit. The page ends early, and may be empty, if `summary` accepts few items or they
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

    /// ReadItem.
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

    /// InsertItem, or DeleteItem if the value is a tombstone. It takes effect only if the item
    /// still has `etag`.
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
