//! A journal on a disk.

use super::header::{HEADER_BYTES, JournalHeader};
use super::{JournalFile, SECTOR_BYTES};
use rustix::fs::statvfs;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The file's name beside `data.mdb`.
pub(crate) const NAME: &str = "journal";

/// The journals take at most one part in this many of the disk.
const PARTS: u64 = 8;

/// The smallest journal, enough for a few records.
const CAPACITY_BYTES_MIN: u64 = 1 << 16;

#[derive(Debug)]
pub struct DiskFile(File);

impl DiskFile {
    /// Opens the journal in `dir`.
    ///
    /// # Errors
    /// The I/O error; [`io::ErrorKind::NotFound`] if there is no journal.
    pub(crate) fn open(dir: &Path) -> io::Result<DiskFile> {
        File::options()
            .read(true)
            .write(true)
            .open(dir.join(NAME))
            .map(DiskFile)
    }

    /// Creates a journal in `dir`, replacing any existing file, and allocates its space.
    ///
    /// # Errors
    /// The I/O error, for example if the disk is full. The file left behind is not a valid journal.
    pub(crate) fn create(dir: &Path, header: JournalHeader) -> io::Result<DiskFile> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(dir.join(NAME))?;
        // Zeros are written because blocks that are only preallocated need a metadata update on
        // their first write, which slows down each sync.
        let zeros = vec![0; 1 << 20];
        let mut offset = HEADER_BYTES;
        let end = HEADER_BYTES + header.capacity;
        while offset < end {
            let bytes = (end - offset).min(zeros.len() as u64);
            file.write_all_at(&zeros[..bytes as usize], offset)?;
            offset += bytes;
        }
        file.write_all_at(&header.encode(), 0)?;
        file.sync_all()?;
        File::open(dir)?.sync_all()?;
        Ok(DiskFile(file))
    }
}

/// The capacity for a new journal in `dir`: `bytes_max`, or less on a small disk.
pub(crate) fn capacity_for(dir: &Path, bytes_max: u64) -> io::Result<u64> {
    let disk = statvfs(dir)?;
    let share = disk.f_blocks.saturating_mul(disk.f_frsize) / PARTS;
    let bytes = bytes_max.min(share).max(CAPACITY_BYTES_MIN);
    Ok(bytes.next_multiple_of(2 * SECTOR_BYTES as u64))
}

impl JournalFile for DiskFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
