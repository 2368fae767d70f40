//! Deleting a range: tombstones that overwrite exactly what was read, so that a value which is written at the same time
//! survives.

use crate::range_read::core::{ItemFilter, ItemsReader};
use crate::range_read::cursor::Selection;
use troupe_base::ids::{KeyError, Partition, SortKey};
use troupe_causality::{Item, Value};
use troupe_shard::ItemWrite;
use troupe_store::range::KeyRange;

/// A reader of the items that a deletion of `range` has to overwrite: those that hold a value. The tombstones of a page
/// are written in one transaction before the next page is read.
pub fn deletion(range: KeyRange) -> ItemsReader {
    ItemsReader::new(Selection::Range(range), ItemFilter::default(), None)
}

/// The write that deletes an item as it was read.
///
/// # Errors
/// [`KeyError`] if a source holds a key that no item can have.
pub fn tombstone(partition: &Partition, sort_key: &str, item: &Item<'_>) -> Result<ItemWrite, KeyError> {
    Ok(ItemWrite {
        partition: partition.clone(),
        sort_key: SortKey::new(sort_key)?,
        context: item.token_context(),
        value: Value::Tombstone,
    })
}
