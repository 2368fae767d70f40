//! The open journal: appends records, tracks syncs, and releases records after their checkpoint.

use super::correction;
use super::header::{HEADER_BYTES, JournalHeader};
use super::record::{RecordBuilder, padded_bytes};
use super::recovery::{self, IntactRecord, JournalGap, Scan};
use super::{JournalFile, Lsn, write_zeros};
use crate::error::DAMAGE_ADVICE;
use crate::{CommitError, StoreError};
use bytes::Bytes;
use std::io;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Journal<F> {
    file: Arc<F>,
    environment: u64,
    /// The log sequence number of the newest record.
    last: Lsn,
    /// The sequence number of the last record that is known to be synced.
    durable: u64,
    ring: Ring,
}

/// The error of replaying a journal: the file cannot be read, or durable records are missing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Gap(#[from] JournalGap),
}

/// The journal position that is stored in the tree, and from which replay starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplayStart {
    /// The last record up to which all records are fully checkpointed into the tree.
    pub(crate) applied: Lsn,
    /// The sequence number of the last record of which the tree may contain some rows. It is ahead
    /// of `applied` after an interrupted checkpoint.
    pub(crate) written: u64,
    /// The number of times that the store has been opened.
    pub(crate) openings: u64,
}

impl ReplayStart {
    /// Returns the sequence number up to which records are known to have been synced.
    ///
    /// Only a confirmation from the tree's last opening counts. Any other confirmation may be left
    /// over from before the store's files were restored from an older copy.
    fn synced(&self, file: &impl JournalFile) -> u64 {
        let confirmed = file
            .confirmed()
            .filter(|last| last.opening == self.openings);
        self.written.max(confirmed.map_or(0, |last| last.sequence))
    }

    /// Selects the records to replay from the `scan` of `file`, unless records are or may be lost.
    fn chain(&self, file: &impl JournalFile, scan: &Scan) -> Result<Vec<IntactRecord>, JournalGap> {
        let chain = recovery::follow(scan.records.clone(), self.applied, self.synced(file))?;
        let last = chain.last().map_or(self.applied, |last| last.head.stamp);
        let closed = Lsn {
            opening: self.openings + 1,
            ..last
        };
        if file.confirmed() != Some(closed) {
            scan.check_end(last)?;
        }
        Ok(chain)
    }
}

impl<F: JournalFile> Journal<F> {
    /// Opens the journal for appending, and passes each record that is not yet checkpointed to
    /// `apply`, in order and without padding. All of these records are durable when this returns.
    ///
    /// Records that may not be synced yet are rewritten, with any flipped bit corrected, and
    /// unreadable or missing parts are written as zeros. The file does not change otherwise.
    ///
    /// Also increments the count of openings, which [`Journal::last`] returns. The caller must
    /// store that count in the tree before it appends a record.
    pub(crate) fn replay(
        file: F,
        header: JournalHeader,
        known: ReplayStart,
        mut apply: impl FnMut(Bytes, &IntactRecord),
    ) -> Result<Journal<F>, ReplayError> {
        let JournalHeader {
            environment,
            capacity,
        } = header;
        let scan = recovery::scan(&file, environment, capacity)?;

        // Take the records' counts into account too, because a tree that is older than the journal
        // has an outdated count of openings.
        let newest = scan
            .records
            .iter()
            .map(|found| found.head.stamp.opening)
            .max()
            .unwrap_or(0);
        let opening = known.openings.max(newest) + 1;
        let chain = known.chain(&file, &scan)?;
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

        // An append to a part of an unreadable block would fail.
        for range in scan.unreadable {
            log::error!(
                "the journal is unreadable or cut short at byte {}, where it has no needed record: \
                 check the disk",
                range.start
            );
            write_zeros(&file, range)?;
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
        file.confirm(last);
        file.sync_confirmation();
        Ok(Journal {
            file: Arc::new(file),
            environment,
            last,
            durable: sequence,
            ring,
        })
    }

    /// Returns whether a record with `rows_bytes` bytes of rows fits into the journal's free space
    /// now.
    pub(crate) fn has_space_for(&self, rows_bytes: usize) -> bool {
        self.ring.place(padded_bytes(rows_bytes) as u64).is_some()
    }

    /// Returns the store's random id, which every record of this journal repeats.
    pub(crate) fn environment(&self) -> u64 {
        self.environment
    }

    /// Appends a record, and returns its encoded bytes and log sequence number, or `None` if the
    /// record does not fit. The record is durable only after the next sync.
    ///
    /// # Errors
    /// The I/O error. The journal's position is then unchanged, so the next record overwrites the
    /// failed write.
    pub(crate) fn append(&mut self, record: RecordBuilder) -> io::Result<Option<(Vec<u8>, Lsn)>> {
        let Some((offset, head)) = self.ring.place(record.padded_bytes() as u64) else {
            return Ok(None);
        };
        let stamp = self.next();
        let bytes = record.finish(self.environment, stamp, self.durable);
        // If a record named itself as durable, recovery would mistake a torn record for a loss of
        // synced data.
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

    /// Returns the log sequence number of the next record.
    pub(crate) fn next(&self) -> Lsn {
        Lsn {
            sequence: self.last.sequence + 1,
            ..self.last
        }
    }

    /// Skips the sequence number of a group that was written directly to the tree.
    pub(crate) fn skip(&mut self) {
        self.last = self.next();
        self.synced(self.last.sequence);
    }

    /// Returns the log sequence number of the newest record.
    pub(crate) fn last(&self) -> Lsn {
        self.last
    }

    /// Returns the log sequence number of the newest record that is known to be synced.
    pub(crate) fn last_durable(&self) -> Lsn {
        Lsn {
            sequence: self.durable,
            ..self.last
        }
    }

    /// Marks all records up to `sequence` as synced, and confirms them.
    pub(crate) fn synced(&mut self, sequence: u64) {
        assert!(
            sequence <= self.last.sequence,
            "only appended records are synced"
        );
        self.durable = self.durable.max(sequence);
        self.file.confirm(self.last_durable());
    }

    /// Durably confirms that no record follows, so that recovery needs no part of the file. All
    /// records must be checkpointed.
    pub(crate) fn close(&self) {
        self.file.confirm(Lsn {
            opening: self.last.opening + 1,
            ..self.last
        });
        self.file.sync_confirmation();
    }

    /// Returns whether all appended records are synced.
    pub(crate) fn is_synced(&self) -> bool {
        self.durable >= self.last.sequence
    }

    /// Returns the journal's file, so that the caller can sync it without blocking appends.
    pub(crate) fn file(&self) -> &Arc<F> {
        &self.file
    }

    /// Returns the position after the last appended record. Pass it to [`Journal::release`] once
    /// the records before it are checkpointed.
    pub(crate) fn head(&self) -> u64 {
        self.ring.head()
    }

    /// Frees the space of the records before `head`, which is an earlier result of
    /// [`Journal::head`]. The rows of these records must be durable in the tree.
    pub(crate) fn release(&mut self, head: u64) {
        assert!(
            head <= self.ring.head(),
            "only appended records are released"
        );
        self.ring.release(head);
    }

    /// Overwrites all records with zeros and syncs the file. All records must have been released. A
    /// crash during the erasure is harmless, because recovery needs no released record.
    ///
    /// # Errors
    /// The I/O error. Also fails, without writing anything, if a record has not been released.
    pub(crate) fn erase(&mut self) -> io::Result<()> {
        if self.used_bytes() > 0 {
            return Err(io::Error::other(
                "the journal has records that are not checkpointed yet",
            ));
        }
        write_zeros(&*self.file, HEADER_BYTES..HEADER_BYTES + self.capacity())?;
        self.file.sync()
    }

    /// Returns the bytes occupied by records that are not released yet, because their checkpoint
    /// has not finished.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.ring.used_bytes()
    }

    /// Returns the size of the journal's record area, in bytes.
    pub(crate) fn capacity(&self) -> u64 {
        self.ring.capacity()
    }
}

/// Passes each record that is not yet checkpointed to `apply`, like [`Journal::replay`], but does
/// not write to the file, and skips records that are lost. Returns the journal position to store in
/// a tree that contains all of these records, and the first gap if there is any.
pub(crate) fn read_unapplied(
    file: &impl JournalFile,
    header: JournalHeader,
    known: ReplayStart,
    mut apply: impl FnMut(Bytes),
) -> io::Result<(ReplayStart, Option<JournalGap>)> {
    let scan = recovery::scan(file, header.environment, header.capacity)?;
    let openings = scan.records.iter().map(|found| found.head.stamp.opening);
    let openings = openings.fold(known.openings, u64::max);

    let synced = known.synced(file);
    let followed = known.chain(file, &scan);
    let gap = followed.as_ref().err().copied();
    let chain = followed
        .unwrap_or_else(|_| recovery::follow_across_gaps(scan.records, known.applied, synced));
    for found in &chain {
        apply(read_again(file, found)?.into());
    }

    // Continue after lost records too, so that their sequence numbers are not used again.
    let mut applied = chain.last().map_or(known.applied, |last| last.head.stamp);
    applied.sequence = applied.sequence.max(synced);
    let start = ReplayStart {
        applied,
        written: applied.sequence,
        openings,
    };
    Ok((start, gap))
}

/// Reads a record that the recovery scan has found, and checks that it is still the same record.
/// The check can fail if the kernel has since evicted a page that never reached the disk.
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

/// The used part of the journal's ring buffer. The positions `tail` and `head` only grow. A
/// position modulo the capacity is an offset in the record area of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ring {
    capacity: u64,
    tail: u64,
    head: u64,
}

impl Ring {
    /// Creates an empty ring whose next record starts at `offset` in the file. A record of at most
    /// half the capacity always fits into an empty ring.
    fn empty(capacity: u64, offset: u64) -> Ring {
        let place = offset.saturating_sub(HEADER_BYTES) % capacity.max(1);
        Ring {
            capacity,
            tail: place,
            head: place,
        }
    }

    /// Creates a ring whose oldest record begins at the file offset `oldest_offset`, and whose
    /// newest record ends at `end_offset`.
    fn holding(capacity: u64, oldest_offset: u64, end_offset: u64) -> Ring {
        let tail = oldest_offset - HEADER_BYTES;
        let end = end_offset - HEADER_BYTES;
        Ring {
            capacity,
            tail,
            head: if end > tail { end } else { end + capacity },
        }
    }

    /// Finds space for a record of `bytes`, without reserving it. Returns the record's offset in
    /// the file and the new head, or `None` if the record does not fit.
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

    /// Marks the space that [`Ring::place`] found as used, by moving the head to `head`.
    fn advance(&mut self, head: u64) {
        assert!(
            (self.head..=self.tail + self.capacity).contains(&head),
            "no unreleased record is overwritten"
        );
        self.head = head;
    }

    /// Returns the position after the newest record, which is the earliest position of the next
    /// record.
    fn head(&self) -> u64 {
        self.head
    }

    /// Frees all space before `tail`, which is an earlier result of [`Ring::head`].
    fn release(&mut self, tail: u64) {
        self.tail = self.tail.max(tail.min(self.head));
    }

    /// Returns the bytes occupied by unreleased records, including space skipped at the end of the
    /// file.
    fn used_bytes(&self) -> u64 {
        self.head - self.tail
    }

    /// Returns the size of the ring buffer, in bytes.
    fn capacity(&self) -> u64 {
        self.capacity
    }
}

/// The reason why a journal cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// Reading or syncing the file failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Durable records are or may be missing.
    #[error("{0}: restore the journal and `data.mdb` together, from one copy. Or {DAMAGE_ADVICE}")]
    Gap(#[from] JournalGap),
    /// The journal's header differs from the header that the tree has recorded.
    #[error(
        "it is not the journal that belongs to `data.mdb`: restore both together, from one copy. Or \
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
