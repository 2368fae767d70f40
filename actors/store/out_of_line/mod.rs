//! Out-of-line values: a large value is stored in a separate row, so that adding a sibling to its
//! item does not rewrite the value.
//!
//! A shard encodes an item with all values inline, and the commit then splits off the large values.
//! It keeps the values that are already stored, writes a row for each new value, and removes the
//! rows of overwritten values. A read snapshot reassembles the item, and borrows each large value
//! from its row.

use super::StoreError;
use super::keys::items::{self, OutOfLineValue};
use super::keys::values;
use super::rows::{Keyspace, RowView, reported};
use std::borrow::Cow;
use troupe_base::limits::VALUE_WITH_ITEM_BYTES_MAX;
use troupe_causality::{Dot, Item, Value};

/// Returns whether the item has a value larger than [`VALUE_WITH_ITEM_BYTES_MAX`], which is stored
/// in a separate row.
pub(crate) fn has_out_of_line_values(item: &Item<'_>) -> bool {
    item.siblings().any(|(_, value)| is_out_of_line(value))
}

fn is_out_of_line(value: &Value<'_>) -> bool {
    value
        .bytes()
        .is_some_and(|bytes| bytes.len() > VALUE_WITH_ITEM_BYTES_MAX)
}

/// The result of splitting the large values off an item: the item's remaining row, and the changes
/// to the separate rows of those values.
pub(crate) struct SplitRow<'w> {
    /// The item's row with references in place of the large values, or `None` if the original row
    /// needs no change.
    pub(crate) row: Option<Vec<u8>>,
    /// The changes to the rows of large values, as pairs of key and value. `Some` inserts a row,
    /// and `None` removes it.
    pub(crate) values: Vec<(Vec<u8>, Option<&'w [u8]>)>,
}

/// Moves the large values of an item into separate rows, and removes the separate rows of values
/// that the item no longer has.
///
/// `row` is the item's new row for `key` with all values inline, or `None` if the item is being
/// removed. `view` is the state before the commit. `replaces_out_of_line` must be set if the
/// currently stored item may have out-of-line values.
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

            // A dot always identifies the same value, so a value that is already stored is not
            // written again.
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

/// Returns the dot and the checksum of each out-of-line value of the item that is stored under
/// `key`. The result is empty if there is no such item.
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

/// Reads the large values that `references` point to from their separate rows, verifies their
/// checksums, and inserts them into `item`. `key` is the key of the item's row.
///
/// # Errors
/// [`StoreError::Corrupt`] if a value is missing or damaged. [`StoreError::Unreadable`] if the read
/// fails.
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

    // An unused reference points to a sibling that the item does not have, so the row is corrupt.
    if references.next().is_some() {
        Err(reported(view, items::corrupt(key)))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
