//! The memory that is reserved for a call before its body is parsed.
//!
//! It covers all that grows with the request: the parsed body, and whatever an answer or an error
//! repeats of it. The fuzz target `body` checks that. Stored data in an answer has a share of the
//! [`ResponseBudget`](crate::http::ResponseBudget) instead.

use crate::call::{BodyKind, Call};
use crate::http::json::string_bytes;
use crate::http::limits::{BATCH_ITEMS_MAX, BATCH_QUERIES_MAX, ELEMENT_BYTES};
use memchr::memchr_iter;
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, SORT_KEY_BYTES_MAX};

/// The bytes to reserve besides the body itself. `partition_key` is that of the path, if any.
pub fn bytes_to_reserve(call: Call, partition_key: &str, body: &[u8]) -> usize {
    // Every element has a brace. One element beyond the limit is parsed, too.
    let elements = |max: usize| memchr_iter(b'{', body).count().min(max + 1);

    match call.properties().body {
        // The answer takes the place of the body and the parsed items, and is no longer than both.
        BodyKind::Items => body.len() + elements(BATCH_ITEMS_MAX) * ELEMENT_BYTES,
        BodyKind::Operations => {
            let operations = elements(CONDITIONAL_ITEMS_MAX);
            let parsed = body.len() + operations * ELEMENT_BYTES;
            // Each operation has a result, which repeats its key. In a 412 it also repeats the
            // partition key, which the request has sent only once.
            2 * parsed + operations * string_bytes(partition_key)
        }
        BodyKind::Ranges => {
            let queries = elements(BATCH_QUERIES_MAX);
            // The texts are kept for the echo, and become two bounds of at most a key's length.
            let bounds = (2 * body.len()).min(queries * 2 * SORT_KEY_BYTES_MAX);
            body.len() + bounds + queries * ELEMENT_BYTES
        }
        BodyKind::Value | BodyKind::Options | BodyKind::RangeAndMarker | BodyKind::Partitions => {
            body.len()
        }
        BodyKind::Unused => 0,
        // A pipeline's entries are counted one by one.
        BodyKind::Entries => 0,
    }
}
