//! The salvage of a damaged store: a copy of everything that can still be verified.
//!
//! Nothing is repaired inside a damaged tree. The salvage reads the intact rows, with the journal's
//! records on top, and writes them to a new tree. What a lost row means depends on its keyspace:
//!
//! | keyspace | after a loss |
//! |---|---|
//! | items, values, shards, outcomes | The shard is marked. It opens without its clock, and recovers from its other replicas. |
//! | names, buckets | They are recovered from the index and the summary. An item that stays without a name is lost. |
//! | index, unlisted partitions, expiries, deleted runs, summary | Nothing is lost: they are always derived from the items again. |
//! | history | Subscribers whose stamps name a lost row start over. |
//! | control | The salvage fails, because a node must not forget a permission or a Paxos promise. |
//!
//! The new tree continues the commit sequence of the old one. So peers do not conclude that the
//! whole node has lost data, and only the marked shards stop counting towards read quorums.
//! `docs/design/storage-faults.md` explains why that is safe.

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
use crate::keys::summary::IN_SYNC_KEY;
use crate::keys::{idempotency, shards};
use crate::lmdb::OpenError;
use crate::memtable::Memtable;
use crate::rows::{Keyspace, RowChange, RowView};
use crate::segments::SummaryChange;
use crate::timelines::Timelines;
use crate::tree::Tree;
use crate::{CommitError, Damage, StoreError, summary};
use std::ops::Bound;
use troupe_base::limits::CHECKPOINT_STEP_BYTES_MAX;

/// A range of keys in which a damaged tree may lack rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    pub keyspace: Keyspace,
    /// The first key.
    pub low: Vec<u8>,
    /// The first key after the gap; `None` if the gap extends to the end of the keyspace.
    pub high: Option<Vec<u8>>,
}

/// A salvage has failed. The damaged store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// Rows are lost without which the others cannot be used.
    #[error(transparent)]
    Essential(Damage),
    /// The journal cannot be replayed.
    #[error("journal: {0}")]
    Journal(#[from] JournalError),
    /// A row could not be read, although the damaged tree had delivered its page before.
    #[error("the disk returns different bytes for the same page ({0}): replace it")]
    Unreadable(#[from] StoreError),
    /// The new tree cannot be written.
    #[error("the copy cannot be written: {0}")]
    Unwritten(#[from] CommitError),
    /// The files of the new store cannot be created.
    #[error("the copy cannot be created: {0}")]
    Uncreated(#[source] Box<OpenError>),
    /// The disk cannot hold a second store.
    #[error(
        "its copy needs {needed_bytes} bytes of free space: free that much, and start the node again"
    )]
    NoSpace { needed_bytes: u64 },
    /// The store has been damaged again and again before the node had recovered.
    #[error(
        "the files of {0} earlier salvages are still kept in the folders `damaged-*`, so the disk \
         keeps failing: replace it. To try once more, move those folders elsewhere"
    )]
    Repeated(usize),
}

impl Gap {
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
/// `source` has the intact rows of the damaged tree, and lacks rows only within `gaps`. `journal`
/// is only read, and may be `None` if the tree has never had a journal. The destination gets the
/// rows of all of its records. It must then be opened in a new epoch, with an empty journal that
/// has the same header.
///
/// # Errors
/// [`SalvageError`]. The destination is then incomplete, and must be discarded.
pub fn copy(
    source: impl RowView,
    gaps: &[Gap],
    journal: Option<&impl JournalFile>,
    destination: &impl Tree,
) -> Result<Losses, SalvageError> {
    check_essential_rows(gaps)?;
    let mut memtable = Memtable::default();
    let replayed = replay(&source, journal, &mut memtable)?;
    let journalled_sums = SummaryChange::of_records(memtable.summaries())?;
    let view = JournalledSnapshot::over_memtable(memtable, source);

    let mut losses = Losses::default();
    let names = names::PartitionNames::recover(&view, gaps)?;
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
    losses.add_missing_items(&view, gaps, journalled_sums, &digests)?;
    losses.describe_gaps_of_items(&view, gaps, &names, &destination.view()?)?;
    losses.add_gaps_of_other_rows(gaps);
    mark_shards(&losses, destination)?;

    destination.apply(&mut std::iter::once(summary::completion_row().change()))?;
    marks::write_format(destination, environment::read_format(&view)?)?;
    if let Some((header, start)) = replayed {
        marks::write_opening(destination, header, start.openings)?;
        let applied = marks::encode_applied(start.applied, start.written);
        marks::apply(destination, std::iter::empty(), &applied)?;
    }
    Ok(losses)
}

/// Whether the damaged store is known to have a complete summary. A journal does not prove that,
/// because the first opening of a copy records its journal before it counts the partitions.
fn has_summary(view: &impl RowView, gaps: &[Gap]) -> Result<bool, StoreError> {
    let hides_row = |gap: &Gap| gap.contains(Keyspace::Environment, IN_SYNC_KEY);
    Ok(!gaps.iter().any(hides_row) && summary::is_complete(view)?)
}

/// Fails if `gaps` include rows that no peer can replace one by one.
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

/// Reads the records that `source` lacks into `memtable`. Returns the journal's header and the marks
/// of a tree that has those records, or `None` if the tree has no journal.
fn replay(
    source: &impl RowView,
    journal: Option<&impl JournalFile>,
    memtable: &mut Memtable,
) -> Result<Option<(JournalHeader, ReplayStart)>, JournalError> {
    let Some(header) = marks::journal_of(source)? else {
        return Ok(None);
    };
    let journal = journal.ok_or(JournalError::Foreign)?;
    let known = marks::read(source, header)?;
    let start = read_unapplied(journal, header, known, |record| memtable.insert(&record))?;
    Ok(Some((header, start)))
}

/// Copies the rows of a keyspace that is not derived from the items. A row that fails its own
/// checksum is dropped.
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

/// Checks a row against its own checksum. The rows of the control plane have none.
fn is_intact(keyspace: Keyspace, key: &[u8], value: &[u8]) -> bool {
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

/// Replaces the metadata of each shard that has lost rows with [`shards::UNKNOWN`]. Its old clock
/// would declare the lost values overwritten, and the other replicas would delete them.
fn mark_shards(losses: &Losses, destination: &impl Tree) -> Result<(), CommitError> {
    let keys: Vec<_> = losses.shards().map(shards::key).collect();
    destination.apply(&mut keys.iter().map(|key| RowChange {
        keyspace: Keyspace::Shards,
        key,
        value: Some(shards::UNKNOWN),
    }))
}
