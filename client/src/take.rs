//! Items that were read and deleted in one step.

use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::InvalidResponse;
use crate::expiry;
use crate::range::KeyRange;
use crate::value::Value;

/// An item that [`take`](crate::Partition::take) removed. No other client took these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The sort key.
    pub sort_key: String,
    /// The live values: one, or several after concurrent writes.
    pub values: Vec<Bytes>,
    /// When each of the values would have expired; empty if none would have.
    pub expires: Vec<Option<SystemTime>>,
}

/// The body of a request.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WireTake<'a> {
    #[serde(flatten)]
    pub(crate) range: &'a KeyRange,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) single_item: bool,
}

#[derive(Deserialize)]
struct WirePage {
    items: Vec<WireTaken>,
}

#[derive(Deserialize)]
struct WireTaken {
    sk: String,
    v: Vec<Value>,
    #[serde(default)]
    expires: Vec<Option<u64>>,
}

pub(crate) fn parse(body: &[u8]) -> Result<Vec<Taken>, InvalidResponse> {
    let page: WirePage = serde_json::from_slice(body)?;
    let taken = |wire: WireTaken| {
        let values: Vec<Bytes> = wire.v.iter().filter_map(Value::data).cloned().collect();
        Ok(Taken { sort_key: wire.sk, expires: expiry::times(&wire.expires, values.len())?, values })
    };
    page.items.into_iter().map(taken).collect()
}
