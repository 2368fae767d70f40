//! How events look on the wire (HTML Living Standard, "Server-sent events").
//!
//! ```text
//! event: reset         event: item                      event: ready      event: error
//! data: {"pk":null}    data: {"pk":…,"sk":…,"ct":…,…}   data: {}          data: {"code":…}
//! id: …                [id: …]                          id: …
//! ```
//!
//! The data is JSON, which has no line break. An empty line ends each event.

use crate::http::json::{push_optional, push_string};
use crate::http::k2v::item_json::{ItemFields, push_item};
use troupe_base::ids::Partition;
use troupe_causality::{Item, TokenKey};

/// An id that resumes nothing. It is not empty, because an empty id would fall back to `last_event_id` in the URL.
pub(super) const NO_POSITION: &str = "0";

const END: &[u8] = b"\n\n";

/// Appends an `item`: what a listing shows of it, after its partition key.
pub(super) fn push_item_event(
    out: &mut Vec<u8>,
    partition: &Partition,
    sort_key: &str,
    item: &Item<'_>,
    tokens: &TokenKey,
) {
    out.extend_from_slice(b"event: item\ndata: {\"pk\":");
    push_string(out, partition.key.as_str());
    let brace = out.len();
    push_item(out, partition.hash, sort_key, item, tokens, ItemFields { etag: true, values: true });
    out[brace] = b',';
    out.extend_from_slice(END);
}

/// Appends a `reset`. `id` must not cover what the client drops, in case it disconnects before the listing ends.
pub(super) fn push_reset(out: &mut Vec<u8>, partition_key: Option<&str>, id: &str) {
    out.extend_from_slice(b"event: reset\ndata: {\"pk\":");
    push_optional(out, partition_key);
    out.extend_from_slice(b"}\n\n");
    push_id(out, id);
}

pub(super) fn push_ready(out: &mut Vec<u8>) {
    out.extend_from_slice(b"event: ready\ndata: {}\n\n");
}

pub(super) fn push_error(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(b"event: error\ndata: ");
    out.extend_from_slice(body);
    out.extend_from_slice(END);
}

pub(super) fn push_comment(out: &mut Vec<u8>) {
    out.extend_from_slice(b": keep-alive\n\n");
}

/// Gives the last event of `out` an id. Without an event the id stands alone, which moves the client's position too.
pub(super) fn push_id(out: &mut Vec<u8>, id: &str) {
    if out.ends_with(END) {
        out.pop();
    }
    out.extend_from_slice(b"id: ");
    out.extend_from_slice(id.as_bytes());
    out.extend_from_slice(END);
}
