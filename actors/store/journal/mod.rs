//! The journal (write-ahead log): a group of writes becomes durable with one sequential write and
//! one sync.
//!
//! It is a ring buffer in one file of fixed length. The file is filled with zeros when the store is
//! created. Later writes only overwrite allocated blocks, so they need no file system metadata
//! update and no free space.
//!
//! ```text
//!          tail: oldest record that the tree lacks      head: where the next one goes
//!            ▼                                            ▼
//!  ┌────────┬────────────┬──────────┬──────────┬──────────┬─────────────────┐
//!  │ header │ (released) │ record 7 │ record 8 │ record 9 │ (older records) │
//!  └────────┴────────────┴──────────┴──────────┴──────────┴─────────────────┘
//! ```
//!
//! A record holds the final state of one group's rows (`record.rs`), so replay is idempotent. A
//! record starts at a sector boundary and never wraps around the end of the file. Its space is
//! reused once the tree holds its rows. Only a compaction erases it, so each record identifies
//! itself:
//!
//! * *environment*: a random number, so that neither another journal's record nor a client's value
//!   is mistaken for a record;
//! * *sequence*: one more than that of the previous record;
//! * *opening*: how often the environment had been opened. A record lost in a crash leaves its
//!   sequence to a record of a later opening, and this number tells the two apart;
//! * *durable*: the last sequence known to be synced when the record was written. It distinguishes
//!   a crash from corruption (`recovery`).

mod correction;
pub mod disk;
mod header;
pub(crate) mod log;
pub(crate) mod record;
pub(crate) mod recovery;

pub use header::{HEADER_BYTES, JournalHeader};
pub use log::JournalError;
use std::io;

/// The unit that a disk writes atomically. Records start at multiples of it.
pub const SECTOR_BYTES: usize = 512;

/// Overwrites the space for `capacity` bytes of records with zeros, without a sync. It writes single
/// pages, for the reason that [`disk`] gives.
fn write_zeros(file: &impl JournalFile, capacity: u64) -> io::Result<()> {
    const PAGE_BYTES: usize = 4096;

    let zeros = [0; PAGE_BYTES];
    let end = HEADER_BYTES + capacity;
    for offset in (HEADER_BYTES..end).step_by(PAGE_BYTES) {
        let bytes = (end - offset).min(PAGE_BYTES as u64);
        file.write_at(&zeros[..bytes as usize], offset)?;
    }
    Ok(())
}

/// A log sequence number. It identifies a record by its opening and sequence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Lsn {
    /// Counts the openings of the environment from 1.
    pub opening: u64,
    /// Counts the groups of the environment from 1: its commit sequence.
    pub sequence: u64,
}

/// The file under a journal. Tests substitute files that lose unsynced writes.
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

    /// Returns once everything that was written before is durable.
    ///
    /// # Errors
    /// The I/O error. It is then unknown which writes are durable, and a later sync does not store
    /// the others, although reads may still return them.
    fn sync(&self) -> io::Result<()>;
}
