//! The set of keys that an import has read so far, used to detect duplicate keys in the file.
//!
//! The bucket cannot be used for this, because a dry run writes nothing and an item may come from
//! an earlier import. An in-memory set would grow with the file, so the set is a hash table in a
//! temporary file. A resumed import reads its file from the start, and so builds the same set
//! again.
//!
//! The low bits of a key's hash select a page. A page is an array of slots, filled from the start:
//!
//! ```text
//! | hash: 16 bytes | line: 8 bytes |
//! ```

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Seek, SeekFrom, Write};
use tempfile::SpooledTempFile;

/// The size up to which the hash table of keys stays in memory, enough for about 30,000 keys. A
/// larger table is moved to a temporary file.
const MEMORY_BYTES_MAX: usize = 1024 * 1024;

/// The size of one page of the hash table, chosen to match a page of the operating system's page
/// cache.
const PAGE_BYTES: usize = 4096;

/// One hash table entry: the low and high halves of a key's 128-bit hash, and the line number at
/// which the key first occurred. All three are little-endian.
type Slot = [[u8; 8]; 3];

pub(super) struct SeenKeys {
    /// The hashers for the two halves of a key's 128-bit hash. They are randomly seeded, so that a
    /// file cannot be crafted to cause collisions. Accidental collisions are negligible.
    hashers: [RandomState; 2],
    file: SpooledTempFile,
    /// The number of slots in use on each page. The number of pages is a power of two.
    lengths: Vec<u8>,
}

impl SeenKeys {
    pub(super) fn new() -> Self {
        Self {
            hashers: [RandomState::new(), RandomState::new()],
            file: SpooledTempFile::new(MEMORY_BYTES_MAX),
            lengths: vec![0],
        }
    }

    /// Records that a key occurs on `line`, and returns `None`. If the key was already recorded,
    /// returns the line of its first occurrence instead. For a JSON array, `line` is the number of
    /// the element.
    pub(super) fn insert(&mut self, pk: &str, sk: &str, line: u64) -> io::Result<Option<u64>> {
        let [low, high] = self
            .hashers
            .each_ref()
            .map(|hasher| hasher.hash_one((pk, sk)));
        let slot = [low, high, line].map(u64::to_le_bytes);
        while usize::from(self.lengths[self.page_of(&slot)]) == PAGE_BYTES / size_of::<Slot>() {
            self.double()?;
        }

        let page = self.page_of(&slot);
        if let Some([_, _, first]) = self.read(page)?.iter().find(|seen| seen[..2] == slot[..2]) {
            return Ok(Some(u64::from_le_bytes(*first)));
        }

        // The read above left the file position at the page's first free slot.
        self.file.write_all(slot.as_flattened())?;
        self.lengths[page] += 1;
        Ok(None)
    }

    /// Doubles the number of pages, splitting the slots of each page by the next bit of their
    /// hashes.
    fn double(&mut self) -> io::Result<()> {
        let pages = self.lengths.len();
        self.lengths.resize(2 * pages, 0);
        for page in 0..pages {
            let slots = self.read(page)?.into_iter();
            let (kept, moved): (Vec<_>, Vec<_>) =
                slots.partition(|slot| self.page_of(slot) == page);
            self.write(page, &kept)?;
            self.write(page + pages, &moved)?;
        }
        Ok(())
    }

    fn page_of(&self, [low, ..]: &Slot) -> usize {
        u64::from_le_bytes(*low) as usize % self.lengths.len()
    }

    fn read(&mut self, page: usize) -> io::Result<Vec<Slot>> {
        let mut slots = vec![Slot::default(); self.lengths[page].into()];
        self.seek(page)?;
        self.file
            .read_exact(slots.as_flattened_mut().as_flattened_mut())?;
        Ok(slots)
    }

    fn write(&mut self, page: usize, slots: &[Slot]) -> io::Result<()> {
        self.lengths[page] = slots.len() as u8;
        self.seek(page)?;
        self.file.write_all(slots.as_flattened().as_flattened())
    }

    fn seek(&mut self, page: usize) -> io::Result<u64> {
        self.file
            .seek(SeekFrom::Start(page as u64 * PAGE_BYTES as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_keeps_its_first_line_while_the_table_grows_and_moves_to_the_disk() {
        let mut seen = SeenKeys::new();
        let lines = 1..50_000_u64;
        for line in lines.clone() {
            assert_eq!(seen.insert("p", &line.to_string(), line).unwrap(), None);
        }
        assert!(seen.file.is_rolled());

        for line in lines {
            assert_eq!(seen.insert("p", &line.to_string(), 0).unwrap(), Some(line));
        }
        assert_eq!(seen.insert("p1", "1", 0).unwrap(), None, "it is not p / 11");
    }
}
