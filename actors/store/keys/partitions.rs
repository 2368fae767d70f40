//! The partition index: the state of each partition that has at least one value.
//!
//! ```text
//! bucket tag[8] ‖ partition key  →  postcard(PartitionState): entries, conflicts, values, bytes, rows as varints ‖ digest u64 LE
//!                                ‖ stored bytes and tombstone bytes as varints ‖ checksum[2]
//! ```
//!
//! A partition whose counters are all zero has no row here and is never listed. Its state is then
//! stored in [`names`](super::names).

use super::buckets::{self, TAG_BYTES};
use super::{raw_bounds, short_checksum, verified};
use crate::StoreError;
use crate::partition::PartitionState;
use crate::range::KeyRange;
use crate::rows::RowView;
use std::ops::Bound;
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;

pub(crate) const NAME: &str = "partitions";

/// The maximum encoded size of a partition's state: seven varints of up to ten bytes each, and the
/// eight-byte digest.
const STATE_BYTES_MAX: usize = 78;

/// Overwrites the buffer `key` with a partition's key in the index: the bucket's tag followed by
/// the partition key.
pub(crate) fn write_key(key: &mut Vec<u8>, partition: &Partition) {
    key.clear();
    key.extend_from_slice(buckets::tag(&partition.bucket));
    key.extend_from_slice(partition.key.as_str().as_bytes());
}

/// The partition key in a row's key; `None` if the key is malformed.
pub(crate) fn partition_key(key: &[u8]) -> Option<&str> {
    let name = std::str::from_utf8(key.get(TAG_BYTES..)?).ok()?;
    (1..=PARTITION_KEY_BYTES_MAX)
        .contains(&name.len())
        .then_some(name)
}

/// Returns the partition that an index row's key identifies, or `None` if the key is malformed or
/// its bucket is unknown.
///
/// # Errors
/// [`StoreError`] if the bucket's row cannot be read.
pub(crate) fn partition_of(
    view: &impl RowView,
    key: &[u8],
) -> Result<Option<Partition>, StoreError> {
    let Some(name) = partition_key(key).and_then(|name| PartitionKey::new(name).ok()) else {
        return Ok(None);
    };
    Ok(buckets::read(view, &key[..TAG_BYTES])?.map(|bucket| Partition::new(bucket, name)))
}

/// Returns the raw key bounds for the index rows of a bucket's partitions whose keys are in
/// `range`.
pub(crate) fn bounds(bucket: BucketId, range: &KeyRange) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    raw_bounds(buckets::tag(&bucket), PARTITION_KEY_BYTES_MAX, range)
}

/// Encodes a partition's `state` for the index row under `key`, and appends the result and its
/// checksum to `row`.
pub(crate) fn encode(key: &[u8], state: PartitionState, row: &mut Vec<u8>) {
    let mut buffer = [0; STATE_BYTES_MAX];
    // The buffer is large enough for the longest encoding, so serialising into it cannot fail.
    let content: &[u8] = postcard::to_slice(&state, &mut buffer).map_or(&[], |content| content);
    row.extend_from_slice(content);
    row.extend(short_checksum(key, content));
}

/// Decodes a partition's state from the index row under `key`. Returns `None` if the row is
/// damaged.
pub(crate) fn decode(key: &[u8], row: &[u8]) -> Option<PartitionState> {
    let (state, rest) = postcard::take_from_bytes(verified(key, row)?).ok()?;
    rest.is_empty().then_some(state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::PartitionCounters;
    use proptest::prelude::*;

    fn key(bucket: [u8; 32], name: &str) -> Vec<u8> {
        let mut key = vec![9; 3];
        write_key(
            &mut key,
            &Partition::new(BucketId(bucket), PartitionKey::new(name).unwrap()),
        );
        key
    }

    fn row(key: &[u8], state: PartitionState) -> Vec<u8> {
        let mut row = Vec::new();
        encode(key, state, &mut row);
        row
    }

    #[test]
    fn the_bytes_of_a_row_never_change() {
        assert_eq!(
            hex::encode(key([7; 32], "mail")),
            format!("{}6d61696c", "07".repeat(8))
        );
        let counters = PartitionCounters {
            entries: 1,
            conflicts: 0,
            values: 300,
            bytes: 70_000,
        };
        let state = PartitionState {
            counters,
            rows: 200,
            digest: 0x0102,
            stored_bytes: 300,
            tombstone_bytes: 9,
        };
        let row = row(b"key", state);
        assert_eq!(
            hex::encode(&row[..row.len() - 2]),
            "0100ac02f0a204c8010201000000000000ac0209"
        );
        assert_eq!(decode(b"kez", &row), None, "it is another partition's");
    }

    proptest! {
        #[test]
        fn a_row_is_read_as_it_was_written(
            bucket: [u8; 32], name in "\\PC{1,200}", numbers: [u64; 8],
        ) {
            let key = key(bucket, &name);
            prop_assert_eq!(partition_key(&key), Some(name.as_str()));
            let partition = Partition::new(BucketId(bucket), PartitionKey::new(&name).unwrap());
            prop_assert_eq!(partition_of(&buckets::tests::view_with(partition.bucket), &key), Ok(Some(partition)));
            let [entries, conflicts, values, bytes, rows, digest, stored_bytes, tombstone_bytes] = numbers;
            let counters = PartitionCounters { entries, conflicts, values, bytes };
            let state = PartitionState { counters, rows, digest, stored_bytes, tombstone_bytes };
            prop_assert_eq!(decode(&key, &row(&key, state)), Some(state));
        }

        #[test]
        fn rows_are_ordered_by_bucket_and_then_by_the_bytes_of_the_partition_key(
            a in (any::<[u8; 32]>(), "\\PC{1,8}"), b in (any::<[u8; 32]>(), "\\PC{1,8}"), same_bucket: bool,
        ) {
            let b = if same_bucket { (a.0, b.1) } else { b };
            prop_assert_eq!(key(a.0, &a.1).cmp(&key(b.0, &b.1)), (a.0, a.1.as_bytes()).cmp(&(b.0, b.1.as_bytes())));
        }
    }
}
