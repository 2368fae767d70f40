//! A minimal FUSE 7.31 server (`fuse(4)`), with only the requests that a loop device needs. It
//! serves one directory, whose files are named after their inodes. These files back the disks that
//! lose power, and the benchmark's slow disk.
//!
//! ```text
//! request:  length u32 ‖ opcode u32 ‖ id u64 ‖ inode u64 ‖ …[16] ‖ arguments       integers in native byte order
//! reply:    length u32 ‖ −errno i32 ‖ id u64 ‖ result
//! ```

use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::path::Path;
use std::process::Command;

/// The inode of the folder.
pub const ROOT: u64 = 1;

/// The longest read or write.
const TRANSFER_BYTES_MAX: u32 = 1 << 20;
/// More requests in flight than a loop device makes.
const IN_FLIGHT_MAX: u16 = 1024;
const HEADER_BYTES: usize = 40;

/// A mounted file system. When the process ends, the kernel fails all its requests.
pub struct Fuse(File);

/// What the kernel asks of a file.
#[derive(Clone, Copy)]
pub enum Operation<'a> {
    /// Answered with [`entry`].
    Lookup,
    /// Answered with [`attributes`].
    Attributes,
    /// Answered with the data.
    Read { offset: usize, length: usize },
    /// Answered with [`written`].
    Write { offset: usize, data: &'a [u8] },
    /// Answered with no bytes.
    Sync,
}

impl Fuse {
    /// Mounts an empty file system on `folder`. Its requests wait until [`Fuse::serve`] runs.
    ///
    /// # Errors
    /// This machine has no FUSE, or this user may not mount.
    pub fn mount(folder: &Path) -> io::Result<Fuse> {
        let file = File::options().read(true).write(true).open("/dev/fuse")?;
        let arguments =
            "--internal-only --no-mtab -t fuse -o fd=0,rootmode=40000,user_id=0,group_id=0 devices";
        let output = Command::new("mount")
            .args(arguments.split(' '))
            .arg(folder)
            .stdin(file.try_clone()?)
            .output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(
                message.lines().next().unwrap_or("`mount` failed"),
            ));
        }
        Ok(Fuse(file))
    }

    /// Passes the id, inode and operation of each request to `handle`, until the file system is
    /// unmounted.
    pub fn serve(&self, handle: impl Fn(u64, u64, Operation<'_>)) {
        const LOOKUP: u32 = 1;
        const FORGET: u32 = 2;
        const GETATTR: u32 = 3;
        const OPEN: u32 = 14;
        const READ: u32 = 15;
        const WRITE: u32 = 16;
        const STATFS: u32 = 17;
        const FSYNC: u32 = 20;
        const INIT: u32 = 26;
        const BATCH_FORGET: u32 = 42;
        const DIRECT_IO: u32 = 1;
        let mut buffer = vec![0; 2 * TRANSFER_BYTES_MAX as usize];
        loop {
            let length = match (&self.0).read(&mut buffer) {
                Ok(length) => length,
                // A signal has come, or the kernel has given a request up.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::NotFound) =>
                {
                    continue;
                }
                Err(_) => return,
            };
            let u32_at =
                |at: usize| u32::from_ne_bytes(*buffer[at..].first_chunk().expect("a long buffer"));
            let u64_at =
                |at: usize| u64::from_ne_bytes(*buffer[at..].first_chunk().expect("a long buffer"));
            let id = u64_at(8);
            let inode = u64_at(16);
            let arguments = &buffer[HEADER_BYTES..length];
            // Reads and writes: handle u64 ‖ offset u64 ‖ length u32 ‖ …[20] ‖ data
            let offset = u64_at(HEADER_BYTES + 8) as usize;
            let length = u32_at(HEADER_BYTES + 16) as usize;
            match u32_at(4) {
                INIT => self.reply(id, Ok(&capabilities())),
                OPEN => self.reply(id, Ok(&fields(&[0], &[DIRECT_IO], 16))),
                STATFS => self.reply(id, Ok(&fields(&[0; 5], &[4096], 80))),
                LOOKUP => match String::from_utf8_lossy(arguments)
                    .trim_end_matches('\0')
                    .parse()
                {
                    Ok(inode) => handle(id, inode, Operation::Lookup),
                    Err(_) => self.reply(id, Err(Errno::NOENT)),
                },
                GETATTR if inode == ROOT => self.reply(id, Ok(&attributes(ROOT, 0))),
                GETATTR => handle(id, inode, Operation::Attributes),
                READ => handle(id, inode, Operation::Read { offset, length }),
                WRITE => handle(
                    id,
                    inode,
                    Operation::Write {
                        offset,
                        data: &arguments[40..],
                    },
                ),
                FSYNC => handle(id, inode, Operation::Sync),
                FORGET | BATCH_FORGET => {}
                _ => self.reply(id, Err(Errno::NOSYS)),
            }
        }
    }

    /// Answers a request. Any thread may do so, and in any order.
    pub fn reply(&self, id: u64, result: Result<&[u8], Errno>) {
        let data = result.unwrap_or_default();
        let error = result.err().map_or(0, |error| -error.raw_os_error());
        let length = 16 + data.len() as u32;
        let parts = [
            &length.to_ne_bytes()[..],
            &error.to_ne_bytes(),
            &id.to_ne_bytes(),
            data,
        ];
        // The kernel refuses the reply to a request that it has given up.
        let _ = (&self.0).write_vectored(&parts.map(IoSlice::new));
    }
}

/// `fuse_init_out`
fn capabilities() -> Vec<u8> {
    const ASYNC_READ: u32 = 1;
    const BIG_WRITES: u32 = 1 << 5;
    /// Lets the reads of a loop device with direct I/O overlap.
    const ASYNC_DIO: u32 = 1 << 15;
    const MAX_PAGES: u32 = 1 << 22;
    let flags = ASYNC_READ | BIG_WRITES | ASYNC_DIO | MAX_PAGES;
    let pages_max = (TRANSFER_BYTES_MAX / 4096) as u16;

    let mut structure = fields(&[], &[7, 31, 0, flags], 16);
    structure.extend([IN_FLIGHT_MAX; 2].map(u16::to_ne_bytes).concat());
    structure.extend(fields(&[], &[TRANSFER_BYTES_MAX], 8));
    structure.extend(pages_max.to_ne_bytes());
    structure.resize(64, 0);
    structure
}

/// `fuse_entry_out`
pub fn entry(inode: u64, bytes: usize) -> Vec<u8> {
    [fields(&[inode], &[], 40), stat(inode, bytes)].concat()
}

/// `fuse_attr_out`
pub fn attributes(inode: u64, bytes: usize) -> Vec<u8> {
    [vec![0; 16], stat(inode, bytes)].concat()
}

/// `fuse_write_out`
pub fn written(bytes: usize) -> Vec<u8> {
    fields(&[], &[bytes as u32], 8)
}

/// `fuse_attr`, with one link and without times.
fn stat(inode: u64, bytes: usize) -> Vec<u8> {
    let mode = if inode == ROOT { 0o040_700 } else { 0o100_600 };
    fields(&[inode, bytes as u64, 0, 0, 0, 0], &[0, 0, 0, mode, 1], 88)
}

/// A structure of so many bytes that begins with these fields. The rest is zero.
fn fields(wide: &[u64], narrow: &[u32], bytes: usize) -> Vec<u8> {
    let mut structure = Vec::with_capacity(bytes);
    wide.iter()
        .for_each(|field| structure.extend_from_slice(&field.to_ne_bytes()));
    narrow
        .iter()
        .for_each(|field| structure.extend_from_slice(&field.to_ne_bytes()));
    structure.resize(bytes, 0);
    structure
}
