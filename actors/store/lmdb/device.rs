//! Reads that bypass the page cache, for scrubs.
//!
//! An ordinary read of a cached page says nothing about the disk, and the kernel does not evict a
//! page on request while the store has it mapped.

use crate::platform;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The alignment of reads that bypass the page cache, in bytes. It is the smallest page size.
const BLOCK_BYTES: usize = 4096;

/// Opens a file so that [`read_exact_at`] reads the device. If the file system cannot bypass the
/// page cache, the file is opened for ordinary reads.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let is_usable = |file: &File| {
        let read = read_exact_at(file, &mut [0], 0);
        !read.is_err_and(|error| error.kind() == ErrorKind::InvalidInput)
    };
    let direct = platform::open_direct(path).filter(is_usable);
    direct.map_or_else(|| File::open(path), Ok)
}

/// Fills `bytes` from `offset` on, like [`FileExt::read_exact_at`]. Reads whole blocks into an
/// aligned buffer, as a file from [`open`] requires.
pub(super) fn read_exact_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    let skipped = (offset % BLOCK_BYTES as u64) as usize;
    let end = skipped + bytes.len();
    let length = end.next_multiple_of(BLOCK_BYTES);
    let mut buffer = vec![0; length + BLOCK_BYTES];
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let blocks = &mut buffer[start..start + length];

    let mut done = 0;
    while done < end {
        match file.read_at(&mut blocks[done..], offset - skipped as u64 + done as u64) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => done += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.copy_from_slice(&blocks[skipped..end]);
    Ok(())
}
