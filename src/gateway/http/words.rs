//! Validates the names in a request: query parameters, JSON fields and headers.
//!
//! A call rejects every name that the API defines but the call does not support, because the client
//! relies on it: a `DeleteBatch` that ignored `limit` would delete more than intended. A write also
//! rejects parameters and fields that the API does not define at all, such as `dry_run`.

use super::error::ApiError;
use super::k2v::expiry::EXPIRES_HEADER;
use super::k2v::item_version::{ETAG_COPY, TOKEN_HEADER};
use super::query::Query;
use crate::call::{Access, Call, Header};
use actix_web::http::header::{ETAG, HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

/// The header with which an `EventSource` resumes a watch after reconnecting.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The header that, if `true`, lets a read return without waiting for read repair.
pub(crate) const NON_MONOTONIC_HEADER: HeaderName =
    HeaderName::from_static("x-garage-non-monotonic-read");

/// The names of all query parameters, JSON fields and conditional headers of the API, in lower case
/// and without separators. Must stay sorted for binary search.
const NAMES: [&str; 59] = [
    "add",
    "allpartitions",
    "cancel",
    "causalitytoken",
    "conflictsonly",
    "ct",
    "delay",
    "delete",
    "end",
    "enqueue",
    "entries",
    "etag",
    "etags",
    "expires",
    "get",
    "id",
    "if",
    "ifmatch",
    "ifnonematch",
    "keysonly",
    "lasteventid",
    "lease",
    "limit",
    "max",
    "min",
    "now",
    "ops",
    "ordered",
    "partitionkey",
    "partitions",
    "pipeline",
    "pk",
    "pollrange",
    "prefix",
    "prune",
    "receipts",
    "requeue",
    "reverse",
    "revoke",
    "search",
    "seenmarker",
    "set",
    "singleitem",
    "sk",
    "sortkey",
    "stamp",
    "start",
    "subject",
    "tags",
    "take",
    "timeout",
    "tokens",
    "tombstones",
    "touch",
    "transact",
    "ttl",
    "v",
    "wait",
    "watch",
];

/// All headers that have a K2V-specific meaning in a request or a response. A request is rejected
/// if it has such a header that its call does not support.
static HEADERS: [HeaderName; 8] = [
    TOKEN_HEADER,
    IF_MATCH,
    IF_NONE_MATCH,
    LAST_EVENT_ID,
    EXPIRES_HEADER,
    ETAG,
    ETAG_COPY,
    NON_MONOTONIC_HEADER,
];

/// Returns whether any call has a parameter or field named `name`, ignoring case, `_` and `-`. A
/// misspelling such as `seen_marker` is thus rejected instead of being ignored as unknown.
pub(super) fn is_word(name: &str) -> bool {
    let letters = name
        .bytes()
        .filter(|byte| !matches!(byte, b'_' | b'-'))
        .map(|byte| byte.to_ascii_lowercase());
    NAMES
        .binary_search_by(|word| word.bytes().cmp(letters.clone()))
        .is_ok()
}

/// Rejects query parameters and K2V headers that `call` does not support. A read ignores parameters
/// that the API does not define. JSON fields are checked in the `request` module.
pub fn check_head(
    call: Call,
    method: &str,
    query: &Query<'_>,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    let taken = parameters(call, method);
    let is_ignored = |name: &str| match call.access() {
        Access::Read => !is_word(name),
        Access::Write => is_of_signers(name),
    };
    let unused = query
        .names()
        .find(|name| !taken.contains(name) && !is_ignored(name));
    if let Some(name) = unused {
        return Err(ApiError::UnusedParameter {
            call,
            name: name.to_owned(),
            taken,
        });
    }

    match headers
        .keys()
        .find(|name| HEADERS.contains(name) && !takes_header(call, name))
    {
        Some(name) => Err(ApiError::UnusedHeader {
            call,
            name: name.clone(),
        }),
        None => Ok(()),
    }
}

/// Rejects a non-empty body unless the method is PUT, POST or SEARCH, because the call would ignore
/// the body.
pub(super) fn check_body(call: Call, method: &str, body: &[u8]) -> Result<(), ApiError> {
    let is_read = matches!(method, "PUT" | "POST" | "SEARCH");
    if is_read || body.is_empty() {
        Ok(())
    } else {
        Err(ApiError::UnusedBody { call })
    }
}

/// Returns whether a query parameter was added by a signing library: the `x-amz-*` parameters of a
/// presigned URL, or the operation name `x-id` that AWS SDKs add.
fn is_of_signers(name: &str) -> bool {
    name == "x-id"
        || name
            .get(..6)
            .is_some_and(|start| start.eq_ignore_ascii_case("x-amz-"))
}

fn parameters(call: Call, method: &str) -> &'static [&'static str] {
    match call {
        // With POST, the body names what is watched.
        Call::Watch if method == "POST" => &["watch"],
        _ => call.properties().parameters,
    }
}

fn takes_header(call: Call, name: &HeaderName) -> bool {
    call.properties().headers.iter().any(|header| match header {
        Header::Condition => name == IF_MATCH || name == IF_NONE_MATCH,
        Header::CausalityToken => name == TOKEN_HEADER,
        Header::NonMonotonic => name == NON_MONOTONIC_HEADER,
        Header::LastEventId => name == LAST_EVENT_ID,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_known_in_any_spelling() {
        assert!(NAMES.is_sorted());
        assert!(
            ["seenMarker", "seen_marker", "Seen-Marker", "TTL", "v"]
                .into_iter()
                .all(is_word)
        );
        assert!(
            !["", "x-id", "X-Amz-Expires", "value", "limits", "é"]
                .into_iter()
                .any(is_word)
        );
    }
}
