//! Growing the data file ahead of its use.
//!
//! A commit that extends the file also waits for file system metadata. Zeros are therefore appended
//! in steps, so that most commits only overwrite allocated blocks.
//!
//! Space for acknowledged rows that are not in the tree yet is *reserved* further ahead: the file
//! system allocates blocks past the end of the file, where no other process can take them. Rows are
//! counted at their worst case, so most of a reservation is left over. It is released once no row
//! waits.

use crate::platform;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use troupe_base::limits::{STORE_GROWTH_BYTES, STORE_RESERVATION_BYTES};
use troupe_base::platform::IS_PORTABLE;

/// The name of LMDB's file in the folder of an environment.
pub(crate) const NAME: &str = "data.mdb";

/// A handle for growing the data file. LMDB has its own.
#[derive(Debug)]
pub(super) struct DataFile {
    file: File,
    /// Up to where the file is known to have blocks.
    reserved_bytes: AtomicU64,
    /// Whether the file system supports preallocation.
    can_reserve: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reservation {
    /// The blocks are allocated.
    Made,
    /// The disk is full.
    NoSpace,
    /// The file system cannot preallocate.
    Unsupported,
}

impl DataFile {
    /// For `dir/data.mdb`.
    pub(super) fn open(dir: &Path) -> io::Result<DataFile> {
        let file = File::options().write(true).open(dir.join(NAME))?;
        let found = file.metadata()?;
        // A copied file may be sparse. Blocks past the end are allocated again, which costs
        // nothing.
        let has_holes = found.blocks().saturating_mul(512) < found.len();
        let reserved_bytes = AtomicU64::new(if has_holes { 0 } else { found.len() });
        Ok(DataFile {
            file,
            reserved_bytes,
            // The portable code never can, which is no reason for a warning.
            can_reserve: AtomicBool::new(!IS_PORTABLE),
        })
    }

    /// Allocates blocks for the first `bytes` of the file without changing its length.
    pub(super) fn reserve(&self, bytes: u64) -> Reservation {
        let reserved = self.reserved_bytes.load(Ordering::Relaxed);
        if bytes <= reserved {
            return Reservation::Made;
        }
        if !self.can_reserve.load(Ordering::Relaxed) {
            return Reservation::Unsupported;
        }

        let mut result = Err(Errno::NOSPC);
        // Rounds up if there is space, to avoid a system call every few rows.
        for upto in [bytes.next_multiple_of(STORE_RESERVATION_BYTES), bytes] {
            result = platform::preallocate(&self.file, reserved, upto - reserved);
            if result.is_ok() {
                self.reserved_bytes.fetch_max(upto, Ordering::Relaxed);
            }
            if result != Err(Errno::NOSPC) {
                break;
            }
        }

        match result {
            Ok(()) => Reservation::Made,
            Err(Errno::NOSPC | Errno::DQUOT | Errno::FBIG) => Reservation::NoSpace,
            Err(error) => {
                if self.can_reserve.swap(false, Ordering::Relaxed) {
                    log::warn!(
                        "the file system cannot preallocate, so space for the store's tree is checked but not reserved: {error}"
                    );
                }
                Reservation::Unsupported
            }
        }
    }

    /// Frees the blocks past the end of the file, if there are many. No pending row may depend on
    /// them, and the caller must be the only writer.
    ///
    /// # Errors
    /// The I/O error.
    pub(super) fn release(&self) -> io::Result<()> {
        let found = self.file.metadata()?;
        let past_end = found
            .blocks()
            .saturating_mul(512)
            .saturating_sub(found.len());
        if past_end > 2 * STORE_RESERVATION_BYTES {
            // Truncating to the same length frees only the blocks past the end.
            self.file.set_len(found.len())?;
            self.reserved_bytes.store(found.len(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Appends a step of zeros, within the map size, if less than half a step is unused. The caller
    /// must be the only writer, so that no page is written past the end meanwhile.
    ///
    /// # Errors
    /// The disk may be full. The step is only an optimisation.
    pub(super) fn grow_ahead(&self, used_bytes: u64, map_bytes: u64) -> io::Result<()> {
        let length = self.file.metadata()?.len();
        let longer = (length + STORE_GROWTH_BYTES).min(map_bytes);
        if used_bytes + STORE_GROWTH_BYTES / 2 <= length || longer <= length {
            return Ok(());
        }
        let zeros = vec![0; (longer - length) as usize];
        self.file.write_all_at(&zeros, length)?;
        self.reserved_bytes.fetch_max(longer, Ordering::Relaxed);
        Ok(())
    }

    /// Extends the file to at least `used_bytes`. LMDB does not write trailing pages that a
    /// transaction allocated and freed again, so its root page can count pages that the file lacks.
    /// The caller must be the only writer.
    ///
    /// # Errors
    /// The I/O error.
    pub(super) fn extend_to(&self, used_bytes: u64) -> io::Result<()> {
        if self.file.metadata()?.len() >= used_bytes {
            return Ok(());
        }
        // The pages are empty now, but will be written later.
        let _ = self.reserve(used_bytes);
        self.file.set_len(used_bytes)?;
        self.file.sync_all()
    }
}

/// How full an environment is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreStats {
    /// Bytes of pages in use.
    pub used_bytes: u64,
    /// The size limit.
    pub map_bytes: u64,
    /// Bytes of all pages, used and free.
    pub file_bytes: u64,
    /// Items, tombstones included.
    pub items: u64,
    /// Partitions that the index lists.
    pub partitions: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_extended_and_never_shortened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data.mdb");
        std::fs::write(&path, [1; 10]).unwrap();
        let file = DataFile::open(dir.path()).unwrap();
        for (used_bytes, length) in [(10, 10), (4, 10), (25, 25)] {
            file.extend_to(used_bytes).unwrap();
            assert_eq!(std::fs::metadata(&path).unwrap().len(), length);
        }
        assert_eq!(
            &std::fs::read(&path).unwrap()[..11],
            &[1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0]
        );
    }

    #[test]
    fn reserved_space_is_allocated_without_extending_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data.mdb");
        std::fs::write(&path, [1; 10]).unwrap();
        let file = DataFile::open(dir.path()).unwrap();
        match file.reserve(100_000) {
            Reservation::Made => {}
            Reservation::Unsupported => return,
            Reservation::NoSpace => panic!("the disk is full"),
        }
        let found = std::fs::metadata(&path).unwrap();
        assert_eq!(found.len(), 10);
        assert!(found.blocks() * 512 >= 100_000, "{} blocks", found.blocks());
        assert_eq!(
            file.reserve(u64::MAX >> 1),
            Reservation::NoSpace,
            "more than any disk has"
        );
    }

    #[test]
    fn released_space_is_freed_and_can_be_reserved_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data.mdb");
        std::fs::write(&path, [1; 10]).unwrap();
        let file = DataFile::open(dir.path()).unwrap();
        let blocks_bytes = || std::fs::metadata(&path).unwrap().blocks() * 512;
        for _ in 0..2 {
            if file.reserve(3 * STORE_RESERVATION_BYTES) != Reservation::Made {
                return;
            }
            assert!(blocks_bytes() >= 3 * STORE_RESERVATION_BYTES);
            file.release().unwrap();
            assert!(
                blocks_bytes() < STORE_RESERVATION_BYTES,
                "{} bytes",
                blocks_bytes()
            );
            assert_eq!(std::fs::read(&path).unwrap(), [1; 10]);
        }
        file.reserve(STORE_RESERVATION_BYTES);
        file.release().unwrap();
        assert!(
            blocks_bytes() >= STORE_RESERVATION_BYTES,
            "a little is kept"
        );
    }
}
