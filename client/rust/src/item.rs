//! The types for an item that was read (its values and causality token), and for the result of a
//! write.

use crate::error::{Error, InvalidResponse};
use crate::expiry;
use crate::seconds::Seconds;
use crate::token::{CausalityToken, ETag};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::SystemTime;

/// An item. It usually has one value, and several after concurrent writes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// The causality token that covers exactly these values. A write that carries the token
    /// replaces them.
    pub token: CausalityToken,
    /// The item's concurrent values. The list is empty only if a [`Partition`](crate::Partition)
    /// method found no item.
    pub values: Vec<Value>,
    /// The item's ETag, for conditional writes. `None` if the server does not support conditional
    /// writes, or if the item comes from a listing that did not request ETags.
    pub etag: Option<ETag>,
    /// The expiry time of each entry of `values`. Empty if no value expires.
    pub expires: Vec<Option<SystemTime>>,
}

impl Item {
    /// Creates an item that has no ETag and whose values do not expire, for example to test a
    /// [`Resolver`](crate::Resolver).
    #[must_use]
    pub fn new(token: CausalityToken, values: Vec<Value>) -> Self {
        Self {
            token,
            values,
            etag: None,
            expires: Vec::new(),
        }
    }

    /// Returns the item's single value, or `None` if the item is deleted or missing. Tombstones are
    /// ignored, so a value wins over a concurrent deletion.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the item has several different values.
    pub fn value(&self) -> Result<Option<&Bytes>, Error> {
        let live = || self.values.iter().filter_map(Value::data);
        let first = live().next();
        if live().skip(1).all(|other| Some(other) == first) {
            Ok(first)
        } else {
            Err(Error::Conflict {
                count: live().count(),
            })
        }
    }

    /// Parses the item's [value](Self::value) as JSON. Returns `None` if the item is deleted or
    /// missing.
    ///
    /// # Errors
    /// As [`value`](Self::value), and [`Error::Json`] if the value cannot be parsed as a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        self.value()?
            .map(|data| serde_json::from_slice(data).map_err(Error::Json))
            .transpose()
    }

    /// Returns the item's ETag, for a conditional write that requires the item to be unchanged.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the server sent no ETag.
    pub fn etag(&self) -> Result<&ETag, Error> {
        self.etag.as_ref().ok_or(Error::Unsupported)
    }

    /// Returns the latest expiry time of the item's values, ignoring tombstones. Returns `None` if
    /// any value never expires, or if the item has no value.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        let live = self
            .values
            .iter()
            .zip(&self.expires)
            .filter(|(value, _)| !value.is_tombstone());
        live.map(|(_, time)| *time)
            .reduce(|one, other| Some(one?.max(other?)))?
    }

    /// Whether the item holds several concurrent values.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.values.len() > 1
    }

    /// Returns whether the item is deleted or missing, which means that it has no values other than
    /// tombstones.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.values.iter().all(Value::is_tombstone)
    }
}

/// An item of a listing, with its sort key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "new fields belong in `Item`")]
pub struct Entry {
    /// The sort key.
    pub sort_key: String,
    /// The item.
    pub item: Item,
}

/// The causality token and ETag that a write returns. They allow the next write of the item without
/// reading it first.
///
/// After a `set` with an access key that lacks read permission, both fields are empty strings,
/// which later calls reject.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Written {
    /// The causality token that covers the new value and the values it replaced.
    #[serde(rename = "ct")]
    pub token: CausalityToken,
    /// The item's ETag for as long as the written value is its only value.
    pub etag: ETag,
}

/// Serializes a value as standard base64 with padding, or as `null` for a tombstone.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Tombstone => serializer.serialize_none(),
            Self::Data(data) => serializer.serialize_str(&STANDARD.encode(data)),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Some(text) = Option::<std::borrow::Cow<'de, str>>::deserialize(deserializer)? else {
            return Ok(Self::Tombstone);
        };
        let data = STANDARD.decode(text.as_bytes()).map_err(|error| {
            serde::de::Error::custom(format_args!("a value is not standard base64: {error}"))
        })?;
        Ok(Self::Data(data.into()))
    }
}

/// Parses the JSON list of values in a `ReadItem` response.
pub(crate) fn parse_values(body: &[u8]) -> Result<Vec<Value>, InvalidResponse> {
    Ok(serde_json::from_slice(body)?)
}

/// The JSON format of one item in a listing, a poll response or a watch event.
#[derive(Deserialize)]
pub(crate) struct WireEntry {
    sk: String,
    ct: CausalityToken,
    v: Vec<Value>,
    #[serde(default)]
    etag: Option<ETag>,
    #[serde(default)]
    expires: Vec<Option<Seconds>>,
}

impl TryFrom<WireEntry> for Entry {
    type Error = InvalidResponse;

    fn try_from(wire: WireEntry) -> Result<Self, InvalidResponse> {
        let expires = expiry::times(&wire.expires, wire.v.len())?;
        Ok(Self {
            sort_key: wire.sk,
            item: Item {
                token: wire.ct,
                values: wire.v,
                etag: wire.etag,
                expires,
            },
        })
    }
}

/// One value of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_enums, reason = "K2V has no other kind of value")]
pub enum Value {
    /// The item was deleted.
    Tombstone,
    /// The item holds these bytes.
    Data(Bytes),
}

impl Value {
    /// The bytes, or `None` for a tombstone.
    #[must_use]
    pub fn data(&self) -> Option<&Bytes> {
        match self {
            Self::Tombstone => None,
            Self::Data(data) => Some(data),
        }
    }

    /// Whether this is a tombstone.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        matches!(self, Self::Tombstone)
    }
}

/// Types that can be inserted as a value: anything that owns or borrows bytes.
///
/// ```
/// use k2v_client::IntoData;
/// assert_eq!(b"data".into_data(), "data".into_data());
/// assert_eq!(vec![1, 2].into_data(), [1, 2].as_slice().into_data());
/// ```
pub trait IntoData {
    /// Converts `self` into the bytes to store. Borrowed data is copied.
    fn into_data(self) -> Bytes;
}

macro_rules! into_data {
    ($($source:ty => |$data:ident| $bytes:expr;)*) => {$(
        impl IntoData for $source {
            fn into_data(self) -> Bytes {
                let $data = self;
                $bytes
            }
        }
    )*};
}

into_data! {
    Bytes => |data| data;
    Vec<u8> => |data| data.into();
    String => |data| data.into();
    &[u8] => |data| Bytes::copy_from_slice(data);
    &str => |data| Bytes::copy_from_slice(data.as_bytes());
    &Vec<u8> => |data| Bytes::copy_from_slice(data);
    &String => |data| Bytes::copy_from_slice(data.as_bytes());
    &Bytes => |data| data.clone();
}

impl<const N: usize> IntoData for &[u8; N] {
    fn into_data(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoData for [u8; N] {
    fn into_data(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

impl<T: IntoData> From<T> for Value {
    fn from(data: T) -> Self {
        Self::Data(data.into_data())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn values_are_base64_or_null() {
        let values = parse_values(br#"["aGVsbG8=", null, ""]"#).unwrap();
        assert_eq!(
            values,
            [Value::from("hello"), Value::Tombstone, Value::from("")]
        );
    }

    fn item(values: &str, expires: &str) -> Item {
        let json = format!(r#"{{"sk":"s","ct":"t","v":[{values}],"expires":[{expires}]}}"#);
        Entry::try_from(serde_json::from_str::<WireEntry>(&json).unwrap())
            .unwrap()
            .item
    }

    #[test]
    fn the_value_is_the_only_live_one() {
        assert_eq!(item("null", "").json::<u8>().unwrap(), None);
        assert_eq!(
            item(r#"null,"Nw==","Nw==""#, "").json::<u8>().unwrap(),
            Some(7)
        );
        assert!(matches!(
            item(r#""Nw==",null,"OA==""#, "").value(),
            Err(Error::Conflict { count: 2 })
        ));
        assert!(matches!(
            item(r#""Nw==""#, "").json::<String>(),
            Err(Error::Json(_))
        ));
    }

    #[test]
    fn an_item_expires_with_its_last_live_value() {
        let seconds = |expires| {
            item(r#""Nw==",null,"OA==""#, expires)
                .expires_at()
                .map(expiry::unix_seconds)
        };
        assert_eq!(
            [seconds("9,null,5"), seconds("9,null,null"), seconds("")],
            [Some(9), None, None]
        );
    }

    #[test]
    fn url_safe_or_unpadded_values_are_refused() {
        assert!(parse_values(br#"["_-8="]"#).is_err());
        assert!(parse_values(br#"["aGVsbG8"]"#).is_err());
    }

    proptest! {
        #[test]
        fn every_value_survives_a_round_trip(data in any::<Option<Vec<u8>>>()) {
            let value = data.map_or(Value::Tombstone, Value::from);
            let json = serde_json::to_vec(&[&value]).unwrap();
            prop_assert_eq!(parse_values(&json).unwrap(), [value]);
        }
    }
}
