//! The parts that the event ids of both kinds of watch have.
//!
//! ```text
//! stamp = "~" [sealed pairs ("~" sealed pairs)*]      empty if the client holds nothing yet
//! key   = base64url
//! ```

use crate::http::limits::{WATCH_LOGS_MAX, WATCH_LOGS_PER_SEAL};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use troupe_base::ids::{BucketId, PartitionHash, SortKey};
use troupe_causality::{HistoryStamp, SeenMarker, TokenKey};

/// What parts are sealed for that belong to no single partition. It is the hash of no partition.
pub(super) fn scope(purpose: &str, bucket: BucketId, prefix: &str) -> PartitionHash {
    let digest = Sha256::new_with_prefix(purpose)
        .chain_update(bucket.0)
        .chain_update(prefix)
        .finalize();
    PartitionHash(std::array::from_fn(|at| digest[at]))
}

/// Each seal repeats the stamp's first pair, so that the seals of two stamps cannot be mixed. Its
/// time also hides whether the stores have changed.
pub(super) fn seal_stamp(
    tokens: &TokenKey,
    scope: PartitionHash,
    stamp: Option<&HistoryStamp>,
) -> String {
    let pairs = stamp.map(HistoryStamp::to_pairs).unwrap_or_default();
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

/// The stamp in a part of an id, or none if that is empty. `None` if it was not issued for `scope`.
pub(super) fn open_stamps(
    tokens: &TokenKey,
    scope: PartitionHash,
    part: &str,
) -> Option<Vec<HistoryStamp>> {
    let seals = part.strip_prefix('~')?.split_terminator('~');
    let mut pairs = Vec::new();
    for seal in seals.take(WATCH_LOGS_MAX.div_ceil(WATCH_LOGS_PER_SEAL)) {
        let opened = tokens.open_marker(scope, seal).ok()?.seen;
        match pairs.first() {
            None => pairs = opened,
            Some(head) => pairs.extend_from_slice(opened.strip_prefix(&[*head])?),
        }
    }
    Some(HistoryStamp::from_pairs(&pairs).into_iter().collect())
}

/// In base64url without padding. No sort key is empty, so that stands for none.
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
pub(super) fn stamp_of(nodes: u8, position: u64) -> HistoryStamp {
    use troupe_base::{clock::WallMs, ids::NodeId};
    use troupe_causality::{NodeTag, StoreChange, Timeline};

    let change = |node: u8| {
        let timeline = Timeline::new(node.into());
        (
            NodeTag::of(NodeId([node; 32])),
            StoreChange { timeline, position },
        )
    };
    HistoryStamp {
        changes: (0..nodes).map(change).collect(),
        needed: 1,
        issued: WallMs(5),
    }
}
