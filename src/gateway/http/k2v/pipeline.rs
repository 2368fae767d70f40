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
use crate::http::route::Target;
use crate::http::sigv4::ESCAPED_IN_QUERY;
use actix_web::HttpResponse;
use actix_web::http::header::{CONTENT_TYPE, ETAG};
use bytes::Bytes;
use percent_encoding::percent_encode;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::fmt;

/// The bytes to preallocate for the status and the usual headers of a response line.
const LINE_HEAD_BYTES: usize = 256;

/// A pipeline entry, converted to the equivalent standalone HTTP request. The request has no
/// headers.
#[derive(Debug, PartialEq, Eq)]
pub struct PipelineEntry {
    pub call: Call,
    pub method: &'static str,
    pub raw_path: String,
    pub raw_query: String,
    /// The entry's body exactly as it was sent, because the idempotency fingerprint is computed
    /// from these bytes.
    pub body: Bytes,
    pub(crate) traceparent: Option<String>,
}

impl PipelineEntry {
    pub(crate) fn url_bytes(&self) -> usize {
        self.raw_path.len() + self.raw_query.len()
    }

    /// Returns the bytes of memory to reserve for the entry and its response line, in addition to
    /// the pipeline's request body.
    pub fn bytes_to_reserve(&self) -> usize {
        // An entry with an invalid path needs only enough memory for a short error.
        let target = Target::parse(&self.raw_path).ok();
        let partition_key = target.and_then(|target| target.partition_key);
        let of_call = bytes_to_reserve(self.call, &partition_key.unwrap_or_default(), &self.body);
        let of_trace = self.traceparent.as_ref().map_or(0, String::len);
        PIPELINE_ENTRY_BYTES + self.url_bytes() + of_trace + of_call
    }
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

    let bucket = EncodedKey::of(bucket.as_bytes());
    let length = entries.len();
    let entries = entries.into_iter().enumerate().map(|(at, raw)| {
        raw.into_request(&bucket, body)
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
    pk: EncodedKey,
    sk: Option<EncodedKey>,
    #[serde(borrow, default)]
    transact: Option<&'b RawValue>,
    traceparent: Option<String>,
}

impl RawEntry<'_> {
    /// Converts the entry to the equivalent ReadItem or Transact request. `whole` must be the
    /// pipeline body that the entry was parsed from, because a transaction's body is sliced out of
    /// it.
    fn into_request(self, bucket: &EncodedKey, whole: &Bytes) -> Result<PipelineEntry, ApiError> {
        let raw_path = ["/", &bucket.0, "/", &self.pk.0].concat();
        match (self.sk, self.transact) {
            (Some(sort_key), None) => Ok(PipelineEntry {
                call: Call::ReadItem,
                method: "GET",
                raw_path,
                raw_query: ["sort_key=", &sort_key.0].concat(),
                body: Bytes::new(),
                traceparent: self.traceparent,
            }),
            (None, Some(transaction)) => Ok(PipelineEntry {
                call: Call::Transact,
                method: "POST",
                raw_path,
                raw_query: "transact".to_owned(),
                body: whole.slice_ref(transaction.get().as_bytes()),
                traceparent: self.traceparent,
            }),
            (None, None) | (Some(_), Some(_)) => Err(ApiError::Field {
                name: "pk",
                rule: "needs either 'sk', to read an item, or 'transact'",
            }),
        }
    }
}

/// A key that is percent-encoded for use in a URL.
struct EncodedKey(String);

impl EncodedKey {
    fn of(key: &[u8]) -> EncodedKey {
        EncodedKey(percent_encode(key, ESCAPED_IN_QUERY).collect())
    }
}

impl<'de> Deserialize<'de> for EncodedKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<EncodedKey, D::Error> {
        // Deserialize as bytes. As a string, a key with an unpaired surrogate would fail the whole
        // pipeline, not just its entry.
        deserializer.deserialize_bytes(EncodedKeyVisitor)
    }
}

struct EncodedKeyVisitor;

impl Visitor<'_> for EncodedKeyVisitor {
    type Value = EncodedKey;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, key: &[u8]) -> Result<EncodedKey, E> {
        Ok(EncodedKey::of(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{Query, route};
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

            let target = Target::parse(&entry.raw_path).unwrap();
            let query = Query::parse(&entry.raw_query).unwrap();
            prop_assert_eq!(route(entry.method, &target, &query), Ok(Call::ReadItem));
            prop_assert_eq!(target.bucket, "app");
            prop_assert_eq!(target.partition_key.unwrap(), pk);
            prop_assert_eq!(query.sort_key.unwrap(), sk);
        }
    }
}
