//! Read-modify-write of an item: `update`, which is exact, and `resolve`, which merges siblings.

use crate::batch::BatchInsert;
use crate::error::Error;
use crate::expiry::{Expiry, expiry_methods};
use crate::future::Deferred;
use crate::item::{Item, Value};
use crate::limits;
use crate::op::Op;
use crate::partition::Partition;
use crate::retry::jittered_pause;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::ser::Error as _;
use serde::{Serialize, Serializer, ser};
use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Computes the value to write, and the result of the update if that write succeeds.
type Change<'a, T> = Box<dyn FnMut(&Item) -> Result<(Value, T), Error> + Send + 'a>;

/// The expiry of a value that is computed from an item: the given one, or else the item's.
fn new_expiry(given: Option<Expiry>, replaced: &Item) -> Expiry {
    given
        .or(replaced.expires_at().map(Expiry::At))
        .unwrap_or(Expiry::Never)
}

/// An update of one item, made by [`Partition::update`] or [`Partition::update_json`]. Set its
/// options, then await it.
///
/// The new value expires when the old one would have, unless an option says otherwise.
///
/// It is `'static` unless its function borrows something.
#[derive(Debug)]
#[must_use = "an update does nothing until it is awaited"]
pub struct Update<'a, T>(Deferred<'a, UpdateOptions<'a, T>, Result<T, Error>>);

struct UpdateOptions<'a, T> {
    partition: Partition,
    sk: String,
    change: Change<'a, T>,
    expiry: Option<Expiry>,
}

impl<T> Update<'_, T> {
    expiry_methods!(0.options().expiry);
}

impl<'a, T: Send + 'a> Future for Update<'a, T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(context, UpdateOptions::run)
    }
}

impl<T> UpdateOptions<'_, T> {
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
                // Only this error proves that another writer was faster. After an unknown outcome,
                // another round could apply the change to its own result.
                Err(Error::PreconditionFailed(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::StillConflicting {
            rounds: limits::UPDATE_ROUNDS_MAX,
        })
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
            pause_before(round).await;
            let mut merged = BatchInsert::new(key, &self.sk, self.resolver.resolve(&item.values))
                .token(&item.token);
            merged.expiry = merged.value.data().map(|_| new_expiry(self.expiry, &item));
            bucket.insert_batch(&[merged]).await?;
        }
        Err(Error::StillConflicting {
            rounds: limits::UPDATE_ROUNDS_MAX,
        })
    }
}

impl Partition {
    /// Changes an item exactly once: reads it, calls `change` with its [value](Item::value), and
    /// writes the result if the item is still unchanged. Otherwise it starts again after a random
    /// pause. So `change` may be called several times, but only its last result is stored and
    /// returned. Only a [`Value::Tombstone`] deletes.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`], the change was applied once or not at all. After any other
    /// error it was not applied: [`Error::Siblings`] if plain writes have left several values,
    /// which [`resolve`](Self::resolve) merges; [`Error::StillConflicting`] if other writers were
    /// faster [64 times](limits::UPDATE_ROUNDS_MAX).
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
            Ok((value.clone(), value))
        });
        self.update_with(sk.into(), change)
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
        &self,
        sk: impl Into<String>,
        mut change: impl FnMut(Option<T>) -> T + Send + 'a,
    ) -> Update<'a, T> {
        let change = Box::new(move |item: &Item| {
            let changed = change(item.json()?);
            Ok((Value::Data(to_json(&changed)?), changed))
        });
        self.update_with(sk.into(), change)
    }

    /// Merges an item's concurrent values, if it has several, and returns its final value. This
    /// works with every K2V server.
    ///
    /// # Errors
    /// [`Error::StillConflicting`] if other writers keep adding values for [64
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

    fn update_with<'a, T>(&self, sk: String, change: Change<'a, T>) -> Update<'a, T> {
        Update(Deferred::new(UpdateOptions {
            partition: self.clone(),
            sk,
            change,
            expiry: None,
        }))
    }
}

/// Pauses before every round but the first, so that writers who collided do not collide again.
async fn pause_before(round: u32) {
    if round > 0 {
        let pause = jittered_pause(
            limits::UPDATE_PAUSE_BASE,
            limits::UPDATE_PAUSE_MAX,
            round,
            rand::random(),
        );
        tokio::time::sleep(pause).await;
    }
}

/// Merges the concurrent values of an item into one.
///
/// The result must not depend on the order of the siblings or on how often they are merged. Two
/// clients may resolve the same conflict at once, and a third then resolves their results.
///
/// A plain function is a resolver:
///
/// ```
/// use k2v_client::{Resolver, Value};
/// let longest = |siblings: &[Value]| {
///     siblings.iter().max_by_key(|value| value.data().map(|data| data.len())).cloned().unwrap_or(Value::Tombstone)
/// };
/// assert_eq!(longest.resolve(&["a".into(), "bb".into(), Value::Tombstone]), "bb".into());
/// ```
pub trait Resolver {
    /// The value that replaces all the siblings.
    fn resolve(&self, siblings: &[Value]) -> Value;
}

impl<F: Fn(&[Value]) -> Value> Resolver for F {
    fn resolve(&self, siblings: &[Value]) -> Value {
        self(siblings)
    }
}

/// Keeps the value with the greatest key, such as a timestamp within the value. Ties go to the
/// greater bytes. Any value wins over a tombstone.
///
/// ```
/// use k2v_client::{LastBy, Resolver};
/// // The values begin with an eight-byte time.
/// let newest = LastBy(|data: &[u8]| data.first_chunk::<8>().copied());
/// let (old, new) = (b"00000001old".into(), b"00000002new".into());
/// assert_eq!(newest.resolve(&[old, new]), b"00000002new".into());
/// ```
#[derive(Clone, Copy)]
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

/// Reads each value as a set and keeps their union. Tombstones add nothing, and if all values are
/// tombstones, so is the result.
///
/// An element that one side removed comes back if the other side still has it, because values do
/// not record removals.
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
    /// A union of the elements that `decode` reads from each value. `encode` writes the result.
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
    /// A union of lines, written in order, each with its line feed.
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
        .flat_map(|line| line.into_iter().chain([b'\n']))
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

/// A value in JSON, for any write. [`Item::json`](crate::Item::json) reads it.
///
/// # Errors
/// [`Error::Json`] if `value` has no JSON form: it holds a NaN, an infinity, or a map whose keys
/// are not strings.
pub fn to_json(value: &(impl Serialize + ?Sized)) -> Result<Bytes, Error> {
    value
        .serialize(FiniteCheck)
        .and_then(|()| serde_json::to_vec(value))
        .map(Bytes::from)
        .map_err(Error::Json)
}

/// Visits a value, and fails at a number that is not finite. `serde_json` writes those as `null`,
/// and has no option against that.
#[derive(Clone, Copy)]
struct FiniteCheck;

type Checked<T = ()> = Result<T, serde_json::Error>;

/// Methods that ignore their arguments.
macro_rules! accept {
    ($result:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Checked<$result> {
            Ok($value)
        }
    )*};
}

/// Methods that check their last argument.
macro_rules! descend {
    ($receiver:ty; $($method:ident($($argument:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self: $receiver, $(_: $argument,)* value: &T) -> Checked {
            value.serialize(FiniteCheck)
        }
    )*};
}

impl Serializer for FiniteCheck {
    type Ok = ();
    type Error = serde_json::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Checked {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Checked {
        if number.is_finite() {
            return Ok(());
        }
        Err(serde_json::Error::custom(format_args!(
            "JSON has no number {number}: store it as text or as null"
        )))
    }

    accept! { () = ();
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    accept! { Self = FiniteCheck;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_struct(&'static str, usize) serialize_tuple_struct(&'static str, usize)
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    }

    descend! { Self;
        serialize_some() serialize_newtype_struct(&'static str)
        serialize_newtype_variant(&'static str, u32, &'static str)
    }
}

macro_rules! compounds {
    ($($compound:ident { $($methods:tt)* })*) => {$(
        impl ser::$compound for FiniteCheck {
            type Ok = ();
            type Error = serde_json::Error;

            descend! { &mut Self; $($methods)* }
            accept! { () = (); end() }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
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
