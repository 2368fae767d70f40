//! Transactions on one partition, and the calls that are one transaction each.

use crate::batch::check_count;
use crate::call::{Call, Line};
use crate::error::{Error, InvalidResponse};
use crate::expiry::{self, Expiry, expiry_methods};
use crate::item::{IntoData, Item};
use crate::op::{Condition, Op, OpResult, Taken, condition_methods};
use crate::partition::Partition;
use crate::retry::Safety;
use crate::token::ETag;
use crate::write::Written;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Partition {
    /// Reads, checks and writes up to 1,000 items, of 16 MiB together, in one step: all operations
    /// happen or none does. Each item may be named once. Returns one result for each operation, in
    /// order.
    ///
    /// The step is ordered with the partition's other transactions, takes and conditional writes. A
    /// concurrent plain [`insert`](Self::insert) becomes a sibling. The request is repeated until
    /// its [deadline](crate::RetryPolicy::deadline), and applied once.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`], whose [`failed`](crate::RemoteError::failed) names the items
    /// and the reasons. [`Error::OutcomeUnknown`] if the cluster stayed away until the deadline. A
    /// transaction whose future is dropped may be applied too.
    ///
    /// ```no_run
    /// # async fn example(accounts: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// use k2v_client::Op;
    /// accounts.transact(&[Op::incr("ann", -30).min(0), Op::incr("bob", 30)]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transact(&self, ops: &[Op]) -> Result<Vec<OpResult>, Error> {
        self.transact_into(ops, None, Line::Usual, Ok).await
    }

    /// Writes a value in place of all that the item has, and of its expiry. Concurrent calls leave
    /// no siblings.
    pub fn set(&self, sk: impl Into<String>, value: impl IntoData) -> Write<'_, Written> {
        self.write(Op::set(sk, value), written)
    }

    /// Writes a value only if the item has no live one. Of concurrent creators, one succeeds.
    pub fn create(&self, sk: impl Into<String>, value: impl IntoData) -> Write<'_, Written> {
        self.set(sk, value).if_absent()
    }

    /// Writes a value only if the item is unchanged since the read or write that returned `etag`.
    pub fn replace(
        &self,
        sk: impl Into<String>,
        value: impl IntoData,
        etag: &ETag,
    ) -> Write<'_, Written> {
        self.set(sk, value).if_match(etag)
    }

    /// Deletes an item, and returns whether it existed: always false for an access key that may not
    /// read. [`Bucket::delete_item`](crate::Bucket::delete_item) deletes only what a token covers.
    pub fn delete(&self, sk: impl Into<String>) -> Write<'_, bool> {
        self.write(Op::delete(sk), |result| Ok(result.existed == Some(true)))
    }

    /// Deletes an item, and returns what it was. `None` if it had no live value.
    pub fn pop(&self, sk: impl Into<String>) -> Write<'_, Option<Taken>> {
        self.write(Op::delete(sk).and_get(), |result| {
            let values = result.values.ok_or(InvalidResponse::MissingField("v"))?;
            let taken = Taken::new(result.sort_key, &values, &result.values_expire)?;
            Ok(Some(taken).filter(|taken| !taken.values.is_empty()))
        })
    }

    /// Adds to a value that is a decimal integer, and returns the sum. A missing item counts as 0,
    /// and only then does the write's expiry apply.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`] if the item is not one integer, or if the sum would leave 64
    /// bits or its bounds.
    pub fn incr(&self, sk: impl Into<String>, by: i64) -> Write<'_, i64> {
        self.write(Op::incr(sk, by), |result| {
            result.sum.ok_or(InvalidResponse::MissingField("sum"))
        })
    }

    /// Changes the expiry of an item, and returns whether it existed. The value stays, and gets a
    /// new ETag.
    pub fn touch(&self, sk: impl Into<String>, expiry: Expiry) -> Write<'_, bool> {
        self.write(Op::touch(sk, expiry), |result| {
            Ok(result.existed == Some(true))
        })
    }

    /// Sets several items, all or none. More than one [transaction](Self::transact) holds is an
    /// error.
    pub async fn set_many(
        &self,
        items: impl IntoIterator<Item = (impl Into<String>, impl IntoData)>,
        expiry: Expiry,
    ) -> Result<Vec<Written>, Error> {
        let ops: Vec<_> = items
            .into_iter()
            .map(|(sk, value)| Op::set(sk, value).expiry(expiry))
            .collect();
        self.transact_into(&ops, None, Line::Usual, written).await
    }

    /// Reads several items at one instant, and returns each under its sort key. A missing item has
    /// no values. More than one [transaction](Self::transact) holds is an error.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<BTreeMap<String, Item>, Error> {
        let keys: BTreeSet<String> = keys.into_iter().map(Into::into).collect();
        let ops: Vec<_> = keys.into_iter().map(Op::get).collect();
        let entries = self.transact_into(&ops, None, Line::Usual, |result| {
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
        Ok(entries.await?.into_iter().collect())
    }

    pub(crate) fn write<T>(&self, op: Op, convert: Convert<T>) -> Write<'_, T> {
        Write {
            partition: self,
            op,
            condition: None,
            expiry: None,
            patience: None,
            line: Line::Usual,
            convert,
        }
    }

    async fn transact_into<T>(
        &self,
        ops: &[Op],
        patience: Option<Duration>,
        line: Line,
        convert: Convert<T>,
    ) -> Result<Vec<T>, Error> {
        let Some(first) = ops.first() else {
            return Ok(Vec::new());
        };

        let client = &self.bucket.client;
        let mut call = Call::transact(&self.bucket.name, &self.key, ops)?;
        call.patience = patience;
        call.line = line;
        let parse = |body: &[u8]| -> Result<Vec<T>, InvalidResponse> {
            let WireResults { results } = serde_json::from_slice(body)?;
            check_count(ops.len(), results.len())?;
            results.into_iter().map(convert).collect()
        };

        let outcome = match call.safety {
            Safety::Read => client
                .send(&call)
                .await
                .and_then(|answer| answer.json(parse)),
            _ => client.write(&call, |answer| answer.json(parse)).await,
        };

        let Err(Error::InvalidRequest(refusal)) = outcome else {
            return outcome;
        };
        // A server without transactions refuses them like any malformed request.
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
pub struct Write<'a, T> {
    partition: &'a Partition,
    op: Op,
    condition: Option<Condition>,
    expiry: Option<Expiry>,
    patience: Option<Duration>,
    line: Line,
    convert: Convert<T>,
}

impl Write<'_, Written> {
    expiry_methods!(expiry);
}

impl Write<'_, i64> {
    expiry_methods!(expiry);

    /// Only if the sum is at least this.
    pub fn min(self, min: i64) -> Self {
        Self {
            op: self.op.min(min),
            ..self
        }
    }

    /// Only if the sum is at most this.
    pub fn max(self, max: i64) -> Self {
        Self {
            op: self.op.max(max),
            ..self
        }
    }
}

impl<T> Write<'_, T> {
    condition_methods!(condition);

    /// Returns a 429 instead of waiting for longer than this.
    pub(crate) fn patience(self, patience: Option<Duration>) -> Self {
        Self { patience, ..self }
    }

    /// For a write that renews or ends a lease.
    pub(crate) fn on_lease(self) -> Self {
        Self {
            line: Line::Leases,
            ..self
        }
    }

    /// Sends the write. `None` if its condition does not hold.
    pub(crate) async fn unless_refused(self) -> Result<Option<T>, Error> {
        match self.send().await {
            Err(Error::PreconditionFailed(_)) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    async fn send(self) -> Result<T, Error> {
        let mut op = self.op;
        if let Some(condition) = &self.condition {
            condition.check()?;
            op = op.only_if(condition);
        }
        if let Some(expiry) = self.expiry {
            op = op.expiry(expiry);
        }
        Ok(self
            .partition
            .transact_into(&[op], self.patience, self.line, self.convert)
            .await?
            .remove(0))
    }
}

impl<'a, T: Send + 'a> IntoFuture for Write<'a, T> {
    type Output = Result<T, Error>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// Makes the result of a call from that of its operation.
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
