//! Salvages a damaged store by copying everything that can still be verified into a new store.
//!
//! A damaged tree is never repaired in place. The salvage reads the intact rows, applies the
//! journal's records on top of them, and writes the result to a new tree. The effect of a lost row
//! depends on its keyspace:
//!
//! | keyspace | effect of a lost row |
//! |---|---|
//! | items, values, shards, idempotency records | The shard is marked as having lost data. It opens without its shard clock, and recovers from its other replicas. |
//! | names, buckets | The row is recovered from the partition index or the summary. An item is lost if the name of its partition cannot be recovered. |
//! | index, unlisted partitions, expiries, deleted runs, summary | Nothing is lost, because these rows are always derived from the items again. |
//! | history | Subscribers whose history stamps refer to a lost row start over. |
//! | control | The salvage fails, because a node must not forget a permission or a Paxos promise. |
//!
//! A lost journal record may have contained any rows, including those of the control plane. All
//! shards are then marked, and only a node without peers uses the result.
//!
//! The new tree continues the commit sequence of the old tree. Peers therefore do not conclude that
//! the whole node has lost data, and only the marked shards stop counting towards read quorums.
//! `actors/store/design/storage-faults.md` explains why this is safe.

mod folders;
mod items;
mod losses;
mod names;

pub use folders::{RebuildResult, SalvageReport, rebuild_checksums, remove_damaged_files, reports};
pub(crate) use folders::{finish_interrupted, lock_store, replace_with_empty, salvage};
pub use losses::Losses;

use crate::journal::log::{ReplayStart, read_unapplied};
use crate::journal::{JournalError, JournalFile, JournalHeader};
use crate::journalled::{JournalledSnapshot, marks};
use crate::keys::environment::{self, APPLIED_KEY, FORMAT_KEY, JOURNAL_KEY, OPENING_KEY};
use crate::keys::summary::{self as summary_keys, COMPLETE_KEY, SEGMENTS};
use crate::keys::{idempotency, shards};
use crate::lmdb::OpenError;
use crate::memtable::Memtable;
use crate::rows::{Keyspace, RowChange, RowView};
use crate::segments::{Segment, SummaryChange};
use crate::timelines::Timelines;
use crate::tree::Tree;
use crate::{CommitError, Damage, StoreError, migration, summary};
use std::ops::Bound;
use troupe_base::format::SUPPORTED;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::CHECKPOINT_STEP_BYTES_MAX;

/// A range of keys in which a damaged tree may lack rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    pub keyspace: Keyspace,
    /// The first key of the gap (inclusive).
    pub low: Vec<u8>,
    /// The first key after the gap; `None` if the gap extends to the end of the keyspace.
    pub high: Option<Vec<u8>>,
}

/// The reason why a salvage failed. The damaged store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// Essential rows are lost, without which the rest of the store cannot be used, such as rows of
    /// the control plane.
    #[error(transparent)]
    Essential(Damage),
    /// The journal cannot be replayed.
    #[error("journal: {0}")]
    Journal(#[from] JournalError),
    /// A row of the damaged store could not be read, although its page was intact when it was first
    /// verified.
    #[error("the disk returns different bytes for the same page ({0}): replace it")]
    Unreadable(#[from] StoreError),
    /// The new store could not be written.
    #[error("the copy cannot be written: {0}")]
    Unwritten(#[from] CommitError),
    /// The files of the new store cannot be created.
    #[error("the copy cannot be created: {0}")]
    Uncreated(#[source] Box<OpenError>),
    /// The disk does not have enough free space for a second copy of the store.
    #[error(
        "its copy needs {needed_bytes} bytes of free space: free that much, and start the node again"
    )]
    NoSpace { needed_bytes: u64 },
}

impl Gap {
    /// Returns the gap that contains only `key`.
    pub(crate) fn of_row(keyspace: Keyspace, key: &[u8]) -> Gap {
        Gap {
            keyspace,
            low: key.to_vec(),
            high: Some([key, &[0]].concat()),
        }
    }

    /// Returns the gap that contains all items of `shard`.
    pub(crate) fn of_items(shard: ShardIndex) -> Gap {
        let last = Segment {
            shard,
            index: u8::MAX,
        };
        Gap {
            keyspace: Keyspace::Items,
            low: Segment { shard, index: 0 }.first().0.to_vec(),
            high: last.end().map(|end| end.0.to_vec()),
        }
    }

    /// Whether the gap includes a key of `keyspace` from `low`, inclusive, to `high`, exclusive.
    fn overlaps(&self, keyspace: Keyspace, low: &[u8], high: Option<&[u8]>) -> bool {
        self.keyspace == keyspace
            && self.high.as_deref().is_none_or(|end| low < end)
            && high.is_none_or(|high| &self.low[..] < high)
    }

    fn contains(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        self.keyspace == keyspace
            && &self.low[..] <= key
            && self.high.as_deref().is_none_or(|end| key < end)
    }
}

/// Copies a damaged store into the empty tree `destination`, and returns what was lost.
///
/// `source` provides the intact rows of the damaged tree, and may lack rows only within `gaps`. The
/// rows of all unapplied records in `journal` are copied too. The journal is not modified, and may
/// be `None` if the tree has never had a journal. Afterwards, the destination must be opened in a
/// new epoch, with an empty journal that has the same header as the old journal.
///
/// # Errors
/// [`SalvageError`] if the copy fails. The destination is then incomplete, and must be discarded.
pub fn copy(
    source: impl RowView,
    gaps: &[Gap],
    journal: Option<&impl JournalFile>,
    destination: &impl Tree,
) -> Result<Losses, SalvageError> {
    check_essential_rows(gaps)?;
    let mut memtable = Memtable::default();
    let mut losses = Losses::default();
    let replayed = replay(&source, journal, &mut memtable, &mut losses)?;
    let mut gaps = gaps.to_vec();
    if losses.journal_gap().is_some() {
        gaps.extend(names::gaps_of_lost_records(&source, &memtable)?);
    }
    let gaps = &gaps;
    let journalled_sums = SummaryChange::of_records(memtable.summaries())?;
    let view = JournalledSnapshot::over_memtable(memtable, source);

    let names = names::PartitionNames::recover(&view, gaps, &journalled_sums)?;
    let digests = items::copy(&view, &names, destination, &mut losses)?;
    for keyspace in [
        Keyspace::Shards,
        Keyspace::Control,
        Keyspace::IdempotencyRecords,
        Keyspace::History,
    ] {
        copy_keyspace(&view, keyspace, destination, &mut losses)?;
    }

    let journalled_sums = has_summary(&view, gaps)?.then_some(&journalled_sums);
    let matches_summary = losses.add_missing_items(&view, gaps, journalled_sums, &digests)?;
    losses.describe_gaps_of_items(&view, gaps, &names, &destination.view()?)?;
    losses.add_gaps_of_other_rows(gaps);

    // A clock must not be added to an outdated item, because it would cover the newer values.
    let has_checksums = environment::read_format(&view)? != migration::WITHOUT_CHECKSUMS;
    if matches_summary && has_checksums && losses.journal_gap().is_none() {
        let has_clock = |shard: &_| !gaps.iter().any(|gap| losses::has_metadata_of(gap, *shard));
        for shard in losses.shards().filter(has_clock) {
            items::fill_contexts(&view, &names, shard, destination, &digests)?;
        }
    }
    mark_shards(&losses, destination)?;

    destination.apply(&mut std::iter::once(summary::completion_row().change()))?;
    let format = environment::read_format(&view)?.max(SUPPORTED.oldest);
    marks::write_format(destination, format)?;
    if let Some((header, start)) = replayed {
        marks::write_opening(destination, header, start.openings)?;
        let applied = marks::encode_applied(start.applied, start.written);
        marks::apply(destination, std::iter::empty(), &applied)?;
    }
    Ok(losses)
}

/// Returns whether the damaged store is known to have a complete summary (the item counts and
/// digests of all segments).
///
/// The existence of a journal does not prove this: when an on-disk snapshot is first opened, it
/// records its journal before it computes the summary.
fn has_summary(view: &impl RowView, gaps: &[Gap]) -> Result<bool, StoreError> {
    // This version did not mark its summary, but stored all of it in one transaction.
    if environment::read_format(view)? == migration::WITHOUT_CHECKSUMS {
        let mut sums = view.range(Keyspace::Environment, summary_keys::bounds(SEGMENTS), false)?;
        return Ok(sums.next().is_some());
    }

    let hides_row = |gap: &Gap| gap.contains(Keyspace::Environment, COMPLETE_KEY);
    Ok(!gaps.iter().any(hides_row) && summary::is_complete(view)?)
}

/// Fails with [`SalvageError::Essential`] if `gaps` include rows that cannot be recovered
/// individually from peers: rows of the control plane, or the rows that record the store's format
/// version and journal state.
fn check_essential_rows(gaps: &[Gap]) -> Result<(), SalvageError> {
    let lost = |what| Err(SalvageError::Essential(Damage::new(what)));
    if gaps.iter().any(|gap| gap.keyspace == Keyspace::Control) {
        return lost("rows of buckets, keys or the layout are lost");
    }
    let marks = [FORMAT_KEY, JOURNAL_KEY, OPENING_KEY, APPLIED_KEY];
    let has_mark = |gap: &Gap| {
        marks
            .iter()
            .any(|key| gap.contains(Keyspace::Environment, key))
    };
    if gaps.iter().any(has_mark) {
        return lost("the record of the journal is lost");
    }
    Ok(())
}

/// Reads the journal records that have not been applied to `source` into `memtable`. Returns the
/// journal's header and the journal position that the new tree must record once it contains those
/// records. Returns `None` if the tree has no journal. Lost records are added to `losses`.
pub(crate) fn replay(
    source: &impl RowView,
    journal: Option<&impl JournalFile>,
    memtable: &mut Memtable,
    losses: &mut Losses,
) -> Result<Option<(JournalHeader, ReplayStart)>, JournalError> {
    let Some(header) = marks::journal_of(source)? else {
        return Ok(None);
    };
    let journal = journal.ok_or(JournalError::Foreign)?;
    let known = marks::read(source, header)?;
    let (start, gap) = read_unapplied(journal, header, known, |record| memtable.insert(&record))?;
    if let Some(gap) = gap {
        losses.add_journal_gap(gap);
    }
    Ok(Some((header, start)))
}

/// Copies all rows of `keyspace` from `view` to `destination`, in batches. This is used for the
/// keyspaces that cannot be derived from the items. A row that fails its own checksum is skipped
/// and recorded in `losses`.
fn copy_keyspace(
    view: &impl RowView,
    keyspace: Keyspace,
    destination: &impl Tree,
    losses: &mut Losses,
) -> Result<(), SalvageError> {
    let mut low = Bound::Unbounded;
    loop {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for row in view.range(keyspace, (low, Bound::Unbounded), false)? {
            let (key, value) = row?;
            if !is_intact(keyspace, key, value) {
                losses.add_row(keyspace, key);
                continue;
            }
            batch.push((key.to_vec(), value.to_vec()));
            bytes += key.len() + value.len();
            if bytes >= CHECKPOINT_STEP_BYTES_MAX {
                break;
            }
        }

        let Some((last_key, _)) = batch.last() else {
            return Ok(());
        };
        low = Bound::Excluded(last_key.clone());
        destination.apply(&mut batch.iter().map(|(key, value)| RowChange {
            keyspace,
            key,
            value: Some(value),
        }))?;
    }
}

/// Returns whether a row passes its row-level checksum. Always returns `true` for the rows of the
/// control plane, which have no such checksum.
pub(crate) fn is_intact(keyspace: Keyspace, key: &[u8], value: &[u8]) -> bool {
    match keyspace {
        Keyspace::Shards => shards::shard_of(key).is_some_and(|shard| {
            if key == shards::key(shard) {
                value == shards::UNKNOWN || shards::decode(shard, value).is_some()
            } else {
                shards::decode_register(shard, value).is_some()
            }
        }),
        Keyspace::IdempotencyRecords => idempotency::decode(key, value).is_some(),
        Keyspace::History => Timelines::default().load_row(key, value).is_some(),
        _ => true,
    }
}

/// Marks each shard that has lost rows by replacing its metadata with [`shards::UNKNOWN`]. This
/// discards the shard clock. Otherwise the clock would imply that the lost values had been
/// overwritten, and the other replicas would delete them too.
fn mark_shards(losses: &Losses, destination: &impl Tree) -> Result<(), CommitError> {
    let keys: Vec<_> = losses.shards().map(shards::key).collect();
    destination.apply(&mut keys.iter().map(|key| RowChange {
        keyspace: Keyspace::Shards,
        key,
        value: Some(shards::UNKNOWN),
    }))
}
