//! Recovery: finds the records that the tree lacks, and distinguishes a crash from corruption.
//!
//! A crash may lose or tear any sector written after the last sync, so the journal ends at the
//! first missing or damaged record. Intact records after it are either old ones or were written
//! before any later sync. But if such a record names the missing one as *durable*, the disk lost
//! synced data. The journal is then corrupt and is refused.

use super::correction;
use super::header::HEADER_BYTES;
use super::record::{self, RecordHead};
use super::{JournalFile, Lsn, SECTOR_BYTES};
use std::io;

/// The size of each read during the scan.
const WINDOW_BYTES: usize = 1 << 20;

/// A record that is intact, or is once a flipped bit is corrected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IntactRecord {
    pub(crate) head: RecordHead,
    /// Where it begins in the file.
    pub(crate) offset: u64,
}

impl IntactRecord {
    /// Where the next record may begin.
    pub(crate) fn end(&self) -> u64 {
        self.offset + record::padded_bytes(self.head.rows_bytes as usize) as u64
    }
}

/// Records that were durable are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JournalGap {
    /// A later record proves the loss.
    #[error(
        "record {missing} should begin at byte {expected_at} and is missing or damaged, yet record {later} at byte \
         {later_at} was written after it was durable"
    )]
    Damaged {
        /// The sequence of the first record that is missing.
        missing: u64,
        /// Where it should be; 0 if the record before it is not in the journal either.
        expected_at: u64,
        /// The sequence of an intact record after it.
        later: u64,
        /// Where that one begins.
        later_at: u64,
    },
    /// The tree holds rows of records that the journal lacks.
    #[error(
        "it ends before record {missing} at byte {expected_at}, yet rows up to record {written} are in the tree"
    )]
    Older {
        /// The sequence of the first record that is missing.
        missing: u64,
        /// Where it should be; 0 if the record before it is not in the journal either.
        expected_at: u64,
        /// The sequence of the last record of which the tree holds rows.
        written: u64,
    },
}

/// Finds every intact record of an environment in the file.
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

/// Returns the unbroken chain of records after `applied`. The tree may hold some rows of records up
/// to `written`.
///
/// # Errors
/// [`JournalGap`] if durable records are missing.
pub(crate) fn follow(
    mut found: Vec<IntactRecord>,
    applied: Lsn,
    written: u64,
) -> Result<Vec<IntactRecord>, JournalGap> {
    // Of two records with the same sequence, the one from the later opening counts.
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
    // A later record names the missing one as durable, so no crash has torn it.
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

    // The tree holds rows of records that the journal lacks.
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
