//! Out-of-line values: large values have rows of their own, so that adding a sibling does not
//! rewrite them.
//!
//! A shard encodes an item with all values inline. The commit splits the large ones off: it keeps
//! those that are already stored, writes a row for each new one, and removes the rows of
//! overwritten ones. A snapshot reassembles the item and borrows each value from its row.

use super::StoreError;
use super::keys::items::{self, OutOfLineValue};
use super::keys::values;
use super::rows::{Keyspace, RowView, reported};
use std::borrow::Cow;
use troupe_base::limits::VALUE_WITH_ITEM_BYTES_MAX;
use troupe_causality::{Dot, Item, Value};

/// Whether the item has a value that is stored out of line.
pub(crate) fn has_out_of_line_values(item: &Item<'_>) -> bool {
    item.siblings().any(|(_, value)| is_out_of_line(value))
}

fn is_out_of_line(value: &Value<'_>) -> bool {
    value
        .bytes()
        .is_some_and(|bytes| bytes.len() > VALUE_WITH_ITEM_BYTES_MAX)
}

/// An item's row without its large values, and the changes to their rows.
pub(crate) struct SplitRow<'w> {
    /// The item's row; `None` if the inline encoding is stored unchanged.
    pub(crate) row: Option<Vec<u8>>,
    /// Value rows by key: `Some` inserts, `None` removes.
    pub(crate) values: Vec<(Vec<u8>, Option<&'w [u8]>)>,
}

/// Splits the large values off `row`, the new row for `key` (`None` if the item is removed). `view`
/// is the state before the commit. `replaces_out_of_line` is set if the stored row may have
/// out-of-line values.
///
/// # Errors
/// [`StoreError`] if the stored row cannot be read.
pub(crate) fn split<'w>(
    view: &impl RowView,
    key: &[u8],
    row: Option<&'w [u8]>,
    replaces_out_of_line: bool,
) -> Result<SplitRow<'w>, StoreError> {
    let stored = if replaces_out_of_line {
        stored_out_of_line(view, key)?
    } else {
        Vec::new()
    };
    let mut split = SplitRow {
        row: None,
        values: Vec::new(),
    };
    let mut kept = Vec::new();

    // A shorter row cannot contain a large value.
    let long = row.filter(|row| row.len() > VALUE_WITH_ITEM_BYTES_MAX);
    if let Some((changed, mut item)) = long.and_then(items::decode_inline) {
        let mut references = Vec::new();
        for (sibling, (dot, value)) in (0..).zip(item.siblings_mut()) {
            if !is_out_of_line(value) {
                continue;
            }
            let Some(Cow::Borrowed(inline)) = value.bytes_mut() else {
                continue;
            };
            let bytes = std::mem::take(inline);

            // A dot names one value for ever, so a value that is stored is not written again.
            let checksum = match stored.iter().find(|(other, _)| *other == dot) {
                Some((_, checksum)) => *checksum,
                None => {
                    split.values.push((values::key(key, dot), Some(bytes)));
                    crc32c::crc32c(bytes)
                }
            };
            kept.push(dot);
            references.push(OutOfLineValue { sibling, checksum });
        }
        if !references.is_empty() {
            split.row = Some(items::encode_out_of_line(key, changed, &references, &item));
        }
    }

    let gone = stored
        .iter()
        .map(|(dot, _)| *dot)
        .filter(|dot| !kept.contains(dot));
    split
        .values
        .extend(gone.map(|dot| (values::key(key, dot), None)));
    Ok(split)
}

/// The dots and checksums of the stored item's out-of-line values.
fn stored_out_of_line(view: &impl RowView, key: &[u8]) -> Result<Vec<(Dot, u32)>, StoreError> {
    let Some(row) = view.row(Keyspace::Items, key)? else {
        return Ok(Vec::new());
    };
    let (stored, references) = items::decode(key, row).map_err(|error| reported(view, error))?;
    let dots: Vec<Dot> = stored.item.siblings().map(|(dot, _)| dot).collect();
    let with_dot =
        |value: OutOfLineValue| Some((*dots.get(value.sibling as usize)?, value.checksum));
    let values: Option<Vec<_>> = references.into_iter().map(with_dot).collect();
    values.ok_or_else(|| reported(view, items::corrupt(key)))
}

/// Loads the out-of-line values into the item stored under `key`.
///
/// # Errors
/// [`StoreError::Corrupt`] if one is missing or damaged; [`StoreError::Unreadable`].
pub(crate) fn load_values<'v>(
    view: &'v impl RowView,
    key: &[u8],
    item: &mut Item<'v>,
    references: &[OutOfLineValue],
) -> Result<(), StoreError> {
    let mut references = references.iter().peekable();
    for (number, (dot, value)) in (0..).zip(item.siblings_mut()) {
        let Some(OutOfLineValue { checksum, .. }) =
            references.next_if(|reference| reference.sibling == number)
        else {
            continue;
        };
        let row = view.row(Keyspace::Values, &values::key(key, dot))?;
        let intact = row.filter(|bytes| crc32c::crc32c(bytes) == *checksum);
        let (place, bytes) = value
            .bytes_mut()
            .zip(intact)
            .ok_or_else(|| reported(view, items::corrupt(key)))?;
        *place = Cow::Borrowed(bytes);
    }

    // A reference that is left names a sibling that the item lacks.
    if references.next().is_some() {
        Err(reported(view, items::corrupt(key)))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
