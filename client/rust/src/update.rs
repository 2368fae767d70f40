//! Read-modify-write operations on an item: `update`, which applies a change exactly once, and
//! `resolve`, which merges siblings.

use crate::batch::BatchInsert;
use crate::error::{Error, InvalidArgument};
use crate::expiry::{Expiry, expiry_methods};
use crate::future::Deferred;
use crate::item::{Item, Value};
use crate::json::to_json;
use crate::limits;
use crate::op::Op;
use crate::partition::Partition;
use crate::retry::jittered_backoff;
use crate::trace;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// What to do with the item, as returned by the closure passed to [`Partition::try_update`] or
/// [`Partition::try_update_json`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "an update has no other outcome")]
pub enum Edit<T> {
    /// Stores this value.
    Set(T),
    /// Deletes the item.
    Delete,
    /// Writes nothing, so the item also keeps its ETag and its expiry.
    Keep,
}

/// The closure of an update. Given the current item, it returns what to write, and the value that
/// the update returns if that write succeeds.
type Change<'a, T, E> = Box<dyn FnMut(&Item) -> Result<(Edit<Bytes>, T), E> + Send + 'a>;

/// Returns the expiry for a value that replaces the item `replaced`: `given` if it is set, and
/// otherwise the item's current expiry.
fn new_expiry(given: Option<Expiry>, replaced: &Item) -> Expiry {
    given
        .or(replaced.expires_at().map(Expiry::At))
        .unwrap_or(Expiry::Never)
}

/// The future of a read-modify-write update of one item, created by [`Partition::update`] or one of
/// its variants. Set its options, then await it.
///
/// The new value keeps the old value's expiry time, unless an expiry option is set.
///
/// The future is `'static` unless the update's closure borrows something.
#[derive(Debug)]
#[must_use = "an update does nothing until it is awaited"]
pub struct Update<'a, T, E = Error>(Deferred<'a, UpdateOptions<'a, T, E>, Result<T, E>>);

struct UpdateOptions<'a, T, E> {
    partition: Partition,
    sk: String,
    change: Change<'a, T, E>,
    expiry: Option<Expiry>,
}

impl<T, E> Update<'_, T, E> {
    expiry_methods!(0.options().expiry);
}

impl<'a, T: Send + 'a, E: From<Error> + Send + 'a> Future for Update<'a, T, E> {
    type Output = Result<T, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(context, UpdateOptions::run)
    }
}

impl<T, E: From<Error>> UpdateOptions<'_, T, E> {
    async fn run(mut self) -> Result<T, E> {
        for round in 0..limits::UPDATE_ROUNDS_MAX {
            backoff_before(round).await;
            let item = self.partition.get(&self.sk).await?;
            let etag = item.etag()?;
            let (edit, result) = (self.change)(&item)?;
            let op = match edit {
                Edit::Set(data) => Op::set(&self.sk, data).expiry(new_expiry(self.expiry, &item)),
                Edit::Delete => Op::delete(&self.sk),
                Edit::Keep => return Ok(result),
            };
            match self.partition.transact(&[op.if_match(etag)]).await {
                Ok(_) => return Ok(result),
                // Retry only after this error, which proves that another writer changed the item
                // first. After an unknown outcome, another attempt could apply the change a second
                // time.
                Err(Error::PreconditionFailed(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let rounds = limits::UPDATE_ROUNDS_MAX;
        Err(Error::Contended { rounds }.into())
    }
}

/// A merge of the concurrent values of one item, made by [`Partition::resolve`]. Set its options,
/// then await it.
///
/// The merged value expires with the last of the values that it replaces, and never if one of them
/// is permanent, unless an option says otherwise. An item without a conflict is not written, so it
/// keeps its expiry.
///
/// It is `'static` unless its resolver borrows something.
#[derive(Debug)]
#[must_use = "a merge does nothing until it is awaited"]
pub struct Resolve<'a>(Deferred<'a, ResolveOptions<'a>, Result<Value, Error>>);

struct ResolveOptions<'a> {
    partition: Partition,
    sk: String,
    resolver: Box<dyn Resolver + Send + 'a>,
    expiry: Option<Expiry>,
}

impl Resolve<'_> {
    expiry_methods!(0.options().expiry);
}

impl Future for Resolve<'_> {
    type Output = Result<Value, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(context, ResolveOptions::run)
    }
}

impl ResolveOptions<'_> {
    async fn run(self) -> Result<Value, Error> {
        let bucket = &self.partition.bucket;
        let key = self.partition.key();
        for round in 0..limits::UPDATE_ROUNDS_MAX {
            let mut item = match bucket.read_item(key, &self.sk).await {
                Err(Error::NoSuchKey(_)) => return Ok(Value::Tombstone),
                read => read?,
            };
            if !item.is_conflict() {
                return Ok(item.values.pop().unwrap_or(Value::Tombstone));
            }
            backoff_before(round).await;
            let mut merged = BatchInsert::new(key, &self.sk, self.resolver.resolve(&item.values))
                .token(&item.token);
            merged.expiry = merged.value.data().map(|_| new_expiry(self.expiry, &item));
            bucket.insert_batch(&[merged]).await?;
        }
        Err(Error::Contended {
            rounds: limits::UPDATE_ROUNDS_MAX,
        })
    }
}

impl Partition {
    /// Updates an item with an optimistic read-modify-write, so that the change is applied exactly
    /// once.
    ///
    /// Reads the item, calls `change` with its [value](Item::value), and writes the result if the
    /// item is still unchanged. Otherwise the update starts again after a random backoff. `change`
    /// may therefore be called several times, but only its last result is stored and returned. To
    /// delete the item, return [`Value::Tombstone`]. For a closure that can skip the write or fail,
    /// see [`try_update`](Self::try_update).
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`], the change was applied once or not at all. After any other
    /// error it was not applied. [`Error::Conflict`] means that plain writes have left several
    /// values, which [`resolve`](Self::resolve) can merge. [`Error::Contended`] means that other
    /// writers changed the item first [64 times](limits::UPDATE_ROUNDS_MAX) in a row.
    ///
    /// ```no_run
    /// # async fn example(carts: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// carts.update("ann", |cart| [cart.map_or(&[][..], |cart| cart), b"one more apple\n"].concat()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn update<'a, V: Into<Value>>(
        &self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<&Bytes>) -> V + Send + 'a,
    ) -> Update<'a, Value> {
        let change = Box::new(move |item: &Item| {
            let value: Value = change(item.value()?).into();
            Ok((value.data().cloned().map_or(Edit::Delete, Edit::Set), value))
        });
        self.update_with(sk.into(), change)
    }

    /// Updates an item like [`update`](Self::update), but parses and stores the value as JSON.
    ///
    /// # Errors
    /// As [`update`](Self::update), and [`Error::Json`] if the stored value is not a `T`.
    /// [`Error::InvalidArgument`] if the result is serialized as JSON `null`, as `None` is. To
    /// delete the item or skip the write, use [`try_update_json`](Self::try_update_json).
    ///
    /// ```no_run
    /// # async fn example(scores: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// let best: u64 = scores.update_json("ann", |best| best.unwrap_or(0).max(70)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn update_json<'a, T: Serialize + DeserializeOwned>(
        &self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<T>) -> T + Send + 'a,
    ) -> Update<'a, T> {
        let change = Box::new(move |item: &Item| {
            let changed = change(item.json()?);
            let data = to_json(&changed)?;
            if data == "null" {
                return Err(InvalidArgument::NullUpdate.into());
            }
            Ok((Edit::Set(data), changed))
        });
        self.update_with(sk.into(), change)
    }

    /// Updates an item like [`update`](Self::update), with a closure that can also leave the item
    /// unchanged or fail. Returns the closure's last [`Edit`], which is the edit that took effect.
    ///
    /// # Errors
    /// The closure's error, in which case nothing was written, or any error of
    /// [`update`](Self::update).
    pub fn try_update<'a, E: From<Error>>(
        &self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<&Bytes>) -> Result<Edit<Bytes>, E> + Send + 'a,
    ) -> Update<'a, Edit<Bytes>, E> {
        let change = Box::new(move |item: &Item| {
            let edit = change(item.value()?)?;
            Ok((edit.clone(), edit))
        });
        self.update_with(sk.into(), change)
    }

    /// Like [`try_update`](Self::try_update), for a value in JSON.
    ///
    /// # Errors
    /// As [`try_update`](Self::try_update), and [`Error::Json`] if the stored value is not a `T`.
    ///
    /// ```no_run
    /// # async fn example(stock: k2v_client::Partition) -> Result<(), k2v_client::Source> {
    /// use k2v_client::Edit;
    /// type AnyError = Box<dyn std::error::Error + Send + Sync>;
    /// let sell_three = |count: Option<u32>| match count {
    ///     None => Ok(Edit::Keep),
    ///     Some(0..3) => Err(AnyError::from("too few are left")),
    ///     Some(3) => Ok(Edit::Delete),
    ///     Some(count) => Ok(Edit::Set(count - 3)),
    /// };
    /// let was_listed = stock.try_update_json("pears", sell_three).await? != Edit::Keep;
    /// # Ok(())
    /// # }
    /// ```
    pub fn try_update_json<'a, T: Serialize + DeserializeOwned, E: From<Error>>(
        &self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<T>) -> Result<Edit<T>, E> + Send + 'a,
    ) -> Update<'a, Edit<T>, E> {
        let change = Box::new(move |item: &Item| {
            let edit = change(item.json()?)?;
            let encoded = match &edit {
                Edit::Set(value) => Edit::Set(to_json(value)?),
                Edit::Delete => Edit::Delete,
                Edit::Keep => Edit::Keep,
            };
            Ok((encoded, edit))
        });
        self.update_with(sk.into(), change)
    }

    /// Merges an item's concurrent values, if it has several, and returns its final value. This
    /// works with every K2V server.
    ///
    /// # Errors
    /// [`Error::Contended`] if other writers keep adding values for [64
    /// rounds](limits::UPDATE_ROUNDS_MAX). The item is read again after each merge, so a merge may
    /// be stored whatever the error is.
    ///
    /// ```no_run
    /// # async fn example(notes: k2v_client::Partition) -> Result<(), k2v_client::Error> {
    /// use k2v_client::LastBy;
    /// notes.resolve("today", LastBy(|data: &[u8]| data.len())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn resolve<'a>(
        &self,
        sk: impl Into<String>,
        resolver: impl Resolver + Send + 'a,
    ) -> Resolve<'a> {
        Resolve(Deferred::new(ResolveOptions {
            partition: self.clone(),
            sk: sk.into(),
            resolver: Box::new(resolver),
            expiry: None,
        }))
    }

    fn update_with<'a, T, E>(&self, sk: String, change: Change<'a, T, E>) -> Update<'a, T, E> {
        Update(Deferred::new(UpdateOptions {
            partition: self.clone(),
            sk,
            change,
            expiry: None,
        }))
    }
}

/// Sleeps for a random backoff before every attempt except the first (`round` 0), so that writers
/// that have collided do not collide again.
async fn backoff_before(round: u32) {
    if round > 0 {
        let pause = jittered_backoff(
            limits::UPDATE_BACKOFF_BASE,
            limits::UPDATE_BACKOFF_MAX,
            round,
            rand::random(),
        );
        trace::retry(&"another writer has changed the item", pause);
        tokio::time::sleep(pause).await;
    }
}

/// Merges the concurrent values of an item into one value.
///
/// The result must not depend on the order of the siblings or on how often they are merged, because
/// two clients may resolve the same conflict at once, and a third client then merges their results.
///
/// A closure can be used as a resolver:
///
/// ```
/// use k2v_client::{Resolver, Value};
/// let longest = |siblings: &[Value]| {
///     siblings.iter().max_by_key(|value| value.data().map(|data| data.len())).cloned().unwrap_or(Value::Tombstone)
/// };
/// assert_eq!(longest.resolve(&["a".into(), "bb".into(), Value::Tombstone]), "bb".into());
/// ```
pub trait Resolver {
    /// Merges `siblings`, and returns the value that replaces them all.
    fn resolve(&self, siblings: &[Value]) -> Value;
}

impl<F: Fn(&[Value]) -> Value> Resolver for F {
    fn resolve(&self, siblings: &[Value]) -> Value {
        self(siblings)
    }
}

/// A resolver that keeps the value for which the closure returns the greatest key, such as a
/// timestamp stored in the value.
///
/// If keys are equal, the value whose bytes sort last wins. Any value wins over a tombstone.
///
/// ```
/// use k2v_client::{LastBy, Resolver};
/// // The values begin with an eight-byte time.
/// let newest = LastBy(|data: &[u8]| data.first_chunk::<8>().copied());
/// let (old, new) = (b"00000001old".into(), b"00000002new".into());
/// assert_eq!(newest.resolve(&[old, new]), b"00000002new".into());
/// ```
#[derive(Clone, Copy)]
#[expect(clippy::exhaustive_structs, reason = "callers construct this wrapper")]
pub struct LastBy<F>(pub F);

impl<K: Ord, F: Fn(&[u8]) -> K> Resolver for LastBy<F> {
    fn resolve(&self, siblings: &[Value]) -> Value {
        let rank = |value: &&Value| value.data().map(|data| ((self.0)(data), data.clone()));
        siblings
            .iter()
            .max_by_key(rank)
            .cloned()
            .unwrap_or(Value::Tombstone)
    }
}

impl<F> fmt::Debug for LastBy<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LastBy").finish_non_exhaustive()
    }
}

/// A resolver that decodes each value as a set, and keeps the union of the sets. Tombstones add no
/// elements. If all values are tombstones, the result is a tombstone.
///
/// An element that one writer removed comes back if a concurrent value still contains it, because
/// values do not record removals.
///
/// ```
/// use k2v_client::{Resolver, Union};
/// let lines = Union::lines();
/// assert_eq!(lines.resolve(&["b\na\n".into(), "c\nb\n".into()]), "a\nb\nc\n".into());
/// ```
#[derive(Clone, Copy)]
pub struct Union<T> {
    decode: fn(&[u8]) -> BTreeSet<T>,
    encode: fn(BTreeSet<T>) -> Bytes,
}

impl<T> Union<T> {
    /// Creates a union resolver for a custom format. `decode` parses a value into a set of
    /// elements, and `encode` serializes the merged set.
    ///
    /// ```
    /// use k2v_client::{Resolver, Union};
    /// let bytes = Union::new(|data| data.iter().copied().collect(), |set| set.into_iter().collect());
    /// assert_eq!(bytes.resolve(&[[1_u8, 2].into(), [2, 3].into()]), [1, 2, 3].into());
    /// ```
    pub fn new(decode: fn(&[u8]) -> BTreeSet<T>, encode: fn(BTreeSet<T>) -> Bytes) -> Self {
        Self { decode, encode }
    }
}

impl Union<Vec<u8>> {
    /// Creates a union resolver that treats each value as a set of lines. The merged lines are
    /// sorted, and each ends with a line feed.
    #[must_use]
    pub fn lines() -> Self {
        Self {
            decode: split_lines,
            encode: join_lines,
        }
    }
}

fn split_lines(data: &[u8]) -> BTreeSet<Vec<u8>> {
    let lines = data.strip_suffix(b"\n").unwrap_or(data);
    if data.is_empty() {
        return BTreeSet::new();
    }
    lines
        .split(|&byte| byte == b'\n')
        .map(<[u8]>::to_vec)
        .collect()
}

fn join_lines(lines: BTreeSet<Vec<u8>>) -> Bytes {
    lines
        .into_iter()
        .flat_map(|line| line.into_iter().chain(*b"\n"))
        .collect()
}

impl<T: Ord> Resolver for Union<T> {
    fn resolve(&self, siblings: &[Value]) -> Value {
        let mut sets = siblings
            .iter()
            .filter_map(Value::data)
            .map(|data| (self.decode)(data));
        let Some(mut union) = sets.next() else {
            return Value::Tombstone;
        };
        union.extend(sets.flatten());
        Value::Data((self.encode)(union))
    }
}

impl<T> fmt::Debug for Union<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Union").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The laws that make it harmless when several clients resolve the same conflict.
    fn check_laws(resolver: &impl Resolver, a: &Value, b: &Value, c: &Value) {
        let merge = |values: &[&Value]| {
            resolver.resolve(
                &values
                    .iter()
                    .map(|&value| value.clone())
                    .collect::<Vec<_>>(),
            )
        };
        let all = merge(&[a, b, c]);
        assert_eq!(merge(&[c, a, b]), all, "the order does not matter");
        assert_eq!(
            merge(&[&merge(&[a, b]), c]),
            all,
            "nor does what is merged first"
        );
        assert_eq!(merge(&[&all, a]), all, "nor merging again");
    }

    fn value() -> impl Strategy<Value = Value> {
        any::<Option<Vec<u8>>>().prop_map(|data| data.map_or(Value::Tombstone, Value::from))
    }

    fn text() -> impl Strategy<Value = Value> {
        prop::option::of("[ab\n]{0,6}").prop_map(|text| text.map_or(Value::Tombstone, Value::from))
    }

    #[test]
    fn tombstones_alone_stay_a_tombstone() {
        let alone = [Value::Tombstone, Value::Tombstone];
        assert_eq!(Union::lines().resolve(&alone), Value::Tombstone);
        assert_eq!(LastBy(<[u8]>::len).resolve(&alone), Value::Tombstone);
        assert_eq!(
            LastBy(<[u8]>::len).resolve(&[Value::Tombstone, "".into()]),
            "".into()
        );
    }

    proptest! {
        #[test]
        fn the_last_one_is_the_same_in_any_order(a in value(), b in value(), c in value()) {
            check_laws(&LastBy(<[u8]>::len), &a, &b, &c);
        }

        #[test]
        fn a_union_of_lines_is_the_same_in_any_order(a in text(), b in text(), c in text()) {
            check_laws(&Union::lines(), &a, &b, &c);
        }
    }
}
