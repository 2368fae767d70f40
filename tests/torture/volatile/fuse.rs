//! The few requests of FUSE 7.31 (`fuse(4)`) that a loop device needs: one folder, with files that
//! are named by their inodes.
//!
//! ```text
//! request:  length u32 ‖ opcode u32 ‖ id u64 ‖ inode u64 ‖ …[16] ‖ arguments       integers as the machine has them
//! reply:    length u32 ‖ −errno i32 ‖ id u64 ‖ result
//! ```

use rustix::io::Errno;
use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::path::Path;
use std::process::Command;

/// The inode of the folder.
pub(super) const ROOT: u64 = 1;

const WRITE_BYTES_MAX: u32 = 1 << 20;
const HEADER_BYTES: usize = 40;

/// A mounted file system. When the process ends, the kernel fails all its requests.
pub(super) struct Fuse(File);

/// What the kernel asks of a file.
#[derive(Clone, Copy)]
pub(super) enum Operation<'a> {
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
    pub(super) fn mount(folder: &Path) -> Fuse {
        let file = File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse")
            .expect("FUSE is available");
        let arguments =
            "--internal-only --no-mtab -t fuse -o fd=0,rootmode=40000,user_id=0,group_id=0 devices";
        let input = file.try_clone().expect("a free descriptor");
        super::run(
            Command::new("mount")
                .args(arguments.split(' '))
                .arg(folder)
                .stdin(input),
        );
        Fuse(file)
    }

    /// Passes the id, inode and operation of each request to `handle`, until the file system is
    /// unmounted.
    pub(super) fn serve(&self, handle: impl Fn(u64, u64, Operation<'_>)) {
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
        const BIG_WRITES: u32 = 1 << 5;
        let mut buffer = vec![0; 2 * WRITE_BYTES_MAX as usize];
        while let Ok(length) = (&self.0).read(&mut buffer) {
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
                INIT => self.reply(
                    id,
                    Ok(&fields(
                        &[],
                        &[7, 31, 0, BIG_WRITES, 0, WRITE_BYTES_MAX],
                        64,
                    )),
                ),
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

    pub(super) fn reply(&self, id: u64, result: Result<&[u8], Errno>) {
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

/// `fuse_entry_out`
pub(super) fn entry(inode: u64, bytes: usize) -> Vec<u8> {
    [fields(&[inode], &[], 40), stat(inode, bytes)].concat()
}

/// `fuse_attr_out`
pub(super) fn attributes(inode: u64, bytes: usize) -> Vec<u8> {
    [vec![0; 16], stat(inode, bytes)].concat()
}

/// `fuse_write_out`
pub(super) fn written(bytes: usize) -> Vec<u8> {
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
