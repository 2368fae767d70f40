//! Recovery: finds the journal records that are not yet checkpointed, and distinguishes a crash
//! from corruption.
//!
//! A crash may lose or tear any sector written after the last sync, so the journal ends at the
//! first missing or damaged record. After a crash, intact records beyond that point are either old
//! or were not synced either. But if such a record names the missing record as *durable*, or if the
//! missing record was confirmed, the disk has lost synced data. The journal is then corrupt, and
//! recovery fails.
//!
//! An unreadable block and the missing end of a short file count as zeros, so they matter only if
//! a needed record was there. Unless the journal was closed cleanly, that includes the places where
//! one more record could begin, because a power cut can lose that record's confirmation.

use super::correction;
use super::header::HEADER_BYTES;
use super::record::{self, RecordHead};
use super::{BLOCK_BYTES, JournalFile, Lsn, SECTOR_BYTES};
use crate::platform::is_unreadable;
use std::io;
use std::ops::Range;

/// The size of each read during the scan.
const WINDOW_BYTES: usize = 1 << 20;

/// The header and location of a journal record whose checksums match, possibly after correcting one
/// flipped bit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IntactRecord {
    pub(crate) head: RecordHead,
    /// The record's offset in the journal file.
    pub(crate) offset: u64,
}

impl IntactRecord {
    /// Returns the file offset after the record and its padding, where the next record may begin.
    pub(crate) fn end(&self) -> u64 {
        self.offset + record::padded_bytes(self.head.rows_bytes as usize) as u64
    }
}

/// The error for a journal that lacks records which were already durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JournalGap {
    /// A record is missing or damaged, although a later record proves that it had been synced.
    #[error(
        "record {missing} should begin at byte {expected_at} and is missing or damaged, yet record {later} at byte \
         {later_at} was written after it was durable"
    )]
    Damaged {
        /// The sequence number of the first missing record.
        missing: u64,
        /// The file offset at which the missing record should begin, or 0 if the preceding record
        /// is not in the journal either.
        expected_at: u64,
        /// The sequence number of an intact later record that names the missing record as durable.
        later: u64,
        /// The file offset of the record `later`.
        later_at: u64,
    },
    /// The journal ends too early: it lacks records that were confirmed, or of which the tree
    /// contains rows.
    #[error(
        "it ends before record {missing} at byte {expected_at}, yet record {written} was durable"
    )]
    Older {
        /// The sequence number of the first missing record.
        missing: u64,
        /// The file offset at which the missing record should begin, or 0 if the preceding record
        /// is not in the journal either.
        expected_at: u64,
        /// The sequence number of the last record that is known to have been synced.
        written: u64,
    },
    /// The journal was not closed cleanly, and cannot be read where it may continue.
    #[error("it is unreadable or cut short at byte {expected_at}, where record {missing} may be")]
    Unreadable {
        /// The sequence number that follows the last intact record.
        missing: u64,
        /// A file offset at which that record may begin.
        expected_at: u64,
    },
}

/// The result of a [`scan`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub(crate) records: Vec<IntactRecord>,
    /// The ranges of file offsets that the disk cannot read, or that the file lacks.
    pub(crate) unreadable: Vec<Range<u64>>,
    /// The file offsets of the records whose beginning is readable, but whose rest is not.
    cut_off: Vec<u64>,
}

impl Scan {
    /// Checks that the journal can be read wherever the record after `last` could begin: after the
    /// newest record up to `last`, and at the start of the ring.
    pub(crate) fn check_end(&self, last: Lsn) -> Result<(), JournalGap> {
        let earlier = self.records.iter().filter(|found| found.head.stamp <= last);
        let newest = earlier.max_by_key(|found| found.head.stamp);
        let mut places = newest
            .map(IntactRecord::end)
            .into_iter()
            .chain([HEADER_BYTES]);
        let is_hidden = |place: &u64| {
            self.cut_off.contains(place)
                || self.unreadable.iter().any(|range| range.contains(place))
        };

        places.find(is_hidden).map_or(Ok(()), |expected_at| {
            Err(JournalGap::Unreadable {
                missing: last.sequence + 1,
                expected_at,
            })
        })
    }
}

/// Scans the whole journal file for the intact records that have the store id `environment`.
pub(crate) fn scan<F: JournalFile>(file: &F, environment: u64, capacity: u64) -> io::Result<Scan> {
    let mut found = Scan::default();
    let mut window = Vec::new();
    let mut window_at = 0;
    let end = HEADER_BYTES + capacity;
    let mut offset = HEADER_BYTES;

    while offset + SECTOR_BYTES as u64 <= end {
        let window_end = window_at + window.len() as u64;
        if offset < window_at || offset + SECTOR_BYTES as u64 > window_end {
            window_at = offset - offset % BLOCK_BYTES;
            window.resize(WINDOW_BYTES.min((end - window_at) as usize), 0);
            read_or_zeros(file, &mut window, window_at, &mut found.unreadable)?;
        }

        if record::may_begin(&window[(offset - window_at) as usize..], environment) {
            match if_readable(correction::read(file, offset, end))? {
                Some(Some(record)) if record.head.environment == environment => {
                    let intact = IntactRecord {
                        head: record.head,
                        offset,
                    };
                    found.records.push(intact);
                    offset = intact.end();
                    continue;
                }
                Some(_) => {}
                None => found.cut_off.push(offset),
            }
        }
        offset += SECTOR_BYTES as u64;
    }
    Ok(found)
}

/// Fills `bytes` from `offset` on, which is the start of a block. Each unreadable or missing part is
/// filled with zeros, and is added to `unreadable`.
fn read_or_zeros(
    file: &impl JournalFile,
    bytes: &mut [u8],
    offset: u64,
    unreadable: &mut Vec<Range<u64>>,
) -> io::Result<()> {
    let part_bytes = match file.read_at(bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => SECTOR_BYTES,
        Err(error) if is_unreadable(&error) => BLOCK_BYTES as usize,
        read => return read,
    };
    let starts = (offset..).step_by(part_bytes);
    for (part, start) in bytes.chunks_mut(part_bytes).zip(starts) {
        if if_readable(file.read_at(part, start))?.is_none() {
            part.fill(0);
            let joined = unreadable.pop_if(|last| last.end == start);
            unreadable.push(joined.map_or(start, |last| last.start)..start + part.len() as u64);
        }
    }
    Ok(())
}

/// Turns the error of a read into `None` if the disk cannot return the bytes, or if the file ends
/// before them.
pub(super) fn if_readable<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if is_unreadable(&error) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(Some),
    }
}

/// Like [`follow`], but for a salvage after a [`JournalGap`]: skips the missing records.
pub(crate) fn follow_across_gaps(
    mut found: Vec<IntactRecord>,
    applied: Lsn,
    written: u64,
) -> Vec<IntactRecord> {
    found.retain(|record| record.head.stamp.opening >= applied.opening);
    let durable = found.iter().map(|record| record.head.durable);
    let durable = durable.fold(written, u64::max);
    found.sort_unstable_by_key(|found| {
        let stamp = found.head.stamp;
        (stamp.sequence, std::cmp::Reverse(stamp.opening))
    });

    // Beyond `durable`, a gap is the result of a crash, and ends the journal as usual.
    let mut last = applied;
    found.retain(|record| {
        let stamp = record.head.stamp;
        let next = last.sequence + 1..=last.sequence.max(durable) + 1;
        let follows = next.contains(&stamp.sequence) && stamp.opening >= last.opening;
        if follows {
            last = stamp;
        }
        follows
    });
    found
}

/// Selects the records to replay from `found`: the records that follow `applied` with consecutive
/// sequence numbers. The chain must reach at least `written`, because the records up to that
/// number are known to have been synced.
///
/// # Errors
/// [`JournalGap`] if durable records are missing.
pub(crate) fn follow(
    mut found: Vec<IntactRecord>,
    applied: Lsn,
    written: u64,
) -> Result<Vec<IntactRecord>, JournalGap> {
    // If two records have the same sequence number, the record from the later opening wins.
    found.sort_unstable_by_key(|found| (found.head.stamp.sequence, found.head.stamp.opening));

    let mut chain: Vec<IntactRecord> = Vec::new();
    let mut expected_at = 0;
    let mut last = applied;
    for record in &found {
        let stamp = record.head.stamp;
        let follows = stamp.sequence == last.sequence + 1 && stamp.opening >= last.opening;
        let replaces =
            !chain.is_empty() && stamp.sequence == last.sequence && stamp.opening > last.opening;
        if replaces {
            chain.pop();
        }
        if follows || replaces {
            chain.push(*record);
        }
        if follows || replaces || stamp == applied {
            last = stamp;
            expected_at = record.end();
        }
    }
    let missing = last.sequence + 1;
    let proof = found
        .iter()
        .find(|record| record.head.durable >= missing && record.head.stamp.opening >= last.opening);
    // A later record names the missing record as durable, so a crash cannot explain the loss.
    if let Some(later) = proof {
        let later_at = later.offset;
        let later = later.head.stamp.sequence;
        return Err(JournalGap::Damaged {
            missing,
            expected_at,
            later,
            later_at,
        });
    }

    if last.sequence < written {
        return Err(JournalGap::Older {
            missing,
            expected_at,
            written,
        });
    }

    debug_assert!(
        chain
            .iter()
            .zip(1..)
            .all(|(record, nth)| record.head.stamp.sequence == applied.sequence + nth),
        "replay continues the tree without a gap or a repetition"
    );
    debug_assert!(
        chain.is_sorted_by_key(|record| record.head.stamp.opening),
        "no record of an earlier opening follows one of a later opening"
    );
    Ok(chain)
}

#[cfg(test)]
mod tests;
