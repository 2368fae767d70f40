//! Decides which shards a salvage must mark as having lost data, and describes the lost rows for
//! the operator.

use super::Gap;
use super::names::PartitionNames;
use crate::StoreError;
use crate::journal::recovery::JournalGap;
use crate::keys::{idempotency, items, names, shards, summary};
use crate::partition::PartitionState;
use crate::rows::{Keyspace, RowView};
use crate::segments::{Segment, SegmentDigests, ShardSegments, SummaryChange};
use std::collections::BTreeSet;
use std::fmt;
use troupe_base::ids::{Partition, PartitionHash, ShardIndex};
use troupe_base::limits::{SALVAGE_REPORT_LINES_MAX, SHARD_SEGMENTS};

/// The data that a salvage could not recover: the affected shards, and a description of each lost
/// key range. `Display` prints one line for each range.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Losses {
    shards: BTreeSet<ShardIndex>,
    lines: Vec<String>,
    /// The number of report lines that were dropped because the report already had
    /// [`SALVAGE_REPORT_LINES_MAX`] lines.
    omitted_lines: usize,
    journal_gap: Option<JournalGap>,
}

impl Losses {
    /// Returns the shards that have lost rows, in ascending order.
    pub fn shards(&self) -> impl ExactSizeIterator<Item = ShardIndex> {
        self.shards.iter().copied()
    }

    /// Returns the first gap in the journal, if the journal has lost records.
    pub(super) fn journal_gap(&self) -> Option<JournalGap> {
        self.journal_gap
    }

    /// Records that the journal has lost records. Marks all shards, because nothing else tells
    /// which rows those records changed.
    pub(super) fn add_journal_gap(&mut self, gap: JournalGap) {
        self.journal_gap = Some(gap);
        self.shards.extend(ShardIndex::all());
        self.add_line(format!(
            "some of the last writes before the node stopped, to any items, buckets or access keys, \
             so repeat recent deletions of keys and permissions (journal: {gap})"
        ));
    }

    /// Records the loss of an item whose row was found but cannot be copied, because the row is
    /// damaged, a value is missing, or the partition's name is lost. Marks the item's shard, and
    /// adds a line to the report.
    pub(super) fn add_item(&mut self, partition: Option<&Partition>, key: &[u8]) {
        self.shards
            .extend(items::hash_of(key).map(PartitionHash::shard));
        let sort_key = sort_key_text(key);
        self.add_line(match partition {
            Some(partition) => format!("{}: the item {sort_key:?}", describe(partition)),
            None => format!("a partition whose name is lost: the item {sort_key:?}"),
        });
    }

    /// Records the loss of a row of shard metadata, idempotency records or commit history that has
    /// failed its own checksum.
    pub(super) fn add_row(&mut self, keyspace: Keyspace, key: &[u8]) {
        self.add_gaps_of_other_rows(&[Gap::of_row(keyspace, key)]);
    }

    /// Determines which shards have lost items, and records them.
    ///
    /// A gap (a key range that may have lost rows) covers all shards between two keys, although
    /// most of these shards may have had no item there. The damaged store's summary has the item
    /// count and digest of each segment, so a shard has lost nothing if the digests of its `copied`
    /// items match the summary. `journalled` contains the summary changes from the journal, or is
    /// `None` if the store has no complete summary.
    ///
    /// Returns whether the summary gives no reason to suspect that a copied item is outdated.
    pub(super) fn add_missing_items(
        &mut self,
        view: &impl RowView,
        gaps: &[Gap],
        journalled: Option<&SummaryChange>,
        copied: &SegmentDigests,
    ) -> Result<bool, StoreError> {
        let mut in_gaps_but_matching = Vec::new();
        let mut is_summary_reliable = true;
        for shard in ShardIndex::all() {
            let is_in_gap = gaps.iter().any(|gap| has_items_of(gap, shard));
            let recorded = journalled.map(|change| recorded_sums(view, gaps, change, shard));
            match recorded.transpose()?.flatten() {
                Some(sums) if sums == copied.sums(shard) => {
                    in_gaps_but_matching.extend(is_in_gap.then_some(shard));
                }
                _ if is_in_gap => _ = self.shards.insert(shard),
                Some(_) if self.shards.insert(shard) => {
                    // The shard differs from the summary although it is in no gap. This can only
                    // happen after a rebuild of the checksums or a memory fault, so the summary is
                    // not trusted for any shard in a gap.
                    is_summary_reliable = false;
                    self.add_line(format!("shard {shard}: its items differ from their digest"));
                }
                Some(_) | None => {}
            }
        }

        if !is_summary_reliable {
            self.shards.extend(in_gaps_but_matching);
        }
        Ok(is_summary_reliable && journalled.is_some())
    }

    /// Adds a report line for each partition that has lost items in one of the `gaps`. `view` is
    /// the damaged store, and `copy` is the new tree. Call this after
    /// [`Losses::add_missing_items`], because only the shards that are recorded as affected are
    /// considered.
    pub(super) fn describe_gaps_of_items(
        &mut self,
        view: &impl RowView,
        gaps: &[Gap],
        names: &PartitionNames,
        copy: &impl RowView,
    ) -> Result<(), StoreError> {
        for gap in gaps.iter().filter(|gap| gap.keyspace == Keyspace::Items) {
            let first = items::hash_of(&gap.low).unwrap_or(PartitionHash([0; 16]));
            let high = gap.high.as_deref();
            let last = high.and_then(items::hash_of);
            let partitions =
                names.between(view, first, last.unwrap_or(PartitionHash([0xff; 16])))?;

            for (hash, partition) in partitions {
                let copied = names::read_state(copy, &partition)?.unwrap_or_default();
                if !self.shards.contains(&hash.shard()) || has_state(view, &partition, copied)? {
                    continue;
                }
                let from = (hash == first).then(|| sort_key_text(&gap.low));
                let before = high.filter(|_| Some(hash) == last).map(sort_key_text);
                let range = match (from, before) {
                    (Some(from), Some(before)) if before.strip_suffix('\0') == Some(&from) => {
                        format!("the item {from:?}")
                    }
                    (Some(from), Some(before)) => {
                        format!("the items from {from:?} up to, but not including, {before:?}")
                    }
                    (Some(from), None) => format!("the items from {from:?} on"),
                    (None, Some(before)) => format!("the items before {before:?}"),
                    (None, None) => "all items".to_owned(),
                };
                self.add_line(format!("{}: {range}", describe(&partition)));
            }
        }
        Ok(())
    }

    /// Records the losses from gaps in the keyspaces of shard metadata, idempotency records and
    /// commit history. Marks the affected shards, and adds lines to the report. Gaps in other
    /// keyspaces are ignored.
    pub(super) fn add_gaps_of_other_rows(&mut self, gaps: &[Gap]) {
        for gap in gaps {
            let (what, has_rows_of): (_, fn(&Gap, ShardIndex) -> bool) = match gap.keyspace {
                Keyspace::Shards => ("clocks or Paxos registers", has_metadata_of),
                Keyspace::IdempotencyRecords => ("idempotency records", has_idempotency_records_of),
                Keyspace::History => {
                    self.add_line("a part of the commit history, but no item".to_owned());
                    continue;
                }
                _ => continue,
            };
            let lost: Vec<_> = ShardIndex::all()
                .filter(|it| has_rows_of(gap, *it))
                .collect();
            if !lost.is_empty() {
                self.add_line(format!("the {what} of {} shards, but no item", lost.len()));
            }
            self.shards.extend(lost);
        }
    }

    fn add_line(&mut self, line: String) {
        if self.lines.len() < SALVAGE_REPORT_LINES_MAX {
            self.lines.push(line);
        } else {
            self.omitted_lines += 1;
        }
    }
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.shards.is_empty() && self.lines.is_empty() {
            return writeln!(f, "No rows were lost.");
        }
        writeln!(
            f,
            "This node has lost rows of {} of its shards, in the ranges below. Items that were \
             written shortly before the damage may have survived there. `troupe bucket info ID` shows the \
             name of a bucket.",
            self.shards.len()
        )?;
        for line in &self.lines {
            writeln!(f, "- {line}")?;
        }
        if self.omitted_lines > 0 {
            writeln!(f, "- and {} more", self.omitted_lines)?;
        }
        Ok(())
    }
}

/// Returns the item counts and digests of a shard's segments according to the damaged store's
/// summary, with the `journalled` changes applied. Returns `None` if the summary row is lost or
/// damaged.
fn recorded_sums(
    view: &impl RowView,
    gaps: &[Gap],
    journalled: &SummaryChange,
    shard: ShardIndex,
) -> Result<Option<ShardSegments>, StoreError> {
    let key = summary::segments_key(shard);
    if gaps
        .iter()
        .any(|gap| gap.contains(Keyspace::Environment, &key))
    {
        return Ok(None);
    }
    let stored = match view.row(Keyspace::Environment, &key)? {
        Some(row) => summary::decode_segments(&key, row),
        None => Some([Default::default(); SHARD_SEGMENTS]),
    };

    Ok(stored.map(|mut sums| {
        let segments = Segment { shard, index: 0 }..=Segment {
            shard,
            index: u8::MAX,
        };
        for (segment, sum) in journalled.segments.range(segments) {
            sums[usize::from(segment.index)] = *sum;
        }
        sums
    }))
}

/// Returns whether the damaged store's counters and digest for `partition` equal `state`. Returns
/// `false` if the partition's row is lost or damaged.
fn has_state(
    view: &impl RowView,
    partition: &Partition,
    state: PartitionState,
) -> Result<bool, StoreError> {
    match names::read_state(view, partition) {
        Ok(recorded) => Ok(recorded == Some(state)),
        Err(StoreError::Corrupt { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

fn has_items_of(gap: &Gap, shard: ShardIndex) -> bool {
    let items = Gap::of_items(shard);
    gap.overlaps(Keyspace::Items, &items.low, items.high.as_deref())
}

pub(super) fn has_metadata_of(gap: &Gap, shard: ShardIndex) -> bool {
    gap.contains(Keyspace::Shards, &shards::key(shard))
        || gap.contains(Keyspace::Shards, &shards::register_key(shard))
}

fn has_idempotency_records_of(gap: &Gap, shard: ShardIndex) -> bool {
    let first = shards::key(shard);
    let end = (u16::from_be_bytes(first) + 1).to_be_bytes();
    gap.overlaps(Keyspace::IdempotencyRecords, &first, Some(&end))
        || gap.contains(
            Keyspace::IdempotencyRecords,
            &idempotency::forgotten_key(shard),
        )
}

fn describe(partition: &Partition) -> String {
    let key = partition.key.as_str();
    format!("bucket {}, partition {key:?}", partition.bucket)
}

/// Returns the sort key in the key of an item's row as text, for the report. Invalid UTF-8 in a
/// damaged key is replaced instead of causing an error.
fn sort_key_text(key: &[u8]) -> String {
    let sort_key = key.get(size_of::<PartitionHash>()..).unwrap_or_default();
    String::from_utf8_lossy(sort_key).into_owned()
}
