//! The journal's first page. The tree has a copy of its fields, so it only serves to recognise the
//! journal of another store.
//!
//! ```text
//!  0  "TRPJ"
//!  4  format      u32   of this page and of the records
//!  8  environment u64   the store's random id, which every record repeats
//! 16  capacity    u64   bytes available for records after this page
//! 24  CRC32C      u32   of the bytes before it
//! ```

use super::recovery::if_readable;
use std::io;

/// The number of bytes before the first record. The header has a whole page, so that writing a
/// record never touches it.
pub const HEADER_BYTES: u64 = 4096;

const MAGIC: &[u8; 4] = b"TRPJ";
const FORMAT: u32 = 1;
const LENGTH: usize = 28;

/// The content of the journal's first page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalHeader {
    /// The store's random id, which every record of this journal repeats.
    pub environment: u64,
    /// The size of the journal's record area, in bytes.
    pub capacity: u64,
}

impl JournalHeader {
    /// Encodes the header as it is stored at the beginning of the file.
    pub fn encode(self) -> [u8; 28] {
        let mut bytes = [0; LENGTH];
        bytes[..4].copy_from_slice(MAGIC);
        bytes[4..8].copy_from_slice(&FORMAT.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.environment.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.capacity.to_be_bytes());
        let sum = crc32c::crc32c(&bytes[..24]);
        bytes[24..].copy_from_slice(&sum.to_be_bytes());
        bytes
    }

    /// Reads a journal's header. Returns `None` if the file is too short, or if the header is
    /// unreadable, is damaged or has an unsupported format.
    ///
    /// # Errors
    /// The I/O error.
    pub(crate) fn read<F: super::JournalFile>(file: &F) -> io::Result<Option<JournalHeader>> {
        let mut bytes = [0; LENGTH];
        let read = if_readable(file.read_at(&mut bytes, 0))?;
        Ok(read.and_then(|()| JournalHeader::decode(&bytes)))
    }

    fn decode(bytes: &[u8; LENGTH]) -> Option<JournalHeader> {
        let number = |at: usize| {
            bytes[at..]
                .first_chunk()
                .map(|bytes| u64::from_be_bytes(*bytes))
        };
        let header = JournalHeader {
            environment: number(8)?,
            capacity: number(16)?,
        };
        (header.encode() == *bytes).then_some(header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_the_header_never_change() {
        let header = JournalHeader {
            environment: 0x0102,
            capacity: 0x0003_0000,
        };
        let bytes = header.encode();
        assert_eq!(
            hex::encode(bytes),
            "5452504a00000001000000000000010200000000000300007a00a670"
        );
        assert_eq!(JournalHeader::decode(&bytes), Some(header));
    }

    #[test]
    fn a_page_with_any_one_bit_changed_is_no_header() {
        let bytes = JournalHeader {
            environment: 1,
            capacity: 4096,
        }
        .encode();
        for bit in 0..LENGTH * 8 {
            let mut changed = bytes;
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(JournalHeader::decode(&changed), None);
        }
    }
}
