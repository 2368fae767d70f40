//! Space that is reserved so that deletions succeed even if the store is full.
//!
//! *On the disk,* the reserve is a file of zeros in the environment's directory. The file is
//! removed when the disk is full, which frees space for deletions, and is recreated once there is
//! enough space again. Until then, writes that grow the store must fit into the free pages of the
//! data file.
//!
//! *In the memory map,* writes that grow the store are rejected if they would leave less free space
//! than the reserve. LMDB copies pages on write, so even a deletion needs free pages.

use crate::platform;
use rustix::fs::{StatVfs, statvfs};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_base::limits::{STORE_HEADROOM_BYTES, STORE_RESERVE_BYTES_MAX};

pub(crate) const NAME: &str = "reserve";

/// The reserve is limited to the size of the disk or memory map divided by this number.
const PARTS: u64 = 8;

/// If the disk has fewer free bytes than this, an `EIO` error from LMDB is treated as a full disk,
/// because LMDB reports a short write as `EIO`.
const FULL_BYTES_MAX: u64 = 1 << 20;

/// A file of zeros that reserves disk space. The file is deleted when the disk is full, so that
/// deletions can still be committed.
#[derive(Debug)]
pub(super) struct DiskReserve {
    path: PathBuf,
    bytes: u64,
    is_held: AtomicBool,
}

impl DiskReserve {
    /// Returns the disk reserve for the environment in `dir`, and checks whether the reserve file
    /// is already allocated. Does not create the file.
    pub(super) fn find(dir: &Path) -> io::Result<DiskReserve> {
        let disk = statvfs(dir)?;
        let bytes =
            STORE_RESERVE_BYTES_MAX.min(disk.f_blocks.saturating_mul(disk.f_frsize) / PARTS);
        let path = dir.join(NAME);
        // A file that was restored from a backup may be sparse, and then reserves no space.
        let holds =
            |file: fs::Metadata| file.len() == bytes && file.blocks().saturating_mul(512) >= bytes;
        let is_held = fs::metadata(&path).is_ok_and(holds);
        Ok(DiskReserve {
            path,
            bytes,
            is_held: AtomicBool::new(is_held),
        })
    }

    /// Creates the reserve file if it does not exist and the disk has at least twice its size free.
    /// Returns whether the reserve is now allocated.
    pub(super) fn take(&self) -> bool {
        if self.is_held.load(Ordering::Relaxed) {
            return true;
        }
        let has_room = self.has_left(2 * self.bytes);
        if has_room && let Err(error) = allocate(&self.path, self.bytes) {
            log::debug!("{}: {error}", self.path.display());
            // A partial reserve is useless and only takes space.
            self.release();
            return false;
        }
        self.is_held.store(has_room, Ordering::Relaxed);
        has_room
    }

    /// Returns whether the disk has at least `bytes` of free space, not counting the space of the
    /// reserve file.
    pub(super) fn has_left(&self, bytes: u64) -> bool {
        self.left() >= bytes
    }

    /// Returns the free disk space in bytes, not counting the space of the reserve file. Returns 0
    /// if the free space cannot be determined.
    pub(super) fn left(&self) -> u64 {
        self.disk().map_or(0, |disk| available(&disk))
    }

    /// Returns whether the free disk space is at least four times the size of the reserve plus
    /// [`STORE_HEADROOM_BYTES`].
    pub(super) fn is_ample(&self) -> bool {
        self.has_left(4 * self.bytes + STORE_HEADROOM_BYTES)
    }

    /// Deletes the reserve file, which makes its disk space available to subsequent writes.
    pub(super) fn release(&self) {
        self.is_held.store(false, Ordering::Relaxed);
        match fs::remove_file(&self.path) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => log::warn!("{}: {error}", self.path.display()),
        }
    }

    /// Runs `write`. If the disk is full, frees the reserve and runs `write` once more.
    pub(super) fn release_if_needed<T>(
        &self,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        match write() {
            Err(error) if DiskReserve::is_lack_of_space(&error) => {
                self.release();
                write()
            }
            result => result,
        }
    }

    /// Whether an operation failed because the disk is full or a quota is exhausted.
    pub(super) fn is_lack_of_space(error: &io::Error) -> bool {
        matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        )
    }

    /// Whether a transaction failed because the disk is full.
    pub(super) fn is_disk_full(&self, error: &heed::Error) -> bool {
        let heed::Error::Io(cause) = error else {
            return false;
        };
        let is_full = || {
            self.disk()
                .is_some_and(|disk| available(&disk) < FULL_BYTES_MAX)
        };
        // LMDB reports a write that was cut short as EIO.
        DiskReserve::is_lack_of_space(cause)
            || (cause.raw_os_error() == Some(Errno::IO.raw_os_error()) && is_full())
    }

    fn disk(&self) -> Option<StatVfs> {
        statvfs(self.path.parent()?).ok()
    }
}

/// Returns the number of bytes that must stay free for deletions in a memory map of `map_bytes`. On
/// a full disk, the caller passes the size of the data file instead.
pub(super) fn map_reserve_bytes(map_bytes: u64) -> u64 {
    STORE_RESERVE_BYTES_MAX.min(map_bytes / PARTS)
}

fn available(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    match platform::allocate(&file, bytes) {
        Ok(()) => Ok(()),
        // Without preallocation the zeros must be written.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            let zeros = [0; 1 << 16];
            let mut left = bytes;
            while left > 0 {
                let count = left.min(zeros.len() as u64);
                file.write_all(&zeros[..count as usize])?;
                left -= count;
            }
            file.sync_all()
        }
        Err(error) => Err(error.into()),
    }
}
