//! Space that is held back so that deletions succeed in a full store.
//!
//! *On the disk:* a file of zeros next to the environment. It is removed when the disk is full,
//! which frees its space for deletions, and recreated once there is space again. Until then growing
//! writes must fit into the data file's free pages.
//!
//! *In the map:* growing writes are refused if they would leave fewer free pages than the reserve.
//! LMDB copies pages on write, so even a deletion needs free pages.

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

/// The reserve is at most one part in this many of the disk or map.
const PARTS: u64 = 8;

/// With less free space than this, a short write is attributed to a full disk.
const FULL_BYTES_MAX: u64 = 1 << 20;

/// The file of zeros. Only the committer's thread uses it.
#[derive(Debug)]
pub(super) struct DiskReserve {
    path: PathBuf,
    bytes: u64,
    is_held: AtomicBool,
}

impl DiskReserve {
    /// The reserve of an environment in `dir`, held or not.
    pub(super) fn find(dir: &Path) -> io::Result<DiskReserve> {
        let disk = statvfs(dir)?;
        let bytes =
            STORE_RESERVE_BYTES_MAX.min(disk.f_blocks.saturating_mul(disk.f_frsize) / PARTS);
        let path = dir.join(NAME);
        // A restored copy may be sparse.
        let holds =
            |file: fs::Metadata| file.len() == bytes && file.blocks().saturating_mul(512) >= bytes;
        let is_held = fs::metadata(&path).is_ok_and(holds);
        Ok(DiskReserve {
            path,
            bytes,
            is_held: AtomicBool::new(is_held),
        })
    }

    /// Creates the reserve if it is not held and twice its size is free. Returns whether it is
    /// held.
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

    /// Whether the disk has this much free space in addition to the reserve.
    pub(super) fn has_left(&self, bytes: u64) -> bool {
        self.left() >= bytes
    }

    /// The free space of the disk in addition to the reserve.
    pub(super) fn left(&self) -> u64 {
        self.disk().map_or(0, |disk| available(&disk))
    }

    /// Whether the free space is much larger than the reserve.
    pub(super) fn is_ample(&self) -> bool {
        self.has_left(4 * self.bytes + STORE_HEADROOM_BYTES)
    }

    /// Frees the reserve for the next writes.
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

/// The bytes kept for deletions in a map, or in the data file on a full disk.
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
