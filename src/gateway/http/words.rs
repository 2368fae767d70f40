//! The words of the API: its query parameters, JSON fields and request headers. A call refuses each
//! word that it does not honour, because the client relies on it: a DeleteBatch that dropped a
//! `limit` would delete more than was meant. A write also refuses parameters and fields that are no
//! words at all, such as `dry_run`.

use super::error::ApiError;
use super::k2v::expiry::EXPIRES_HEADER;
use super::k2v::item_version::{ETAG_COPY, TOKEN_HEADER};
use super::query::Query;
use crate::call::{Access, Call, Header};
use actix_web::http::header::{ETAG, HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

/// The header by which an `EventSource` resumes.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// With `true`, a read does not wait for its repair.
pub(crate) const NON_MONOTONIC_HEADER: HeaderName =
    HeaderName::from_static("x-garage-non-monotonic-read");

/// The names of all query parameters and JSON fields, and of the conditions, in lower case and
/// without separators.
const NAMES: [&str; 55] = [
    "add",
    "allpartitions",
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
    "partitionkey",
    "partitions",
    "pipeline",
    "pk",
    "pollrange",
    "prefix",
    "prune",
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

/// The headers that mean something in a request or in a response.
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

/// Whether some call has a parameter or a field of this name. Case and separators do not count, so
/// `seen_marker` is refused instead of being taken for an unknown name.
pub(super) fn is_word(name: &str) -> bool {
    let letters = name
        .bytes()
        .filter(|byte| !matches!(byte, b'_' | b'-'))
        .map(|byte| byte.to_ascii_lowercase());
    NAMES
        .binary_search_by(|word| word.bytes().cmp(letters.clone()))
        .is_ok()
}

/// Refuses the query parameters and the headers that the call does not honour. `request` does so
/// for JSON fields.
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

/// Refuses a body that the call would not read.
pub(super) fn check_body(call: Call, method: &str, body: &[u8]) -> Result<(), ApiError> {
    let is_read = matches!(method, "PUT" | "POST" | "SEARCH");
    if is_read || body.is_empty() {
        Ok(())
    } else {
        Err(ApiError::UnusedBody { call })
    }
}

/// The parameters of a presigned URL, and the name of the operation that AWS SDKs add.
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
