//! Read-modify-write of an item: `update`, which is exact, and `resolve`, which merges siblings.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::batch::BatchInsert;
use crate::error::Error;
use crate::expiry::{Expiry, expiry_methods};
use crate::item::Item;
use crate::json::to_json;
use crate::limits;
use crate::op::Op;
use crate::partition::Partition;
use crate::resolve::Resolver;
use crate::retry::jittered_pause;
use crate::value::Value;

/// Computes the value to write, and the result of the update if that write succeeds.
type Change<'a, T> = Box<dyn FnMut(&Item) -> Result<(Value, T), Error> + Send + 'a>;

/// The expiry of a value that is computed from an item: the given one, or else the item's.
fn new_expiry(given: Option<Expiry>, replaced: &Item) -> Expiry {
    given.or(replaced.expires_at().map(Expiry::At)).unwrap_or(Expiry::Never)
}

/// An update of one item, made by [`Partition::update`] or [`Partition::update_json`]. Set its options, then await it.
///
/// The new value expires when the old one would have, unless an option says otherwise.
#[must_use = "an update does nothing until it is awaited"]
pub struct Update<'a, T> {
    partition: &'a Partition,
    sk: String,
    change: Change<'a, T>,
    expiry: Option<Expiry>,
}

impl<T> Update<'_, T> {
    expiry_methods!(expiry);

    async fn run(mut self) -> Result<T, Error> {
        for round in 0..limits::UPDATE_ROUNDS_MAX {
            pause_before(round).await;
            let item = self.partition.get(&self.sk).await?;
            let etag = item.etag()?;
            let (value, result) = (self.change)(&item)?;
            let op = match value {
                Value::Data(data) => Op::set(&self.sk, data).expiry(new_expiry(self.expiry, &item)),
                Value::Tombstone => Op::delete(&self.sk),
            };
            match self.partition.transact(&[op.if_match(etag)]).await {
                Ok(_) => return Ok(result),
                // Only this error proves that another writer was faster. After an unknown outcome, another round could
                // apply the change to its own result.
                Err(Error::PreconditionFailed(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::StillConflicting { rounds: limits::UPDATE_ROUNDS_MAX })
    }
}

impl<'a, T: Send + 'a> IntoFuture for Update<'a, T> {
    type Output = Result<T, Error>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl<T> fmt::Debug for Update<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Update")
            .field("pk", &self.partition.key)
            .field("sk", &self.sk)
            .finish_non_exhaustive()
    }
}

/// A merge of the concurrent values of one item, made by [`Partition::resolve`]. Set its options, then await it.
///
/// The merged value expires with the last of the values that it replaces, and never if one of them is permanent, unless
/// an option says otherwise. An item without a conflict is not written, so it keeps its expiry.
#[must_use = "a merge does nothing until it is awaited"]
pub struct Resolve<'a> {
    partition: &'a Partition,
    sk: String,
    resolver: &'a (dyn Resolver + Sync),
    expiry: Option<Expiry>,
}

impl Resolve<'_> {
    expiry_methods!(expiry);

    async fn run(self) -> Result<Value, Error> {
        let Partition { bucket, key } = self.partition;
        for round in 0..limits::UPDATE_ROUNDS_MAX {
            let mut item = match bucket.read_item(key, &self.sk).await {
                Err(Error::NoSuchKey(_)) => return Ok(Value::Tombstone),
                read => read?,
            };
            if !item.is_conflict() {
                return Ok(item.values.pop().unwrap_or(Value::Tombstone));
            }
            pause_before(round).await;
            let mut merged =
                BatchInsert::new(key, &self.sk, self.resolver.resolve(&item.values)).token(&item.token);
            merged.expiry = merged.value.data().map(|_| new_expiry(self.expiry, &item));
            bucket.insert_batch(&[merged]).await?;
        }
        Err(Error::StillConflicting { rounds: limits::UPDATE_ROUNDS_MAX })
    }
}

impl<'a> IntoFuture for Resolve<'a> {
    type Output = Result<Value, Error>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl fmt::Debug for Resolve<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolve")
            .field("pk", &self.partition.key)
            .field("sk", &self.sk)
            .finish_non_exhaustive()
    }
}

impl Partition {
    /// Changes an item exactly once: reads it, calls `change` with its [value](Item::value), and writes the result if
    /// the item is still unchanged. Otherwise it starts again after a random pause. So `change` may be called several
    /// times, but only its last result is stored and returned. Only a [`Value::Tombstone`] deletes.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`], the change was applied once or not at all. After any other error it was not
    /// applied: [`Error::Siblings`] if plain writes have left several values, which [`resolve`](Self::resolve) merges;
    /// [`Error::StillConflicting`] if other writers were faster [64 times](limits::UPDATE_ROUNDS_MAX).
    ///
    /// ```no_run
    /// # async fn example(carts: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// carts.update("ann", |cart| [cart.map_or(&[][..], |cart| cart), b"one more apple\n"].concat()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn update<'a, V: Into<Value>>(
        &'a self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<&Bytes>) -> V + Send + 'a,
    ) -> Update<'a, Value> {
        let change = Box::new(move |item: &Item| {
            let value: Value = change(item.value()?).into();
            Ok((value.clone(), value))
        });
        Update { partition: self, sk: sk.into(), change, expiry: None }
    }

    /// Like [`update`](Self::update), for a value in JSON.
    ///
    /// # Errors
    /// As [`update`](Self::update), and [`Error::Json`] if the stored value is not a `T`.
    ///
    /// ```no_run
    /// # async fn example(scores: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// let best: u64 = scores.update_json("ann", |best| best.unwrap_or(0).max(70)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn update_json<'a, T: Serialize + DeserializeOwned>(
        &'a self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<T>) -> T + Send + 'a,
    ) -> Update<'a, T> {
        let change = Box::new(move |item: &Item| {
            let changed = change(item.json()?);
            Ok((Value::Data(to_json(&changed)?), changed))
        });
        Update { partition: self, sk: sk.into(), change, expiry: None }
    }

    /// Merges an item's concurrent values, if it has several, and returns its final value. This works with every
    /// K2V server.
    ///
    /// # Errors
    /// [`Error::StillConflicting`] if other writers keep adding values for [64 rounds](limits::UPDATE_ROUNDS_MAX).
    /// The item is read again after each merge, so a merge may be stored whatever the error is.
    ///
    /// ```no_run
    /// # async fn example(notes: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// use k2v_client::LastBy;
    /// notes.resolve("today", &LastBy(|data: &[u8]| data.len())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn resolve<'a>(&'a self, sk: impl Into<String>, resolver: &'a (impl Resolver + Sync)) -> Resolve<'a> {
        Resolve { partition: self, sk: sk.into(), resolver, expiry: None }
    }
}

/// Pauses before every round but the first, so that writers who collided do not collide again.
async fn pause_before(round: u32) {
    if round > 0 {
        let pause =
            jittered_pause(limits::UPDATE_PAUSE_BASE, limits::UPDATE_PAUSE_MAX, round, rand::random());
        tokio::time::sleep(pause).await;
    }
}
