//! The wire format of watch events (HTML Living Standard, "Server-sent events").
//!
//! ```text
//! event: item
//! data: {"pk":…,"sk":…,"ct":…,…}
//! [id: …]
//! ```
//!
//! The data is JSON without line breaks. An empty line ends each event.

use crate::http::json::{push_base64, push_optional, push_string};
use crate::http::k2v::item_json::{ItemFields, push_item, push_value_tokens};
use troupe_base::ids::{PartitionHash, PartitionKey, SortKey};
use troupe_causality::TokenKey;
use troupe_polls::bucket_watch::PartitionSummary;
use troupe_polls::feed::{FeedEvent, ResetReason};

const END: &[u8] = b"\n\n";

/// Appends `event` as a server-sent event without an `id` field. Appends nothing for a `Position`
/// event.
pub(super) fn push_event<P>(out: &mut Vec<u8>, event: &FeedEvent<'_, P>, tokens: &TokenKey) {
    match *event {
        FeedEvent::Item(partition, sort_key, item) => {
            out.extend_from_slice(b"event: item\ndata: {\"pk\":");
            push_string(out, partition.key.as_str());
            push_value_tokens(out, partition.hash, sort_key, item, tokens);

            // The item's fields continue this object, so a comma replaces their opening brace.
            let brace = out.len();
            push_item(
                out,
                partition.hash,
                sort_key,
                item,
                tokens,
                ItemFields {
                    etag: true,
                    values: true,
                },
            );
            out[brace] = b',';
        }
        FeedEvent::Partition(partition, summary) => {
            out.extend_from_slice(b"event: partition\ndata: {\"pk\":");
            push_string(out, partition.key.as_str());
            out.extend_from_slice(br#","tag":"#);
            let tag = summary.map(|summary| tag_of(partition.hash, summary, tokens));
            push_optional(out, tag.as_deref());
            out.push(b'}');
        }
        FeedEvent::Reset(partition, reason, _) => {
            out.extend_from_slice(b"event: reset\ndata: {\"pk\":");
            push_optional(out, partition.map(PartitionKey::as_str));
            out.extend_from_slice(match reason {
                ResetReason::New => br#","reason":"new"}"#,
                ResetReason::Expired => br#","reason":"expired"}"#,
                ResetReason::Lost => br#","reason":"lost"}"#,
                ResetReason::Foreign => br#","reason":"lost","foreign":true}"#,
            });
        }
        FeedEvent::Prune {
            partition,
            after,
            upto,
            kept,
        } => {
            out.extend_from_slice(b"event: prune\ndata: {\"pk\":");
            push_string(out, partition.as_str());
            out.extend_from_slice(br#","after":"#);
            push_optional(out, after.map(SortKey::as_str));
            out.extend_from_slice(br#","upto":"#);
            push_optional(out, upto.map(SortKey::as_str));
            out.extend_from_slice(br#","keep":"#);
            push_base64(
                out,
                &kept
                    .iter()
                    .flat_map(|key| fnv1a(key).to_be_bytes())
                    .collect::<Vec<u8>>(),
            );
            out.push(b'}');
        }
        FeedEvent::Ready => out.extend_from_slice(b"event: ready\ndata: {}"),
        FeedEvent::Position(_) => return,
    }
    out.extend_from_slice(END);
}

/// Returns the tag of a partition. It covers the counters too, because the digest does not change
/// when a value expires.
fn tag_of(partition: PartitionHash, summary: PartitionSummary, tokens: &TokenKey) -> String {
    let PartitionSummary { digest, counters } = summary;
    let words = [
        digest,
        counters.entries,
        counters.conflicts,
        counters.values,
        counters.bytes,
    ];
    let state = words.map(u64::to_be_bytes);
    let tag = tokens.partition_tag(partition, state.as_flattened());
    format!("{tag:016x}")
}

/// Returns the 64-bit FNV-1a hash of a key, for the `keep` list of a `prune` event. Any client can
/// implement this hash in three lines. A collision can only make the client keep a deleted item,
/// never delete a live item.
fn fnv1a(key: &str) -> u64 {
    key.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

pub(super) fn push_error(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(b"event: error\ndata: ");
    out.extend_from_slice(body);
    out.extend_from_slice(END);
}

pub(super) fn push_comment(out: &mut Vec<u8>) {
    out.extend_from_slice(b": keep-alive\n\n");
}

/// Adds an `id` field to the last event in `out`. If `out` has no event, appends the id alone,
/// which also updates the client's last event id.
pub(super) fn push_id(out: &mut Vec<u8>, id: &str) {
    if out.ends_with(END) {
        out.pop();
    }
    out.extend_from_slice(b"id: ");
    out.extend_from_slice(id.as_bytes());
    out.extend_from_slice(END);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients delete by these hashes. The values are test vectors of FNV's authors.
    #[test]
    fn the_hash_of_a_kept_key_never_changes() {
        assert_eq!(fnv1a("a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a("foobar"), 0x8594_4171_f739_67e8);
    }
}
