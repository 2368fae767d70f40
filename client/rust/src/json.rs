//! Stores Rust values as JSON.

use bytes::Bytes;
use serde::ser::Error as _;
use serde::{Serialize, Serializer, ser};

use crate::error::{Error, InvalidArgument};
use crate::item::IntoData;

/// A wrapper that makes a write store the wrapped value as JSON. [`Item::json`](crate::Item::json)
/// and [`Job::json`](crate::Job::json) read the value back.
///
/// The write fails with [`Error::InvalidArgument`] if the value cannot be represented in JSON,
/// because it contains a NaN, an infinity, or a map whose keys are not strings.
///
/// ```no_run
/// # async fn example(users: k2v_client::Partition) -> Result<(), k2v_client::Error> {
/// use k2v_client::AsJson;
/// users.set("ann", AsJson(["admins", "authors"])).await?;
/// let groups: Option<Vec<String>> = users.get("ann").await?.json()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "callers construct this wrapper")]
pub struct AsJson<T>(pub T);

/// The types that a write accepts as its value: [bytes or text](IntoData), or [`AsJson`].
pub trait TryIntoData {
    /// Converts `self` into the bytes to store.
    ///
    /// # Errors
    /// If the value cannot be serialized.
    fn try_into_data(self) -> Result<Bytes, serde_json::Error>;
}

impl<T: IntoData> TryIntoData for T {
    fn try_into_data(self) -> Result<Bytes, serde_json::Error> {
        Ok(self.into_data())
    }
}

impl<T: Serialize> TryIntoData for AsJson<T> {
    fn try_into_data(self) -> Result<Bytes, serde_json::Error> {
        self.0.serialize(FiniteCheck)?;
        serde_json::to_vec(&self.0).map(Bytes::from)
    }
}

/// Serializes `value` to the same bytes that [`AsJson`] would store, for use in a
/// [`BatchInsert`](crate::BatchInsert) or a [`Value`](crate::Value).
///
/// # Errors
/// [`Error::InvalidArgument`] if `value` cannot be represented in JSON.
pub fn to_json(value: &(impl Serialize + ?Sized)) -> Result<Bytes, Error> {
    Ok(AsJson(value)
        .try_into_data()
        .map_err(InvalidArgument::Value)?)
}

/// A serializer that produces no output, and fails if the value contains a NaN or an infinity.
/// `serde_json` would silently write such numbers as `null`, and has no option to prevent that.
#[derive(Clone, Copy)]
struct FiniteCheck;

type Checked<T = ()> = Result<T, serde_json::Error>;

/// Generates `Serializer` methods that ignore their arguments and always succeed.
macro_rules! accept {
    ($result:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Checked<$result> {
            Ok($value)
        }
    )*};
}

/// Generates `Serializer` methods that run [`FiniteCheck`] on the nested value, which is their last
/// argument.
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
