//! The metadata rows that link a tree to its journal: the journal's header, the number of times
//! that the store was opened, and the position of the last checkpoint.

use crate::journal::log::ReplayStart;
use crate::journal::{JournalError, JournalHeader, Lsn};
use crate::keys::environment::{self, APPLIED_KEY, FORMAT_KEY, JOURNAL_KEY, OPENING_KEY};
use crate::rows::{Keyspace, RowChange, RowView, damaged};
use crate::tree::Tree;
use crate::{CommitError, StoreError};
use troupe_base::format::FormatVersion;

/// Returns the journal header that is recorded in the tree, or `None` if the tree has never had a
/// journal.
pub(crate) fn journal_of(view: &impl RowView) -> Result<Option<JournalHeader>, StoreError> {
    Ok(
        numbers(view, JOURNAL_KEY)?.map(|[environment, capacity]| JournalHeader {
            environment,
            capacity,
        }),
    )
}

/// Reads from the tree the position at which journal replay starts. Fails with
/// `JournalError::Foreign` if the tree has recorded a journal header other than `header`.
pub(crate) fn read(
    view: &impl RowView,
    header: JournalHeader,
) -> Result<ReplayStart, JournalError> {
    if journal_of(view)?.is_some_and(|own| own != header) {
        return Err(JournalError::Foreign);
    }
    let [opening, sequence, written] = numbers(view, APPLIED_KEY)?.unwrap_or_default();
    let [openings] = numbers(view, OPENING_KEY)?.unwrap_or_default();
    Ok(ReplayStart {
        applied: Lsn { opening, sequence },
        written,
        openings,
    })
}

/// Stores the journal's header in the tree, together with `opening`, the number of times that the
/// store has been opened.
pub(crate) fn write_opening<T: Tree>(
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
pub(crate) fn write_format(tree: &impl Tree, version: FormatVersion) -> Result<(), CommitError> {
    tree.apply(&mut std::iter::once(mark(
        FORMAT_KEY,
        &environment::encode_format(version),
    )))
}

/// Encodes the `applied` row, which stores the checkpoint position. `applied` is the last journal
/// record that is fully in the tree, and `written` is the sequence number of the last record of
/// which the tree may contain some rows.
pub(crate) fn encode_applied(applied: Lsn, written: u64) -> Vec<u8> {
    environment::encode_u64s([applied.opening, applied.sequence, written])
}

/// Writes `rows` and the encoded checkpoint position `applied` to the tree, in one transaction.
pub(crate) fn apply<'r, T: Tree>(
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
    let numbers = environment::decode_u64s(row);
    numbers
        .map(Some)
        .ok_or_else(|| damaged(view, environment::NAME, key))
}
