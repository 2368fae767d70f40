//! A handle on one partition: the calls of an application.

use crate::batch::{BatchDelete, BatchInsert};
use crate::bucket::Bucket;
use crate::call::Call;
use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::events::Events;
use crate::future::CallFuture;
use crate::item::Item;
use crate::json::TryIntoData;
use crate::op::{Taken, WireTake};
use crate::pages::Items;
use crate::range::{KeyRange, check_bounds};
use crate::throttle::Throttle;
use crate::token::CausalityToken;
use crate::write::Insert;
use crate::{limits, op};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, TryFutureExt};
use http::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// One partition of a bucket, whose items are named by their sort keys.
///
/// The calls rely on Troupe's extensions of K2V: transactions, expiry, and tokens on writes and
/// missing items. With another server they fail with [`Error::Unsupported`] before they write. The
/// calls of [`Bucket`] work with every server, and so does [`resolve`](Self::resolve).
///
/// The exception is an [`insert`](Self::insert) by a key that may not read, which cannot find out
/// beforehand. Such a server stores the value without its expiry, and the error is
/// [`Error::OutcomeUnknown`].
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
    /// A handle on one partition. Nothing is sent yet.
    #[must_use]
    pub fn partition(&self, pk: impl Into<String>) -> Partition {
        Partition {
            bucket: self.clone(),
            key: pk.into().into(),
        }
    }

    /// Reads an item, also one that was never written.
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

    /// Reads an item. One that was never written has no values, but a token and an ETag like any
    /// other.
    pub fn get(&self, sk: impl AsRef<str>) -> CallFuture<Item> {
        self.bucket.get(&self.key, sk.as_ref())
    }

    /// K2V's plain write. It replaces the values that its [token](Insert::token) covers, and all
    /// others become its siblings. [`set`](Self::set) leaves none.
    pub fn insert(&self, sk: impl Into<String>, value: impl TryIntoData) -> Insert {
        let op = value
            .try_into_data()
            .map(|data| BatchInsert::new(self.key(), sk, data));
        Insert::new(&self.bucket, op.map_err(InvalidArgument::Value))
    }

    /// Deletes the items whose sort keys begin with `prefix`, and returns their number. For other
    /// ranges and the whole partition, see [`Bucket::delete_batch`].
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix is empty.
    pub fn delete_prefix(&self, prefix: impl Into<String>) -> CallFuture<u64> {
        let deletion = self
            .bucket
            .delete_batch(&[BatchDelete::all(self.key()).prefix(prefix)]);
        CallFuture::new(deletion.map_ok(|deleted| deleted.into_iter().sum()))
    }

    /// Reads and deletes the first items of a range in one step, so that each value goes to at most
    /// one client.
    ///
    /// It takes one item unless the range has a limit (at most 1,000). It may return fewer, but
    /// none only if the range is empty.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`], or if the future is dropped, items may be deleted that no
    /// client has received. A [`Queue`](crate::Queue) loses none. [`Error::InvalidArgument`] if the
    /// prefix, start or end of the range is empty.
    pub fn take(&self, range: &KeyRange) -> CallFuture<Vec<Taken>> {
        self.take_waiting(range, Duration::ZERO)
    }

    /// Like [`take`](Self::take), but waits up to `wait` for the range to have an item.
    pub fn take_waiting(&self, range: &KeyRange, wait: Duration) -> CallFuture<Vec<Taken>> {
        let partition = self.clone();
        let range = range.clone();
        CallFuture::new(async move {
            check_bounds([&range.prefix, &range.start, &range.end])?;
            partition
                .send_take(&range, None, wait, op::parse_taken)
                .await
        })
    }

    /// Waits until the item differs from the read or write that returned `token`, and reads it.
    /// `None` only if nothing changed within the timeout, which is rounded up to a second. If its
    /// node stops, the poll goes on through another, and fails if none answers.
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

                // A node that is stopping answers early.
                tokio::time::sleep(limits::BACKOFF_BASE).await;
            }
        })
    }

    /// Waits until the item has a live value, and reads it. The item need not exist yet. To give
    /// up, drop the future, as `tokio::time::timeout` does.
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

    /// The items with their ETags, as a stream: see [`Bucket::items`].
    pub fn items(&self) -> Items {
        self.bucket.items(self.key()).etags()
    }

    /// The sort keys of the live items of a range, as a stream. No values are transferred.
    pub fn keys(&self, range: KeyRange) -> BoxStream<'static, Result<String, Error>> {
        self.bucket.items(self.key()).range(range).keys()
    }

    /// The content and then every change: see [`Bucket::watch_partitions`].
    pub fn watch(&self) -> Events {
        self.bucket.watch_partitions([self.key()])
    }

    /// A URL at which any HTTP client can `GET` the item without credentials. Nothing is sent.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `valid_for` exceeds seven days.
    pub fn presign_get(&self, sk: impl AsRef<str>, valid_for: Duration) -> Result<String, Error> {
        self.presign(Method::GET, sk.as_ref(), valid_for)
    }

    /// A URL at which any HTTP client can `PUT` any value without credentials. The client may add
    /// the header of a token. Nothing is sent.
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
            // One request waits only so long, so a longer wait takes several.
            let part = wait
                .saturating_sub(started.elapsed())
                .min(limits::TAKE_WAIT_MAX);
            let take = WireTake {
                range,
                lease: lease.map(Into::into),
                wait: (!part.is_zero()).then(|| part.into()),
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

/// Turns the error for an item that was never written into an item without values.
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
