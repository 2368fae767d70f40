//! Reads what the items and the names of some segments hold, without trusting either.

use crate::StoreError;
use crate::digest::item_digest;
use crate::keys::items;
use crate::keys::names::{self, NamesRow};
use crate::rows::{Keyspace, RowView};
use crate::segments::{Segment, SegmentSum};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use troupe_base::ids::{PartitionHash, ShardIndex};

/// The content of adjacent segments.
pub(super) struct Survey {
    pub(super) segments: RangeInclusive<u8>,
    pub(super) partitions: BTreeMap<PartitionHash, FoundPartition>,
    /// Bytes of the item rows.
    pub(super) bytes: usize,
}

/// The rows under one hash.
#[derive(Default)]
pub(super) struct FoundPartition {
    pub(super) tally: RowTally,
    pub(super) names: Option<NamesRow>,
    pub(super) has_damaged_names: bool,
}

/// The item rows of a partition or a segment.
#[derive(Clone, Copy, Default)]
pub(super) struct RowTally {
    intact: SegmentSum,
    /// Damaged rows with an intact key. Readers of these items get an error, so they are not missing.
    damaged: u32,
}

impl FoundPartition {
    /// Whether it has items, and no intact row in the names.
    pub(super) fn is_nameless(&self) -> bool {
        self.names.is_none() && self.tally.intact.rows > 0
    }
}

impl RowTally {
    pub(super) fn add(&mut self, other: RowTally) {
        self.intact.rows = self.intact.rows.wrapping_add(other.intact.rows);
        self.intact.digest ^= other.intact.digest;
        self.damaged = self.damaged.wrapping_add(other.damaged);
    }

    /// Whether these are the rows that `sum` was made of.
    pub(super) fn matches(&self, sum: SegmentSum) -> bool {
        self.intact == sum || (self.damaged > 0 && self.intact.rows.wrapping_add(self.damaged) == sum.rows)
    }

    /// The tally of one row; `None` if its key cannot be trusted.
    fn of(key: &[u8], row: &[u8]) -> Option<(PartitionHash, RowTally)> {
        let (hash, sort_key) = items::hash_of(key).zip(items::sort_key(key))?;
        let Ok((stored, _)) = items::decode(key, row) else {
            let tally = RowTally { intact: SegmentSum::default(), damaged: 1 };
            return items::has_intact_key(key, row).then_some((hash, tally));
        };
        let intact = SegmentSum { rows: 1, digest: item_digest(hash, sort_key, &stored.item) };
        Some((hash, RowTally { intact, damaged: 0 }))
    }
}

/// Reads `segments`, or as many of them as it takes to reach `rows_max` items.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub(super) fn read(
    view: &impl RowView,
    shard: ShardIndex,
    segments: RangeInclusive<u8>,
    rows_max: usize,
) -> Result<Survey, StoreError> {
    let (first, mut current) = (*segments.start(), *segments.start());
    let rows = view.range(Keyspace::Items, Segment::bounds(shard, segments.clone()), false)?;
    let mut survey = Survey { segments, partitions: BTreeMap::new(), bytes: 0 };
    for (read, row) in rows.enumerate() {
        let (key, row) = row?;
        let Some((hash, tally)) = RowTally::of(key, row) else { continue };
        let index = Segment::of(hash).index;
        if index > current && read >= rows_max {
            survey.segments = first..=current;
            break;
        }
        current = current.max(index);
        survey.bytes += key.len() + row.len();
        survey.partitions.entry(hash).or_default().tally.add(tally);
    }
    for row in view.range(Keyspace::Names, Segment::bounds(shard, survey.segments.clone()), false)? {
        let (key, row) = row?;
        let Some(hash) = names::hash_of(key) else { continue };
        let found = survey.partitions.entry(hash).or_default();
        found.names = names::decode(view, hash, row)?;
        found.has_damaged_names = found.names.is_none();
    }
    // A damaged page may return rows from anywhere.
    let (segments, of) = (&survey.segments, Segment::of);
    survey.partitions.retain(|hash, _| hash.shard() == shard && segments.contains(&of(*hash).index));
    Ok(survey)
}
