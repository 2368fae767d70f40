//! Deleted runs: key ranges of a partition that contain many tombstones and no value.
//!
//! ```text
//! hash[16] ‖ low  →  checksum u32 BE ‖ high
//! ```
//!
//! A run consists of the sort keys strictly between `low` and `high`. An empty `low` means the
//! beginning of the partition, and a `high` of 0xff means its end. The checksum is the CRC32C of
//! the key and `high`.

use troupe_base::ids::PartitionHash;

pub(crate) const NAME: &str = "deleted runs";

/// The lower bound of a run that starts at the beginning of a partition. It sorts below every sort
/// key, because sort keys are never empty.
pub(crate) const PARTITION_START: &[u8] = b"";

/// The upper bound of a run that extends to the end of a partition. It sorts above every sort key,
/// because UTF-8 never uses this byte.
pub(crate) const PARTITION_END: &[u8] = b"\xff";

/// A range of sort keys that contains no value, only tombstones. Both bounds are exclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DeletedRun<'k> {
    pub(crate) low: &'k [u8],
    pub(crate) high: &'k [u8],
}

/// Returns the row key of the deleted run that begins after the sort key `low`. The item with the
/// sort key `low` has the same row key in the `items` keyspace.
pub(crate) fn key(partition: PartitionHash, low: &[u8]) -> Vec<u8> {
    [&partition.0, low].concat()
}

/// Encodes the row under `key` for a deleted run that ends before the sort key `high`.
pub(crate) fn encode(key: &[u8], high: &[u8]) -> Vec<u8> {
    [&checksum(key, high), high].concat()
}

/// Decodes a deleted run from its row. Returns `None` if the checksum does not match the key and
/// content, or if the bounds are invalid.
pub(crate) fn decode<'r>(key: &'r [u8], row: &'r [u8]) -> Option<DeletedRun<'r>> {
    let (stored, high) = row.split_first_chunk()?;
    let low = key.get(size_of::<PartitionHash>()..)?;
    (*stored == checksum(key, high) && low < high).then_some(DeletedRun { low, high })
}

fn checksum(key: &[u8], high: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), high).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let key = key(PartitionHash([7; 16]), b"a");
        assert_eq!(hex::encode(&key), "0707070707070707070707070707070761");
        assert_eq!(hex::encode(encode(&key, PARTITION_END)), "f809d8cfff");
    }

    proptest! {
        #[test]
        fn a_row_is_read_as_it_was_written_unless_a_bit_changes(
            partition: [u8; 16], low in "[a-m]{0,9}", high in "[n-z]{1,9}", at: prop::sample::Index, bit in 0..8u8,
        ) {
            let run = DeletedRun { low: low.as_bytes(), high: high.as_bytes() };
            let key = key(PartitionHash(partition), run.low);
            let row = encode(&key, run.high);
            prop_assert_eq!(decode(&key, &row), Some(run));
            let mut both = [&key[..], &row].concat();
            let at = at.index(both.len());
            both[at] ^= 1 << bit;
            let (key, row) = both.split_at(key.len());
            prop_assert_eq!(decode(key, row), None);
        }
    }
}
