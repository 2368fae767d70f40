//! The event id components that are shared by bucket watches and partition list watches.
//!
//! ```text
//! stamp = "~" [sealed pairs ("~" sealed pairs)*]      empty if the client has no data yet
//! key   = base64url
//! ```

use crate::http::error::ApiError;
use crate::http::limits::{WATCH_ID_BYTES_MAX, WATCH_ID_PARTS_MAX, WATCH_LOGS_PER_SEAL};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use troupe_base::ids::{BucketId, PartitionHash, SortKey};
use troupe_causality::{HistoryStamp, MarkerKeys, SeenMarker, TokenKey};

/// Rejects an event id that is too long or has too many parts. Sealing does not limit the size,
/// because a client can assemble an id from valid parts of earlier ids.
pub(super) fn check_size(id: &str) -> Result<(), ApiError> {
    if id.len() > WATCH_ID_BYTES_MAX || id.split('.').count() > WATCH_ID_PARTS_MAX {
        return Err(ApiError::EventIdTooLong);
    }
    Ok(())
}

/// Returns the hash that takes the place of a partition hash when sealing event id parts that
/// belong to no single partition. It differs from the hash of every real partition.
pub(super) fn scope(purpose: &str, bucket: BucketId, prefix: &str) -> PartitionHash {
    let digest = Sha256::new_with_prefix(purpose)
        .chain_update(bucket.0)
        .chain_update(prefix)
        .finalize();
    PartitionHash(std::array::from_fn(|at| digest[at]))
}

/// Encrypts and authenticates a history stamp for use in an event id, as one or more sealed chunks.
///
/// Each chunk repeats the stamp's first pair, so that chunks of different stamps cannot be mixed.
/// That pair contains the issue time, so the ciphertext also hides whether the stores have changed.
pub(super) fn seal_stamp(
    tokens: &TokenKey,
    scope: PartitionHash,
    stamp: Option<&HistoryStamp>,
) -> String {
    let pairs = stamp.map_or_default(HistoryStamp::to_pairs);
    let (head, nodes) = pairs.split_at(pairs.len().min(1));
    let seal = |nodes| {
        let seen = [head, nodes].concat();
        tokens.seal_marker(scope, &SeenMarker { seen })
    };

    let mut seals: Vec<String> = nodes.chunks(WATCH_LOGS_PER_SEAL).map(seal).collect();
    let has_only_a_date = stamp.is_some() && nodes.is_empty();
    if has_only_a_date {
        seals.push(seal(nodes));
    }
    format!("~{}", seals.join("~"))
}

/// Verifies and decodes the history stamp in one part of an event id. Returns a list with the
/// stamp, or an empty list if the part contains no stamp. Returns `None` if the part is malformed
/// or was not issued for `scope`.
pub(super) fn open_stamps(
    keys: &MarkerKeys,
    scope: PartitionHash,
    part: &str,
) -> Option<Vec<HistoryStamp>> {
    let seals = part.strip_prefix('~')?.split_terminator('~');
    let mut pairs = Vec::new();
    let mut distinct = BTreeSet::new();
    for seal in seals.filter(|seal| distinct.insert(*seal)) {
        let opened = keys.open(scope, seal).ok()?.seen;
        match pairs.first() {
            None => pairs = opened,
            Some(head) => pairs.extend_from_slice(opened.strip_prefix(&[*head])?),
        }
    }
    Some(HistoryStamp::from_pairs(&pairs).into_iter().collect())
}

/// Encodes a sort key as base64url without padding. `None` becomes the empty string, which is
/// unambiguous because sort keys cannot be empty.
pub(super) fn encode_sort_key(key: Option<&SortKey>) -> String {
    URL_SAFE_NO_PAD.encode(key.map_or("", SortKey::as_str))
}

pub(super) fn decode_sort_key(text: &str) -> Option<SortKey> {
    SortKey::new(&decode_key(text)?).ok()
}

pub(super) fn decode_key(text: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

#[cfg(test)]
pub(super) fn stamp_of(nodes: u8, commit_number: u64) -> HistoryStamp {
    use troupe_base::{clock::WallMs, ids::NodeId};
    use troupe_causality::{Frontier, NodeTag, StoreChange, Timeline};

    let change = |node: u8| {
        let timeline = Timeline::new(node.into());
        (
            NodeTag::of(NodeId([node; 32])),
            StoreChange {
                timeline,
                commit_number,
            },
        )
    };
    HistoryStamp {
        read: Frontier {
            changes: (0..nodes).map(change).collect(),
            needed: 1,
        },
        idle_since: None,
        issued: WallMs(5),
    }
}
