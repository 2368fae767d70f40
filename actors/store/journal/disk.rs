//! The journal's files on disk.
//!
//! ```text
//! journal       the header and the records
//! journal-end   environment u64 BE ‖ opening u64 BE ‖ sequence u64 BE ‖ CRC32C u32 BE
//! ```
//!
//! `journal-end` names the last synced record. It is a separate file so that a sync of the journal
//! does not have to write a second block, and so that one fault does not hit both. A store works
//! without it, and builds of format version 12 ignore it.
//!
//! The journal is kept in the page cache as single pages. Large writes and the kernel's read-ahead
//! would cache it in large folios, and `/proc/PID/io` would then count a whole folio for each
//! append, although the device writes only one page. Dropping the cached pages does not help: an
//! append fills only a part of a page, so the kernel would have to read that page first.

use super::header::JournalHeader;
use super::{HEADER_BYTES, JournalError, JournalFile, Lsn, SECTOR_BYTES, write_zeros};
use crate::keys::environment::{decode_u64s, encode_u64s};
use crate::platform;
use rustix::fs::statvfs;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The name of the journal file, which is in the same directory as `data.mdb`.
pub(crate) const NAME: &str = "journal";

const END_NAME: &str = "journal-end";
const END_BYTES: usize = 28;

/// A new journal takes at most `1 / PARTS` of the disk's size.
const PARTS: u64 = 8;

/// The minimum capacity of a journal in bytes, which is enough for a few records.
const CAPACITY_BYTES_MIN: u64 = 1 << 16;

#[derive(Debug)]
pub struct DiskFile {
    file: File,
    environment: u64,
    /// The file `journal-end`, or `None` if it cannot be created, as on a full disk.
    end: Option<File>,
}

impl DiskFile {
    /// Opens the journal in `dir`, whose header the tree has recorded as `header`. Rewrites the
    /// header if it is damaged. A missing file becomes a file that ends after its header.
    ///
    /// # Errors
    /// [`JournalError::Foreign`] if the file has the intact header of another journal, or the I/O
    /// error.
    pub(crate) fn open_with(dir: &Path, header: JournalHeader) -> Result<DiskFile, JournalError> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(NAME))?;
        // Disable read-ahead, because replay issues large reads itself.
        platform::disable_read_ahead(&file);
        let journal = DiskFile::with_end(file, dir, header);

        match JournalHeader::read(&journal)? {
            Some(found) if found == header => {}
            Some(_) => return Err(JournalError::Foreign),
            None => {
                log::error!(
                    "the journal's header is damaged or missing, and is rewritten: check the disk"
                );
                journal.write_header(header)?;
                File::open(dir)?.sync_all()?;
            }
        }
        Ok(journal)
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
        let file = DiskFile::with_end(file, dir, header);
        // Zeros are written because blocks that are only preallocated need a metadata update on
        // their first write, which slows down each sync.
        write_zeros(&file, HEADER_BYTES..HEADER_BYTES + header.capacity)?;
        file.write_header(header)?;
        file.file.sync_all()?;
        File::open(dir)?.sync_all()?;
        Ok(file)
    }

    /// Opens or creates `journal-end` in `dir` for the journal `file`.
    fn with_end(file: File, dir: &Path, header: JournalHeader) -> DiskFile {
        let end = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(END_NAME))
            .inspect_err(|error| log::warn!("{}: `{END_NAME}`: {error}", dir.display()));
        let journal = DiskFile {
            file,
            environment: header.environment,
            end: end.ok(),
        };

        // Drop an unreadable block, because every write to a part of it would fail.
        if let Some(end) = &journal.end
            && journal.confirmed().is_none()
        {
            let _ = end.set_len(0);
        }
        journal
    }

    /// Writes the header's whole block, which also works if the block is unreadable.
    fn write_header(&self, header: JournalHeader) -> io::Result<()> {
        let mut block = header.encode().to_vec();
        block.resize(HEADER_BYTES as usize, 0);
        self.write_at(&block, 0)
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
        self.file.read_exact_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn confirm(&self, last: Lsn) {
        if let Some(end) = &self.end {
            let bytes = encode_u64s([self.environment, last.opening, last.sequence]);
            let _ = end.write_all_at(&bytes, 0);
        }
    }

    fn sync_confirmation(&self) {
        if let Some(end) = &self.end {
            let _ = end.sync_data();
        }
    }

    fn confirmed(&self) -> Option<Lsn> {
        let mut bytes = [0; END_BYTES];
        self.end.as_ref()?.read_exact_at(&mut bytes, 0).ok()?;
        let [environment, opening, sequence] = decode_u64s(&bytes)?;
        (environment == self.environment).then_some(Lsn { opening, sequence })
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
    fn the_bytes_of_a_confirmation_never_change_and_count_only_for_their_journal() {
        let dir = tempfile::tempdir().unwrap();
        let create = |environment| {
            let header = JournalHeader {
                environment,
                capacity: CAPACITY_BYTES_MIN,
            };
            DiskFile::create(dir.path(), header).unwrap()
        };
        let last = Lsn {
            opening: 2,
            sequence: 0x0304,
        };
        create(1).confirm(last);
        assert_eq!(
            hex::encode(std::fs::read(dir.path().join(END_NAME)).unwrap()),
            "000000000000000100000000000000020000000000000304c5f3d556"
        );
        assert_eq!(create(1).confirmed(), Some(last));
        assert_eq!(create(2).confirmed(), None);
    }

    #[test]
    #[ignore = "needs ext4 or XFS"]
    fn an_append_is_not_charged_with_a_large_folio_also_after_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let created = DiskFile::create(dir.path(), HEADER).unwrap();
        assert_cheap_append_after_replay(&created);

        fadvise(&created.file, 0, None, Advice::DontNeed).unwrap();
        assert_cheap_append_after_replay(&DiskFile::open_with(dir.path(), HEADER).unwrap());
    }
}
