//! Space that is reserved so that deletions succeed even if the store is full.
//!
//! *On the disk,* the reserve is a file of zeros in the environment's directory. When the disk is
//! full, the file is shortened, which frees space for deletions and for the start of the node. It
//! is released in slices, because a program that has filled the disk may take the freed space too.
//! The file is restored once there is enough space again. Until then, writes that grow the store
//! must fit into the free pages of the data file.
//!
//! *In the memory map,* writes that grow the store are rejected if they would leave less free space
//! than the reserve. LMDB copies pages on write, so even a deletion needs free pages.

use crate::platform::{self, is_lack_of_space};
use rustix::fs::{StatVfs, statvfs};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use troupe_base::limits::{STORE_HEADROOM_BYTES, STORE_RESERVE_BYTES_MAX};
use troupe_base::lock;

pub(crate) const NAME: &str = "reserve";

/// The reserve is limited to the size of the disk or memory map divided by this number.
const PARTS: u64 = 8;

/// The number of slices in which the reserve on the disk is allocated and released.
const SLICES: u64 = 8;

/// A disk with room for fewer bytes than this counts as full.
const FULL_BYTES_MAX: u64 = 1 << 20;

/// A file of zeros that reserves disk space. The file is shortened when the disk is full, so that
/// deletions can still be committed.
#[derive(Debug)]
pub(super) struct DiskReserve {
    dir: PathBuf,
    bytes: u64,
    /// Whether the whole reserve is allocated. The lock is held while the file changes.
    is_held: Mutex<bool>,
}

impl DiskReserve {
    /// Returns the disk reserve for the environment in `dir`, and checks whether the reserve file
    /// is already allocated. Does not create the file.
    pub(super) fn find(dir: &Path) -> io::Result<DiskReserve> {
        let bytes = size_in(dir)?;
        // A file that was restored from a backup may be sparse, and then reserves no space.
        let holds =
            |file: fs::Metadata| file.len() == bytes && file.blocks().saturating_mul(512) >= bytes;
        let is_held = fs::metadata(dir.join(NAME)).is_ok_and(holds);
        Ok(DiskReserve {
            dir: dir.to_path_buf(),
            bytes,
            is_held: Mutex::new(is_held),
        })
    }

    /// Allocates the missing part of the reserve if the disk has room for twice the reserve's size.
    /// Returns whether the whole reserve is now allocated.
    pub(super) fn take(&self) -> bool {
        let mut is_held = lock(&self.is_held);
        if !*is_held && has_room(&self.dir, 2 * self.bytes) {
            let allocated = self.allocate();
            *is_held = allocated
                .inspect_err(|error| log::debug!("{}: {error}", self.dir.display()))
                .is_ok();
        }
        *is_held
    }

    /// Returns whether the disk has at least `bytes` of free space, not counting the space of the
    /// reserve file.
    pub(super) fn has_left(&self, bytes: u64) -> bool {
        self.left() >= bytes
    }

    /// Returns the free disk space in bytes, not counting the space of the reserve file. Returns 0
    /// if the free space cannot be determined.
    pub(super) fn left(&self) -> u64 {
        statvfs(&self.dir).map_or(0, |disk| available(&disk))
    }

    /// Returns whether the free disk space is at least four times the size of the reserve plus
    /// [`STORE_HEADROOM_BYTES`].
    pub(super) fn is_ample(&self) -> bool {
        self.has_left(4 * self.bytes + STORE_HEADROOM_BYTES)
    }

    /// Frees one slice of the reserve for subsequent writes. Returns `false` if no slice was left.
    pub(super) fn release(&self) -> bool {
        let mut is_held = lock(&self.is_held);
        *is_held = false;
        let path = self.dir.join(NAME);
        let shorten = |file: File| {
            let length = file.metadata()?.len().min(self.bytes);
            // Btrfs may refuse to shorten a file when a quota is exhausted, but still removes it.
            file.set_len(length.saturating_sub(self.slice_bytes()))
                .or_else(|_| fs::remove_file(&path))?;
            Ok(length > 0)
        };
        let file = File::options().write(true).open(&path);
        file.and_then(shorten).unwrap_or(false)
    }

    /// Frees slices of the reserve until the disk has room for the small files that a starting node
    /// writes. On XFS, even a Unix socket needs free blocks.
    pub(super) fn make_room_for_start(&self) {
        // Btrfs shows a freed slice as free space only after its next commit.
        let bytes = self.slice_bytes().min(FULL_BYTES_MAX);
        let fits = || can_allocate(&self.dir, bytes).unwrap_or(appears_free(&self.dir, bytes));
        while !fits() && self.release() {}
    }

    /// Runs `write`. While the disk is full, frees a slice of the reserve and runs `write` again.
    pub(super) fn release_if_needed<T>(
        &self,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match write() {
                Err(error) if is_lack_of_space(&error) && self.release() => {}
                result => return result,
            }
        }
    }

    /// Whether a transaction failed because the disk is full.
    pub(super) fn is_disk_full(&self, error: &heed::Error) -> bool {
        let heed::Error::Io(cause) = error else {
            return false;
        };
        // LMDB reports a write that was cut short as EIO.
        let may_be_short = Errno::from_io_error(cause) == Some(Errno::IO);
        is_lack_of_space(cause) || (may_be_short && !has_room(&self.dir, FULL_BYTES_MAX))
    }

    fn slice_bytes(&self) -> u64 {
        self.bytes.div_ceil(SLICES).max(1)
    }

    /// Allocates each slice by itself, because Btrfs frees an extent only as a whole.
    fn allocate(&self) -> io::Result<()> {
        let file = File::create(self.dir.join(NAME))?;
        for offset in (0..self.bytes).step_by(self.slice_bytes() as usize) {
            let bytes = self.slice_bytes().min(self.bytes - offset);
            match platform::allocate(&file, offset, bytes) {
                // Without preallocation the zeros must be written.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    file.write_all_at(&vec![0; bytes as usize], offset)?;
                }
                allocated => allocated?,
            }
        }
        file.sync_all()
    }
}

/// Returns the size of the disk reserve for an environment in `dir`, in bytes.
pub(crate) fn size_in(dir: &Path) -> io::Result<u64> {
    let disk = statvfs(dir)?;
    Ok(STORE_RESERVE_BYTES_MAX.min(disk.f_blocks.saturating_mul(disk.f_frsize) / PARTS))
}

/// Returns whether `bytes` more fit into `dir`. The free space of the file system does not show
/// every quota, so the bytes are also allocated for a moment, if the file system can do that.
pub(crate) fn has_room(dir: &Path, bytes: u64) -> bool {
    appears_free(dir, bytes) && can_allocate(dir, bytes).unwrap_or(true)
}

fn appears_free(dir: &Path, bytes: u64) -> bool {
    statvfs(dir).map_or(true, |disk| available(&disk) >= bytes)
}

/// Allocates `bytes` in `dir` and frees them again. Returns whether they fit, or `None` if the
/// attempt failed for another reason.
fn can_allocate(dir: &Path, bytes: u64) -> Option<bool> {
    let probe = tempfile::tempfile_in(dir).and_then(|file| {
        let allocated = platform::allocate(&file, 0, bytes);
        // Closing the file would free its blocks only in the background.
        file.set_len(0)?;
        Ok(allocated?)
    });
    match probe {
        Ok(()) => Some(true),
        Err(error) => is_lack_of_space(&error).then_some(false),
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
