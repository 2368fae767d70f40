//! Counts a partition from the merged items of several replicas, without transferring their values.
//!
//! Each value is replaced by its *outline*, which is enough to tell equal values from different
//! values:
//!
//! ```text
//! outline   length u64 LE ‖ first 16 bytes of SHA-256 of the value
//! ```

use sha2::{Digest, Sha256};
use std::borrow::Cow;
use troupe_causality::Item;
use troupe_store::partition::PartitionCounters;

const LENGTH_BYTES: usize = 8;
const HASH_BYTES: usize = 16;

/// Returns a copy of `item` in which each value is replaced by its outline: its length and a hash.
pub(crate) fn outline(item: &Item<'_>) -> Item<'static> {
    item.borrowed().map_values(|mut value| {
        if let Some(bytes) = value.bytes_mut() {
            let mut outline = Vec::with_capacity(LENGTH_BYTES + HASH_BYTES);
            outline.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
            outline.extend_from_slice(&Sha256::digest(&**bytes)[..HASH_BYTES]);
            *bytes = Cow::Owned(outline);
        }
        value.into_owned()
    })
}

/// Returns an item's contribution to its partition's counters. The item's values must be outlines,
/// and the byte count uses the original lengths that they record.
pub(crate) fn counters_of_outline(item: &Item<'_>) -> PartitionCounters {
    let counters = PartitionCounters::of(item);
    let values = item.values();
    let lengths = values.iter().filter_map(|value| {
        let length = value.bytes()?.first_chunk::<LENGTH_BYTES>()?;
        Some(u64::from_le_bytes(*length))
    });
    PartitionCounters {
        bytes: lengths.fold(0, u64::saturating_add),
        ..counters
    }
}
