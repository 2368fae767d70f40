//! The journal (write-ahead log): a group of writes becomes durable with one sequential write and
//! one sync.
//!
//! The journal is a ring buffer in one file of fixed length. The file is filled with zeros when the
//! store is created. Later writes only overwrite allocated blocks, so they need no file system
//! metadata update and no free space.
//!
//! ```text
//!          tail: oldest record that the tree lacks      head: position of the next record
//!            ▼                                            ▼
//!  ┌────────┬────────────┬──────────┬──────────┬──────────┬─────────────────┐
//!  │ header │ (released) │ record 7 │ record 8 │ record 9 │ (older records) │
//!  └────────┴────────────┴──────────┴──────────┴──────────┴─────────────────┘
//! ```
//!
//! A record contains the final state of one commit group's rows (`record.rs`), so replay is
//! idempotent. A record starts at a sector boundary and never wraps around the end of the file. Its
//! space is reused once a checkpoint has written its rows to the tree. Old records are erased only
//! after a compaction, so recovery identifies the current records by these fields:
//!
//! * *environment*: a random id of the store, so that neither another journal's record nor a
//!   client's value is mistaken for a record.
//! * *sequence*: the previous record's sequence number plus one.
//! * *opening*: the number of times that the store had been opened. If a crash loses a record, its
//!   sequence number is reused after the restart, and this field distinguishes the two records.
//! * *durable*: the last sequence number known to be synced when the record was written. It
//!   distinguishes a crash from corruption (see `recovery`).
//!
//! No later record names the newest record as durable, so each sync is also *confirmed* outside the
//! journal's file ([`JournalFile::confirm`]). A confirmation that names the *next* opening says
//! that the journal was closed, and has no later record.

mod correction;
pub mod disk;
mod header;
pub(crate) mod log;
pub(crate) mod record;
pub(crate) mod recovery;

pub use header::{HEADER_BYTES, JournalHeader};
pub use log::JournalError;
use std::io;
use std::ops::Range;

/// The unit that a disk writes atomically, in bytes. Journal records start at multiples of this
/// size.
pub const SECTOR_BYTES: usize = 512;

/// The unit in which a file system caches a file and reports read errors, in bytes.
const BLOCK_BYTES: u64 = 4096;

/// Overwrites `range` of the file with zeros, without syncing. Writes one block at a time, so that
/// the kernel does not cache the file in large folios (see [`disk`]).
fn write_zeros(file: &impl JournalFile, range: Range<u64>) -> io::Result<()> {
    let zeros = [0; BLOCK_BYTES as usize];
    (range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)).try_for_each(|block| {
        let start = range.start.max(block * BLOCK_BYTES);
        let end = range.end.min((block + 1) * BLOCK_BYTES);
        file.write_at(&zeros[..(end - start) as usize], start)
    })
}

/// A log sequence number, which identifies a record in the journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Lsn {
    /// The number of times that the store had been opened when the record was written, starting
    /// at 1.
    pub opening: u64,
    /// The number of the record's commit group, starting at 1. The numbering continues across
    /// restarts.
    pub sequence: u64,
}

/// The file that stores a journal. Tests substitute files that lose unsynced writes.
pub trait JournalFile: Send + Sync + 'static {
    /// Reads `bytes.len()` bytes from `offset` on.
    ///
    /// # Errors
    /// The I/O error, also if the file is too short.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes within the file's length. A crash may lose or tear the write until the next
    /// [`JournalFile::sync`] returns.
    ///
    /// # Errors
    /// The I/O error; any part of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Blocks until all earlier writes are durable.
    ///
    /// # Errors
    /// The I/O error. It is then unknown which writes are durable. A later successful sync does not
    /// store the lost writes, although reads may still return them.
    fn sync(&self) -> io::Result<()>;

    /// Notes that all records up to `last` are synced, so that recovery does not mistake damage to
    /// them for a torn write. The note survives a crash of the process at once, and a crash of the
    /// machine after [`JournalFile::sync_confirmation`].
    ///
    /// Errors are ignored, because an earlier note remains true.
    fn confirm(&self, _last: Lsn) {}

    /// Blocks until the last note of [`JournalFile::confirm`] is durable.
    fn sync_confirmation(&self) {}

    /// Returns the last note of [`JournalFile::confirm`] that has survived, if any.
    fn confirmed(&self) -> Option<Lsn> {
        None
    }
}
