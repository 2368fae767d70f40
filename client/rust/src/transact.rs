//! Transactions on one partition, and the convenience methods that each run one transaction.

use crate::batch::check_count;
use crate::call::{Call, CallQueue};
use crate::error::{Error, InvalidResponse};
use crate::expiry::{self, Expiry, expiry_methods};
use crate::future::{CallFuture, Deferred};
use crate::item::{Item, Written};
use crate::json::TryIntoData;
use crate::op::{Condition, Op, OpResult, Taken, condition_methods};
use crate::partition::Partition;
use crate::retry::Safety;
use crate::token::ETag;
use futures_util::TryFutureExt;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

impl Partition {
    /// Runs a transaction that atomically reads, checks and writes items of this partition. Either
    /// all operations are applied or none is. Returns one result for each operation, in order.
    ///
    /// A transaction can contain up to 1,000 items with a total size of 16 MiB, and can name each
    /// item only once. It is serialized with the partition's other transactions, takes and
    /// conditional writes. A concurrent plain [`insert`](Self::insert) becomes a sibling. The
    /// request is retried until its [deadline](field@crate::RetryPolicy::deadline), and is applied
    /// at most once.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`], whose [`failed`](crate::RemoteError::failed) lists the items
    /// and the reasons. [`Error::OutcomeUnknown`] if the cluster was unavailable until the
    /// deadline. A transaction whose future is dropped may also have been applied.
    ///
    /// ```no_run
    /// # async fn example(accounts: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// use k2v_client::Op;
    /// accounts.transact(&[Op::incr("ann", -30).min(0), Op::incr("bob", 30)]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn transact(&self, ops: &[Op]) -> CallFuture<Vec<OpResult>> {
        self.transact_owned(ops.to_vec(), Ok)
    }

    /// Writes a value that replaces all existing values of the item, and their expiry. Concurrent
    /// `set` calls never create siblings.
    pub fn set(&self, sk: impl Into<String>, value: impl TryIntoData) -> Write<Written> {
        self.write(Op::set(sk, value), written)
    }

    /// Writes a value only if the item does not exist, is deleted or has expired. If several
    /// clients create the same item concurrently, only one of them succeeds.
    pub fn create(&self, sk: impl Into<String>, value: impl TryIntoData) -> Write<Written> {
        self.set(sk, value).if_absent()
    }

    /// Writes a value only if the item is unchanged since the read or write that returned `etag`.
    pub fn replace(
        &self,
        sk: impl Into<String>,
        value: impl TryIntoData,
        etag: &ETag,
    ) -> Write<Written> {
        self.set(sk, value).if_match(etag)
    }

    /// Deletes all values of an item, and returns whether the item existed. The result is always
    /// `false` if the access key lacks read permission.
    ///
    /// To delete only the values that a causality token covers, use
    /// [`Bucket::delete_item`](crate::Bucket::delete_item).
    pub fn delete(&self, sk: impl Into<String>) -> Write<bool> {
        self.write(Op::delete(sk), |result| Ok(result.existed == Some(true)))
    }

    /// Atomically deletes an item and returns its previous values. Returns `None` if the item did
    /// not exist or was already deleted.
    pub fn pop(&self, sk: impl Into<String>) -> Write<Option<Taken>> {
        self.write(Op::delete(sk).and_get(), |result| {
            let values = result.values.ok_or(InvalidResponse::MissingField("v"))?;
            let taken = Taken::new(result.sort_key, &values, &result.values_expire)?;
            Ok(Some(taken).filter(|taken| !taken.values.is_empty()))
        })
    }

    /// Adds `by` to an item whose value is a decimal integer, and returns the new value. A missing
    /// item counts as 0. An expiry set on this write applies only if the write creates the item.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`] if the item's value is not a single integer, or if the result
    /// would overflow 64 bits or violate the write's `min` or `max`.
    pub fn incr(&self, sk: impl Into<String>, by: i64) -> Write<i64> {
        self.write(Op::incr(sk, by), |result| {
            result.sum.ok_or(InvalidResponse::MissingField("sum"))
        })
    }

    /// Changes the expiry of an item, and returns whether it existed. The value stays, and gets a
    /// new ETag.
    pub fn touch(&self, sk: impl Into<String>, expiry: Expiry) -> Write<bool> {
        self.write(Op::touch(sk, expiry), |result| {
            Ok(result.existed == Some(true))
        })
    }

    /// Atomically sets several items, all with the same expiry. Fails if the items exceed the size
    /// limits of one [transaction](Self::transact).
    pub fn set_many(
        &self,
        items: impl IntoIterator<Item = (impl Into<String>, impl TryIntoData)>,
        expiry: Expiry,
    ) -> CallFuture<Vec<Written>> {
        let ops: Vec<_> = items
            .into_iter()
            .map(|(sk, value)| Op::set(sk, value).expiry(expiry))
            .collect();
        self.transact_owned(ops, written)
    }

    /// Reads several items atomically, and returns them by sort key. A missing item is returned
    /// without values. Fails if the items exceed the size limits of one
    /// [transaction](Self::transact).
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl Into<String>>,
    ) -> CallFuture<BTreeMap<String, Item>> {
        let keys: BTreeSet<String> = keys.into_iter().map(Into::into).collect();
        let ops: Vec<_> = keys.into_iter().map(Op::get).collect();
        let entries = self.transact_owned(ops, |result| {
            let values = result.values.ok_or(InvalidResponse::MissingField("v"))?;
            let expires = expiry::times(&result.values_expire, values.len())?;
            let token = result.token.ok_or(InvalidResponse::NoToken)?;
            Ok((
                result.sort_key,
                Item {
                    token,
                    values,
                    etag: result.etag,
                    expires,
                },
            ))
        });
        CallFuture::new(entries.map_ok(BTreeMap::from_iter))
    }

    pub(crate) fn write<T>(&self, op: Op, convert: Convert<T>) -> Write<T> {
        Write(Deferred::new(WriteOptions {
            partition: self.clone(),
            op,
            condition: None,
            expiry: None,
            min: None,
            max: None,
            time_limit: None,
            line: CallQueue::Usual,
            convert,
        }))
    }

    fn transact_owned<T: Send + 'static>(
        &self,
        ops: Vec<Op>,
        convert: Convert<T>,
    ) -> CallFuture<Vec<T>> {
        let partition = self.clone();
        CallFuture::new(async move {
            partition
                .transact_into(&ops, None, CallQueue::Usual, convert)
                .await
        })
    }

    async fn transact_into<T>(
        &self,
        ops: &[Op],
        time_limit: Option<Duration>,
        line: CallQueue,
        convert: Convert<T>,
    ) -> Result<Vec<T>, Error> {
        let Some(first) = ops.first() else {
            return Ok(Vec::new());
        };

        let client = &self.bucket.client;
        let mut call = Call::transact(&self.bucket.name, &self.key, ops)?;
        call.time_limit = time_limit;
        call.line = line;
        let parse = |body: &[u8]| -> Result<Vec<T>, InvalidResponse> {
            let WireResults { results } = serde_json::from_slice(body)?;
            check_count(ops.len(), results.len())?;
            results.into_iter().map(convert).collect()
        };

        let result = match call.safety {
            Safety::Read => client
                .send(&call)
                .await
                .and_then(|answer| answer.json(parse)),
            _ => client.write(&call, |answer| answer.json(parse)).await,
        };

        let Err(Error::InvalidRequest(refusal)) = result else {
            return result;
        };
        // A server without transactions rejects them as malformed requests, so check whether that
        // is the cause.
        match self.bucket.require_etags(&self.key, first.sort_key()).await {
            Err(Error::Unsupported) => Err(Error::Unsupported),
            Ok(()) | Err(_) => Err(Error::InvalidRequest(refusal)),
        }
    }
}

/// A [transaction](Partition::transact) of one operation, with the result `T`. Set its options,
/// then await it.
#[derive(Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Write<T>(Deferred<'static, WriteOptions<T>, Result<T, Error>>);

struct WriteOptions<T> {
    partition: Partition,
    op: Op,
    condition: Option<Condition>,
    expiry: Option<Expiry>,
    min: Option<i64>,
    max: Option<i64>,
    time_limit: Option<Duration>,
    line: CallQueue,
    convert: Convert<T>,
}

impl Write<Written> {
    expiry_methods!(0.options().expiry);
}

impl Write<i64> {
    expiry_methods!(0.options().expiry);

    /// Applies the increment only if the result is at least `min`.
    pub fn min(mut self, min: i64) -> Self {
        self.0.options().min = Some(min);
        self
    }

    /// Applies the increment only if the result is at most `max`.
    pub fn max(mut self, max: i64) -> Self {
        self.0.options().max = Some(max);
        self
    }
}

impl<T: Send + 'static> Write<T> {
    condition_methods!(0.options().condition);

    /// Limits how long the write keeps retrying after 429 responses. Once `time_limit` would be
    /// exceeded, the write fails with `SlowDown`.
    pub(crate) fn time_limit(mut self, time_limit: Option<Duration>) -> Self {
        self.0.options().time_limit = time_limit;
        self
    }

    /// Marks the write as one that renews or releases a lease. Such writes have their own call
    /// queue, so that other calls cannot delay them.
    pub(crate) fn on_lease(mut self) -> Self {
        self.0.options().line = CallQueue::Leases;
        self
    }

    /// Sends the write. Returns `None` instead of an error if the write's condition is not met.
    pub(crate) async fn unless_refused(self) -> Result<Option<T>, Error> {
        match self.await {
            Err(Error::PreconditionFailed(_)) => Ok(None),
            result => result.map(Some),
        }
    }
}

impl<T: Send + 'static> Future for Write<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(context, WriteOptions::send)
    }
}

impl<T> WriteOptions<T> {
    async fn send(self) -> Result<T, Error> {
        let mut op = self.op;
        if let Some(condition) = &self.condition {
            condition.check()?;
            op = op.only_if(condition);
        }
        if let Some(expiry) = self.expiry {
            op = op.expiry(expiry);
        }
        if let Some(min) = self.min {
            op = op.min(min);
        }
        if let Some(max) = self.max {
            op = op.max(max);
        }

        Ok(self
            .partition
            .transact_into(&[op], self.time_limit, self.line, self.convert)
            .await?
            .remove(0))
    }
}

/// A function that converts the result of a transaction's operation into the return value of a
/// call.
type Convert<T> = fn(OpResult) -> Result<T, InvalidResponse>;

#[derive(Deserialize)]
struct WireResults {
    results: Vec<OpResult>,
}

pub(crate) fn written(result: OpResult) -> Result<Written, InvalidResponse> {
    Ok(Written {
        token: result.token.unwrap_or_else(|| "".into()),
        etag: result.etag.unwrap_or_else(|| "".into()),
    })
}
