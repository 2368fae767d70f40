//! The rows in which a tree records its journal: its identity, its openings, and how much of it is
//! applied.

use crate::journal::log::ReplayStart;
use crate::journal::{JournalError, JournalHeader, Lsn};
use crate::keys::environment::{self, APPLIED_KEY, FORMAT_KEY, JOURNAL_KEY, OPENING_KEY};
use crate::rows::{Keyspace, RowChange, RowView};
use crate::tree::Tree;
use crate::{CommitError, FailureCause, StoreError};
use troupe_base::format::FormatVersion;

/// The header of the tree's journal; `None` if it never had one.
pub(super) fn journal_of<T: Tree>(tree: &T) -> Result<Option<JournalHeader>, StoreError> {
    let view = tree.view()?;
    let numbers = numbers(&view, JOURNAL_KEY)?;
    // The two rows are written together. A tree that has lost one must not get a new, empty
    // journal.
    if numbers.is_some() != view.row(Keyspace::Environment, OPENING_KEY)?.is_some() {
        return Err(damaged());
    }
    Ok(numbers.map(|[environment, capacity]| JournalHeader {
        environment,
        capacity,
    }))
}

/// Reads where replay starts. Fails if the tree belongs to another journal.
pub(super) fn read<T: Tree>(tree: &T, header: JournalHeader) -> Result<ReplayStart, JournalError> {
    if journal_of(tree)?.is_some_and(|own| own != header) {
        return Err(JournalError::Foreign);
    }
    let view = tree.view()?;
    let [opening, sequence, written] = numbers(&view, APPLIED_KEY)?.unwrap_or_default();
    let [openings] = numbers(&view, OPENING_KEY)?.unwrap_or_default();
    Ok(ReplayStart {
        applied: Lsn { opening, sequence },
        written,
        openings,
    })
}

/// Records the journal's identity and the number of this opening.
pub(super) fn write_opening<T: Tree>(
    tree: &T,
    header: JournalHeader,
    opening: u64,
) -> Result<(), CommitError> {
    let journal = environment::encode_u64s([header.environment, header.capacity]);
    let opening = environment::encode_u64s([opening]);
    let rows = [mark(JOURNAL_KEY, &journal), mark(OPENING_KEY, &opening)];
    tree.apply(&mut rows.into_iter())
}

/// Records the format version of the tree and its journal.
pub(super) fn write_format(tree: &impl Tree, version: FormatVersion) -> Result<(), CommitError> {
    tree.apply(&mut std::iter::once(mark(
        FORMAT_KEY,
        &environment::encode_format(version),
    )))
}

/// Encodes the `applied` row: the last record that the tree holds completely, and the last of which
/// it may hold some rows.
pub(super) fn encode_applied(applied: Lsn, written: u64) -> Vec<u8> {
    environment::encode_u64s([applied.opening, applied.sequence, written])
}

/// Applies rows in one transaction with the `applied` row.
pub(super) fn apply<'r, T: Tree>(
    tree: &T,
    rows: impl Iterator<Item = RowChange<'r>>,
    applied: &'r [u8],
) -> Result<(), CommitError> {
    tree.apply(&mut rows.chain([mark(APPLIED_KEY, applied)]))
}

fn mark<'r>(key: &'r [u8], value: &'r [u8]) -> RowChange<'r> {
    RowChange {
        keyspace: Keyspace::Environment,
        key,
        value: Some(value),
    }
}

fn numbers<const N: usize>(
    view: &impl RowView,
    key: &[u8],
) -> Result<Option<[u64; N]>, StoreError> {
    let Some(row) = view.row(Keyspace::Environment, key)? else {
        return Ok(None);
    };
    environment::decode_u64s(row).map(Some).ok_or_else(damaged)
}

fn damaged() -> StoreError {
    StoreError::Unreadable(FailureCause::MarkDamaged.into())
}
