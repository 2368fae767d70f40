//! The journal's file on disk.
//!
//! The file is kept in the page cache as single pages. Large writes and the kernel's read-ahead
//! would cache it in large folios, and `/proc/PID/io` would then count a whole folio for each
//! append, although the device writes only one page. Dropping the cached pages does not help: an
//! append fills only a part of a page, so the kernel would have to read that page first.

use super::header::JournalHeader;
use super::{JournalError, JournalFile, SECTOR_BYTES, write_zeros};
use crate::platform;
use rustix::fs::statvfs;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The name of the journal file, which is in the same directory as `data.mdb`.
pub(crate) const NAME: &str = "journal";

/// A new journal takes at most `1 / PARTS` of the disk's size.
const PARTS: u64 = 8;

/// The minimum capacity of a journal in bytes, which is enough for a few records.
const CAPACITY_BYTES_MIN: u64 = 1 << 16;

#[derive(Debug)]
pub struct DiskFile(File);

impl DiskFile {
    /// Opens the journal in `dir`.
    ///
    /// # Errors
    /// The I/O error; [`io::ErrorKind::NotFound`] if there is no journal.
    fn open(dir: &Path) -> io::Result<DiskFile> {
        let file = File::options()
            .read(true)
            .write(true)
            .open(dir.join(NAME))?;
        // Disable read-ahead, because replay issues large reads itself.
        platform::disable_read_ahead(&file);
        Ok(DiskFile(file))
    }

    /// Opens the journal in `dir`, and checks that its header equals `header`.
    ///
    /// # Errors
    /// [`JournalError::Foreign`] if the header differs or is invalid, or the I/O error.
    pub(crate) fn open_with(dir: &Path, header: JournalHeader) -> Result<DiskFile, JournalError> {
        let file = DiskFile::open(dir)?;
        if JournalHeader::read(&file)? != Some(header) {
            return Err(JournalError::Foreign);
        }
        Ok(file)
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
        let file = DiskFile(file);
        // Zeros are written because blocks that are only preallocated need a metadata update on
        // their first write, which slows down each sync.
        write_zeros(&file, header.capacity)?;
        file.write_at(&header.encode(), 0)?;
        file.0.sync_all()?;
        File::open(dir)?.sync_all()?;
        Ok(file)
    }
}

/// Returns the capacity for a new journal in `dir`, in bytes: `bytes_max`, or less on a small disk.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::recovery;
    use rustix::fs::{Advice, fadvise};

    const HEADER: JournalHeader = JournalHeader {
        environment: 1,
        capacity: 32 << 20,
    };

    fn charged_bytes() -> usize {
        let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let bytes = io
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: "));
        bytes.unwrap().parse().unwrap()
    }

    fn assert_cheap_append_after_replay(file: &DiskFile) {
        recovery::scan(file, HEADER.environment, HEADER.capacity).unwrap();
        let before = charged_bytes();
        file.write_at(&[1; SECTOR_BYTES], 20 << 20).unwrap();
        let charged = charged_bytes() - before;
        // Some machines have pages of 64 KiB, and the inode may be charged too.
        assert!((1..=128 << 10).contains(&charged), "{charged} bytes");
        file.sync().unwrap();
    }

    #[test]
    #[ignore = "needs ext4 or XFS"]
    fn an_append_is_not_charged_with_a_large_folio_also_after_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let created = DiskFile::create(dir.path(), HEADER).unwrap();
        assert_cheap_append_after_replay(&created);

        fadvise(&created.0, 0, None, Advice::DontNeed).unwrap();
        assert_cheap_append_after_replay(&DiskFile::open(dir.path()).unwrap());
    }
}
