//! The open journal: appends records, tracks syncs, and releases records that the tree holds.

use super::correction;
use super::header::{HEADER_BYTES, JournalHeader};
use super::record::{RecordBuilder, padded_bytes};
use super::recovery::{self, IntactRecord, JournalGap};
use super::{JournalFile, Lsn, write_zeros};
use crate::error::DAMAGE_ADVICE;
use crate::{CommitError, StoreError};
use std::io;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Journal<F> {
    file: Arc<F>,
    environment: u64,
    /// The newest record.
    last: Lsn,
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
    pub(crate) applied: Lsn,
    /// The last sequence of which the tree may hold some rows.
    pub(crate) written: u64,
    /// How often the environment has been opened.
    pub(crate) openings: u64,
}

impl<F: JournalFile> Journal<F> {
    /// Passes each record that the tree lacks to `apply`, in order and without padding. All of them
    /// are durable when this returns.
    ///
    /// Changes only flipped bits. The next record starts a new opening, whose number
    /// [`Journal::last`] returns. The tree must store that number before a record is appended.
    pub(crate) fn replay(
        file: F,
        header: JournalHeader,
        known: ReplayStart,
        mut apply: impl FnMut(Arc<[u8]>, &IntactRecord),
    ) -> Result<Journal<F>, ReplayError> {
        let JournalHeader {
            environment,
            capacity,
        } = header;
        let found = recovery::scan(&file, environment, capacity)?;

        // A tree that is older than the journal has an outdated count of openings.
        let newest = found
            .iter()
            .map(|found| found.head.stamp.opening)
            .max()
            .unwrap_or(0);
        let opening = known.openings.max(newest) + 1;
        let chain = recovery::follow(found, known.applied, known.written)?;
        let durable = chain.last().map_or(0, |last| last.head.durable);
        for found in &chain {
            let record = read_again(&file, found)?;
            // The record may be only in the page cache. If its sync failed, the kernel has marked
            // its pages as clean, and only another write makes the next sync store them.
            if found.head.stamp.sequence > durable {
                file.write_at(&record, found.offset)?;
            }
            apply(record.into(), found);
        }
        file.sync()?;

        let sequence = chain
            .last()
            .map_or(known.applied.sequence, |last| last.head.stamp.sequence);
        let ring = match (chain.first(), chain.last()) {
            (Some(first), Some(last)) => Ring::holding(capacity, first.offset, last.end()),
            (None, _) | (_, None) => Ring::empty(capacity, HEADER_BYTES),
        };
        let last = Lsn { opening, sequence };
        Ok(Journal {
            file: Arc::new(file),
            environment,
            last,
            durable: sequence,
            ring,
        })
    }

    /// Whether a record with this many bytes of rows fits now.
    pub(crate) fn has_space_for(&self, rows_bytes: usize) -> bool {
        self.ring.place(padded_bytes(rows_bytes) as u64).is_some()
    }

    /// The number that its records carry.
    pub(crate) fn environment(&self) -> u64 {
        self.environment
    }

    /// Appends a record, and returns it with its stamp. It is durable after the next sync. `None`
    /// if it does not fit.
    ///
    /// # Errors
    /// The I/O error. The record does not count, and the next one overwrites it.
    pub(crate) fn append(&mut self, record: RecordBuilder) -> io::Result<Option<(Vec<u8>, Lsn)>> {
        let Some((offset, head)) = self.ring.place(record.padded_bytes() as u64) else {
            return Ok(None);
        };
        let stamp = self.next();
        let bytes = record.finish(self.environment, stamp, self.durable);
        // Recovery would take a torn record for a loss of synced data.
        debug_assert!(
            self.durable < stamp.sequence,
            "a record names only earlier ones as durable"
        );
        debug_assert!(
            offset + bytes.len() as u64 <= HEADER_BYTES + self.capacity(),
            "a record ends within the file"
        );
        debug_assert_eq!(
            (offset - HEADER_BYTES + bytes.len() as u64) % self.capacity(),
            head % self.capacity(),
            "a record fills the space that the ring reserves"
        );

        self.file.write_at(&bytes, offset)?;
        self.ring.advance(head);
        self.last = stamp;
        Ok(Some((bytes, stamp)))
    }

    /// The stamp of the next record.
    pub(crate) fn next(&self) -> Lsn {
        Lsn {
            sequence: self.last.sequence + 1,
            ..self.last
        }
    }

    /// Skips the sequence number of a group that was written directly to the tree.
    pub(crate) fn skip(&mut self) {
        self.last = self.next();
        self.durable = self.last.sequence;
    }

    /// The newest record.
    pub(crate) fn last(&self) -> Lsn {
        self.last
    }

    /// The newest record that was synced.
    pub(crate) fn last_durable(&self) -> Lsn {
        Lsn {
            sequence: self.durable,
            ..self.last
        }
    }

    /// Records that everything up to `sequence` is synced.
    pub(crate) fn synced(&mut self, sequence: u64) {
        assert!(
            sequence <= self.last.sequence,
            "only appended records are synced"
        );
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
        assert!(
            head <= self.ring.head(),
            "only appended records are released"
        );
        self.ring.release(head);
    }

    /// Overwrites all records with zeros, durably. A crash in between does no harm, because
    /// recovery needs no released record.
    ///
    /// # Errors
    /// The I/O error. If a record is not released, nothing is written.
    pub(crate) fn erase(&mut self) -> io::Result<()> {
        if self.used_bytes() > 0 {
            return Err(io::Error::other("it has records that the tree may lack"));
        }
        write_zeros(&*self.file, self.capacity())?;
        self.file.sync()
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

/// Passes each record that the tree lacks to `apply`, like [`Journal::replay`], but does not write
/// to the file. Returns the marks of a tree that holds all of these records.
pub(crate) fn read_unapplied(
    file: &impl JournalFile,
    header: JournalHeader,
    known: ReplayStart,
    mut apply: impl FnMut(Arc<[u8]>),
) -> Result<ReplayStart, ReplayError> {
    let found = recovery::scan(file, header.environment, header.capacity)?;
    let openings = found.iter().map(|found| found.head.stamp.opening);
    let openings = openings.fold(known.openings, u64::max);

    let chain = recovery::follow(found, known.applied, known.written)?;
    for found in &chain {
        apply(read_again(file, found)?.into());
    }

    let applied = chain.last().map_or(known.applied, |last| last.head.stamp);
    Ok(ReplayStart {
        applied,
        written: applied.sequence,
        openings,
    })
}

/// Reads a record that the scan has found. The kernel may since have evicted a page that never
/// reached the disk.
fn read_again(file: &impl JournalFile, found: &IntactRecord) -> io::Result<Vec<u8>> {
    if let Some(record) = correction::read(file, found.offset, found.end())?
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

/// The used part of a journal. `tail` and `head` only grow; an offset in the file is a position
/// modulo the capacity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ring {
    capacity: u64,
    tail: u64,
    head: u64,
}

impl Ring {
    /// An empty ring whose next record goes to `offset` in the file. A record of at most half the
    /// capacity always fits into an empty ring.
    fn empty(capacity: u64, offset: u64) -> Ring {
        let place = offset.saturating_sub(HEADER_BYTES) % capacity.max(1);
        Ring {
            capacity,
            tail: place,
            head: place,
        }
    }

    /// A ring whose oldest record begins at one offset in the file, and whose newest ends at
    /// another.
    fn holding(capacity: u64, oldest_offset: u64, end_offset: u64) -> Ring {
        let tail = oldest_offset - HEADER_BYTES;
        let end = end_offset - HEADER_BYTES;
        Ring {
            capacity,
            tail,
            head: if end > tail { end } else { end + capacity },
        }
    }

    /// Finds space for a record: returns its offset in the file and the new head.
    fn place(&self, bytes: u64) -> Option<(u64, u64)> {
        let left_of_round = self.capacity - self.head % self.capacity;
        let start = if bytes <= left_of_round {
            self.head
        } else {
            self.head + left_of_round
        };
        let end = start + bytes;
        let fits = bytes <= self.capacity && end - self.tail <= self.capacity;
        fits.then(|| (HEADER_BYTES + start % self.capacity, end))
    }

    /// Commits to the space that [`Ring::place`] found.
    fn advance(&mut self, head: u64) {
        assert!(
            (self.head..=self.tail + self.capacity).contains(&head),
            "no unreleased record is overwritten"
        );
        self.head = head;
    }

    /// Where the next record will begin at the earliest.
    fn head(&self) -> u64 {
        self.head
    }

    /// Frees everything before an earlier head.
    fn release(&mut self, tail: u64) {
        self.tail = self.tail.max(tail.min(self.head));
    }

    /// Bytes of unreleased records, including space skipped at the end of the file.
    fn used_bytes(&self) -> u64 {
        self.head - self.tail
    }

    /// Bytes of records that fit.
    fn capacity(&self) -> u64 {
        self.capacity
    }
}

/// A journal cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// Reading or syncing the file failed.
    #[error(transparent)]
    Io(io::Error),
    /// The file is missing or cut short.
    #[error(
        "it is missing or cut short ({0}): restore it and `data.mdb` together, from one copy. Or {DAMAGE_ADVICE}"
    )]
    Lost(#[source] io::Error),
    /// Durable records are missing.
    #[error("{0}: restore it and `data.mdb` together, from one copy. Or {DAMAGE_ADVICE}")]
    Gap(#[from] JournalGap),
    /// The tree belongs to another journal.
    #[error(
        "it is damaged, or not the journal that belongs to `data.mdb`: restore both together, from one copy. Or \
         {DAMAGE_ADVICE}"
    )]
    Foreign,
    /// The tree cannot be read.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// The tree cannot be written.
    #[error(transparent)]
    Unwritable(#[from] CommitError),
}

impl From<io::Error> for JournalError {
    fn from(error: io::Error) -> JournalError {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => JournalError::Lost(error),
            _ => JournalError::Io(error),
        }
    }
}

impl From<ReplayError> for JournalError {
    fn from(error: ReplayError) -> JournalError {
        match error {
            ReplayError::Io(error) => error.into(),
            ReplayError::Gap(gap) => JournalError::Gap(gap),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    #[test]
    fn a_record_that_does_not_fit_before_the_end_goes_to_the_beginning() {
        let mut ring = Ring::empty(10, HEADER_BYTES);
        ring.advance(7);
        assert_eq!(ring.place(3), Some((HEADER_BYTES + 7, 10)));
        assert_eq!(ring.place(4), None, "it would lie over the first");
        ring.release(5);
        assert_eq!(ring.place(4), Some((HEADER_BYTES, 14)));
        assert_eq!(ring.place(6), None);
    }

    #[test]
    fn a_reopened_ring_goes_on_at_its_offset_and_is_full_if_it_ends_where_it_begins() {
        let mut ring = Ring::empty(10, HEADER_BYTES + 4);
        assert_eq!((ring.head(), ring.used_bytes()), (4, 0));
        ring.advance(7);
        assert_eq!((ring.head(), ring.used_bytes()), (7, 3));
        assert_eq!(
            Ring::holding(10, HEADER_BYTES + 4, HEADER_BYTES + 4).used_bytes(),
            10
        );
    }

    proptest! {
        #[test]
        fn records_never_overwrite_unreleased_ones(
            steps in prop::collection::vec((1..=10u64, any::<bool>()), 1..200), offset in 0..20u64,
        ) {
            let mut ring = Ring::empty(20, HEADER_BYTES + offset);
            let mut live: VecDeque<(u64, u64, u64)> = VecDeque::new();
            for (bytes, releases) in steps {
                if releases && let Some((_, _, head)) = live.pop_front() {
                    ring.release(head);
                }
                if let Some((at, head)) = ring.place(bytes) {
                    let at = at - HEADER_BYTES;
                    prop_assert!(at + bytes <= 20);
                    prop_assert!(live.iter().all(|&(other, length, _)| at + bytes <= other || other + length <= at));
                    ring.advance(head);
                    live.push_back((at, bytes, head));
                } else {
                    prop_assert!(!live.is_empty());
                }
                if live.is_empty() {
                    prop_assert_eq!(ring.used_bytes(), 0);
                } else {
                    let first = live[0].0;
                    let last = live[live.len() - 1];
                    let again = Ring::holding(20, HEADER_BYTES + first, HEADER_BYTES + last.0 + last.1);
                    prop_assert!(again.used_bytes() <= ring.used_bytes());
                }
            }
        }
    }
}
