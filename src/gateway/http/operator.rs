//! K2V reads and writes without an access key, for the console. The caller has checked the permission. The ranges, the
//! conditions, the limits and the errors are those of the K2V calls.

use super::grant::check_serving;
use super::limits::{OPERATOR_BYTES_MAX, OPERATOR_PAGES_MAX};
use super::response_budget::{ResponseBudget, settle_any};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::budget::{Budget, Share};
use actix_web::HttpResponse;
use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use troupe_base::ids::{BucketId, ItemKey, Partition, SortKey};
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_causality::{Context, ETag, Expiry, Item, Value};
use troupe_control::Control;
use troupe_replication::Replicas;
use troupe_replication::index::shell::IndexEntry;
use troupe_replication::poll::shell::QuorumSubscription;
use troupe_replication::range_read::core::{ItemFilter, ItemsReader, ReadProgress};
use troupe_replication::range_read::cursor::{PageBudget, PageLimits, Selection};
use troupe_shard::{Condition, ItemWrite, Watched, WriteError};
use troupe_store::counters::PartitionCounters;

pub use super::error::ApiError;
pub use super::k2v::listing::Listing;

/// The items of all buckets.
#[derive(Clone)]
pub struct OperatorItems {
    replicas: Replicas,
    control: Control,
    value_bytes_max: usize,
    /// Separate from the budgets of the K2V API, so that neither can use up the other's.
    memory: ResponseBudget,
}

/// The beginning of a listing.
#[derive(Hash)]
pub struct ListingPage<T> {
    /// Keys in order, each with what the caller made of its row.
    pub rows: Vec<(String, T)>,
    /// The `start` that continues the listing; `None` at its end.
    pub next: Option<String>,
}

/// An item as a reader sees it.
pub struct ItemView {
    /// Its distinct values. Empty if it was never written.
    pub values: Vec<ValueView>,
    /// Names this state in a condition.
    pub etag: ETag,
    share: Option<Share>,
}

/// One value of an item.
pub struct ValueView {
    /// `None` for a tombstone.
    pub bytes: Option<Vec<u8>>,
    /// In seconds since 1970.
    pub expires: Option<u64>,
}

/// Every write of a value changes the ETag.
impl Hash for ItemView {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.etag.0.hash(hasher);
        self.values.iter().for_each(|value| value.bytes.is_some().hash(hasher));
    }
}

impl ItemView {
    /// Counts a response that was made of this item until it is sent.
    pub fn settle(self, response: HttpResponse) -> HttpResponse {
        settle_any(response, self.share)
    }
}

/// When a live value expires, in seconds since 1970.
pub fn expiry_of(value: &Value<'_>) -> Option<u64> {
    value.bytes().and(value.expiry()).map(Expiry::unix_seconds)
}

impl OperatorItems {
    /// Has its own memory budget, apart from the clients'.
    pub fn new(replicas: Replicas, control: Control, value_bytes_max: usize) -> OperatorItems {
        let memory = ResponseBudget::of_operators(&Budget::new(2 * OPERATOR_BYTES_MAX, OPERATOR_BYTES_MAX));
        OperatorItems { replicas, control, value_bytes_max, memory }
    }

    /// The bucket with this global alias or id.
    pub fn bucket(&self, name: &str) -> Result<BucketId, ApiError> {
        self.control.snapshot().resolve_global(name).map(|bucket| bucket.id).ok_or(ApiError::NoSuchBucket)
    }

    /// ReadIndex. `listing` must have a limit.
    pub async fn partitions(
        &self,
        bucket: BucketId,
        listing: &Listing,
    ) -> Result<ListingPage<PartitionCounters>, ApiError> {
        self.admit(bucket)?;
        let (mut index, mut rows) =
            (self.replicas.index(bucket, listing.range()?, listing.limit), Vec::new());
        loop {
            match index.next().await? {
                IndexEntry::Partition(key, counters) => rows.push((key, counters)),
                IndexEntry::End(next) => return Ok(ListingPage { rows, next }),
            }
        }
    }

    /// One query of a ReadBatch, of which only the summary of each item is kept. `listing` must have a limit. The page
    /// ends early, and may be empty, if `summary` accepts few items or they are large.
    pub async fn items<T: Send>(
        &self,
        partition: &Partition,
        listing: &Listing,
        with_tombstones: bool,
        summary: impl Fn(&Item<'_>) -> Option<T> + Sync,
    ) -> Result<ListingPage<T>, ApiError> {
        self.admit(partition.bucket)?;
        let filter = ItemFilter { with_tombstones, ..ItemFilter::default() };
        let mut reader = ItemsReader::new(Selection::Range(listing.range()?), filter, None);
        let mut page = ListingPage { rows: Vec::new(), next: None };
        let mut pages = 0;
        while page.next.is_none() {
            pages += 1;
            let read = async |item_bytes_max| {
                let mut emit = |sort_key: &str, item: &Item<'_>| {
                    if Some(page.rows.len() as u64) == listing.limit || pages > OPERATOR_PAGES_MAX {
                        page.next.get_or_insert_with(|| sort_key.to_owned());
                    } else {
                        page.rows.extend(summary(item).map(|row| (sort_key.to_owned(), row)));
                    }
                };
                let limits = PageLimits { item_bytes_max, ..PageLimits::default() };
                self.replicas
                    .read_range(partition, &mut reader, limits, &mut PageBudget::new(limits), &mut emit)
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
    pub async fn read(&self, partition: &Partition, sort_key: &SortKey) -> Result<ItemView, ApiError> {
        self.admit(partition.bucket)?;
        let key = ItemKey { partition: partition.hash, sort_key: sort_key.clone() };
        let render = |item: &Item<'_>| {
            let view = |value: &Value<'_>| ValueView {
                bytes: value.bytes().map(<[u8]>::to_vec),
                expires: expiry_of(value),
            };
            (item.values().into_iter().map(view).collect(), item.etag())
        };
        let read = async |bytes_max| self.replicas.read_item(partition, &key, bytes_max, &render).await;
        let (((values, etag), _), share) = self.memory.read(UNCOUNTED_BYTES_MAX, read).await?;
        Ok(ItemView { values, etag, share })
    }

    /// InsertItem, or DeleteItem if the value is a tombstone. It takes effect only if the item still has `etag`.
    pub async fn write(
        &self,
        partition: &Partition,
        sort_key: &SortKey,
        etag: ETag,
        value: ValueView,
    ) -> Result<(), ApiError> {
        self.admit(partition.bucket)?;
        if value.bytes.as_ref().is_some_and(|bytes| bytes.len() > self.value_bytes_max) {
            return Err(ApiError::ValueTooLarge { bytes_max: self.value_bytes_max });
        }
        let is_open = || self.control.snapshot().bucket(partition.bucket).is_some_and(|b| b.closed.is_none());
        if !is_open() {
            return Err(ApiError::BucketClosing);
        }
        let too_late = || ApiError::Parameter { name: "expires", rule: "must be before the year 10000" };
        let expiry = value.expires.map(|seconds| Expiry::at(seconds).ok_or_else(too_late)).transpose()?;
        let value = match (value.bytes, expiry) {
            (None, _) => Value::Tombstone,
            (Some(bytes), None) => Value::Bytes(Cow::Owned(bytes)),
            (Some(bytes), Some(expiry)) => Value::Expiring(Cow::Owned(bytes), expiry),
        };
        let write = ItemWrite {
            partition: partition.clone(),
            sort_key: sort_key.clone(),
            context: Context::empty(),
            value,
            condition: Some(Condition::Matches(etag)),
        };
        self.replicas.write(&self.replicas.layout(), partition.shard(), Arc::new(vec![write])).await?;
        if is_open() { Ok(()) } else { Err(ApiError::BucketClosedMeanwhile) }
    }

    /// Subscribes to the changes of a range.
    pub async fn subscribe(
        &self,
        partition: &Partition,
        listing: &Listing,
    ) -> Result<QuorumSubscription, ApiError> {
        self.admit(partition.bucket)?;
        Ok(self.replicas.subscribe(Watched::Range(partition.hash, listing.range()?)).await?)
    }

    fn admit(&self, bucket: BucketId) -> Result<(), ApiError> {
        check_serving(&self.control)?;
        let control = self.control.snapshot();
        control.bucket(bucket).ok_or(ApiError::NoSuchBucket)?;
        if control.layout.is_assigned() { Ok(()) } else { Err(WriteError::NoLayout.into()) }
    }
}
