//! Rebuilds the partition rows and the summary of a shard from its items.
//!
//! ```text
//! names ◀── each names the partition ──▶ its row in the index
//!     └───── the items determine its state ─────┘
//! ```
//!
//! Items, names and the index are separate B-trees, so one damaged page rarely affects two of them.
//! The rebuild is part of a commit ([`Write::Rebuild`](crate::Write::Rebuild)), so no other write
//! comes between what it reads and what it writes.

use super::row_check::read;
use crate::StoreError;
use crate::partition::{PartitionState, StoredPartition};
use crate::rows::RowView;
use crate::segments::{SegmentDigests, SummaryChange};
use std::collections::BTreeMap;
use troupe_base::ids::{Partition, PartitionHash, ShardIndex};
use troupe_base::limits::ROW_CHECK_ROWS_MAX;

/// The partitions whose rows must be written anew, with the state of their items.
pub(crate) type Corrections = BTreeMap<PartitionHash, StoredPartition>;

/// Counts a shard into `summary`, and adds its faulty partitions to `corrections`. `unnamed` are
/// the partitions that only the index names.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub(crate) fn rebuild(
    view: &impl RowView,
    digests: &SegmentDigests,
    (shard, unnamed): (ShardIndex, &[Partition]),
    summary: &mut SummaryChange,
    corrections: &mut Corrections,
) -> Result<(), StoreError> {
    summary.clear(digests, shard);
    let mut faulty: BTreeMap<_, _> = unnamed
        .iter()
        .map(|named| (named.hash, named.clone()))
        .collect();

    let mut next = Some(0);
    while let Some(first) = next {
        let survey = read(view, shard, first..=u8::MAX, ROW_CHECK_ROWS_MAX)?;
        next = survey.segments.end().checked_add(1);
        for (hash, found) in survey.partitions {
            let Some(names) = found.names else {
                faulty
                    .entry(hash)
                    .or_insert_with(|| Partition::unnamed(hash));
                continue;
            };
            match names
                .stored_state(view)?
                .filter(|state| found.tally.matches((*state).into()))
            {
                Some(state) => {
                    faulty.remove(&hash);
                    summary.count(digests, &names.partition, state);
                }
                None => _ = faulty.insert(hash, names.partition),
            }
        }
    }

    // The state of a faulty partition is counted from its items.
    for (hash, partition) in faulty {
        let state = PartitionState::count(view, hash)?;
        summary.count(digests, &partition, state);
        corrections.insert(hash, StoredPartition { partition, state });
    }
    Ok(())
}
