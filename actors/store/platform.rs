//! The store's Linux-specific system calls, and their fallbacks in
//! [portable builds](troupe_base::platform).
//!
//! Syncing a file needs no special code. On macOS, `File::sync_all` and `File::sync_data` use
//! `F_FULLFSYNC`, which also flushes the disk's own cache, unlike a plain `fsync` on that system.

#![cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux uses most arguments")
)]

use heed::{Env, WithoutTls};
#[cfg(target_os = "linux")]
use rustix::fs::{Advice, FallocateFlags, Mode, OFlags, fadvise, fallocate, open};
use rustix::io::Errno;
use std::fs::File;
use std::num::NonZeroU64;
use troupe_base::platform::IS_PORTABLE;

/// Asks the kernel not to read ahead in this file. It is only a hint.
pub(crate) fn disable_read_ahead(file: &File) {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        let _ = fadvise(file, 0, None, Advice::Random);
    }
}

/// Asks the kernel to load a part of the file into the page cache, without waiting for the result.
/// This is only a hint.
pub(crate) fn prefetch(file: &File, offset: u64, bytes: Option<NonZeroU64>) {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        let _ = fadvise(file, offset, bytes, Advice::WillNeed);
    }
}

/// Reads from the file without blocking, using only the page cache. Returns the number of bytes
/// read.
///
/// # Errors
/// `AGAIN` if the read would wait for the disk, and `OPNOTSUPP` if the system does not support such
/// reads.
pub(crate) fn read_cached(file: &File, bytes: &mut [u8], offset: u64) -> Result<usize, Errno> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        let buffers = &mut [std::io::IoSliceMut::new(bytes)];
        return rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT);
    }
    Err(Errno::OPNOTSUPP)
}

/// Allocates disk blocks for a part of the file, without changing the file's length.
///
/// # Errors
/// `NOSPC` on a full disk, and `OPNOTSUPP` if the system cannot preallocate.
pub(crate) fn preallocate(file: &File, offset: u64, bytes: u64) -> Result<(), Errno> {
    // rustix also has `fallocate` on macOS, but there it panics on `KEEP_SIZE`.
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        return fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes);
    }
    Err(Errno::OPNOTSUPP)
}

/// Allocates disk blocks for a part of the file, and extends the file to the end of that part.
///
/// # Errors
/// As for [`preallocate`].
pub(crate) fn allocate(file: &File, offset: u64, bytes: u64) -> Result<(), Errno> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        return fallocate(file, FallocateFlags::empty(), offset, bytes);
    }
    Err(Errno::OPNOTSUPP)
}

/// Opens a file for reads that bypass the page cache. Their offsets, lengths and buffers must be
/// aligned to the device's blocks. Returns `None` if the system does not support such reads.
pub(crate) fn open_direct(path: &std::path::Path) -> Option<File> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        return open(path, flags, Mode::empty()).ok().map(File::from);
    }
    None
}

/// Returns whether an operation failed because the disk is full or a quota is exhausted.
pub(crate) fn is_lack_of_space(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Returns whether an I/O error means that the disk or the file system cannot return the stored
/// bytes.
pub(crate) fn is_unreadable(error: &std::io::Error) -> bool {
    // ext4 and XFS report a failed checksum as EBADMSG and damaged metadata as EUCLEAN. ZFS reports
    // a failed checksum as EBADE.
    #[cfg(target_os = "linux")]
    let codes = [
        Errno::IO,
        Errno::BADMSG,
        Errno::UCLEAN,
        Errno::BADE,
        Errno::NODATA,
    ];
    #[cfg(not(target_os = "linux"))]
    let codes = [Errno::IO];
    Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
}

/// Makes the root page of the last LMDB transaction durable. Call this after each LMDB commit. Does
/// nothing unless the build uses the portable code, as on macOS.
///
/// LMDB flushes a transaction's other pages with `F_FULLFSYNC`, but writes the root page through a
/// descriptor with `O_DSYNC`. That suffices on Linux. On macOS the root page may stay in the disk's
/// cache, while the journal already overwrites the records of rows that are reachable only from
/// this root.
///
/// # Errors
/// The flush failed, so it is unknown which root page is on the disk.
pub(crate) fn flush_root(env: &Env<WithoutTls>) -> heed::Result<()> {
    if IS_PORTABLE {
        env.force_sync()?;
    }
    Ok(())
}
