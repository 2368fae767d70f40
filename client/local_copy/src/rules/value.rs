//! The values of an item, as a small sorted set, and their expiry times.

use std::cmp::Ordering;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// One value of an item. It is base64 in JSON.
///
/// Values are ordered by their base64 text, as in the JavaScript client, so that all devices merge siblings in the same
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Value(pub(crate) Bytes);

/// An item's values, sorted. There are none for a deleted item, and several after a conflict.
pub(crate) type Values = Vec<Value>;

/// The time at which a value expires in Unix seconds, or `None` if it never does.
pub(crate) type Expiry = Option<f64>;

impl Value {
    pub(crate) fn to_base64(&self) -> String {
        BASE64_STANDARD.encode(&self.0)
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        self.to_base64().cmp(&other.to_base64())
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_base64())
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Base64;

        impl de::Visitor<'_> for Base64 {
            type Value = Value;

            fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str("a value in base64")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
                Ok(Value(
                    BASE64_STANDARD.decode(text).map_err(E::custom)?.into(),
                ))
            }
        }

        deserializer.deserialize_str(Base64)
    }
}

/// Returns the values of an item that the application has set to `value`, or deleted.
pub(crate) fn values_of(value: Option<Bytes>) -> Values {
    value.into_iter().map(Value).collect()
}

pub(crate) fn without(values: &[Value], others: &[Value]) -> Values {
    values
        .iter()
        .filter(|value| !others.contains(value))
        .cloned()
        .collect()
}

pub(crate) fn union(sets: &[&[Value]]) -> Values {
    let mut values = sets.concat();
    values.sort();
    values.dedup();
    values
}

/// Returns the total size of `values` in base64.
pub(crate) fn size_of(values: &[Value]) -> usize {
    values.iter().map(|value| base64_size(value.0.len())).sum()
}

pub(crate) fn base64_size(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

/// Returns the time at which the last of some values expires. That is never if there are no values.
pub(crate) fn latest(expiries: impl IntoIterator<Item = Expiry>) -> Expiry {
    expiries
        .into_iter()
        .reduce(|one, other| Some(one?.max(other?)))?
}

pub(crate) fn has_passed(expiry: Expiry, now: f64) -> bool {
    expiry.is_some_and(|time| time <= now)
}
