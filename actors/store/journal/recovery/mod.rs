//! Recovery: finds the journal records that are not yet checkpointed, and distinguishes a crash
//! from corruption.
//!
//! A crash may lose or tear any sector written after the last sync, so the journal ends at the
//! first missing or damaged record. After a crash, intact records beyond that point are either old
//! or were not synced either. But if such a record names the missing record as *durable*, the disk
//! has lost synced data. The journal is then corrupt, and recovery fails.

use super::correction;
use super::header::HEADER_BYTES;
use super::record::{self, RecordHead};
use super::{JournalFile, Lsn, SECTOR_BYTES};
use std::io;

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
    /// The journal is older than the tree: the tree contains rows of records that the journal
    /// lacks.
    #[error(
        "it ends before record {missing} at byte {expected_at}, yet rows up to record {written} are in the tree"
    )]
    Older {
        /// The sequence number of the first missing record.
        missing: u64,
        /// The file offset at which the missing record should begin, or 0 if the preceding record
        /// is not in the journal either.
        expected_at: u64,
        /// The sequence number of the last record of which the tree may contain rows.
        written: u64,
    },
}

/// Scans the whole journal file, and returns every intact record that has the store id
/// `environment`.
pub(crate) fn scan<F: JournalFile>(
    file: &F,
    environment: u64,
    capacity: u64,
) -> io::Result<Vec<IntactRecord>> {
    let mut found = Vec::new();
    let mut window = Vec::new();
    let mut window_at = 0;
    let end = HEADER_BYTES + capacity;
    let mut offset = HEADER_BYTES;

    while offset + SECTOR_BYTES as u64 <= end {
        let window_end = window_at + window.len() as u64;
        if offset < window_at || offset + SECTOR_BYTES as u64 > window_end {
            window.resize(WINDOW_BYTES.min((end - offset) as usize), 0);
            file.read_at(&mut window, offset)?;
            window_at = offset;
        }

        if record::may_begin(&window[(offset - window_at) as usize..], environment)
            && let Some(record) = correction::read(file, offset, end)?
            && record.head.environment == environment
        {
            let intact = IntactRecord {
                head: record.head,
                offset,
            };
            found.push(intact);
            offset = intact.end();
        } else {
            offset += SECTOR_BYTES as u64;
        }
    }
    Ok(found)
}

/// Selects the records to replay from `found`: the records that follow `applied` with consecutive
/// sequence numbers. The chain must reach at least `written`, because the tree may already contain
/// rows of the records up to that number.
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

    // The tree contains rows of records that the journal lacks.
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
