//! The store's own metadata. (The layout of the keyspace [`CONTROL`] is not defined here, because
//! the control plane encodes its own rows.)
//!
//! ```text
//! "format"  →  u32 BE                        the format version of the store and its journal
//! "epoch"   →  u64 BE                        random, replaced after a possible data loss
//! "clean"   →  u64 BE                        only while closed: the nonce in the clean-shutdown marker file
//! "journal" →  u64 BE number ‖ u64 BE bytes  the store id in the journal's records, and the journal's capacity
//! "opening" →  u64 BE                        how many times the store was opened since it got a journal
//! "applied" →  u64 BE opening ‖ u64 BE sequence ‖ u64 BE written
//!                                            the last fully checkpointed record; the tree may have rows up to `written`
//! "segments", "totals"                       see [`summary`](super::summary)
//! ```
//!
//! The rows "journal", "opening" and "applied" end with the CRC32C of their numbers, as u32 BE.

use crate::StoreError;
use crate::rows::{Keyspace, RowView, damaged};
use troupe_base::format::{FormatVersion, SUPPORTED};

pub(crate) const NAME: &str = "environment";

/// The keyspace of the control plane's rows.
pub(crate) const CONTROL: &str = "control";

pub(crate) const FORMAT_KEY: &[u8] = b"format";
pub(crate) const EPOCH_KEY: &[u8] = b"epoch";
pub(crate) const CLEAN_KEY: &[u8] = b"clean";
pub(crate) const JOURNAL_KEY: &[u8] = b"journal";
pub(crate) const OPENING_KEY: &[u8] = b"opening";
pub(crate) const APPLIED_KEY: &[u8] = b"applied";

pub(crate) fn encode_format(format: FormatVersion) -> [u8; 4] {
    [0, 0, 0, format.0]
}

pub(crate) fn decode_format(row: &[u8]) -> Option<FormatVersion> {
    if let [0, 0, 0, version] = row {
        Some(FormatVersion(*version))
    } else {
        None
    }
}

/// Reads the store's format version. Returns the oldest supported version if no version is stored.
pub(crate) fn read_format(view: &impl RowView) -> Result<FormatVersion, StoreError> {
    let Some(row) = view.row(Keyspace::Environment, FORMAT_KEY)? else {
        return Ok(SUPPORTED.oldest);
    };
    decode_format(row).ok_or_else(|| damaged(view, NAME, FORMAT_KEY))
}

/// Encodes a number, such as an epoch or a nonce, in big-endian order without a checksum.
pub(crate) fn encode_u64(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

pub(crate) fn decode_u64(row: &[u8]) -> Option<u64> {
    row.try_into().ok().map(u64::from_be_bytes)
}

/// Encodes several numbers as the content of one row: each in big-endian order, followed by a
/// CRC32C.
pub(crate) fn encode_u64s<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let mut row: Vec<u8> = numbers
        .iter()
        .flat_map(|number| number.to_be_bytes())
        .collect();
    row.extend(crc32c::crc32c(&row).to_be_bytes());
    row
}

pub(crate) fn decode_u64s<const N: usize>(row: &[u8]) -> Option<[u64; N]> {
    let (numbers, checksum) = row.as_chunks::<8>();
    if checksum != crc32c::crc32c(numbers.as_flattened()).to_be_bytes() {
        return None;
    }
    let numbers: Vec<u64> = numbers
        .iter()
        .map(|bytes| u64::from_be_bytes(*bytes))
        .collect();
    numbers.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        assert_eq!(encode_format(FormatVersion::FIRST), [0, 0, 0, 12]);
        assert_eq!(encode_u64(0x0102), [0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(
            hex::encode(encode_u64s([1, 0x0203])),
            "00000000000000010000000000000203825b8fb8"
        );
    }

    proptest! {
        #[test]
        fn rows_are_read_as_they_were_written(format: u8, number: u64, several: [u64; 3]) {
            let format = FormatVersion(format);
            prop_assert_eq!(decode_u64s(&encode_u64s(several)), Some(several));
            prop_assert_eq!(decode_format(&encode_format(format)), Some(format));
            prop_assert_eq!(decode_u64(&encode_u64(number)), Some(number));
        }

        #[test]
        fn a_row_of_another_length_is_not_read(row in prop::collection::vec(any::<u8>(), 0..12)) {
            prop_assert_eq!(decode_format(&row).is_some(), row.len() == 4 && row[..3] == [0; 3]);
            prop_assert_eq!(decode_u64(&row).is_some(), row.len() == 8);
            prop_assert_eq!(decode_u64s::<1>(&row), None);
        }
    }
}
