//! Out-of-line values: large values have rows of their own, so that adding a sibling does not rewrite them.
//!
//! A shard encodes an item with all values inline. The commit splits the large ones off: it keeps those that are
//! already stored, writes a row for each new one, and removes the rows of overwritten ones. A snapshot reassembles the
//! item and borrows each value from its row.

use super::StoreError;
use super::keys::items::{self, Apart};
use super::keys::values;
use super::rows::{Keyspace, RowView};
use crate::causality::{Dot, Item, Value};
use crate::limits::VALUE_WITH_ITEM_BYTES_MAX;
use std::borrow::Cow;

/// Whether the item has a value that is stored out of line.
pub(crate) fn has_apart(item: &Item<'_>) -> bool {
    item.siblings().any(|(_, value)| is_apart(value))
}

fn is_apart(value: &Value<'_>) -> bool {
    value.bytes().is_some_and(|bytes| bytes.len() > VALUE_WITH_ITEM_BYTES_MAX)
}

/// An item's row without its large values, and the changes to their rows.
pub(crate) struct Split<'w> {
    /// The item's row; `None` if the inline encoding is stored unchanged.
    pub(crate) row: Option<Vec<u8>>,
    /// Value rows by key: `Some` inserts, `None` removes.
    pub(crate) values: Vec<(Vec<u8>, Option<&'w [u8]>)>,
}

/// Splits the large values off `row`, the new row for `key` (`None` if the item is removed). `view` is the state before
/// the commit. `replaces_apart` is set if the stored row may have out-of-line values.
///
/// # Errors
/// [`StoreError::Unreadable`].
pub(crate) fn split<'w>(
    view: &impl RowView,
    key: &[u8],
    row: Option<&'w [u8]>,
    replaces_apart: bool,
) -> Result<Split<'w>, StoreError> {
    let stored = if replaces_apart { stored_apart(view, key)? } else { Vec::new() };
    let mut split = Split { row: None, values: Vec::new() };
    let mut kept = Vec::new();
    // A shorter row cannot contain a large value.
    let long = row.filter(|row| row.len() > VALUE_WITH_ITEM_BYTES_MAX);
    if let Some((changed, mut item)) = long.and_then(items::decode_whole) {
        let mut apart = Vec::new();
        for (sibling, (dot, value)) in (0..).zip(item.siblings_mut()) {
            let Value::Bytes(Cow::Borrowed(bytes)) = *value else { continue };
            if !is_apart(value) {
                continue;
            }
            let checksum = match stored.iter().find(|(other, _)| *other == dot) {
                Some((_, checksum)) => *checksum,
                None => {
                    split.values.push((values::key(key, dot), Some(bytes)));
                    crc32c::crc32c(bytes)
                }
            };
            kept.push(dot);
            apart.push(Apart { sibling, checksum });
            *value = Value::Bytes(Cow::Borrowed(&[]));
        }
        if !apart.is_empty() {
            split.row = Some(items::encode_apart(key, changed, &apart, &item));
        }
    }
    let gone = stored.iter().map(|(dot, _)| *dot).filter(|dot| !kept.contains(dot));
    split.values.extend(gone.map(|dot| (values::key(key, dot), None)));
    Ok(split)
}

/// The dots and checksums of the stored item's out-of-line values. A damaged row yields none: its value rows are
/// leaked, which only costs space.
fn stored_apart(view: &impl RowView, key: &[u8]) -> Result<Vec<(Dot, u32)>, StoreError> {
    let Some(row) = view.row(Keyspace::Items, key)? else { return Ok(Vec::new()) };
    let Ok((stored, apart)) = items::decode(key, row) else { return Ok(Vec::new()) };
    let dots: Vec<Dot> = stored.item.siblings().map(|(dot, _)| dot).collect();
    let with_dot = |apart: Apart| Some((*dots.get(apart.sibling as usize)?, apart.checksum));
    Ok(apart.into_iter().filter_map(with_dot).collect())
}

/// Loads the out-of-line values into the item stored under `key`.
///
/// # Errors
/// [`StoreError::Corrupt`] if one is missing or damaged; [`StoreError::Unreadable`].
pub(crate) fn put_together<'v>(
    view: &'v impl RowView,
    key: &[u8],
    item: &mut Item<'v>,
    apart: &[Apart],
) -> Result<(), StoreError> {
    let mut apart = apart.iter().peekable();
    for (number, (dot, value)) in (0..).zip(item.siblings_mut()) {
        let Some(Apart { checksum, .. }) = apart.next_if(|apart| apart.sibling == number) else { continue };
        let row = view.row(Keyspace::Values, &values::key(key, dot))?;
        let intact = row.filter(|bytes| crc32c::crc32c(bytes) == *checksum);
        *value = Value::Bytes(Cow::Borrowed(intact.ok_or_else(|| items::corrupt(key))?));
    }
    if apart.next().is_some() { Err(items::corrupt(key)) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
