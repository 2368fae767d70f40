//! A journal record, which contains the final state of the rows that one commit group changes.
//!
//! ```text
//!  0  "TRPR"
//!  4  CRC32C      u32   of everything after it, up to the end of the rows
//!  8  length      u32   of the rows, in bytes
//! 12  CRC-32      u32   (IEEE) of everything after it: confirms the correction of a flipped bit
//! 16  environment u64
//! 24  opening     u64
//! 32  sequence    u64
//! 40  durable     u64
//! 48  rows: key length u16 ‖ value length u32, all ones for a removal ‖ keyspace u8 ‖ key ‖ value
//!     zeros up to the next sector
//! ```
//!
//! Integers are big-endian. The documentation of the `journal` module explains the fields
//! `environment`, `opening`, `sequence` and `durable`.

use super::{Lsn, SECTOR_BYTES};
use crate::rows::{Keyspace, RowChange};
use std::ops::Range;

const MAGIC: &[u8; 4] = b"TRPR";
pub(super) const CHECKSUM: Range<usize> = 4..8;
pub(super) const LENGTH: Range<usize> = 8..12;
const SECOND_CHECKSUM: Range<usize> = 12..16;

/// The size of a record's header, in bytes.
pub(crate) const HEAD_BYTES: usize = 48;

/// The size of the header that precedes each row's key and value in a record, in bytes.
pub(crate) const ROW_HEAD_BYTES: usize = 7;

const REMOVED: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecordHead {
    pub(crate) environment: u64,
    pub(crate) stamp: Lsn,
    /// The last sequence number that was known to be synced when the record was written.
    pub(crate) durable: u64,
    pub(crate) rows_bytes: u32,
}

impl RecordHead {
    /// Decodes a record header, or returns `None` if `bytes` is too short or lacks the magic. Does
    /// not verify the checksums: use [`is_intact`] for that.
    pub(crate) fn decode(bytes: &[u8]) -> Option<RecordHead> {
        let head: &[u8; HEAD_BYTES] = bytes.first_chunk()?;
        if !head.starts_with(MAGIC) {
            return None;
        }
        Some(RecordHead {
            environment: u64_at(head, 16),
            stamp: Lsn {
                opening: u64_at(head, 24),
                sequence: u64_at(head, 32),
            },
            durable: u64_at(head, 40),
            rows_bytes: u32_at(head, LENGTH.start),
        })
    }

    /// Returns the size of the record in bytes, without its padding.
    pub(crate) fn bytes(&self) -> usize {
        HEAD_BYTES + self.rows_bytes as usize
    }
}

/// Returns whether `sector` could be the start of a record of the store with the id `environment`,
/// allowing for one flipped bit. This is a cheap filter for the recovery scan.
pub(super) fn may_begin(sector: &[u8], environment: u64) -> bool {
    // Three bytes of the magic are enough to rule out zeroed sectors. `RecordHead::decode` checks
    // all four.
    let magic = (u32_at(sector, 0) ^ u32::from_be_bytes(*MAGIC)) >> 8;
    magic.count_ones() + (u64_at(sector, 16) ^ environment).count_ones() <= 1
}

/// Verifies the length and the checksums of an unpadded record.
pub(crate) fn is_intact(record: &[u8]) -> bool {
    RecordHead::decode(record).is_some_and(|head| head.bytes() == record.len())
        && record[CHECKSUM] == crc32c::crc32c(&record[CHECKSUM.end..]).to_be_bytes()
        && record[SECOND_CHECKSUM] == crc32fast::hash(&record[SECOND_CHECKSUM.end..]).to_be_bytes()
}

/// Returns the space that a record with `rows_bytes` bytes of rows takes in the journal, including
/// its header and padding.
pub(crate) fn padded_bytes(rows_bytes: usize) -> usize {
    (HEAD_BYTES + rows_bytes).next_multiple_of(SECTOR_BYTES)
}

/// Returns the encoded size of a row in a journal record, in bytes.
pub(crate) fn row_bytes(row: &RowChange<'_>) -> usize {
    ROW_HEAD_BYTES + row.key.len() + row.value.map_or(0, <[u8]>::len)
}

/// Builds a record row by row.
#[derive(Debug)]
pub(crate) struct RecordBuilder(Vec<u8>);

impl RecordBuilder {
    /// Creates an empty record with capacity for `rows_bytes` bytes of rows.
    pub(crate) fn with_capacity(rows_bytes: usize) -> RecordBuilder {
        let mut bytes = Vec::with_capacity(padded_bytes(rows_bytes));
        bytes.extend_from_slice(MAGIC);
        bytes.resize(HEAD_BYTES, 0);
        RecordBuilder(bytes)
    }

    /// Adds a row to the record. The key must be shorter than 64 KiB, and the value and the whole
    /// record shorter than 4 GiB. LMDB accepts no longer keys or values either.
    pub(crate) fn push(&mut self, row: &RowChange<'_>) {
        let value_bytes = row.value.map_or(REMOVED, |value| value.len() as u32);
        self.0
            .extend_from_slice(&(row.key.len() as u16).to_be_bytes());
        self.0.extend_from_slice(&value_bytes.to_be_bytes());
        self.0.push(row.keyspace as u8);
        self.0.extend_from_slice(row.key);
        self.0.extend_from_slice(row.value.unwrap_or_default());
    }

    /// Returns the space that the record takes in the journal in bytes, including padding.
    pub(crate) fn padded_bytes(&self) -> usize {
        self.0.len().next_multiple_of(SECTOR_BYTES)
    }

    /// Fills in the header and the checksums, and returns the encoded record, padded to whole
    /// sectors.
    pub(crate) fn finish(mut self, environment: u64, stamp: Lsn, durable: u64) -> Vec<u8> {
        let rows_bytes = (self.0.len() - HEAD_BYTES) as u32;
        self.0[LENGTH].copy_from_slice(&rows_bytes.to_be_bytes());
        let fields = [environment, stamp.opening, stamp.sequence, durable];
        let (places, _) = self.0[16..HEAD_BYTES].as_chunks_mut();
        for (place, field) in places.iter_mut().zip(fields) {
            *place = field.to_be_bytes();
        }
        let sum = crc32fast::hash(&self.0[SECOND_CHECKSUM.end..]);
        self.0[SECOND_CHECKSUM].copy_from_slice(&sum.to_be_bytes());
        let sum = crc32c::crc32c(&self.0[CHECKSUM.end..]);
        self.0[CHECKSUM].copy_from_slice(&sum.to_be_bytes());
        let padded = self.padded_bytes();
        self.0.resize(padded, 0);
        self.0
    }
}

/// Decodes the row at offset `at` of a record. Returns the row and the offset of the next row, or
/// `None` if no valid row begins there.
pub(crate) fn row_at(record: &[u8], at: usize) -> Option<(RowChange<'_>, usize)> {
    let head: &[u8; ROW_HEAD_BYTES] = record.get(at..)?.first_chunk()?;
    let key_bytes = usize::from(u16::from_be_bytes([head[0], head[1]]));
    let value_bytes = u32_at(head, 2);
    let keyspace = Keyspace::of_number(head[6])?;

    let key_at = at + ROW_HEAD_BYTES;
    let key = record.get(key_at..key_at.checked_add(key_bytes)?)?;
    let value_at = key_at + key_bytes;

    let (value, end) = if value_bytes == REMOVED {
        (None, value_at)
    } else {
        let end = value_at.checked_add(value_bytes as usize)?;
        (Some(record.get(value_at..end)?), end)
    };
    let row = RowChange {
        keyspace,
        key,
        value,
    };
    Some((row, end))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes[at..]
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes[at..]
        .first_chunk()
        .map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type OwnedRow = (Keyspace, Vec<u8>, Option<Vec<u8>>);

    fn change(row: &OwnedRow) -> RowChange<'_> {
        RowChange {
            keyspace: row.0,
            key: &row.1,
            value: row.2.as_deref(),
        }
    }

    fn record(rows: &[OwnedRow]) -> Vec<u8> {
        let mut builder = RecordBuilder::with_capacity(0);
        rows.iter().for_each(|row| builder.push(&change(row)));
        builder.finish(
            0x0102,
            Lsn {
                opening: 3,
                sequence: 300,
            },
            299,
        )
    }

    fn rows() -> impl Strategy<Value = Vec<OwnedRow>> {
        let bytes = |longest| prop::collection::vec(any::<u8>(), 0..longest);
        let row = (
            prop::sample::select(&Keyspace::ALL[..]),
            bytes(40),
            prop::option::of(bytes(700)),
        );
        prop::collection::vec(row, 0..6)
    }

    #[test]
    fn the_bytes_of_a_record_never_change() {
        let rows = [
            (Keyspace::Items, b"k".to_vec(), Some(b"value".to_vec())),
            (Keyspace::Partitions, b"gone".to_vec(), None),
        ];
        let record = record(&rows);
        assert_eq!(record.len(), SECTOR_BYTES);
        let (head, rest) = record.split_at(HEAD_BYTES);
        assert_eq!(
            hex::encode(head),
            "54525052c194133800000018c71b9820\
             00000000000001020000000000000003000000000000012c000000000000012b"
        );
        assert_eq!(
            hex::encode(&rest[..24]),
            "000100000005016b76616c75650004ffffffff02676f6e65"
        );
        assert!(rest[24..].iter().all(|&byte| byte == 0));
    }

    proptest! {
        #[test]
        fn a_record_is_read_as_it_was_written(rows in rows()) {
            let bytes = record(&rows);
            let head = RecordHead::decode(&bytes).unwrap();
            prop_assert_eq!(head.stamp, Lsn { opening: 3, sequence: 300 });
            prop_assert_eq!((head.environment, head.durable), (0x0102, 299));
            prop_assert_eq!(padded_bytes(head.rows_bytes as usize), bytes.len());
            let record = &bytes[..head.bytes()];
            prop_assert!(is_intact(record));
            prop_assert_eq!(rows.iter().map(|row| row_bytes(&change(row))).sum::<usize>(), head.rows_bytes as usize);
            let mut at = HEAD_BYTES;
            for row in &rows {
                let (read, next) = row_at(record, at).unwrap();
                prop_assert_eq!(read, change(row));
                at = next;
            }
            prop_assert_eq!(at, record.len());
            prop_assert_eq!(row_at(record, at), None);
        }

        #[test]
        fn a_record_with_any_one_bit_changed_is_not_intact(rows in rows(), at: prop::sample::Index, bit in 0..8u8) {
            let mut bytes = record(&rows);
            let length = RecordHead::decode(&bytes).unwrap().bytes();
            let at = 4 + at.index(length - 4);
            bytes[at] ^= 1 << bit;
            prop_assert!(!is_intact(&bytes[..length]));
        }

        #[test]
        fn no_bytes_make_the_row_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), at in 0..210usize) {
            let _ = (RecordHead::decode(&bytes), is_intact(&bytes), row_at(&bytes, at));
        }
    }
}
