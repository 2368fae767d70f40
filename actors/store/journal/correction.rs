//! Reads a journal record, and corrects a single flipped bit in it.
//!
//! The correction matters most for the last record, because no later record proves that it was
//! durable. If a flipped bit made that record look torn, its acknowledged writes would vanish
//! without an error.
//!
//! A CRC is linear, so the difference between the stored and the computed CRC32C identifies the
//! flipped bit. For a long torn record, the difference may match a bit by chance. The record's
//! second checksum rejects such a false correction.

use super::JournalFile;
use super::record::{self, CHECKSUM, HEAD_BYTES, LENGTH, RecordHead};
use std::io;

/// The polynomial of CRC32C, with its lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// An intact record without its padding.
pub(super) struct ReadRecord {
    pub(super) head: RecordHead,
    pub(super) bytes: Vec<u8>,
    pub(super) is_corrected: bool,
}

/// Reads the record that begins at `offset` and ends at or before `end`, and corrects a single
/// flipped bit in the returned bytes. Returns `None` if no record is there, or if more than one bit
/// is wrong.
pub(super) fn read(
    file: &impl JournalFile,
    offset: u64,
    end: u64,
) -> io::Result<Option<ReadRecord>> {
    let mut stored = [0; HEAD_BYTES];
    file.read_at(&mut stored, offset)?;

    // Try flipping each bit of the magic and of the length. The checksum cannot locate an error
    // there, because it does not cover the magic, and the length determines which bytes it covers.
    let guesses = (0..CHECKSUM.start * 8).chain(LENGTH.start * 8..LENGTH.end * 8);
    for guess in std::iter::once(None).chain(guesses.map(Some)) {
        let mut bytes = stored.to_vec();
        flip(&mut bytes, guess);
        let Some(head) =
            RecordHead::decode(&bytes).filter(|head| head.bytes() as u64 <= end - offset)
        else {
            continue;
        };
        bytes.resize(head.bytes(), 0);
        file.read_at(&mut bytes[HEAD_BYTES..], offset + HEAD_BYTES as u64)?;

        let located = if guess.is_none() {
            locate(&bytes)
        } else {
            None
        };
        flip(&mut bytes, located);
        debug_assert!(
            located.is_none()
                || bytes[CHECKSUM] == crc32c::crc32c(&bytes[CHECKSUM.end..]).to_be_bytes(),
            "the located bit makes the first checksum match"
        );
        if record::is_intact(&bytes) {
            let is_corrected = guess.or(located).is_some();
            return Ok(RecordHead::decode(&bytes).map(|head| ReadRecord {
                head,
                bytes,
                is_corrected,
            }));
        }
    }
    Ok(None)
}

/// Returns the position of the bit that must be flipped to make the record's CRC32C match. Returns
/// `None` if the checksum already matches, or if there is no such bit.
fn locate(record: &[u8]) -> Option<usize> {
    let stored = u32::from_be_bytes(record[CHECKSUM].try_into().ok()?);
    let difference = stored ^ crc32c::crc32c(&record[CHECKSUM.end..]);
    match difference.count_ones() {
        0 => None,
        1 => Some(CHECKSUM.start * 8 + difference.swap_bytes().trailing_zeros() as usize),
        _ => {
            // Flipping the last bit changes the CRC by the polynomial. For each earlier bit, the
            // change goes through one more step of the polynomial division.
            let divide = |rest: &u32| Some((rest >> 1) ^ ((rest & 1) * POLYNOMIAL));
            let changes = std::iter::successors(Some(POLYNOMIAL), divide);
            let bits = (CHECKSUM.end * 8..record.len() * 8).rev();
            bits.zip(changes)
                .find_map(|(bit, change)| (change == difference).then_some(bit))
        }
    }
}

fn flip(bytes: &mut [u8], bit: Option<usize>) {
    if let Some(bit) = bit {
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}
