//! The items that a local copy returns, and the edits and ranges that it takes.

use std::sync::Arc;

use bytes::Bytes;

use crate::IndexKey;

/// The place of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemKey {
    /// The key of the item's partition.
    pub partition_key: String,
    /// The item's key within its partition.
    pub sort_key: String,
}

impl ItemKey {
    /// Creates the key of the item `sort_key` in the partition `partition_key`.
    pub fn new(partition_key: impl Into<String>, sort_key: impl Into<String>) -> Self {
        Self {
            partition_key: partition_key.into(),
            sort_key: sort_key.into(),
        }
    }
}

/// An item as the device sees it, including its unsent edits.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// The key of the item's partition.
    pub partition_key: Arc<str>,
    /// The item's key within its partition.
    pub sort_key: String,
    /// No value if the item does not exist, and several after a conflict that no merge function has resolved.
    pub values: Vec<Bytes>,
    /// The expiry time of each value in Unix seconds, or `None` for a value that does not expire.
    pub expires: Vec<Option<f64>>,
    /// Whether the item has an edit that the server has not confirmed.
    pub is_unsent: bool,
    /// The [`Basis::revision`] of this read.
    pub revision: u64,
}

impl Item {
    /// Returns the basis for an edit that replaces exactly the values of this read.
    pub fn basis(&self) -> Basis {
        Basis {
            values: self.values.clone(),
            expires: self.expires.clone(),
            revision: self.revision,
        }
    }
}

/// An item as the application has last seen it, by reading or writing it. An edit replaces only these values.
#[derive(Clone, Debug, PartialEq)]
pub struct Basis {
    /// The values that the application has seen.
    pub values: Vec<Bytes>,
    /// The expiry time of each value.
    pub expires: Vec<Option<f64>>,
    /// Orders this read among the changes of the local copy. The number has no other meaning.
    pub revision: u64,
}

/// Sets or deletes one item.
#[derive(Clone, Debug)]
pub struct Edit {
    /// The item's key within its partition.
    pub sort_key: String,
    /// The new value, or `None` to delete the item.
    pub value: Option<Bytes>,
    /// What the edit replaces. By default, that is what the application has last read or written through the same
    /// open local copy, and an item that it has neither read nor written is overwritten.
    pub based_on: Option<Basis>,
}

/// A range of sort keys, or of index keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Range<Key = String> {
    /// Only keys that begin with this prefix.
    pub prefix: Option<Key>,
    /// The first key. With `reverse`, this is the highest key.
    pub start: Option<Key>,
    /// The key before which the range ends.
    pub end: Option<Key>,
    /// Whether the keys are in descending order.
    pub reverse: bool,
    /// The maximum number of results.
    pub limit: Option<usize>,
}

impl<Key> Default for Range<Key> {
    fn default() -> Self {
        Self {
            prefix: None,
            start: None,
            end: None,
            reverse: false,
            limit: None,
        }
    }
}

/// An item under one of its keys in an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexEntry {
    /// The index key.
    pub key: IndexKey,
    /// The item.
    pub item: Item,
}

impl IndexEntry {
    /// Returns the position after which the next page of a query begins.
    pub fn position(&self) -> IndexPosition {
        IndexPosition {
            key: self.key.clone(),
            item: ItemKey::new(&*self.item.partition_key, &self.item.sort_key),
        }
    }
}

/// The position of an entry in an index. It stays valid if the entry is removed.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexPosition {
    /// The index key.
    pub key: IndexKey,
    /// The item, which orders entries with equal index keys.
    pub item: ItemKey,
}

/// A change in the queue of a change feed.
#[derive(Clone, Debug, PartialEq)]
pub struct QueuedChange {
    /// The change's place in the queue, with which it is acknowledged.
    pub sequence: u64,
    /// The item as it is now. It has no values if it was deleted.
    pub item: Item,
}
