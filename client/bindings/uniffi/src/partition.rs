//! The reads and edits of the items of one partition.

use std::sync::Arc;

use troupe_local_copy::{self as local, Bytes, Range};

use crate::callbacks::Updater;
use crate::records::{ItemEdit, LocalItem, converted};
use crate::{Result, blocking};

/// The items of one partition of a local copy. No call waits for the network, and an edit is on
/// disk when its call returns.
#[derive(uniffi::Object)]
pub(crate) struct LocalPartition(pub(crate) local::LocalPartition);

#[uniffi::export]
impl LocalPartition {
    /// Reads an item. A missing item has no values.
    async fn get(&self, sort_key: String) -> Result<LocalItem> {
        self.run(move |items| items.get(&sort_key).map(Into::into))
            .await
    }

    /// Returns an item for each sort key in order, including items that do not exist.
    async fn get_many(&self, sort_keys: Vec<String>) -> Result<Vec<LocalItem>> {
        self.run(move |items| items.get_many(&sort_keys).map(converted))
            .await
    }

    /// Returns the existing items from `start` up to, but not including, `end`. With `reverse`,
    /// `start` is the highest key.
    #[uniffi::method(default(prefix = None, start = None, end = None, reverse = false, limit = None))]
    async fn entries(
        &self,
        prefix: Option<String>,
        start: Option<String>,
        end: Option<String>,
        reverse: bool,
        limit: Option<u32>,
    ) -> Result<Vec<LocalItem>> {
        let limit = limit.map(|limit| limit as usize);
        let range = Range {
            prefix,
            start,
            end,
            reverse,
            limit,
        };
        self.run(move |items| items.entries(&range).map(converted))
            .await
    }

    /// Replaces the values that the application has last read or written. A change that has arrived
    /// since goes to the merge function, or stays as a sibling. Use `replace` if other code may
    /// read the item in between.
    async fn set(&self, sort_key: String, value: Vec<u8>) -> Result<()> {
        self.run(|items| items.set(sort_key, value)).await
    }

    /// Deletes the values that `set` would replace.
    async fn delete(&self, sort_key: String) -> Result<()> {
        self.run(|items| items.delete(sort_key)).await
    }

    /// Replaces exactly the values of `item`, or deletes them if there is no `value`. Returns the
    /// item on which to base the next edit.
    async fn replace(&self, item: LocalItem, value: Option<Vec<u8>>) -> Result<LocalItem> {
        self.run(|items| {
            let mut item = item.try_into()?;
            items.replace(&mut item, value.map(Bytes::from))?;
            Ok(item.into())
        })
        .await
    }

    /// Makes several edits with one disk commit. The server applies them together, unless they
    /// exceed one transaction.
    async fn set_many(&self, edits: Vec<ItemEdit>) -> Result<()> {
        self.run(|items| {
            let edits = edits.into_iter().map(|edit| edit.in_partition(items.key()));
            items
                .set_many(edits.collect::<local::Result<Vec<_>>>()?)
                .map(drop)
        })
        .await
    }

    /// Implements `update`, which takes a closure.
    async fn update_with(&self, sort_key: String, updater: Arc<dyn Updater>) -> Result<()> {
        self.run(move |items| {
            items.update(&sort_key, |item| {
                Ok(updater.change(item.into())?.map(Bytes::from))
            })
        })
        .await
    }

    /// Discards an item's unsent edits.
    async fn revert(&self, sort_key: String) -> Result<()> {
        self.run(move |items| items.revert(&sort_key)).await
    }

    /// Removes the values of an item that cannot be decrypted, also on the server.
    async fn discard_unreadable(&self, sort_key: String) -> Result<()> {
        self.run(move |items| items.discard_unreadable(&sort_key))
            .await
    }
}

impl LocalPartition {
    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(local::LocalPartition) -> local::Result<T> + Send + 'static,
    ) -> Result<T> {
        let items = self.0.clone();
        blocking(|| Ok(call(items)?)).await
    }
}
