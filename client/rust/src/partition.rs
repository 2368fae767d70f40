//! [`Partition`], the handle that provides the high-level calls that most applications use.

use crate::batch::{BatchDelete, BatchInsert};
use crate::bucket::Bucket;
use crate::call::Call;
use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::events::Events;
use crate::future::CallFuture;
use crate::item::Item;
use crate::json::TryIntoData;
use crate::limits;
use crate::op::WireTake;
use crate::pages::Items;
use crate::range::KeyRange;
use crate::throttle::Throttle;
use crate::token::CausalityToken;
use crate::write::Insert;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, TryFutureExt};
use http::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A handle to one partition of a bucket. Its methods identify items by their sort keys.
///
/// The methods rely on Troupe's extensions of K2V: transactions, expiry, and causality tokens for
/// writes and missing items. With another server they fail with [`Error::Unsupported`] before they
/// write anything. The methods of [`Bucket`] work with every server, and so does
/// [`resolve`](Self::resolve).
///
/// The exception is an [`insert`](Self::insert) with an access key that lacks read permission,
/// because the client cannot check the server beforehand. A server without the extensions then
/// stores the value without its expiry, and the call fails with [`Error::OutcomeUnknown`].
///
/// ```no_run
/// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
/// use std::time::Duration;
/// use k2v_client::{AsJson, Error};
/// let users = bucket.partition("users");
/// match users.create("ann", AsJson(["admins"])).await {
///     Ok(_) => println!("welcome"),
///     Err(Error::PreconditionFailed(_)) => println!("the name is taken"),
///     Err(error) => return Err(error),
/// }
/// let groups: Option<Vec<String>> = users.get("ann").await?.json()?;
/// users.set("guest", AsJson(&groups)).expires_in(Duration::from_secs(3600)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Partition {
    pub(crate) bucket: Bucket,
    pub(crate) key: Arc<str>,
}

impl Bucket {
    /// Returns a handle to the partition `pk`. No request is sent.
    #[must_use]
    pub fn partition(&self, pk: impl Into<String>) -> Partition {
        Partition {
            bucket: self.clone(),
            key: pk.into().into(),
        }
    }

    /// Reads an item like `read_item`, but returns an item without values instead of an error if
    /// the item was never written.
    pub(crate) fn get(&self, pk: &str, sk: &str) -> CallFuture<Item> {
        CallFuture::new(
            self.read_item(pk, sk)
                .map(|read| read.or_else(never_written)),
        )
    }
}

impl Partition {
    /// The partition key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Reads an item. If the item was never written, the result has no values, but still has a
    /// causality token and an ETag.
    pub fn get(&self, sk: impl AsRef<str>) -> CallFuture<Item> {
        self.bucket.get(&self.key, sk.as_ref())
    }

    /// Writes a value with K2V's plain write, which is not a transaction.
    ///
    /// The write replaces the values that its [token](Insert::token) covers, and all other values
    /// remain as siblings. Use [`set`](Self::set) to replace all values.
    pub fn insert(&self, sk: impl Into<String>, value: impl TryIntoData) -> Insert {
        let op = value
            .try_into_data()
            .map(|data| BatchInsert::new(self.key(), sk, data));
        Insert::new(&self.bucket, op.map_err(InvalidArgument::Value))
    }

    /// Deletes the items whose sort keys begin with `prefix`, and returns their number. For the
    /// guarantees, other ranges and the whole partition, see [`Bucket::delete_ranges`].
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix is empty.
    pub fn delete_prefix(&self, prefix: impl Into<String>) -> CallFuture<u64> {
        let deletion = self
            .bucket
            .delete_ranges(&[BatchDelete::all(self.key()).prefix(prefix)]);
        CallFuture::new(deletion.map_ok(|deleted| deleted.into_iter().sum()))
    }

    /// Waits until the item has changed since the read or write that returned `token`, and returns
    /// the item.
    ///
    /// Returns `None` only if nothing changed within `timeout`, which is rounded up to whole
    /// seconds. If the node that serves the poll stops, the poll continues on another node, and
    /// fails if no node responds.
    pub fn poll(
        &self,
        sk: impl AsRef<str>,
        token: &CausalityToken,
        timeout: Duration,
    ) -> CallFuture<Option<Item>> {
        let partition = self.clone();
        let sk = sk.as_ref().to_owned();
        let token = token.clone();
        CallFuture::new(async move {
            let started = Instant::now();
            loop {
                let left = timeout.saturating_sub(started.elapsed());
                let part = Some(left.min(limits::POLL_TIMEOUT_DEFAULT));
                let polled = partition
                    .bucket
                    .poll_item(partition.key(), &sk, &token, part)
                    .await;
                let item = polled.or_else(|error| never_written(error).map(Some))?;
                if item.is_some() || started.elapsed() >= timeout {
                    return Ok(item);
                }

                // A node that is shutting down ends polls early, so wait briefly and poll again.
                tokio::time::sleep(limits::BACKOFF_BASE).await;
            }
        })
    }

    /// Waits until the item has a value that is not a tombstone, and returns the item. The item
    /// need not exist yet. To stop waiting, drop the future, for example with
    /// `tokio::time::timeout`.
    pub fn wait_for(&self, sk: impl AsRef<str>) -> CallFuture<Item> {
        let partition = self.clone();
        let sk = sk.as_ref().to_owned();
        CallFuture::new(async move {
            let mut item = partition.get(&sk).await?;
            while item.is_tombstone() {
                item = partition
                    .poll(&sk, &item.token, limits::WATCH_POLL_TIMEOUT)
                    .await?
                    .unwrap_or(item);
            }
            Ok(item)
        })
    }

    /// Returns a stream of the partition's items, including their ETags. See [`Bucket::items`].
    pub fn items(&self) -> Items {
        self.bucket.items(self.key()).etags()
    }

    /// Returns a stream of the sort keys in `range`, without deleted items. No values are
    /// transferred.
    pub fn keys(&self, range: KeyRange) -> BoxStream<'static, Result<String, Error>> {
        self.bucket.items(self.key()).range(range).keys()
    }

    /// Returns a stream of the partition's current items, followed by every change. See
    /// [`Bucket::watch_partitions`].
    pub fn watch(&self) -> Events {
        self.bucket.watch_partitions([self.key()])
    }

    /// Returns a presigned URL with which any HTTP client can `GET` the item without credentials.
    /// No request is sent.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `valid_for` exceeds seven days.
    pub fn presign_get(&self, sk: impl AsRef<str>, valid_for: Duration) -> Result<String, Error> {
        self.presign(Method::GET, sk.as_ref(), valid_for)
    }

    /// Returns a presigned URL with which any HTTP client can `PUT` any value into the item without
    /// credentials. That client may add a causality token header. No request is sent.
    ///
    /// # Errors
    /// As [`presign_get`](Self::presign_get).
    pub fn presign_put(&self, sk: impl AsRef<str>, valid_for: Duration) -> Result<String, Error> {
        self.presign(Method::PUT, sk.as_ref(), valid_for)
    }

    pub(crate) async fn send_take<T>(
        &self,
        range: &KeyRange,
        lease: Option<Duration>,
        wait: Duration,
        parse: impl Fn(&[u8]) -> Result<Vec<T>, InvalidResponse>,
    ) -> Result<Vec<T>, Error> {
        let started = Instant::now();
        let mut throttle = Throttle::within(wait);
        loop {
            // One request waits for at most `TAKE_WAIT_MAX`, so a longer wait needs several
            // requests.
            let part = wait
                .saturating_sub(started.elapsed())
                .min(limits::TAKE_WAIT_MAX);
            let take = WireTake {
                range,
                lease: lease.map(Into::into),
                wait: (!part.is_zero()).then(|| part.into()),
                cancel: false,
            };
            let call = Call::take(&self.bucket.name, &self.key, &take)?;

            let error = match self
                .bucket
                .client
                .write(&call, |answer| answer.json(&parse))
                .await
            {
                Ok(taken) if taken.is_empty() && started.elapsed() < wait => continue,
                Ok(taken) => return Ok(taken),
                Err(error) => error,
            };
            throttle.wait_out(error, started.elapsed()).await?;
        }
    }

    fn presign(&self, method: Method, sk: &str, valid_for: Duration) -> Result<String, Error> {
        let call = Call {
            method,
            ..Call::read_item(&self.bucket.name, &self.key, sk)?
        };
        self.bucket.client.presign(&call, valid_for)
    }
}

/// Converts an [`Error::NoSuchKey`] into an item without values, and returns any other error
/// unchanged.
///
/// Fails with [`Error::Unsupported`] if the response has no causality token, which means that the
/// server is not Troupe.
fn never_written(error: Error) -> Result<Item, Error> {
    let Error::NoSuchKey(remote) = error else {
        return Err(error);
    };
    let token = remote.token.ok_or(Error::Unsupported)?;
    Ok(Item {
        token,
        values: Vec::new(),
        etag: remote.etag,
        expires: Vec::new(),
    })
}
