//! The reads and edits of the items of one partition.

use bytes::Bytes;
use k2v_client::TryIntoData;
use serde::de::DeserializeOwned;

use super::LocalCopy;
use crate::{Basis, Edit, Error, Item, Range, Result};

/// The items of one partition of a [`LocalCopy`], including their unsent edits.
///
/// An edit is on disk when its method returns. If the disk is full, the method fails with the code
/// [`DEVICE_FULL`](crate::code::DEVICE_FULL) and changes nothing.
#[derive(Clone, Debug)]
pub struct LocalPartition {
    copy: LocalCopy,
    key: String,
}

impl LocalPartition {
    pub(super) fn new(copy: LocalCopy, key: String) -> Self {
        Self { copy, key }
    }

    /// Returns the partition key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Reads an item. A missing item has no values.
    pub fn get(&self, sort_key: &str) -> Result<Item> {
        self.copy.handle().get(&self.key, sort_key)
    }

    /// Returns an item for each of `sort_keys` in order, including items that do not exist.
    pub fn get_many(&self, sort_keys: &[impl AsRef<str>]) -> Result<Vec<Item>> {
        self.copy.handle().get_many(&self.key, sort_keys)
    }

    /// Returns the existing items in `range`, ordered by the bytes of their sort keys.
    pub fn entries(&self, range: &Range) -> Result<Vec<Item>> {
        self.copy.handle().entries(&self.key, range)
    }

    /// Returns what [`entries`](Self::entries) would, without counting as the read on which a later
    /// [`set`](Self::set) is based.
    pub fn peek(&self, range: &Range) -> Result<Vec<Item>> {
        self.copy.handle().peek(&self.key, range)
    }

    /// Replaces the values of an item that the application has last read or written, or overwrites
    /// an item that it has neither read nor written. A change that has arrived since goes to the
    /// merge function, or stays as a sibling.
    ///
    /// Use [`replace`](Self::replace) if other code may read the item between your read and your
    /// edit.
    pub fn set(&self, sort_key: impl Into<String>, value: impl TryIntoData) -> Result<()> {
        self.set_many([Edit::set(sort_key, value)?]).map(drop)
    }

    /// Deletes the values of an item that [`set`](Self::set) would replace.
    pub fn delete(&self, sort_key: impl Into<String>) -> Result<()> {
        self.set_many([Edit::delete(sort_key)]).map(drop)
    }

    /// Replaces exactly the values of `item` with `value`, or deletes them if `value` is `None`.
    /// Also updates `item`, so that a form can be saved several times.
    pub fn replace(&self, item: &mut Item, value: Option<Bytes>) -> Result<()> {
        if *item.partition_key != self.key {
            return Err(Error::invalid(
                "the item to replace is from another partition",
            ));
        }
        if let Some(Some(basis)) = self.set_many([Edit::replace(item, value)])?.pop() {
            item.rebase(basis);
        }
        Ok(())
    }

    /// Makes several edits with one disk commit. The server applies them together or not at all,
    /// unless they exceed one transaction. It then applies the deletions only after all writes.
    ///
    /// Returns the basis for the next edit of each item, or `None` if the edit has changed nothing.
    pub fn set_many(&self, edits: impl IntoIterator<Item = Edit>) -> Result<Vec<Option<Basis>>> {
        self.copy
            .handle()
            .edit(&self.key, edits.into_iter().collect())
    }

    /// Atomically replaces an item with the result of `change`, or deletes the item if the result
    /// is `None`. The item keeps its expiry. `change` runs once, and must not use the local copy.
    pub fn update(
        &self,
        sort_key: &str,
        change: impl FnOnce(Item) -> Result<Option<Bytes>>,
    ) -> Result<()> {
        self.copy.handle().update(&self.key, sort_key, change)
    }

    /// Discards an item's unsent edits. If they have already reached the server, they are undone
    /// there too.
    pub fn revert(&self, sort_key: &str) -> Result<()> {
        self.copy.handle().revert(&self.key, sort_key)
    }

    /// Removes from the server the values for which an item is reported as
    /// [`UNREADABLE`](crate::code::UNREADABLE). If the item has no readable value there, this
    /// device's value or deletion replaces them.
    pub fn discard_unreadable(&self, sort_key: &str) -> Result<()> {
        self.copy.handle().discard_unreadable(&self.key, sort_key)
    }
}

impl Item {
    /// Returns the item's only value, or `None` if the item does not exist.
    ///
    /// # Errors
    /// The kind is [`Conflict`](crate::ErrorKind::Conflict) if the item has several values.
    pub fn value(&self) -> Result<Option<&Bytes>> {
        match self.values.len() {
            0 | 1 => Ok(self.values.first()),
            count => Err(k2v_client::Error::Conflict { count }.into()),
        }
    }

    /// Makes the item show an edit for which [`LocalPartition::set_many`] has returned `basis`, so
    /// that the next edit can be based on the item.
    pub fn rebase(&mut self, basis: Basis) {
        self.values = basis.values;
        self.expires = basis.expires;
        self.revision = basis.revision;
        self.is_unsent = true;
    }

    /// Parses the item's only [value](Self::value) as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        let parsed = self.value()?.map(|value| serde_json::from_slice(value));
        Ok(parsed.transpose().map_err(k2v_client::Error::Json)?)
    }
}
