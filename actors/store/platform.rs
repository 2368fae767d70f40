//! The store's calls that only Linux has, and what [the portable code](troupe_base::platform) does
//! instead.
//!
//! Files need nothing here to be flushed: on macOS, `File::sync_all` and `File::sync_data` use
//! `F_FULLFSYNC`, which also empties the disk's own cache, as a plain `fsync` there does not.

#![cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux uses most arguments")
)]

use heed::{Env, WithoutTls};
#[cfg(target_os = "linux")]
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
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

/// Asks the kernel to fetch a part of the file, and does not wait for it. It is only a hint.
pub(crate) fn prefetch(file: &File, offset: u64, bytes: Option<NonZeroU64>) {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        let _ = fadvise(file, offset, bytes, Advice::WillNeed);
    }
}

/// Reads only what is in the page cache, and returns the number of bytes.
///
/// # Errors
/// `AGAIN` if the read would wait for the disk, and `OPNOTSUPP` if the system cannot tell.
pub(crate) fn read_cached(file: &File, bytes: &mut [u8], offset: u64) -> Result<usize, Errno> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        let buffers = &mut [std::io::IoSliceMut::new(bytes)];
        return rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT);
    }
    Err(Errno::OPNOTSUPP)
}

/// Allocates blocks for a part of the file, and keeps the file's length.
///
/// # Errors
/// `NOSPC` on a full disk, and `OPNOTSUPP` if the system cannot preallocate.
pub(crate) fn preallocate(file: &File, offset: u64, bytes: u64) -> Result<(), Errno> {
    // rustix has a `fallocate` for macOS too, but that one panics at this flag.
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        return fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes);
    }
    Err(Errno::OPNOTSUPP)
}

/// Gives an empty file this length, with blocks for all of it.
///
/// # Errors
/// As for [`preallocate`].
pub(crate) fn allocate(file: &File, bytes: u64) -> Result<(), Errno> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        return fallocate(file, FallocateFlags::empty(), 0, bytes);
    }
    Err(Errno::OPNOTSUPP)
}

/// Whether an error means that the disk or the file system cannot deliver the stored bytes.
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

/// Makes the root page of the last transaction durable. Call it after each commit.
///
/// LMDB flushes a transaction's other pages with `F_FULLFSYNC`, but writes its root page through a
/// descriptor with `O_DSYNC`. That suffices on Linux. On macOS the page may stay in the disk's
/// cache, while the journal already reuses the space of the rows that only this root reaches.
///
/// # Errors
/// The flush failed, so it is unknown which root the disk holds.
pub(crate) fn flush_root(env: &Env<WithoutTls>) -> heed::Result<()> {
    if IS_PORTABLE {
        env.force_sync()?;
    }
    Ok(())
}
