//! The open journal: appends records, tracks syncs, and releases records that the tree holds.

use super::flipped_bit;
use super::header::{HEADER_BYTES, JournalHeader};
use super::record::{RecordBuilder, padded_bytes};
use super::recovery::{self, IntactRecord, JournalGap};
use super::ring::Ring;
use super::{JournalFile, RecordStamp};
use std::io;
use std::sync::Arc;
use troupe_base::mutation::{Mutation, is_on};

/// An open journal.
#[derive(Debug)]
pub(crate) struct Journal<F> {
    file: Arc<F>,
    environment: u64,
    /// The newest record.
    last: RecordStamp,
    /// The last sequence that is known to be synced.
    durable: u64,
    ring: Ring,
}

/// The journal cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Gap(#[from] JournalGap),
}

/// The tree's record of its journal, where replay starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplayStart {
    /// The record up to which the tree holds everything.
    pub(crate) applied: RecordStamp,
    /// The last sequence of which the tree may hold some rows.
    pub(crate) written: u64,
    /// How often the environment has been opened.
    pub(crate) openings: u64,
}

impl<F: JournalFile> Journal<F> {
    /// Passes each record that the tree lacks to `apply`, in order and without padding. All of them are durable when
    /// this returns.
    ///
    /// Changes only flipped bits. The next record starts a new opening, whose number [`Journal::last`] returns. The
    /// tree must store that number before a record is appended.
    pub(crate) fn replay(
        file: F,
        header: JournalHeader,
        known: ReplayStart,
        mut apply: impl FnMut(Arc<[u8]>, &IntactRecord),
    ) -> Result<Journal<F>, ReplayError> {
        let JournalHeader { environment, capacity } = header;
        let found = recovery::scan(&file, environment, capacity)?;
        // A tree that is older than the journal has an outdated count of openings.
        let newest = found.iter().map(|found| found.head.stamp.opening).max().unwrap_or(0);
        let opening = known.openings.max(newest) + 1;
        let mut chain = recovery::follow(found, known.applied, known.written)?;
        if is_on(Mutation::ReplayStopsOneRecordEarly) {
            chain.pop();
        }
        let durable = chain.last().map_or(0, |last| last.head.durable);
        for found in &chain {
            let record = read_again(&file, found)?;
            // The record may be only in the page cache. If its sync failed, the kernel has marked its pages as clean,
            // and only another write makes the next sync store them.
            if found.head.stamp.sequence > durable && !is_on(Mutation::ReplayTrustsThePageCache) {
                file.write_at(&record, found.offset)?;
            }
            apply(record.into(), found);
        }
        file.sync()?;
        let sequence = chain.last().map_or(known.applied.sequence, |last| last.head.stamp.sequence);
        let ring = match (chain.first(), chain.last()) {
            (Some(first), Some(last)) => Ring::holding(capacity, first.offset, last.end()),
            (None, _) | (_, None) => Ring::empty(capacity, HEADER_BYTES),
        };
        let last = RecordStamp { opening, sequence };
        Ok(Journal { file: Arc::new(file), environment, last, durable: sequence, ring })
    }

    /// Whether a record with this many bytes of rows fits now.
    pub(crate) fn has_space_for(&self, rows_bytes: usize) -> bool {
        self.ring.place(padded_bytes(rows_bytes) as u64).is_some()
    }

    /// The number that its records carry.
    pub(crate) fn environment(&self) -> u64 {
        self.environment
    }

    /// Appends a record, and returns it with its stamp. It is durable after the next sync. `None` if it does not fit.
    ///
    /// # Errors
    /// The I/O error. The record does not count, and the next one overwrites it.
    pub(crate) fn append(&mut self, record: RecordBuilder) -> io::Result<Option<(Vec<u8>, RecordStamp)>> {
        let Some((offset, head)) = self.ring.place(record.padded_bytes() as u64) else { return Ok(None) };
        let stamp = self.next();
        let bytes = record.finish(self.environment, stamp, self.durable);
        self.file.write_at(&bytes, offset)?;
        self.ring.advance(head);
        self.last = stamp;
        Ok(Some((bytes, stamp)))
    }

    /// The stamp of the next record.
    pub(crate) fn next(&self) -> RecordStamp {
        RecordStamp { sequence: self.last.sequence + 1, ..self.last }
    }

    /// Skips the sequence number of a group that was written directly to the tree.
    pub(crate) fn skip(&mut self) {
        self.last = self.next();
        self.durable = self.last.sequence;
    }

    /// The newest record.
    pub(crate) fn last(&self) -> RecordStamp {
        self.last
    }

    /// The newest record that was synced.
    pub(crate) fn last_durable(&self) -> RecordStamp {
        RecordStamp { sequence: self.durable, ..self.last }
    }

    /// Records that everything up to `sequence` is synced.
    pub(crate) fn synced(&mut self, sequence: u64) {
        self.durable = self.durable.max(sequence);
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_synced(&self) -> bool {
        self.durable >= self.last.sequence
    }

    /// The file, for syncing it without blocking appends.
    pub(crate) fn file(&self) -> &Arc<F> {
        &self.file
    }

    /// The end of the records so far. Pass it to [`Journal::release`] once the tree holds them.
    pub(crate) fn head(&self) -> u64 {
        self.ring.head()
    }

    /// Frees the records before an earlier [`Journal::head`]. The tree must hold them durably.
    pub(crate) fn release(&mut self, head: u64) {
        self.ring.release(head);
    }

    /// Bytes of records that the tree may lack.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.ring.used_bytes()
    }

    /// Bytes of records that fit.
    pub(crate) fn capacity(&self) -> u64 {
        self.ring.capacity()
    }
}

/// Reads a record that the scan has found. The kernel may since have evicted a page that never reached the disk.
fn read_again(file: &impl JournalFile, found: &IntactRecord) -> io::Result<Vec<u8>> {
    if let Some(record) = flipped_bit::read(file, found.offset, found.end())?
        && record.head == found.head
    {
        if record.is_corrected {
            log::warn!(
                "corrected a flipped bit in the journal's record at byte {}: check the disk",
                found.offset
            );
        }
        return Ok(record.bytes);
    }
    Err(io::Error::other(format!(
        "the record at byte {} changed between two reads: check the disk, and start the node again",
        found.offset
    )))
}
