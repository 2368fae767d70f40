//! The operations of a transaction, and their results.

use crate::error::{InvalidArgument, InvalidResponse};
use crate::expiry::{self, Expiry};
use crate::item::Value;
use crate::json::TryIntoData;
use crate::range::KeyRange;
use crate::seconds::Seconds;
use crate::token::{CausalityToken, ETag};
use bytes::Bytes;
use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value as Json, json};
use std::time::{Duration, SystemTime};

/// One operation of a [transaction](crate::Partition::transact).
///
/// It is the protocol's JSON object, and converts from and to that. The server refuses an option
/// that does not fit the action, such as a deletion with an expiry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[must_use]
pub struct Op {
    fields: Map<String, Json>,
    /// Why its value could not be serialised. The transaction fails with this before it is sent.
    #[serde(skip)]
    flaw: Option<String>,
}

impl Op {
    /// Reads the item.
    pub fn get(sk: impl Into<String>) -> Self {
        Self::on(sk).and_get()
    }

    /// Changes nothing, but fails the transaction unless the condition holds.
    pub fn check(sk: impl Into<String>, condition: &Condition) -> Self {
        Self::on(sk).only_if(condition)
    }

    /// Writes a value in place of all that the item has.
    pub fn set(sk: impl Into<String>, value: impl TryIntoData) -> Self {
        Self::on(sk).with_value("set", value)
    }

    /// Deletes all values of the item.
    pub fn delete(sk: impl Into<String>) -> Self {
        Self::on(sk).with("delete", true)
    }

    /// Adds to a decimal integer: see [`Partition::incr`](crate::Partition::incr).
    pub fn incr(sk: impl Into<String>, by: i64) -> Self {
        Self::on(sk).with("add", by)
    }

    /// Changes only the expiry. It does nothing to a missing item.
    pub fn touch(sk: impl Into<String>, expiry: Expiry) -> Self {
        Self::on(sk).with("touch", true).expiry(expiry)
    }

    /// Adds a job to the partition's [queue](crate::Queue). The result has the job's key.
    pub fn enqueue(name: impl Into<String>, value: impl TryIntoData) -> Self {
        Self::on(name).with_value("enqueue", value)
    }

    /// Makes the job with this [key](crate::Job::key) due again, and fails if it is gone. The
    /// result has its new key.
    pub fn requeue(key: impl Into<String>) -> Self {
        Self::on(key).with("requeue", true)
    }

    /// Also returns the values that the item had before the operation.
    pub fn and_get(self) -> Self {
        self.with("get", true)
    }

    /// Fails the transaction if the item has a live value.
    pub fn if_absent(self) -> Self {
        self.only_if(&Condition::Absent)
    }

    /// Fails the transaction if the item has no live value.
    pub fn if_exists(self) -> Self {
        self.only_if(&Condition::Exists)
    }

    /// Fails the transaction if the item has changed since the read or write that returned `etag`.
    pub fn if_match(self, etag: &ETag) -> Self {
        self.only_if(&Condition::Matches(etag.clone()))
    }

    /// Fails the transaction if the sum of an addition would be less.
    pub fn min(self, min: i64) -> Self {
        self.with("min", min)
    }

    /// Fails the transaction if the sum of an addition would be more.
    pub fn max(self, max: i64) -> Self {
        self.with("max", max)
    }

    /// The job is due this long after the transaction, instead of at once.
    pub fn delay(self, delay: Duration) -> Self {
        self.with("delay", Seconds::from(delay))
    }

    /// A requeued job stays leased for this long.
    pub(crate) fn lease(self, lease: Duration) -> Self {
        self.with("lease", Seconds::from(lease))
    }

    /// When the value expires. An addition applies it only if it creates the item.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.fields
            .retain(|field, _| field != "ttl" && field != "expires");
        match expiry.parameter() {
            Some((field, seconds)) => self.with(field, seconds),
            None if self.fields.contains_key("touch") => self.with("expires", "never"),
            None => self,
        }
    }

    pub(crate) fn only_if(self, condition: &Condition) -> Self {
        self.with("if", condition)
    }

    pub(crate) fn sort_key(&self) -> &str {
        self.fields
            .get("sk")
            .and_then(Json::as_str)
            .unwrap_or_default()
    }

    pub(crate) fn check_value(&self) -> Result<(), InvalidArgument> {
        match &self.flaw {
            Some(flaw) => Err(InvalidArgument::Value(serde_json::Error::custom(flaw))),
            None => Ok(()),
        }
    }

    pub(crate) fn is_read(&self) -> bool {
        self.fields
            .keys()
            .all(|field| matches!(field.as_str(), "sk" | "if" | "get"))
    }

    fn on(sk: impl Into<String>) -> Self {
        let empty = Self {
            fields: Map::new(),
            flaw: None,
        };
        empty.with("sk", sk.into())
    }

    fn with_value(self, field: &str, value: impl TryIntoData) -> Self {
        match value.try_into_data() {
            Ok(data) => self.with(field, Value::Data(data)),
            Err(error) => Self {
                flaw: Some(error.to_string()),
                ..self
            },
        }
    }

    fn with(mut self, field: &str, value: impl Serialize) -> Self {
        self.fields.insert(field.to_owned(), json!(value));
        self
    }
}

/// The result of an [`Op`]. An access key that may not read learns only the sort key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpResult {
    /// The item's sort key, or the new key of a job.
    #[serde(rename = "sk")]
    pub sort_key: String,
    /// Whether the item had a live value before the operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub existed: Option<bool>,
    /// The item's ETag afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<ETag>,
    /// The item's token afterwards.
    #[serde(rename = "ct", skip_serializing_if = "Option::is_none")]
    pub token: Option<CausalityToken>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<Seconds>,
    /// For a `set`: higher than that of every earlier `set` in the partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The sum of an addition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sum: Option<i64>,
    /// The live values before the operation, if it asked for them.
    #[serde(rename = "v", skip_serializing_if = "Option::is_none")]
    pub values: Option<Vec<Value>>,
    #[serde(rename = "vExpires", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) values_expire: Vec<Option<Seconds>>,
}

impl OpResult {
    /// When the item expires after the operation, if it does.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.expires?.time()
    }
}

/// What an item must be for a write to happen. Otherwise the write fails with
/// [`Error::PreconditionFailed`](crate::Error::PreconditionFailed).
///
/// A write with a condition replaces all values of the item. It needs the permissions to read and
/// to write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The item has no live value: it was never written, is deleted, or has expired.
    Absent,
    /// The item has a live value.
    Exists,
    /// The item has this ETag.
    Matches(ETag),
}

impl Condition {
    /// Refuses an ETag that no server has issued, which usually comes from a failed read.
    pub(crate) fn check(&self) -> Result<(), InvalidArgument> {
        let Self::Matches(etag) = self else {
            return Ok(());
        };
        let bare = etag.as_str().trim_matches('"');
        if bare.is_empty() || bare.contains(|c: char| c == '"' || c.is_control()) {
            return Err(InvalidArgument::ETag);
        }
        Ok(())
    }
}

/// The field `if` of an entry of a batch. An ETag gets back the quotes that a shell may have
/// removed. They keep `exists` and `absent` from becoming other conditions.
impl Serialize for Condition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Absent => serializer.serialize_str("absent"),
            Self::Exists => serializer.serialize_str("exists"),
            Self::Matches(etag) => {
                serializer.collect_str(&format_args!("\"{}\"", etag.as_str().trim_matches('"')))
            }
        }
    }
}

/// The methods that set an `Option<Condition>` at the given path of fields.
macro_rules! condition_methods {
    ($($field:tt)+) => {
        /// Only if the item has no live value.
        pub fn if_absent(mut self) -> Self {
            self.$($field)+ = Some(crate::Condition::Absent);
            self
        }

        /// Only if the item has a live value.
        pub fn if_exists(mut self) -> Self {
            self.$($field)+ = Some(crate::Condition::Exists);
            self
        }

        /// Only if the item is unchanged since the read or write that returned `etag`.
        pub fn if_match(mut self, etag: &crate::ETag) -> Self {
            self.$($field)+ = Some(crate::Condition::Matches(etag.clone()));
            self
        }
    };
}
pub(crate) use condition_methods;

/// An item that [`take`](crate::Partition::take) or [`pop`](crate::Partition::pop) removed. No
/// other client took these values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
        Ok(Self {
            sort_key,
            expires: expiry::times(expires, values.len())?,
            values,
        })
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

pub(crate) fn parse_taken(body: &[u8]) -> Result<Vec<Taken>, InvalidResponse> {
    let page: WirePage<WireTaken> = serde_json::from_slice(body)?;
    page.items
        .into_iter()
        .map(|wire| Taken::new(wire.sk, &wire.v, &wire.expires))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_etag_never_becomes_another_condition() {
        let matches = |etag: &str| Condition::Matches(etag.into());
        assert_eq!(serde_json::to_value(matches("\"3f\"")).unwrap(), "\"3f\"");
        assert_eq!(
            serde_json::to_value(matches("absent")).unwrap(),
            "\"absent\""
        );
        for etag in ["", "\"\"", "\"a\", \"b\"", "a\nb"] {
            assert!(
                matches!(matches(etag).check(), Err(InvalidArgument::ETag)),
                "{etag:?}"
            );
        }
    }
}
