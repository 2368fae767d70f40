//! Grows `data.mdb` and reserves disk space for it before LMDB needs the space.
//!
//! A commit that extends the file also has to wait for file system metadata to be synced. Zeros are
//! therefore appended in advance, so that most commits only overwrite allocated blocks.
//!
//! Space is also *reserved* for acknowledged rows that are not in the tree yet: the file system
//! allocates blocks past the end of the file, where no other process can take them. A reservation
//! assumes the worst-case size of each row, so most of it remains unused. It is released once no
//! rows are waiting for a checkpoint.

use crate::platform;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use troupe_base::limits::{STORE_GROWTH_BYTES, STORE_RESERVATION_BYTES};
use troupe_base::platform::IS_PORTABLE;

/// The name of LMDB's data file in the directory of an environment.
pub(crate) const NAME: &str = "data.mdb";

/// A file handle for growing `data.mdb` and reserving disk space for it, separate from LMDB's own
/// handle.
#[derive(Debug)]
pub(super) struct DataFile {
    file: File,
    /// The file offset up to which disk blocks are known to be allocated. It may lie past the end
    /// of the file.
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
    /// Opens `data.mdb` in `dir` for writing.
    pub(super) fn open(dir: &Path) -> io::Result<DataFile> {
        let file = File::options().write(true).open(dir.join(NAME))?;
        let found = file.metadata()?;
        // A file that was copied may be sparse, and then nothing counts as reserved. Existing
        // blocks past the end are not counted either, because allocating them again costs nothing.
        let has_holes = found.blocks().saturating_mul(512) < found.len();
        let reserved_bytes = AtomicU64::new(if has_holes { 0 } else { found.len() });
        Ok(DataFile {
            file,
            reserved_bytes,
            // The portable implementation never supports preallocation. Starting with `false`
            // avoids a warning about that.
            can_reserve: AtomicBool::new(!IS_PORTABLE),
        })
    }

    /// Allocates disk blocks for the first `bytes` bytes of the file, without changing the file's
    /// length.
    pub(super) fn reserve(&self, bytes: u64) -> Reservation {
        let reserved = self.reserved_bytes.load(Ordering::Relaxed);
        if bytes <= reserved {
            return Reservation::Made;
        }
        if !self.can_reserve.load(Ordering::Relaxed) {
            return Reservation::Unsupported;
        }

        let mut result = Err(Errno::NOSPC);
        // Try a rounded-up size first, to avoid a system call every few rows. Fall back to the
        // exact size if the disk is too full.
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

    /// Frees the disk blocks that are reserved past the end of the file, if they exceed twice
    /// [`STORE_RESERVATION_BYTES`]. No row that awaits a checkpoint may depend on the reservation,
    /// and the caller must be the only writer.
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be examined or truncated.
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

    /// Appends [`STORE_GROWTH_BYTES`] of zeros to the file if less than half of that amount remains
    /// after `used_bytes`. The file never grows beyond `map_bytes`. The caller must be the only
    /// writer, because the zeros could otherwise overwrite a page that LMDB appends concurrently.
    ///
    /// # Errors
    /// Returns the I/O error, for example if the disk is full. The caller can ignore the error,
    /// because growing in advance is only an optimisation.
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

    /// Extends the file to at least `used_bytes`, and syncs it. LMDB does not write trailing pages
    /// that a transaction allocated and freed again, so its meta page can count more pages than the
    /// file has. The caller must be the only writer.
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be extended or synced.
    pub(super) fn extend_to(&self, used_bytes: u64) -> io::Result<()> {
        if self.file.metadata()?.len() >= used_bytes {
            return Ok(());
        }
        // The new pages are free now, but allocate their blocks because LMDB will write them later.
        let _ = self.reserve(used_bytes);
        self.file.set_len(used_bytes)?;
        self.file.sync_all()
    }
}

/// The size and the row counts of a store's LMDB environment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreStats {
    /// The total size of the pages in use, in bytes.
    pub used_bytes: u64,
    /// The size of LMDB's memory map in bytes, which is the maximum size of the data file.
    pub map_bytes: u64,
    /// The total size of all pages, used and free, in bytes.
    pub file_bytes: u64,
    /// The number of items, including items that are only tombstones.
    pub items: u64,
    /// The number of partitions in the partition index, which omits partitions that contain only
    /// tombstones.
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
