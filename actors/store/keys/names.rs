//! The `names` keyspace, which maps a partition's hash to its bucket and key, for every partition
//! that has item rows (including tombstones).
//!
//! ```text
//! hash[16]  →  bucket tag[8] ‖ 0 ‖ partition key        the partition's state is in `partitions`
//!              bucket tag[8] ‖ 2 ‖ rows u64 BE ‖ digest u64 BE ‖ stored bytes u64 BE ‖ partition key
//!                                                       only tombstones, so no row in `partitions`
//! ```
//!
//! A two-byte checksum ends each row. A write to a partition that has values both before and after
//! the write changes no row here. A partition with only tombstones, such as an emptied queue,
//! stores its state here, so that listings never visit it.

use super::{buckets, partitions, short_checksum, verified};
use crate::StoreError;
use crate::partition::{PartitionCounters, PartitionState, StoredPartition};
use crate::rows::{Keyspace, RowView, damaged};
use troupe_base::ids::{Partition, PartitionHash, PartitionKey};

pub(crate) const NAME: &str = "names";

const LISTED: u8 = 0;
const UNLISTED: u8 = 2;

/// A decoded row of the `names` keyspace, which maps a partition's hash to its bucket and key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NamesRow {
    pub(crate) partition: Partition,
    /// The partition's state if the partition has only tombstones, and therefore no row in the
    /// partition index.
    pub(crate) unlisted: Option<PartitionState>,
}

/// Appends the encoded `names` row of `partition` to `row`. `unlisted` is the state of a partition
/// that has only tombstones. Its counters are zero, and are not stored.
pub(crate) fn encode(partition: &Partition, unlisted: Option<PartitionState>, row: &mut Vec<u8>) {
    let start = row.len();
    row.extend_from_slice(buckets::tag(&partition.bucket));
    match unlisted {
        None => row.push(LISTED),
        Some(state) => {
            row.push(UNLISTED);
            row.extend_from_slice(&state.rows.to_be_bytes());
            row.extend_from_slice(&state.digest.to_be_bytes());
            row.extend_from_slice(&state.stored_bytes.to_be_bytes());
        }
    }
    row.extend_from_slice(partition.key.as_str().as_bytes());
    row.extend(short_checksum(&partition.hash.0, &row[start..]));
}

/// Decodes a row of the `names` keyspace, and looks up the full bucket id in `view`. Returns `None`
/// if the row is damaged or its bucket is unknown.
///
/// # Errors
/// [`StoreError`] if the bucket's row cannot be read.
pub(crate) fn decode(
    view: &impl RowView,
    hash: PartitionHash,
    row: &[u8],
) -> Result<Option<NamesRow>, StoreError> {
    let Some((tag, unlisted, key)) = split(hash, row) else {
        return Ok(None);
    };
    Ok(buckets::read(view, tag)?.map(|bucket| NamesRow {
        partition: Partition { bucket, key, hash },
        unlisted,
    }))
}

/// Verifies a `names` row, and returns its bucket tag, the partition's state if the row contains
/// it, and the partition key. Returns `None` if the row is damaged.
pub(crate) fn split(
    hash: PartitionHash,
    row: &[u8],
) -> Option<(&[u8], Option<PartitionState>, PartitionKey)> {
    let (tag, row) = verified(&hash.0, row)?.split_at_checked(buckets::TAG_BYTES)?;
    let (unlisted, name) = split_state(row)?;
    let key = PartitionKey::new(std::str::from_utf8(name).ok()?).ok()?;
    Some((tag, unlisted, key))
}

/// Decodes a `names` row like [`decode`], but reports the damage and returns an error where
/// [`decode`] returns `None`.
pub(crate) fn decode_intact(
    view: &impl RowView,
    hash: PartitionHash,
    row: &[u8],
) -> Result<NamesRow, StoreError> {
    decode(view, hash, row)?.ok_or_else(|| damaged(view, NAME, &hash.0))
}

/// The partition hash in a row's key.
pub(crate) fn hash_of(key: &[u8]) -> Option<PartitionHash> {
    key.try_into().ok().map(PartitionHash)
}

fn split_state(row: &[u8]) -> Option<(Option<PartitionState>, &[u8])> {
    let (&kind, row) = row.split_first()?;
    match kind {
        LISTED => Some((None, row)),
        UNLISTED => {
            let (rows, row) = row.split_first_chunk()?;
            let (digest, row) = row.split_first_chunk()?;
            let (stored_bytes, row) = row.split_first_chunk()?;
            let stored_bytes = u64::from_be_bytes(*stored_bytes);
            let rows = u64::from_be_bytes(*rows);
            let digest = u64::from_be_bytes(*digest);
            let counters = PartitionCounters::default();
            let state = PartitionState {
                counters,
                rows,
                digest,
                stored_bytes,
                tombstone_bytes: stored_bytes,
            };
            Some((Some(state), row))
        }
        _ => None,
    }
}

/// Reads a partition's state from the partition index, or from its `names` row if it has only
/// tombstones. Returns `None` if the partition has no item rows.
pub(crate) fn read_state(
    view: &impl RowView,
    partition: &Partition,
) -> Result<Option<PartitionState>, StoreError> {
    if let Some(state) = listed_state(view, partition)? {
        return Ok(Some(state));
    }
    let Some(row) = view.row(Keyspace::Names, &partition.hash.0)? else {
        return Ok(None);
    };
    read_partition(view, partition.hash, row).map(|stored| Some(stored.state))
}

/// Decodes a row of `names`, and reads the partition's state.
pub(crate) fn read_partition(
    view: &impl RowView,
    hash: PartitionHash,
    row: &[u8],
) -> Result<StoredPartition, StoreError> {
    let NamesRow {
        partition,
        unlisted,
    } = decode_intact(view, hash, row)?;
    let state = match unlisted {
        Some(state) => state,
        None => listed_state(view, &partition)?.ok_or_else(|| damaged(view, NAME, &hash.0))?,
    };
    Ok(StoredPartition { partition, state })
}

/// Reads a partition's state from the index; `None` if the partition has no row there.
fn listed_state(
    view: &impl RowView,
    partition: &Partition,
) -> Result<Option<PartitionState>, StoreError> {
    let mut key = Vec::with_capacity(64);
    partitions::write_key(&mut key, partition);
    view.row(Keyspace::Partitions, &key)?
        .map(|row| {
            partitions::decode(&key, row).ok_or_else(|| damaged(view, partitions::NAME, &key))
        })
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use buckets::tests::view_with;
    use proptest::prelude::*;
    use troupe_base::ids::BucketId;

    fn row(partition: &Partition, unlisted: Option<PartitionState>) -> Vec<u8> {
        let mut row = Vec::new();
        encode(partition, unlisted, &mut row);
        row
    }

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let partition = Partition::new(BucketId([7; 32]), PartitionKey::new("mail").unwrap());
        let bucket = "07".repeat(8);
        let content = |row: Vec<u8>| hex::encode(verified(&partition.hash.0, &row).unwrap());
        assert_eq!(
            content(row(&partition, None)),
            format!("{bucket}006d61696c")
        );
        let state = PartitionState {
            rows: 0x0102,
            digest: 3,
            stored_bytes: 4,
            ..PartitionState::default()
        };
        assert_eq!(
            content(row(&partition, Some(state))),
            format!("{bucket}020000000000000102000000000000000300000000000000046d61696c")
        );
    }

    proptest! {
        #[test]
        fn a_row_is_read_as_it_was_written(
            bucket: [u8; 32], name in "\\PC{1,200}", state in prop::option::of(any::<(u64, u64, u64)>()),
        ) {
            let partition = Partition::new(BucketId(bucket), PartitionKey::new(&name).unwrap());
            let unlisted = state.map(|(rows, digest, stored_bytes)| PartitionState { rows, digest, stored_bytes, tombstone_bytes: stored_bytes, ..PartitionState::default() });
            let row = row(&partition, unlisted);
            let hash = partition.hash;
            prop_assert_eq!(decode(&view_with(partition.bucket), hash, &row), Ok(Some(NamesRow { partition, unlisted })));
            prop_assert_eq!(hash_of(&hash.0), Some(hash));
        }

        #[test]
        fn no_bytes_make_the_row_decoder_panic(row in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = (decode(&view_with(BucketId([0; 32])), PartitionHash([0; 16]), &row), hash_of(&row));
        }
    }
}
