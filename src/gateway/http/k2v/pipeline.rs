//! The request and response formats of the Pipeline call: a list of entries, and one response line
//! per entry.
//!
//! ```text
//! {"entries":[{"pk":…,"sk":…},{"pk":…,"transact":{…},"traceparent":…},…]}
//!
//! {"index":1,"status":200,"headers":{…},"body":…}
//! {"index":0,"alone":true}
//! ```
//!
//! The body is an object, so that a server without this call cannot mistake it for an InsertBatch.
//! Only the structure of the body is checked here. An entry's keys and operations are validated
//! when the entry runs, so that an invalid entry does not make the other entries fail.

use super::request::{List, parse};
use super::reservation::bytes_to_reserve;
use crate::call::Call;
use crate::http::error::ApiError;
use crate::http::json::{push_number, push_string};
use crate::http::limits::{PIPELINE_ENTRIES_MAX, PIPELINE_ENTRY_BYTES};
use crate::http::query::{PercentError, Query, QueryError};
use crate::http::route::{RouteError, Target};
use crate::http::sigv4::ESCAPED_IN_QUERY;
use actix_web::HttpResponse;
use actix_web::http::header::{CONTENT_TYPE, ETAG};
use bytes::Bytes;
use percent_encoding::{PercentEncode, percent_encode};
use serde::de::Visitor;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::iter::once;
use std::rc::Rc;

/// The bytes to preallocate for the status and the usual headers of a response line.
const LINE_HEAD_BYTES: usize = 256;

/// One call of a pipeline: a ReadItem or a Transact. Its keys have not been validated.
#[derive(Debug, PartialEq, Eq)]
pub struct PipelineEntry {
    bucket: Rc<str>,
    partition_key: RawKey,
    /// The item to read, or `None` for a transaction.
    sort_key: Option<RawKey>,
    /// The entry's body exactly as it was sent, because the idempotency fingerprint is computed
    /// from these bytes.
    pub body: Bytes,
    pub(crate) traceparent: Option<String>,
}

impl PipelineEntry {
    pub fn call(&self) -> Call {
        match self.sort_key {
            Some(_) => Call::ReadItem,
            None => Call::Transact,
        }
    }

    /// Returns the method of the equivalent standalone request.
    pub fn method(&self) -> &'static str {
        match self.sort_key {
            Some(_) => "GET",
            None => "POST",
        }
    }

    /// Returns the entry's bucket and partition. Fails if the partition key is not valid UTF-8.
    pub fn target(&self) -> Result<Target<'_>, RouteError> {
        Ok(Target {
            bucket: Cow::Borrowed(&self.bucket),
            partition_key: Some(self.partition_key.text()?.into()),
        })
    }

    /// Returns the entry's parameters. Fails if the sort key is not valid UTF-8.
    pub fn query(&self) -> Result<Query<'_>, QueryError> {
        let mut query = Query::default();
        match &self.sort_key {
            Some(sort_key) => query.sort_key = Some(sort_key.text()?.into()),
            None => query.has_transact = true,
        }
        Ok(query)
    }

    /// Returns the path of the equivalent standalone request, which an error response repeats.
    pub fn raw_path(&self) -> String {
        self.path_parts().collect()
    }

    /// Returns the query string of the equivalent standalone request.
    pub fn raw_query(&self) -> String {
        self.query_parts().collect()
    }

    pub(crate) fn url_bytes(&self) -> usize {
        let parts = self.path_parts().chain(self.query_parts());
        parts.map(str::len).sum()
    }

    /// Returns the bytes of memory to reserve for the entry and its response line, in addition to
    /// the pipeline's request body.
    pub fn bytes_to_reserve(&self) -> usize {
        // An entry with an invalid key needs only enough memory for a short error.
        let partition_key = self.partition_key.text().unwrap_or_default();
        let of_call = bytes_to_reserve(self.call(), partition_key, &self.body);
        let of_trace = self.traceparent.as_ref().map_or(0, String::len);
        PIPELINE_ENTRY_BYTES + self.url_bytes() + of_trace + of_call
    }

    fn path_parts(&self) -> impl Iterator<Item = &str> {
        let segments = [self.bucket.as_bytes(), &self.partition_key.0];
        segments
            .into_iter()
            .flat_map(|segment| once("/").chain(encoded(segment)))
    }

    fn query_parts(&self) -> impl Iterator<Item = &str> {
        match &self.sort_key {
            Some(sort_key) => once("sort_key=").chain(encoded(&sort_key.0)),
            None => once("transact").chain(encoded(b"")),
        }
    }
}

fn encoded(key: &[u8]) -> PercentEncode<'_> {
    percent_encode(key, ESCAPED_IN_QUERY)
}

/// Parses the body of a Pipeline request to `bucket`. There must be at least one entry, and each
/// entry must be a ReadItem or a Transact.
pub fn parse_pipeline(body: &Bytes, bucket: &str) -> Result<Vec<PipelineEntry>, ApiError> {
    let RawPipeline {
        entries: List(entries),
    } = parse(body)?;
    if entries.is_empty() {
        return Err(ApiError::Field {
            name: "entries",
            rule: "must list at least one call",
        });
    }

    let bucket = Rc::from(bucket);
    let length = entries.len();
    let entries = entries.into_iter().enumerate().map(|(at, raw)| {
        raw.into_entry(&bucket, body)
            .map_err(|cause| cause.in_element(at, length))
    });
    entries.collect()
}

/// Serializes the response to pipeline entry `index` as one line of JSON. `body` must be JSON
/// without line breaks.
pub(crate) fn answer_line(index: usize, head: &HttpResponse<()>, body: &[u8]) -> Vec<u8> {
    debug_assert!(!body.is_empty() && !body.contains(&b'\n'));
    let mut line = Vec::with_capacity(LINE_HEAD_BYTES + body.len());
    line.extend_from_slice(br#"{"index":"#);
    push_number(&mut line, index as u64);
    line.extend_from_slice(br#","status":"#);
    push_number(&mut line, head.status().as_u16().into());

    // Omit `Content-Type`, which is always JSON, and `ETag`, which `x-troupe-etag` duplicates.
    let headers = head.headers().iter();
    let headers = headers.filter(|(name, _)| **name != CONTENT_TYPE && **name != ETAG);
    line.extend_from_slice(br#","headers":{"#);
    for (at, (name, value)) in headers.enumerate() {
        if at > 0 {
            line.push(b',');
        }
        push_string(&mut line, name.as_str());
        line.push(b':');
        push_string(&mut line, value.to_str().unwrap_or_default());
    }

    line.extend_from_slice(br#"},"body":"#);
    line.extend_from_slice(body);
    line.extend_from_slice(b"}\n");
    line
}

/// Returns the response line which tells the client that pipeline entry `index` had no effect and
/// must be sent again as a separate request.
pub(crate) fn alone_line(index: usize) -> Vec<u8> {
    format!("{{\"index\":{index},\"alone\":true}}\n").into_bytes()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawPipeline<'b> {
    #[serde(borrow)]
    entries: List<RawEntry<'b>, PIPELINE_ENTRIES_MAX>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawEntry<'b> {
    pk: RawKey,
    sk: Option<RawKey>,
    #[serde(borrow, default)]
    transact: Option<&'b RawValue>,
    traceparent: Option<String>,
}

impl RawEntry<'_> {
    /// Checks that the entry is either a ReadItem or a Transact. `whole` must be the pipeline body
    /// that the entry was parsed from, because a transaction's body is sliced out of it.
    fn into_entry(self, bucket: &Rc<str>, whole: &Bytes) -> Result<PipelineEntry, ApiError> {
        if self.sk.is_some() == self.transact.is_some() {
            return Err(ApiError::Field {
                name: "pk",
                rule: "needs either 'sk', to read an item, or 'transact'",
            });
        }

        let slice = |transaction: &RawValue| whole.slice_ref(transaction.get().as_bytes());
        Ok(PipelineEntry {
            bucket: Rc::clone(bucket),
            partition_key: self.pk,
            sort_key: self.sk,
            body: self.transact.map_or_default(slice),
            traceparent: self.traceparent,
        })
    }
}

/// The bytes of a key in a JSON string. They are not valid UTF-8 if the string has an unpaired
/// surrogate.
#[derive(Debug, PartialEq, Eq)]
struct RawKey(Box<[u8]>);

impl RawKey {
    fn text(&self) -> Result<&str, PercentError> {
        str::from_utf8(&self.0).map_err(|_| PercentError::Utf8)
    }
}

impl<'de> Deserialize<'de> for RawKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawKey, D::Error> {
        // Deserialize as bytes. As a string, a key with an unpaired surrogate would fail the whole
        // pipeline, not just its entry.
        deserializer.deserialize_bytes(RawKeyVisitor)
    }
}

struct RawKeyVisitor;

impl Visitor<'_> for RawKeyVisitor {
    type Value = RawKey;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, key: &[u8]) -> Result<RawKey, E> {
        Ok(RawKey(key.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::route;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn the_lines_never_change() {
        let response = HttpResponse::TooManyRequests()
            .content_type("application/json")
            .insert_header(("retry-after", "2"))
            .finish();
        let lines = [answer_line(7, &response.drop_body(), b"{}"), alone_line(0)];
        assert_eq!(
            String::from_utf8(lines.concat()).unwrap(),
            concat!(
                r#"{"index":7,"status":429,"headers":{"retry-after":"2"},"body":{}}"#,
                "\n",
                r#"{"index":0,"alone":true}"#,
                "\n"
            )
        );
    }

    proptest! {
        #[test]
        fn no_key_changes_the_call_or_the_bucket_of_its_entry(
            pk in "([/?&=%+# é]|%2F|\\.\\.){0,8}",
            sk in "([/?=%+# é]|&take|&causality_token=){0,8}",
        ) {
            let body = json!({ "entries": [{ "pk": pk, "sk": sk }] }).to_string();
            let entry = parse_pipeline(&body.into(), "app").unwrap().remove(0);

            let target = entry.target().unwrap();
            let query = entry.query().unwrap();
            let [path, raw_query] = [entry.raw_path(), entry.raw_query()];
            prop_assert_eq!(&Target::parse(&path).unwrap(), &target);
            prop_assert_eq!(&Query::parse(&raw_query).unwrap(), &query);
            prop_assert_eq!(entry.url_bytes(), path.len() + raw_query.len());

            prop_assert_eq!(route(entry.method(), &target, &query), Ok(Call::ReadItem));
            prop_assert_eq!(target.bucket, "app");
            prop_assert_eq!(target.partition_key.unwrap(), pk);
            prop_assert_eq!(query.sort_key.unwrap(), sk);
        }
    }
}
