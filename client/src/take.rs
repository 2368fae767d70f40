//! Items that were read and deleted in one step.

use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::InvalidResponse;
use crate::expiry;
use crate::range::KeyRange;
use crate::seconds::Seconds;
use crate::value::Value;

/// An item that [`take`](crate::Partition::take) or [`pop`](crate::Partition::pop) removed. No other client
/// took these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The sort key.
    pub sort_key: String,
    /// The live values: one, or several after concurrent writes.
    pub values: Vec<Bytes>,
    /// When each of the values would have expired; empty if none would have.
    pub expires: Vec<Option<SystemTime>>,
}

impl Taken {
    pub(crate) fn new(
        sort_key: String,
        values: &[Value],
        expires: &[Option<Seconds>],
    ) -> Result<Self, InvalidResponse> {
        let values: Vec<Bytes> = values.iter().filter_map(Value::data).cloned().collect();
        Ok(Self { sort_key, expires: expiry::times(expires, values.len())?, values })
    }
}

/// The body of a request.
#[derive(Serialize)]
pub(crate) struct WireTake<'a> {
    #[serde(flatten)]
    pub(crate) range: &'a KeyRange,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<Seconds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<Seconds>,
}

#[derive(Deserialize)]
pub(crate) struct WirePage<T> {
    pub(crate) items: Vec<T>,
}

#[derive(Deserialize)]
struct WireTaken {
    sk: String,
    v: Vec<Value>,
    #[serde(default)]
    expires: Vec<Option<Seconds>>,
}

pub(crate) fn parse(body: &[u8]) -> Result<Vec<Taken>, InvalidResponse> {
    let page: WirePage<WireTaken> = serde_json::from_slice(body)?;
    page.items.into_iter().map(|wire| Taken::new(wire.sk, &wire.v, &wire.expires)).collect()
}
