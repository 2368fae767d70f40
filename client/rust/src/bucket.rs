//! [`Bucket`], the handle that provides the nine calls of the K2V protocol for one bucket.

use crate::batch::{
    self, BatchDelete, BatchInsert, BatchRead, PartitionCounts, parse_deleted, parse_pages,
};
use crate::call::Call;
use crate::client::{CallResponse, K2vClient};
use crate::error::{Error, InvalidArgument};
use crate::expiry::Expiry;
use crate::future::CallFuture;
use crate::item::{Entry, Item};
use crate::json::TryIntoData;
use crate::poll::{self, Changes, PollRange};
use crate::range::{KeyRange, Page, check_bounds};
use crate::setting::cleaned;
use crate::token::{CausalityToken, SeenMarker};
use futures_util::TryFutureExt;
use std::sync::Arc;
use std::time::Duration;

/// A handle to one bucket on a server, which provides the calls of the K2V protocol. Most
/// applications use the higher-level calls of a [partition](Self::partition) instead. Cloning the
/// handle is cheap.
///
/// Besides the errors that each call documents, every call can fail with an access error
/// ([`Error::AccessDenied`], [`Error::NoSuchBucket`], …) or a transport error ([`Error::Connect`],
/// [`Error::Timeout`], [`Error::Unavailable`], …). A write that failed but may still have been
/// applied returns [`Error::OutcomeUnknown`].
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) client: K2vClient,
    pub(crate) name: Arc<str>,
}

impl K2vClient {
    /// Returns a handle to the bucket `name`, without sending a request. Leading and trailing white
    /// space is removed from the name, as it is from the client's other settings.
    #[must_use]
    pub fn bucket(&self, name: impl Into<String>) -> Bucket {
        Bucket {
            client: self.clone(),
            name: cleaned(&name.into()).into(),
        }
    }

    /// Reads an item of the named bucket. This is a shorthand for [`Bucket::read_item`], with the
    /// arguments used in Garage's K2V guide.
    pub fn read_item(
        &self,
        bucket: impl AsRef<str>,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
    ) -> CallFuture<Item> {
        self.bucket(bucket.as_ref()).read_item(pk, sk)
    }

    /// Writes a value to an item of the named bucket. This is a shorthand for
    /// [`Bucket::insert_item`], with the arguments used in Garage's K2V guide.
    pub fn insert_item(
        &self,
        bucket: impl AsRef<str>,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        value: impl TryIntoData,
        token: Option<&CausalityToken>,
    ) -> CallFuture<()> {
        self.bucket(bucket.as_ref())
            .insert_item(pk, sk, value, token)
    }
}

impl Bucket {
    /// The name of the bucket.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client that sends this bucket's requests.
    #[must_use]
    pub fn client(&self) -> &K2vClient {
        &self.client
    }

    /// Reads an item: its values and the token that covers them. A deleted item reads as a
    /// tombstone.
    ///
    /// # Errors
    /// [`Error::NoSuchKey`] if the item was never written.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::Error;
    /// match bucket.read_item("users", "ann").await {
    ///     Ok(item) if item.is_conflict() => println!("several values: {:?}", item.values),
    ///     Ok(item) => println!("{:?}", item.values),
    ///     Err(Error::NoSuchKey(_)) => println!("never written"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_item(&self, pk: impl AsRef<str>, sk: impl AsRef<str>) -> CallFuture<Item> {
        let call = Call::read_item(&self.name, pk.as_ref(), sk.as_ref());
        self.read(call, CallResponse::item)
    }

    /// Waits until an item has a value that `token` does not cover, and returns the item. Returns
    /// immediately if the item already has such a value.
    ///
    /// Returns `None` if nothing changed within `timeout`. The default timeout is 300 s, and
    /// servers wait for at most 600 s.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use std::time::Duration;
    /// let item = bucket.read_item("users", "ann").await?;
    /// let minute = Some(Duration::from_secs(60));
    /// if let Some(newer) = bucket.poll_item("users", "ann", &item.token, minute).await? {
    ///     println!("now it holds {:?}", newer.values);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn poll_item(
        &self,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        token: &CausalityToken,
        timeout: Option<Duration>,
    ) -> CallFuture<Option<Item>> {
        let call = Call::poll_item(&self.name, pk.as_ref(), sk.as_ref(), token, timeout);
        self.read(call, |answer| {
            answer
                .unless_unchanged()
                .map(CallResponse::item)
                .transpose()
        })
    }

    /// Writes a value. With a token, it replaces the values that the token covers. Without one, it
    /// is added as a concurrent value.
    ///
    /// If the response is lost, the call fails with [`Error::OutcomeUnknown`], unless the
    /// [retry policy](crate::RetryWrites) says otherwise. A retry could store a value again that
    /// another client has already deleted.
    ///
    /// # Errors
    /// [`Error::TooManyConcurrentValues`] if the item holds too many concurrent values to take one more;
    /// [`Error::TooLarge`]; [`Error::InvalidToken`].
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// bucket.insert_item("users", "ann", "first", None).await?;
    /// let item = bucket.read_item("users", "ann").await?;
    /// bucket.insert_item("users", "ann", "second", Some(&item.token)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn insert_item(
        &self,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        value: impl TryIntoData,
        token: Option<&CausalityToken>,
    ) -> CallFuture<()> {
        let call = Call::insert_item(&self.name, pk.as_ref(), sk.as_ref(), value, token);
        self.write(call, CallResponse::nothing)
    }

    /// Deletes the values that `token` covers. A concurrent value that the token does not cover
    /// remains in the item, beside a tombstone.
    ///
    /// # Errors
    /// [`Error::InvalidToken`] if the server does not accept the token.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// let item = bucket.read_item("users", "ann").await?;
    /// bucket.delete_item("users", "ann", &item.token).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_item(
        &self,
        pk: impl AsRef<str>,
        sk: impl AsRef<str>,
        token: &CausalityToken,
    ) -> CallFuture<()> {
        let call = Call::delete_item(&self.name, pk.as_ref(), sk.as_ref(), token);
        self.write(call, CallResponse::nothing)
    }

    /// Lists the partitions that hold at least one value, with their counts. Without a limit, the
    /// server returns all of them. [`partitions`](Self::partitions) lists them page by page.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::KeyRange;
    /// let page = bucket.read_index(&KeyRange::all().prefix("user").limit(100)).await?;
    /// for partition in &page.items {
    ///     println!("{}: {} items", partition.partition_key, partition.entries);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_index(&self, range: &KeyRange) -> CallFuture<Page<PartitionCounts>> {
        let call = Call::read_index(&self.name, range);
        self.read(call, |answer| answer.json(batch::parse))
    }

    /// Writes several values, in any partitions, in one request. The server validates all writes
    /// before it applies any of them.
    ///
    /// The batch is [retried](crate::RetryWrites) only if each of its operations would be. If any
    /// operation has a condition or an expiry, the batch is sent with
    /// [`write_batch`](Self::write_batch).
    ///
    /// # Errors
    /// As [`insert_item`](Self::insert_item).
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::BatchInsert;
    /// bucket
    ///     .insert_batch(&[BatchInsert::new("users", "ann", "1"), BatchInsert::new("users", "bob", "2")])
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn insert_batch(&self, ops: &[BatchInsert]) -> CallFuture<()> {
        if ops
            .iter()
            .any(|op| op.condition.is_some() || op.expiry.and_then(Expiry::parameter).is_some())
        {
            return CallFuture::new(self.write_batch(ops).map_ok(drop));
        }
        self.write(Call::insert_batch(&self.name, ops), CallResponse::nothing)
    }

    /// Reads several ranges or items, of any partitions, and returns one page for each query.
    /// Without a limit, the server returns all items. [`items`](Self::items) reads a range page by
    /// page.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::{BatchRead, KeyRange};
    /// let pages = bucket
    ///     .read_batch(&[
    ///         BatchRead::item("users", "ann"),
    ///         BatchRead::range("log", KeyRange::all().prefix("2026-").limit(100)),
    ///     ])
    ///     .await?;
    /// # drop(pages);
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_batch(&self, queries: &[BatchRead]) -> CallFuture<Vec<Page<Entry>>> {
        let count = queries.len();
        let call = Call::read_batch(&self.name, queries);
        self.read(call, move |answer| {
            answer.json(|body| parse_pages(body, count))
        })
    }

    /// Deletes several ranges or items, in any partitions, and returns the number of deleted items
    /// for each query.
    ///
    /// This is K2V's DeleteBatch: an item survives if it is written or touched during the call.
    /// [`delete_ranges`](Self::delete_ranges) leaves no such item.
    ///
    /// The request is not retried once the server may have received it, except with
    /// [`RetryWrites::Always`](crate::RetryWrites). A retry would return different counts, and
    /// would also delete items that were written in between.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if a prefix, start or end is an empty string. To delete a whole
    /// partition, use [`BatchDelete::all`] without bounds.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::BatchDelete;
    /// let deleted = bucket.delete_batch(&[BatchDelete::all("log").prefix("2025-")]).await?;
    /// println!("{} items deleted", deleted[0]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_batch(&self, queries: &[BatchDelete]) -> CallFuture<Vec<u64>> {
        let call = Call::delete_batch(&self.name, queries);
        self.delete(check_deletions(queries).and(call), queries.len())
    }

    /// Deletes several ranges or items with transactions, and returns the number of deleted items
    /// for each query.
    ///
    /// The deletion is ordered with each partition's other transactions, so it leaves no item that
    /// existed when the call began. A large range is deleted in several transactions.
    /// [Receipts](crate::RECEIPT_PREFIX) stay, unless a query's prefix selects them. A server other
    /// than Troupe runs the call as a [`delete_batch`](Self::delete_batch).
    ///
    /// # Errors
    /// As [`delete_batch`](Self::delete_batch).
    pub fn delete_ranges(&self, queries: &[BatchDelete]) -> CallFuture<Vec<u64>> {
        let call = Call::delete_ranges(&self.name, queries);
        self.delete(check_deletions(queries).and(call), queries.len())
    }

    /// Works like [`Self::delete_batch`], but accepts an empty string as a prefix, start or end, as
    /// the K2V protocol does.
    pub(crate) fn delete_batch_unchecked(&self, queries: &[BatchDelete]) -> CallFuture<Vec<u64>> {
        self.delete(Call::delete_batch(&self.name, queries), queries.len())
    }

    /// Sends a `DeleteBatch` call that has `count` queries.
    fn delete(&self, call: Result<Call, InvalidArgument>, count: usize) -> CallFuture<Vec<u64>> {
        self.write(call, move |answer| {
            answer.json(|body| parse_deleted(body, count))
        })
    }

    /// Waits for changes in a range of one partition.
    ///
    /// Without the marker `seen`, returns the whole range immediately, including tombstones. With a
    /// marker, returns the changes since that marker as soon as there are any, or `None` if nothing
    /// changed within `timeout` (300 s by default). [`watch`](Self::watch) calls this in a loop.
    ///
    /// # Errors
    /// [`Error::InvalidToken`] or [`Error::InvalidRequest`] if the server does not recognize the
    /// marker. After [`Error::MarkerExpired`] or [`Error::MarkerLost`], poll again without a marker
    /// to get the complete content of the range.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::PollRange;
    /// let range = PollRange::all().prefix("2026-");
    /// let Some(now) = bucket.poll_range("log", &range, None, None).await? else { return Ok(()) };
    /// let later = bucket.poll_range("log", &range, Some(&now.marker), None).await?;
    /// # drop(later);
    /// # Ok(())
    /// # }
    /// ```
    pub fn poll_range(
        &self,
        pk: impl AsRef<str>,
        range: &PollRange,
        seen: Option<&SeenMarker>,
        timeout: Option<Duration>,
    ) -> CallFuture<Option<Changes>> {
        let call = Call::poll_range(&self.name, pk.as_ref(), range, seen, timeout);
        let is_whole = seen.is_none();
        self.read(call, move |answer| {
            let parse = |body: &[u8]| poll::parse(body, is_whole);
            answer
                .unless_unchanged()
                .map(|answer| answer.json(parse))
                .transpose()
        })
    }

    /// Returns a future that sends the read `call` and parses the response with `parse`. If `call`
    /// is an error, the future fails with that error without sending anything.
    pub(crate) fn read<T>(
        &self,
        call: Result<Call, InvalidArgument>,
        parse: impl FnOnce(CallResponse) -> Result<T, Error> + Send + 'static,
    ) -> CallFuture<T> {
        let client = self.client.clone();
        CallFuture::new(async move { parse(client.send(&call?).await?) })
    }

    /// Returns a future that sends the write `call` and parses the response with `parse`. If `call`
    /// is an error, the future fails with that error without sending anything.
    pub(crate) fn write<T: Send + 'static>(
        &self,
        call: Result<Call, InvalidArgument>,
        parse: impl Fn(CallResponse) -> Result<T, Error> + Send + Sync + 'static,
    ) -> CallFuture<T> {
        let client = self.client.clone();
        CallFuture::new(async move { client.write(&call?, parse).await })
    }
}

/// Returns an error if a query has an empty prefix, start or end.
fn check_deletions(queries: &[BatchDelete]) -> Result<(), InvalidArgument> {
    let check = |query: &BatchDelete| check_bounds([&query.prefix, &query.start, &query.end]);
    queries.iter().try_for_each(check)
}
