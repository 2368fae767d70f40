//! The file `data.sums`, which has a checksum for each page of `data.mdb`.
//!
//! ```text
//! byte 0     header   "troupe checksums" ‖ meta[112] ‖ digest u64 ‖ (length u8 ‖ row)[4] ‖ zeros ‖ CRC32C u32     512 bytes
//! byte 4096  sectors  checksum u32 [127] ‖ CRC32C u32 of the sector's number u64 and the checksums          512 bytes each
//! last 4096  a copy of the first 4096 bytes
//! ```
//!
//! Integers are little-endian. The header names the *sealed* commit: the newest LMDB commit whose
//! checksums are durable. Each later commit overwrites only the checksums of pages that the sealed
//! commit does not use, and a disk writes a sector atomically, so a crash never invalidates the
//! checksums of the sealed commit.
//!
//! The copy of the header is synced with the checksums, and the header afterwards, so the two are
//! never written at the same time. Builds of format version 12 take the copy for unused space.
//!
//! The file has its own checksums, so that damage to this file is not mistaken for damage to the
//! pages. The digest covers the checksums of all live pages, and so also reveals a sector that is
//! intact but out of date.

use super::page::{HEIGHT_MAX, Link, Meta, PAGE_SIZES, TreeId};
use crate::keys::environment::{APPLIED_KEY, FORMAT_KEY, JOURNAL_KEY, OPENING_KEY, decode_format};
use crate::rows::Keyspace;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use troupe_base::format::FormatVersion;

/// The name of the checksum file, which is in the same directory as `data.mdb`.
pub(crate) const NAME: &str = "data.sums";

/// The keys of the rows of [`Keyspace::Environment`] that are also copied into the header of
/// `data.sums`. A salvage needs these rows to replay the journal, even if their page in `data.mdb`
/// is damaged.
pub(super) const COPIED_KEYS: [&[u8]; 4] = [FORMAT_KEY, JOURNAL_KEY, OPENING_KEY, APPLIED_KEY];

const MAGIC: &[u8; 16] = b"troupe checksums";
const SECTOR_BYTES: usize = 512;
const SECTOR_CHECKSUMS: usize = SECTOR_BYTES / 4 - 1;

/// The size of the blocks in which checksums are written. To write only part of a block, the kernel
/// would first have to read the block.
const BLOCK_BYTES: usize = 4096;
const BLOCK_SECTORS: usize = BLOCK_BYTES / SECTOR_BYTES;
pub(super) const BLOCK_CHECKSUMS: u64 = (BLOCK_SECTORS * SECTOR_CHECKSUMS) as u64;

/// The maximum number of blocks that one system call reads or writes.
const CALL_BLOCKS_MAX: usize = 64;

const MAIN_TREE_NUMBER: u8 = 0xfe;

/// The in-memory checksum of each page of `data.mdb`, indexed by page number.
///
/// All read snapshots can share one table, because a checksum changes only when LMDB reuses a page
/// that no snapshot can reach.
#[derive(Debug)]
pub(super) struct ChecksumTable(Box<[AtomicU32]>);

/// Identifies the B+ tree that a page belongs to and the page's height in that tree.
///
/// A page's checksum is the CRC32C of its bytes XOR this tag. A page therefore cannot be mistaken
/// for a page of another tree or height, even if a client chose its bytes. A salvage also uses the
/// tag to identify a page whose parent page is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PageTag(u16);

/// The header of `data.sums`. It describes the sealed commit, which is the newest LMDB commit whose
/// page checksums are durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) meta: Meta,
    /// The wrapping sum of [`digest_of`] over all pages that the commit uses.
    pub(super) digest: u64,
    /// The values of the rows in [`COPIED_KEYS`], in the same order. A missing row is represented
    /// by an empty value.
    pub(super) copied_rows: [Vec<u8>; COPIED_KEYS.len()],
}

/// The checksum file `data.sums`, opened for reading and writing.
#[derive(Debug)]
pub(super) struct ChecksumFile {
    file: File,
    /// The number of blocks of checksums that the file has space for. The copy of the header
    /// follows them.
    blocks: u64,
}

/// An error while reading `data.sums`.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The file is missing or damaged. The text completes the sentence "`data.sums` …".
    Damaged(String),
    Io(io::Error),
}

impl ChecksumTable {
    /// Creates a table with space for `pages` checksums, all initially zero.
    pub(super) fn with_capacity(pages: u64) -> ChecksumTable {
        ChecksumTable((0..pages).map(|_| AtomicU32::new(0)).collect())
    }

    /// Returns a copy of the table with space for `pages` checksums.
    pub(super) fn resized(&self, pages: u64) -> ChecksumTable {
        ChecksumTable((0..pages).map(|page| self.get(page).into()).collect())
    }

    pub(super) fn capacity(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns the checksum of `page`, or 0 if the page number is beyond the table's capacity.
    pub(super) fn get(&self, page: u64) -> u32 {
        let entry = self.0.get(page as usize);
        entry.map_or(0, |entry| entry.load(Ordering::Relaxed))
    }

    /// Sets the checksum of `page`, which must be below the table's capacity. Readers are only
    /// guaranteed to see the new checksum once the commit is published.
    pub(super) fn set(&self, page: u64, checksum: u32) {
        self.0[page as usize].store(checksum, Ordering::Relaxed);
    }

    /// Verifies `bytes` against the checksum of `page`, and recovers the page's tree and height
    /// from that checksum. Returns `None` if no valid tag makes the checksum match, which means
    /// that the page is damaged.
    pub(super) fn identify(&self, page: u64, bytes: &[u8]) -> Option<PageTag> {
        let tag = PageTag(u16::try_from(crc_fast::crc32_iscsi(bytes) ^ self.get(page)).ok()?);
        tag.link_to(page).map(|_| tag)
    }
}

impl PageTag {
    pub(super) fn of(link: Link) -> PageTag {
        let tree = match link.tree {
            TreeId::FreeList => 0,
            TreeId::Main => MAIN_TREE_NUMBER,
            TreeId::Rows(keyspace) => keyspace as u8,
        };
        PageTag(u16::from_be_bytes([tree, link.height]))
    }

    /// Returns a link to `page` with the tree and height that this tag encodes, or `None` if the
    /// tag is invalid. This is the inverse of [`PageTag::of`].
    pub(super) fn link_to(self, page: u64) -> Option<Link> {
        let [tree, height] = self.0.to_be_bytes();
        let tree = match tree {
            0 => TreeId::FreeList,
            MAIN_TREE_NUMBER => TreeId::Main,
            number => TreeId::Rows(Keyspace::of_number(number)?),
        };
        (height <= HEIGHT_MAX).then_some(Link { page, tree, height })
    }

    /// Computes the checksum of a page with this tag.
    pub(super) fn checksum(self, bytes: &[u8]) -> u32 {
        crc_fast::crc32_iscsi(bytes) ^ u32::from(self.0)
    }
}

/// Returns a page's contribution to [`Header::digest`]. The page number and checksum are mixed with
/// the finaliser of SplitMix64 (Steele, Lea and Flood, 2014), so that differences in several pages
/// do not cancel out in the sum.
pub(super) fn digest_of(page: u64, checksum: u32) -> u64 {
    let mut bits = page.rotate_left(32) ^ u64::from(checksum);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

impl Header {
    /// Returns the header's copy of a row of [`Keyspace::Environment`]: `None` if the key is not
    /// one of [`COPIED_KEYS`], and `Some(None)` if the store has no such row.
    pub(super) fn copied_row(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let row = &self.copied_rows[COPIED_KEYS.iter().position(|copied| *copied == key)?];
        Some((!row.is_empty()).then_some(row))
    }

    /// Returns the store's format version, or `None` if the store has no valid version.
    pub(super) fn format(&self) -> Option<FormatVersion> {
        decode_format(self.copied_row(FORMAT_KEY)??)
    }

    /// Encodes the header as a whole block, because an unreadable block cannot be written in part.
    fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut bytes = [&MAGIC[..], &self.meta.0, &self.digest.to_le_bytes()].concat();
        for row in &self.copied_rows {
            // The store writes none of these rows with more than 28 bytes.
            let row = &row[..row.len().min(64)];
            bytes.push(row.len() as u8);
            bytes.extend(row);
        }

        let mut block = [0; BLOCK_BYTES];
        block[..bytes.len()].copy_from_slice(&bytes);
        let checksum = crc32c::crc32c(&block[..SECTOR_BYTES - 4]);
        block[SECTOR_BYTES - 4..SECTOR_BYTES].copy_from_slice(&checksum.to_le_bytes());
        block
    }

    fn decode(sector: &[u8; SECTOR_BYTES]) -> Option<Header> {
        let (content, checksum) = sector.split_last_chunk()?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) {
            return None;
        }

        let (meta, rest) = content.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (digest, mut rest) = rest.split_first_chunk()?;
        let mut copied_rows = [const { Vec::new() }; COPIED_KEYS.len()];
        for row in &mut copied_rows {
            let length = *rest.split_off_first()?;
            row.extend(rest.split_off(..usize::from(length))?);
        }

        let meta = Meta(*meta);
        PAGE_SIZES.contains(&meta.page_bytes()).then_some(Header {
            meta,
            digest: u64::from_le_bytes(*digest),
            copied_rows,
        })
    }
}

/// Reads and verifies the header of the file in `dir`. Returns the header's copy if the header is
/// damaged or out of date.
pub(super) fn read_header(dir: &Path) -> Result<Header, ReadError> {
    let file = File::open(dir.join(NAME))?;
    let read = |offset| {
        let mut sector = [0; SECTOR_BYTES];
        file.read_exact_at(&mut sector, offset)?;
        Header::decode(&sector).ok_or_else(|| ReadError::Damaged("has a damaged header".to_owned()))
    };

    // A copy that is one commit ahead belongs to a commit that was not sealed.
    let is_outdated = |header: &Header, copy: &Header| {
        copy.meta
            .transaction()
            .saturating_sub(header.meta.transaction())
            > 1
    };
    match (read(0), read(offset_of(blocks_in(&file)?))) {
        (Ok(header), Ok(copy)) if !is_outdated(&header, &copy) => Ok(header),
        (Ok(_) | Err(ReadError::Damaged(_)), Ok(copy)) => Ok(copy),
        (header, _) => header,
    }
}

/// Returns the number of blocks between the first and the last block of `file`.
fn blocks_in(file: &File) -> io::Result<u64> {
    Ok((file.metadata()?.len() / BLOCK_BYTES as u64).saturating_sub(2))
}

/// Reads and verifies the checksums of the first `pages` pages from the file in `dir`.
pub(super) fn read_table(dir: &Path, pages: u64) -> Result<ChecksumTable, ReadError> {
    let file = File::open(dir.join(NAME))?;
    let blocks = pages.div_ceil(BLOCK_CHECKSUMS);
    if file.metadata()?.len() < offset_of(blocks) {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }

    // Verify the file before allocating the table, so that a wrong count of pages cannot exhaust
    // the memory.
    for_each_checksum(&file, 0..blocks, |_, _| {})?;
    let table = ChecksumTable::with_capacity(blocks * BLOCK_CHECKSUMS);
    for_each_checksum(&file, 0..blocks, |page, checksum| table.set(page, checksum))?;
    Ok(table)
}

/// Like [`read_table`], but leaves the checksums of each damaged sector at 0, so that the pages of
/// that sector count as damaged.
pub(super) fn read_intact_checksums(dir: &Path, pages: u64) -> io::Result<ChecksumTable> {
    let file = File::open(dir.join(NAME))?;
    let blocks = pages.div_ceil(BLOCK_CHECKSUMS);
    let table = ChecksumTable::with_capacity(blocks * BLOCK_CHECKSUMS);
    for block in 0..blocks {
        let read = for_each_checksum(&file, block..block + 1, |page, sum| table.set(page, sum));
        if let Err(ReadError::Io(error)) = read {
            return Err(error);
        }
    }
    Ok(table)
}

/// Verifies `blocks` of checksums in `file`, and passes each page number and its checksum to
/// `visit`. After a damaged sector, still visits the intact sectors of the same block.
fn for_each_checksum(
    file: &File,
    blocks: Range<u64>,
    mut visit: impl FnMut(u64, u32),
) -> Result<(), ReadError> {
    let mut bytes = Vec::new();
    for first in blocks.clone().step_by(CALL_BLOCKS_MAX) {
        let count = CALL_BLOCKS_MAX.min((blocks.end - first) as usize);
        bytes.resize(count * BLOCK_BYTES, 0);
        file.read_exact_at(&mut bytes, offset_of(first))?;

        let mut damaged_at = None;
        let numbers = first * BLOCK_SECTORS as u64..;
        for (number, sector) in numbers.zip(bytes.as_chunks::<SECTOR_BYTES>().0) {
            let (checksums, own) = sector.split_at(SECTOR_BYTES - 4);
            if own != sector_checksum(number, checksums) {
                damaged_at.get_or_insert(offset_of(0) + number * SECTOR_BYTES as u64);
                continue;
            }
            let page_numbers = number * SECTOR_CHECKSUMS as u64..;
            for (page, checksum) in page_numbers.zip(checksums.as_chunks().0) {
                visit(page, u32::from_le_bytes(*checksum));
            }
        }
        if let Some(at) = damaged_at {
            return Err(ReadError::Damaged(format!("is damaged at byte {at}")));
        }
    }
    Ok(())
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        let fault = match error.kind() {
            io::ErrorKind::NotFound => "is missing".to_owned(),
            io::ErrorKind::UnexpectedEof => "is truncated".to_owned(),
            _ if crate::platform::is_unreadable(&error) => format!("cannot be read: {error}"),
            _ => return ReadError::Io(error),
        };
        ReadError::Damaged(fault)
    }
}

impl ChecksumFile {
    /// Opens the existing `data.sums` in `dir` for reading and writing. The sealed commit has
    /// `pages` pages.
    pub(super) fn open(dir: &Path, pages: u64) -> io::Result<ChecksumFile> {
        let file = File::options()
            .read(true)
            .write(true)
            .open(dir.join(NAME))?;
        // In a file without a copy of the header, the last block may be in use.
        let blocks = blocks_in(&file)?.max(pages.div_ceil(BLOCK_CHECKSUMS));
        Ok(ChecksumFile { file, blocks })
    }

    /// Creates a checksum file at `path` with `header` and the checksums in `table`, and syncs the
    /// file.
    pub(super) fn create(path: &Path, header: &Header, table: &ChecksumTable) -> io::Result<()> {
        let file = ChecksumFile {
            file: File::create(path)?,
            blocks: header.meta.pages().div_ceil(BLOCK_CHECKSUMS),
        };
        file.write_blocks(table, 0..file.blocks)?;
        file.write_copy(header, file.blocks)?;
        file.write_header(header)
    }

    /// Whether the file has space for the checksums of `pages` pages.
    pub(super) fn covers(&self, pages: u64) -> bool {
        pages <= self.blocks * BLOCK_CHECKSUMS
    }

    /// Extends the file so that it has space for the checksums of `pages` pages. A later
    /// [`ChecksumFile::seal`] within that range then needs no free disk space.
    pub(super) fn extend_to(
        &mut self,
        header: &Header,
        table: &ChecksumTable,
        pages: u64,
    ) -> io::Result<()> {
        let blocks = pages.div_ceil(BLOCK_CHECKSUMS);
        if blocks <= self.blocks {
            return Ok(());
        }

        // Keep the old copy of the header until the new copy is written.
        let extended = self.write_blocks(table, self.blocks + 1..blocks);
        if let Err(error) = extended.and_then(|()| self.write_copy(header, blocks)) {
            self.file.set_len(offset_of(self.blocks + 1))?;
            return Err(error);
        }
        self.blocks = blocks;
        Ok(())
    }

    /// Seals a commit: writes and syncs the checksums of the `changed` pages and the copy of
    /// `header`, and then writes and syncs `header`.
    /// The order ensures that the header never refers to checksums that are not
    /// durable.
    pub(super) fn seal(
        &mut self,
        header: &Header,
        table: &ChecksumTable,
        changed: impl Iterator<Item = u64>,
    ) -> io::Result<()> {
        let blocks: BTreeSet<u64> = changed.map(|page| page / BLOCK_CHECKSUMS).collect();
        self.write_blocks(table, blocks.iter().copied())?;
        self.blocks = self.blocks.max(blocks.last().map_or(0, |last| last + 1));
        self.write_copy(header, self.blocks)?;
        self.file.sync_data()?;
        self.write_header(header)
    }

    /// Writes the header and its copy again, and syncs the file.
    pub(super) fn rewrite_headers(&self, header: &Header) -> io::Result<()> {
        self.write_copy(header, self.blocks)?;
        self.write_header(header)
    }

    /// Writes the copy of `header` after `blocks` blocks of checksums, without syncing.
    fn write_copy(&self, header: &Header, blocks: u64) -> io::Result<()> {
        self.file.write_all_at(&header.encode(), offset_of(blocks))
    }

    /// Writes the header and syncs the file.
    fn write_header(&self, header: &Header) -> io::Result<()> {
        self.file.write_all_at(&header.encode(), 0)?;
        self.file.sync_data()
    }

    /// Repairs the file from memory. Compares the stored header and the stored checksums of `pages`
    /// with `header` and `table`, and rewrites the parts that differ or are unreadable. Returns
    /// whether anything was rewritten.
    pub(super) fn restore(
        &self,
        header: &Header,
        table: &ChecksumTable,
        pages: Range<u64>,
    ) -> io::Result<bool> {
        let mut was_damaged = false;
        let mut restore = |expected: &[u8], at: u64| {
            let mut found = vec![0; expected.len()];
            if self.file.read_exact_at(&mut found, at).is_ok() && found == expected {
                return Ok(());
            }
            was_damaged = true;
            self.file.write_all_at(expected, at)
        };

        restore(&header.encode(), 0)?;
        restore(&header.encode(), offset_of(self.blocks))?;
        for block in pages.start / BLOCK_CHECKSUMS..pages.end.div_ceil(BLOCK_CHECKSUMS) {
            restore(&encode_block(table, block), offset_of(block))?;
        }
        if was_damaged {
            self.file.sync_data()?;
        }
        Ok(was_damaged)
    }

    /// Writes the given blocks of checksums from `table` to the file, without syncing. The block
    /// numbers must be in ascending order. Adjacent blocks are combined into one system call.
    fn write_blocks(
        &self,
        table: &ChecksumTable,
        blocks: impl Iterator<Item = u64>,
    ) -> io::Result<()> {
        let blocks: Vec<u64> = blocks.collect();
        let runs = blocks.chunk_by(|block, next| block + 1 == *next);
        for run in runs.flat_map(|run| run.chunks(CALL_BLOCKS_MAX)) {
            let encoded: Vec<_> = run.iter().map(|at| encode_block(table, *at)).collect();
            self.file
                .write_all_at(encoded.as_flattened(), offset_of(run[0]))?;
        }
        Ok(())
    }
}

fn offset_of(block: u64) -> u64 {
    block.saturating_add(1).saturating_mul(BLOCK_BYTES as u64)
}

fn encode_block(table: &ChecksumTable, block: u64) -> [u8; BLOCK_BYTES] {
    let mut bytes = [0; BLOCK_BYTES];
    let numbers = block * BLOCK_SECTORS as u64..;
    for (number, sector) in numbers.zip(bytes.as_chunks_mut::<SECTOR_BYTES>().0) {
        let (checksums, own) = sector.split_at_mut(SECTOR_BYTES - 4);
        let page_numbers = number * SECTOR_CHECKSUMS as u64..;
        for (page, checksum) in page_numbers.zip(checksums.as_chunks_mut().0) {
            *checksum = table.get(page).to_le_bytes();
        }
        own.copy_from_slice(&sector_checksum(number, checksums));
    }
    bytes
}

fn sector_checksum(number: u64, checksums: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), checksums).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::{Digest, Sha256};

    fn example() -> (tempfile::TempDir, Header, ChecksumTable) {
        let header = Header {
            meta: Meta::empty(4096).with_transaction(5),
            digest: digest_of(2, 7),
            copied_rows: [vec![0, 0, 0, 12], vec![], vec![1; 12], vec![2; 28]],
        };
        let table = ChecksumTable::with_capacity(BLOCK_CHECKSUMS);
        let link = Link {
            page: 1,
            tree: TreeId::Rows(Keyspace::Names),
            height: 2,
        };
        table.set(1, PageTag::of(link).checksum(b"a page"));
        assert_eq!(table.identify(1, b"a page"), Some(PageTag::of(link)));
        assert_eq!(table.identify(1, b"a pagd"), None);

        let dir = tempfile::tempdir().unwrap();
        ChecksumFile::create(&dir.path().join(NAME), &header, &table).unwrap();
        (dir, header, table)
    }

    #[test]
    fn the_bytes_of_the_file_never_change() {
        let (dir, header, table) = example();
        let bytes = std::fs::read(dir.path().join(NAME)).unwrap();
        let (bytes, copy) = bytes.split_at(2 * BLOCK_BYTES);
        assert_eq!(hex::encode(&Sha256::digest(bytes)[..8]), "1a11d33d400a626d");
        assert_eq!(copy, &bytes[..BLOCK_BYTES]);
        assert_eq!(read_header(dir.path()).unwrap(), header);
        assert_eq!(read_table(dir.path(), 2).unwrap().get(1), table.get(1));
    }

    #[test]
    fn a_huge_count_of_pages_is_damage_even_if_the_file_is_that_long() {
        let (dir, ..) = example();
        let file = ChecksumFile::open(dir.path(), 2).unwrap();
        // The table for this many pages would take 2 TiB.
        let pages = 1_u64 << 39;
        file.file
            .set_len(offset_of(pages.div_ceil(BLOCK_CHECKSUMS)))
            .unwrap();
        assert!(matches!(
            read_table(dir.path(), pages),
            Err(ReadError::Damaged(_))
        ));
    }

    #[test]
    fn damage_to_any_used_byte_is_noticed_and_can_be_undone_from_memory() {
        let (dir, header, table) = example();
        let file = ChecksumFile::open(dir.path(), 2).unwrap();
        let path = dir.path().join(NAME);
        let intact = std::fs::read(&path).unwrap();

        for at in 0..intact.len() {
            let write = |byte| file.file.write_all_at(&[byte], at as u64).unwrap();
            write(intact[at] ^ 1);
            let is_in_table = at / BLOCK_BYTES == 1;
            assert_eq!(read_table(dir.path(), 2).is_err(), is_in_table, "byte {at}");
            assert_eq!(read_header(dir.path()).unwrap(), header, "byte {at}");
            let kept = read_intact_checksums(dir.path(), 2).unwrap().get(1);
            let is_in_its_sector = at / SECTOR_BYTES == BLOCK_SECTORS;
            assert_eq!(kept, if is_in_its_sector { 0 } else { table.get(1) });
            if at % 509 == 0 {
                assert!(file.restore(&header, &table, 0..2).unwrap());
                assert!(std::fs::read(&path).unwrap() == intact, "byte {at}");
            }
            write(intact[at]);
        }
        assert!(!file.restore(&header, &table, 0..2).unwrap());
    }
}
