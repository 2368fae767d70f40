//! A handle on one partition: the calls of an application.

use std::time::Duration;

use http::Method;

use crate::batch::{BatchDelete, BatchInsert};
use crate::bucket::Bucket;
use crate::call::Call;
use crate::error::{Error, InvalidArgument};
use crate::item::Item;
use crate::pages::Items;
use crate::range::{KeyRange, check_bounds};
use crate::take::{self, Taken, WireTake};
use crate::token::{CausalityToken, ETag};
use crate::value::{IntoData, Value};
use crate::watch::Watch;
use crate::write::Write;

/// One partition of a bucket, whose items are named by their sort keys.
///
/// The calls rely on Troupe's extensions of K2V: tokens on writes and on missing items, conditions and expiry. With
/// another server they fail with [`Error::Unsupported`] before they write. The calls of [`Bucket`] work with every
/// server, and so does [`resolve`](Self::resolve).
///
/// ```no_run
/// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
/// use std::time::Duration;
/// use k2v_client::{Error, to_json};
/// let users = bucket.partition("users");
/// match users.create("ann", to_json(&["admins"])?).await {
///     Ok(_) => println!("welcome"),
///     Err(Error::PreconditionFailed(_)) => println!("the name is taken"),
///     Err(error) => return Err(error),
/// }
/// let groups: Option<Vec<String>> = users.get("ann").await?.json()?;
/// users.put("guest", to_json(&groups)?).expires_in(Duration::from_secs(3600)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Partition {
    pub(crate) bucket: Bucket,
    pub(crate) key: String,
}

impl Bucket {
    /// A handle on one partition. Nothing is sent yet.
    #[must_use]
    pub fn partition(&self, pk: impl Into<String>) -> Partition {
        Partition { bucket: self.clone(), key: pk.into() }
    }

    /// Reads an item, also one that was never written.
    pub(crate) async fn get(&self, pk: &str, sk: &str) -> Result<Item, Error> {
        self.read_item(pk, sk).await.or_else(never_written)
    }
}

impl Partition {
    /// The partition key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Reads an item. One that was never written has no values, but a token and an ETag like any other.
    pub async fn get(&self, sk: impl AsRef<str>) -> Result<Item, Error> {
        self.bucket.get(&self.key, sk.as_ref()).await
    }

    /// Writes a value in place of those that a [token](Write::token) covers. Given neither a token nor a condition, it
    /// reads the item first. A value that another client writes in between stays as a sibling.
    pub fn put(&self, sk: impl Into<String>, value: impl IntoData) -> Write<'_> {
        self.write(sk.into(), value.into())
    }

    /// Adds a value without a read. Values that the item already has become its siblings.
    pub fn insert(&self, sk: impl Into<String>, value: impl IntoData) -> Write<'_> {
        Write { reads_first: false, ..self.put(sk, value) }
    }

    /// Writes a value only if the item has no live one. Of concurrent creators, one succeeds.
    pub fn create(&self, sk: impl Into<String>, value: impl IntoData) -> Write<'_> {
        self.put(sk, value).if_absent()
    }

    /// Writes a value only if the item is unchanged since the read or write that returned `etag`.
    pub fn replace(&self, sk: impl Into<String>, value: impl IntoData, etag: &ETag) -> Write<'_> {
        self.put(sk, value).if_match(etag)
    }

    /// Deletes the values that a [token](Write::token) covers, or the item if a [condition](Write::if_match) holds.
    /// Given neither, it reads the item first.
    pub fn delete(&self, sk: impl Into<String>) -> Write<'_> {
        self.write(sk.into(), Value::Tombstone)
    }

    /// Deletes the items whose sort keys begin with `prefix`, and returns their number. For other ranges and the whole
    /// partition, see [`Bucket::delete_batch`].
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix is empty.
    pub async fn delete_prefix(&self, prefix: impl Into<String>) -> Result<u64, Error> {
        let deleted = self.bucket.delete_batch(&[BatchDelete::all(&self.key).prefix(prefix)]).await?;
        Ok(deleted.into_iter().sum())
    }

    /// Reads and deletes the first items of a range in one step, so that each value goes to at most one client.
    ///
    /// It takes one item unless the range has a limit (at most 1,000). It may return fewer, but none only if the range
    /// is empty.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`], items may be deleted that no client has received.
    /// [`Error::InvalidArgument`] if the prefix, start or end of the range is empty.
    pub async fn take(&self, range: &KeyRange) -> Result<Vec<Taken>, Error> {
        check_bounds([&range.prefix, &range.start, &range.end])?;
        self.send_take(&WireTake { range, single_item: false }).await
    }

    /// Reads and deletes one item in one step. `None` if it has no live value.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub async fn take_item(&self, sk: impl Into<String>) -> Result<Option<Taken>, Error> {
        let sk = Some(sk.into()).filter(|sk| !sk.is_empty()).ok_or(InvalidArgument::EmptySortKey)?;
        let range = KeyRange::all().start(sk);
        Ok(self.send_take(&WireTake { range: &range, single_item: true }).await?.pop())
    }

    /// Waits until the item differs from the read or write that returned `token`, and reads it. `None` if nothing
    /// changed within the timeout (1 to 600 s).
    pub async fn poll(
        &self,
        sk: impl AsRef<str>,
        token: &CausalityToken,
        timeout: Duration,
    ) -> Result<Option<Item>, Error> {
        let polled = self.bucket.poll_item(&self.key, sk, token, Some(timeout)).await;
        polled.or_else(|error| never_written(error).map(Some))
    }

    /// Waits until the item has a live value, and reads it. The item need not exist yet. To give up, drop the future,
    /// as `tokio::time::timeout` does.
    pub async fn wait_for(&self, sk: impl AsRef<str>) -> Result<Item, Error> {
        let sk = sk.as_ref();
        let mut item = self.get(sk).await?;
        while item.is_tombstone() {
            item = self.poll(sk, &item.token, crate::limits::WATCH_POLL_TIMEOUT).await?.unwrap_or(item);
        }
        Ok(item)
    }

    /// The items with their ETags, as a stream: see [`Bucket::items`].
    pub fn items(&self) -> Items {
        self.bucket.items(&self.key).etags()
    }

    /// The content and then every change, with ETags, as a stream: see [`Bucket::watch`].
    pub fn watch(&self) -> Watch {
        self.bucket.watch(&self.key).etags()
    }

    /// A URL at which any HTTP client can `GET` the item without credentials. Nothing is sent.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `valid_for` exceeds seven days.
    pub fn presign_get(&self, sk: impl AsRef<str>, valid_for: Duration) -> Result<String, Error> {
        self.presign(Method::GET, sk.as_ref(), valid_for)
    }

    /// A URL at which any HTTP client can `PUT` any value without credentials. The client may add the header of a
    /// token. Nothing is sent.
    ///
    /// # Errors
    /// As [`presign_get`](Self::presign_get).
    pub fn presign_put(&self, sk: impl AsRef<str>, valid_for: Duration) -> Result<String, Error> {
        self.presign(Method::PUT, sk.as_ref(), valid_for)
    }

    pub(crate) fn write(&self, sk: String, value: Value) -> Write<'_> {
        Write { bucket: &self.bucket, op: BatchInsert::new(&self.key, sk, value), reads_first: true }
    }

    async fn send_take(&self, query: &WireTake<'_>) -> Result<Vec<Taken>, Error> {
        let call = Call::take(&self.bucket.name, &self.key, query)?;
        self.bucket.client.write(&call, |answer| answer.json(take::parse)).await
    }

    fn presign(&self, method: Method, sk: &str, valid_for: Duration) -> Result<String, Error> {
        let call = Call { method, ..Call::read_item(&self.bucket.name, &self.key, sk)? };
        self.bucket.client.presign(&call, valid_for)
    }
}

/// Turns the error for an item that was never written into an item without values.
fn never_written(error: Error) -> Result<Item, Error> {
    let Error::NoSuchKey(remote) = error else { return Err(error) };
    let token = remote.token.ok_or(Error::Unsupported)?;
    Ok(Item { token, values: Vec::new(), etag: remote.etag, expires: Vec::new() })
}
