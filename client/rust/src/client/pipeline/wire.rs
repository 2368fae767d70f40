//! The wire format of a `Pipeline` request and its response.
//!
//! ```text
//! request   {"entries":[{"pk":"p","sk":"k"},{"pk":"p","transact":BODY,"traceparent":"…"}]}
//! response  {"index":1,"status":200,"headers":{…},"body":…}    a line for each entry, in any order
//!           {"index":0,"alone":true}
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::call::{Call, JSON, Shareable};
use crate::client::CallResponse;
use crate::error::Source;
use crate::limits;

/// The number of bytes to preallocate for the JSON punctuation and field names of one entry.
const ENTRY_FRAME_BYTES: usize = 32;

/// Encodes a `ReadItem` or `Transact` call as one JSON entry of a pipeline request. Returns `None`
/// for other calls, and if the entry would exceed `PIPELINE_ENTRY_BYTES_MAX`.
pub(super) fn entry(call: &Call, traceparent: Option<&HeaderValue>) -> Option<Vec<u8>> {
    if call.body.len() > limits::PIPELINE_ENTRY_BYTES_MAX {
        return None;
    }
    let bytes = ENTRY_FRAME_BYTES + call.path.len() + call.query.len() + call.body.len();
    let mut json = Vec::with_capacity(bytes);

    json.extend_from_slice(br#"{"pk":"#);
    match call.shareable.as_deref()? {
        Shareable::ReadItem { pk, sk } => {
            serde_json::to_writer(&mut json, pk).ok()?;
            json.extend_from_slice(br#","sk":"#);
            serde_json::to_writer(&mut json, sk).ok()?;
        }
        Shareable::Transact { pk } => {
            serde_json::to_writer(&mut json, pk).ok()?;
            // Copy the body unchanged. A retry is sent individually, and the idempotency key is
            // valid only for exactly the same bytes.
            json.extend_from_slice(br#","transact":"#);
            json.extend_from_slice(&call.body);
        }
    }

    if let Some(text) = traceparent.and_then(|value| value.to_str().ok()) {
        json.extend_from_slice(br#","traceparent":"#);
        serde_json::to_writer(&mut json, text).ok()?;
    }
    json.push(b'}');
    (json.len() <= limits::PIPELINE_ENTRY_BYTES_MAX).then_some(json)
}

/// Builds the body of a pipeline request from JSON-encoded entries.
pub(super) fn body(entries: &[&[u8]]) -> Bytes {
    let list = entries.join(&b',');
    [br#"{"entries":["#, &list[..], b"]}"].concat().into()
}

/// Parses one line of a pipeline response. Returns the index of the entry that the line belongs to,
/// and the entry's response, which may have an error status.
///
/// The response is `None` if the server asks for the call to be sent individually.
pub(super) fn parse_line(line: &[u8]) -> Result<(usize, Option<CallResponse>), Source> {
    let line: WireLine<'_> = serde_json::from_slice(line)?;
    if line.alone {
        return Ok((line.index, None));
    }

    let mut headers = HeaderMap::new();
    headers.try_insert(CONTENT_TYPE, JSON)?;
    for (name, value) in line.headers {
        headers.try_insert(HeaderName::try_from(name)?, value.try_into()?)?;
    }
    let body = line
        .body
        .ok_or("a line of the pipeline response has no body")?;
    let response = CallResponse {
        status: StatusCode::from_u16(
            line.status
                .ok_or("a line of the pipeline response has no status")?,
        )?,
        headers,
        body: Bytes::copy_from_slice(body.get().as_bytes()),
    };
    Ok((line.index, Some(response)))
}

#[derive(Deserialize)]
struct WireLine<'a> {
    index: usize,
    #[serde(default)]
    alone: bool,
    status: Option<u16>,
    #[serde(borrow, default)]
    headers: BTreeMap<&'a str, String>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    proptest! {
        #[test]
        fn an_entry_names_the_keys_of_its_call(
            pk in "([/?&=%+#\" é\n]|%2F|\\.){1,8}",
            sk in "([/?&=%+#\" é\n]|%2F|sort_key=){1,8}",
        ) {
            let call = Call::read_item("a/b", &pk, &sk).unwrap();
            let sent = body(&[&entry(&call, None).unwrap()]);
            let sent: Value = serde_json::from_slice(&sent).unwrap();
            prop_assert_eq!(sent, json!({ "entries": [{ "pk": pk, "sk": sk }] }));
        }
    }
}
