//! Computes the memory to reserve for a call before its body is parsed.
//!
//! The reservation covers everything that grows with the request: the parsed body, and the parts of
//! it that a response or an error repeats. The fuzz target `body` checks this. Stored data in a
//! response is charged to the [`ResponseBudget`](crate::http::ResponseBudget) instead.

use super::attached::AttachedValues;
use crate::call::{BodyKind, Call};
use crate::http::json::string_bytes;
use crate::http::limits::{BATCH_ITEMS_MAX, BATCH_QUERIES_MAX, ELEMENT_BYTES};
use memchr::memchr_iter;
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, SORT_KEY_BYTES_MAX};

/// Returns the bytes of memory to reserve for parsing `body` and building the response, in addition
/// to the body itself. `partition_key` is the key in the request path, or empty if there is none.
pub fn bytes_to_reserve(call: Call, partition_key: &str, body: &[u8]) -> usize {
    // Every element starts with a brace, so the braces bound their number. The parser reads one
    // element beyond the limit.
    let (json, _) = AttachedValues::split(body);
    let elements = |max: usize| memchr_iter(b'{', json).count().min(max + 1);

    match call.properties().body {
        // The response replaces the body and the parsed items in memory, and is no larger than both
        // together.
        BodyKind::Items => body.len() + elements(BATCH_ITEMS_MAX) * ELEMENT_BYTES,
        BodyKind::Operations => {
            let operations = elements(CONDITIONAL_ITEMS_MAX);
            let parsed = body.len() + operations * ELEMENT_BYTES;
            // Each operation has a result, which repeats its sort key. In a 412 response, each
            // result also repeats the partition key, which the request contains only once.
            2 * parsed + operations * string_bytes(partition_key)
        }
        BodyKind::Ranges => {
            let queries = elements(BATCH_QUERIES_MAX);
            // The strings are kept to be echoed in the response. They are also converted into two
            // bounds per query, each at most as long as a key.
            let bounds = (2 * body.len()).min(queries * 2 * SORT_KEY_BYTES_MAX);
            body.len() + bounds + queries * ELEMENT_BYTES
        }
        BodyKind::Value | BodyKind::Options | BodyKind::RangeAndMarker | BodyKind::Partitions => {
            body.len()
        }
        BodyKind::Unused => 0,
        // Memory for a pipeline's entries is reserved separately, entry by entry.
        BodyKind::Entries => 0,
    }
}
