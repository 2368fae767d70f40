//! The operations of a transaction, and their results.

use crate::error::{InvalidArgument, InvalidResponse};
use crate::expiry::{self, Expiry};
use crate::item::Value;
use crate::json::TryIntoData;
use crate::limits;
use crate::range::KeyRange;
use crate::seconds::Seconds;
use crate::token::{CausalityToken, ETag};
use bytes::Bytes;
use serde::ser::{Error as _, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value as Json, json};
use std::time::{Duration, SystemTime};

/// One operation of a [transaction](crate::Partition::transact).
///
/// An `Op` wraps the operation's JSON object in the protocol, and can be serialized to and
/// deserialized from that object. The server rejects an option that does not apply to the action,
/// such as an expiry on a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Op {
    fields: Map<String, Json>,
    /// The value of a `set` or an `enqueue`, with the name of its field. It is not in `fields`, so
    /// that a large value can be sent without base64.
    value: Option<(&'static str, Bytes)>,
    /// The error message if the operation's value could not be serialized. The transaction then
    /// fails with this message before anything is sent.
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

    /// Writes a value that replaces all existing values of the item.
    pub fn set(sk: impl Into<String>, value: impl TryIntoData) -> Self {
        Self::on(sk).with_value("set", value)
    }

    /// Deletes all values of the item.
    pub fn delete(sk: impl Into<String>) -> Self {
        Self::on(sk).with("delete", true)
    }

    /// Adds `by` to an item whose value is a decimal integer. See
    /// [`Partition::incr`](crate::Partition::incr).
    pub fn incr(sk: impl Into<String>, by: i64) -> Self {
        Self::on(sk).with("add", by)
    }

    /// Changes the item's expiry without changing its value. Has no effect if the item does not
    /// exist.
    pub fn touch(sk: impl Into<String>, expiry: Expiry) -> Self {
        Self::on(sk).with("touch", true).expiry(expiry)
    }

    /// Adds a job to the partition's [queue](crate::Queue). The `sort_key` of the operation's
    /// result is the job's key.
    pub fn enqueue(name: impl Into<String>, value: impl TryIntoData) -> Self {
        Self::on(name).with_value("enqueue", value)
    }

    /// Makes the job with this [key](crate::Job::key) available to workers again. Fails the
    /// transaction if no job has this key. The `sort_key` of the operation's result is the job's
    /// new key.
    pub fn requeue(key: impl Into<String>) -> Self {
        Self::on(key).with("requeue", true)
    }

    /// Also returns the values that the item had before the operation.
    pub fn and_get(self) -> Self {
        self.with("get", true)
    }

    /// Fails the transaction if the item exists. A deleted or expired item counts as absent.
    pub fn if_absent(self) -> Self {
        self.only_if(&Condition::Absent)
    }

    /// Fails the transaction if the item does not exist. A deleted or expired item counts as
    /// absent.
    pub fn if_exists(self) -> Self {
        self.only_if(&Condition::Exists)
    }

    /// Fails the transaction if the item has changed since the read or write that returned `etag`.
    pub fn if_match(self, etag: &ETag) -> Self {
        self.only_if(&Condition::Matches(etag.clone()))
    }

    /// Fails the transaction if the result of this increment would be less than `min`.
    pub fn min(self, min: i64) -> Self {
        self.with("min", min)
    }

    /// Fails the transaction if the result of this increment would be greater than `max`.
    pub fn max(self, max: i64) -> Self {
        self.with("max", max)
    }

    /// Makes an enqueued or requeued job available to workers only `delay` after the transaction,
    /// instead of immediately.
    pub fn delay(self, delay: Duration) -> Self {
        self.with("delay", Seconds::from(delay))
    }

    /// Keeps a requeued job leased for `lease`, instead of making it available to other workers.
    pub(crate) fn lease(self, lease: Duration) -> Self {
        self.with("lease", Seconds::from(lease))
    }

    /// Sets when the value expires. For an increment, the expiry applies only if the increment
    /// creates the item.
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
        let only_reads = |field: &String| matches!(field.as_str(), "sk" | "if" | "get");
        self.value.is_none() && self.fields.keys().all(only_reads)
    }

    /// Returns the operation's value if a request attaches it to the JSON as raw bytes.
    pub(crate) fn attached(&self) -> Option<&[u8]> {
        let (_, data) = self.value.as_ref()?;
        (data.len() > limits::BASE64_VALUE_BYTES_MAX).then_some(data)
    }

    /// Returns the operation's JSON in a request, which has only the length of an attached value.
    pub(crate) fn in_request(&self) -> impl Serialize {
        self.wire(self.attached().is_some())
    }

    fn wire(&self, is_attached: bool) -> WireOp<'_> {
        let value = self.value.as_ref().map(|(field, data)| match is_attached {
            true => (*field, WireValue::Length(data.len())),
            false => (*field, WireValue::Base64(Value::Data(data.clone()))),
        });
        WireOp {
            fields: &self.fields,
            value,
        }
    }

    fn on(sk: impl Into<String>) -> Self {
        Self::of_fields(Map::new()).with("sk", sk.into())
    }

    fn of_fields(fields: Map<String, Json>) -> Self {
        Self {
            fields,
            value: None,
            flaw: None,
        }
    }

    fn with_value(self, field: &'static str, value: impl TryIntoData) -> Self {
        match value.try_into_data() {
            Ok(data) => Self {
                value: Some((field, data)),
                ..self
            },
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

impl Serialize for Op {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.wire(false).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Op {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut op = Self::of_fields(Map::deserialize(deserializer)?);

        // An invalid value stays in `fields`, for the server to reject.
        op.value = ["set", "enqueue"].into_iter().find_map(|field| {
            let value = Value::deserialize(op.fields.get(field)?).ok()?;
            Some((field, value.data()?.clone()))
        });
        if let Some((field, _)) = op.value {
            op.fields.remove(field);
        }
        Ok(op)
    }
}

/// The JSON object of an [`Op`].
struct WireOp<'o> {
    fields: &'o Map<String, Json>,
    value: Option<(&'static str, WireValue)>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum WireValue {
    Base64(Value),
    Length(usize),
}

impl Serialize for WireOp<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = self.fields.len() + usize::from(self.value.is_some());
        let mut object = serializer.serialize_map(Some(count))?;
        if let Some((field, value)) = &self.value {
            object.serialize_entry(field, value)?;
        }
        for (field, json) in self.fields {
            object.serialize_entry(field, json)?;
        }
        object.end()
    }
}

/// The result of one [`Op`] of a transaction. If the access key lacks read permission, only
/// `sort_key` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpResult {
    /// The item's sort key, or the new key of a job.
    #[serde(rename = "sk")]
    pub sort_key: String,
    /// Whether the item existed before the operation. A deleted or expired item counts as absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub existed: Option<bool>,
    /// The item's ETag after the operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<ETag>,
    /// The item's causality token after the operation.
    #[serde(rename = "ct", skip_serializing_if = "Option::is_none")]
    pub token: Option<CausalityToken>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<Seconds>,
    /// For a `set`, a number that is higher than the revision of every earlier `set` in the same
    /// partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// For an increment, the item's new value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sum: Option<i64>,
    /// The item's values before the operation, without tombstones. Set only if the operation
    /// requested them with `get` or `and_get`.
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

/// A condition that an item must meet for a write to be applied. Otherwise the write fails with
/// [`Error::PreconditionFailed`](crate::Error::PreconditionFailed).
///
/// A conditional write replaces all values of the item, and needs both read and write permission.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The item has no value, because it was never written, is deleted, or has expired.
    Absent,
    /// The item has a value that is neither deleted nor expired.
    Exists,
    /// The item has this ETag.
    Matches(ETag),
}

impl Condition {
    /// Returns an error if the condition's ETag is empty or malformed, which usually comes from a
    /// failed read.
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

/// Serializes the condition as the `if` field of a batch entry or transaction operation.
///
/// An ETag is always written in quotes, even if a shell has removed them. The quotes keep an ETag
/// with the text `exists` or `absent` from being read as a different condition.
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

/// Generates the builder methods `if_absent`, `if_exists` and `if_match`. The argument is the path
/// of the `Option<Condition>` field that they set.
macro_rules! condition_methods {
    ($($field:tt)+) => {
        /// Applies the write only if the item does not exist. A deleted or expired item counts as
        /// absent.
        pub fn if_absent(mut self) -> Self {
            self.$($field)+ = Some(crate::Condition::Absent);
            self
        }

        /// Applies the write only if the item exists. A deleted or expired item counts as absent.
        pub fn if_exists(mut self) -> Self {
            self.$($field)+ = Some(crate::Condition::Exists);
            self
        }

        /// Applies the write only if the item is unchanged since the read or write that returned
        /// `etag`.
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
    /// The values that the item had, without tombstones. There are several after concurrent writes.
    pub values: Vec<Bytes>,
    /// The expiry time that each entry of `values` had. Empty if no value had an expiry.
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

/// The JSON body of a `Take` request.
#[derive(Serialize)]
pub(crate) struct WireTake<'a> {
    #[serde(flatten)]
    pub(crate) range: &'a KeyRange,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<Seconds>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<Seconds>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cancel: bool,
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
