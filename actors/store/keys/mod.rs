//! The on-disk format. Each keyspace has one source file with its layout, its encoder and decoder,
//! and tests that pin the encoded bytes.
//!
//! Integers in keys are big-endian, so that byte order equals numeric order.
//! [`troupe_base::format`] defines the format versions that track changes to these layouts.

pub(crate) mod buckets;
pub(crate) mod deleted_runs;
pub(crate) mod environment;
pub(crate) mod expiries;
pub(crate) mod idempotency;
pub(crate) mod items;
pub(crate) mod names;
pub(crate) mod partitions;
pub(crate) mod shards;
pub(crate) mod summary;
pub(crate) mod unlisted;
pub(crate) mod values;

use super::range::{KeyRange, successor_of_prefix};
use crate::rows::Keyspace;
use std::ops::Bound;

/// Converts `range` into bounds for raw keys of the form `prefix ‖ key`. No stored `key` may be
/// longer than `key_bytes_max`.
fn raw_bounds(
    prefix: &[u8],
    key_bytes_max: usize,
    range: &KeyRange,
) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let row = |key: &[u8]| [prefix, &key[..key.len().min(key_bytes_max)]].concat();
    // A bound longer than any key is truncated. A key equal to the truncated bound sorts below the
    // original one.
    let low = match &range.low {
        Bound::Included(key) if key.len() <= key_bytes_max => Bound::Included(row(key)),
        Bound::Included(key) | Bound::Excluded(key) => Bound::Excluded(row(key)),
        Bound::Unbounded => Bound::Included(prefix.to_vec()),
    };
    let high = match &range.high {
        Bound::Excluded(key) if key.len() <= key_bytes_max => Bound::Excluded(row(key)),
        Bound::Included(key) | Bound::Excluded(key) => Bound::Included(row(key)),
        Bound::Unbounded => successor_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded),
    };
    (low, high)
}

/// Returns the two-byte checksum of a partition or bucket row: the low half of the CRC32C of its
/// key and content. The checksum is short because partition rows are numerous and can be rebuilt
/// from the items.
fn short_checksum(key: &[u8], content: &[u8]) -> [u8; 2] {
    let [.., high, low] = crc32c::crc32c_append(crc32c::crc32c(key), content).to_be_bytes();
    [high, low]
}

/// Verifies a row that ends with its [`short_checksum`], and returns the content without the
/// checksum. Returns `None` if the row is damaged.
fn verified<'r>(key: &[u8], row: &'r [u8]) -> Option<&'r [u8]> {
    let (content, checksum) = row.split_last_chunk()?;
    (*checksum == short_checksum(key, content)).then_some(content)
}

/// Returns the name of a keyspace, which is also the name of its LMDB database.
pub(crate) fn name_of(keyspace: Keyspace) -> &'static str {
    match keyspace {
        Keyspace::Items => items::NAME,
        Keyspace::Partitions => partitions::NAME,
        Keyspace::Shards => shards::NAME,
        Keyspace::Control => environment::CONTROL,
        Keyspace::Environment => environment::NAME,
        Keyspace::Names => names::NAME,
        Keyspace::Values => values::NAME,
        Keyspace::DeletedRuns => deleted_runs::NAME,
        Keyspace::Expiries => expiries::NAME,
        Keyspace::Buckets => buckets::NAME,
        Keyspace::IdempotencyRecords => idempotency::NAME,
        Keyspace::Unlisted => unlisted::NAME,
        Keyspace::PartitionExpiries => expiries::BY_PARTITION,
        Keyspace::History => crate::timelines::NAME,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::ops::RangeBounds;

    /// The CRC32C of these nine digits is `e3069283`.
    #[test]
    fn the_short_checksum_never_changes() {
        assert_eq!(short_checksum(b"1234", b"56789"), [0x92, 0x83]);
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let key = prop::collection::vec(prop_oneof![Just(0), Just(b'a'), Just(0xff)], 0..7);
        prop_oneof![
            Just(Bound::Unbounded),
            key.clone().prop_map(Bound::Included),
            key.prop_map(Bound::Excluded)
        ]
    }

    proptest! {
        #[test]
        fn raw_bounds_hold_exactly_the_rows_whose_key_lies_in_the_range(
            low in bound(), high in bound(), prefix in prop::collection::vec(any::<u8>(), 2),
            other in prop::collection::vec(any::<u8>(), 2), key in "[\\x00a\\x7f]{1,4}",
        ) {
            let range = KeyRange { low, high, descending: false };
            let raw = raw_bounds(&prefix, 4, &range);
            let row = [&prefix, key.as_bytes()].concat();
            prop_assert_eq!(raw.contains(&row), range.contains(&key));
            let unknown_peer = [&other, key.as_bytes()].concat();
            prop_assert!(other == prefix || !raw.contains(&unknown_peer));
        }
    }
}
