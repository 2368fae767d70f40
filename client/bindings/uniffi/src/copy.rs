//! The local copy as a whole: opening, syncing, indexes and changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use troupe_local_copy::{self as local, IndexPosition, Range};

use crate::bucket::Bucket;
use crate::callbacks::{self, Indexer, Merger, PartitionFilter};
use crate::key_ring::KeyRing;
use crate::partition::LocalPartition;
use crate::records::{
    CopyChange, CopyScope, IndexEntry, ItemKey, KeyPart, StoredCopy, SyncStatus, converted,
    index_key,
};
use crate::{Result, blocking, in_runtime};

/// An index that is derived on the device. It is rebuilt if the file has it with another version.
#[derive(uniffi::Record)]
pub(crate) struct Index {
    name: String,
    version: u32,
    indexer: Arc<dyn Indexer>,
}

/// The arguments of `open`.
#[derive(uniffi::Record)]
pub(crate) struct CopyOptions {
    merge: Option<Arc<dyn Merger>>,
    include: Option<Arc<dyn PartitionFilter>>,
    indexes: Vec<Index>,
    encryption: Option<Arc<KeyRing>>,
    newest_first: bool,
    background: bool,
    device_id: Option<String>,
}

/// A copy of a partition or a prefix in an SQLite file. It works offline, and syncs on a thread of
/// its own. Each edit takes effect exactly once, and all devices converge to the same content. Open
/// each file only once.
#[derive(uniffi::Object)]
pub(crate) struct LocalCopy(local::LocalCopy);

#[uniffi::export]
impl LocalCopy {
    /// Implements `open`, which takes closures.
    #[uniffi::constructor]
    async fn open_with(
        bucket: Arc<Bucket>,
        scope: CopyScope,
        path: String,
        options: CopyOptions,
    ) -> Result<Self> {
        blocking(move || {
            Ok(Self(local::LocalCopy::open(
                &bucket.0,
                scope.into(),
                path,
                options.into(),
            )?))
        })
        .await
    }

    /// Returns the items of one partition, which need not exist yet.
    fn partition(&self, key: String) -> LocalPartition {
        LocalPartition(self.0.partition(key))
    }

    /// Returns the keys of the partitions that have items on this device.
    async fn partitions(&self) -> Result<Vec<String>> {
        self.run(|copy| copy.partitions()).await
    }

    /// Returns the index with this name.
    fn index(&self, name: String) -> LocalIndex {
        LocalIndex {
            copy: Self(self.0.clone()),
            name,
        }
    }

    /// Moves an item, also to another partition. The server deletes the source only after it has
    /// stored the target.
    async fn move_item(&self, from: ItemKey, to: ItemKey) -> Result<()> {
        self.run(move |copy| copy.move_item(&from, &to)).await
    }

    /// Implements `setInclude`, which takes a closure.
    async fn set_filter(&self, filter: Option<Arc<dyn PartitionFilter>>) -> Result<()> {
        self.run(|copy| copy.set_include(filter.map(callbacks::include_with)))
            .await
    }

    /// Returns the current sync status.
    async fn status(&self) -> Result<SyncStatus> {
        self.run(|copy| Ok(copy.status().into())).await
    }

    /// Returns the keys of the items whose edits the server has not confirmed, oldest edit first.
    async fn unsent(&self) -> Result<Vec<ItemKey>> {
        self.run(|copy| copy.unsent()).await
    }

    /// Implements `changes`.
    fn subscribe(&self) -> Subscription {
        Subscription {
            changes: Mutex::new(self.0.changes()),
            is_cancelled: watch::Sender::new(false),
        }
    }

    /// Waits until the local copy has all earlier changes of the server, and the server has
    /// confirmed every edit. Throws with the code `Timeout` if `timeout` passes first, and with
    /// `Unsent` if edits are rejected or held back.
    async fn sync(&self, timeout: Duration) -> Result<()> {
        Ok(self.0.sync(timeout).await?)
    }

    /// Stops syncing until `resume` is called. When the call returns, no file is locked and no
    /// socket is open.
    async fn suspend(&self) {
        self.0.suspend().await;
    }

    /// Continues after `suspend`, without any backoff.
    fn resume(&self) {
        self.0.resume();
    }

    /// Drops all connections, ends every backoff, and connects again.
    fn network_changed(&self) {
        self.0.network_changed();
    }

    /// Resolves the error `UnknownStore` by merging the local copy's items with those of the bucket
    /// that it now reaches.
    async fn accept_store(&self) -> Result<()> {
        self.run(|copy| copy.accept_store()).await
    }

    /// Closes the file and the connections. Unsent edits stay in the file. Later calls throw with
    /// the code `Closed`.
    async fn shutdown(&self) -> Result<()> {
        let copy = self.0.clone();
        in_runtime(async move { copy.close().await }).await
    }

    /// Deletes the file. Throws with the code `Unsent` if there are unsent edits, unless they are
    /// to be discarded.
    #[uniffi::method(default(discard_unsent = false))]
    async fn erase(&self, discard_unsent: bool) -> Result<()> {
        let copy = self.0.clone();
        in_runtime(async move { copy.erase(discard_unsent).await }).await
    }
}

impl LocalCopy {
    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(local::LocalCopy) -> local::Result<T> + Send + 'static,
    ) -> Result<T> {
        let copy = self.0.clone();
        blocking(|| Ok(call(copy)?)).await
    }
}

/// One index of a local copy. A query first waits until the index is built, and includes unsent
/// edits.
#[derive(uniffi::Object)]
pub(crate) struct LocalIndex {
    copy: LocalCopy,
    name: String,
}

#[uniffi::export]
impl LocalIndex {
    /// Returns the entries in a range of index keys. To get the next page, pass the last entry as
    /// `after`.
    #[uniffi::method(default(prefix = None, start = None, end = None, reverse = false, limit = None, after = None))]
    async fn entries(
        &self,
        prefix: Option<Vec<KeyPart>>,
        start: Option<Vec<KeyPart>>,
        end: Option<Vec<KeyPart>>,
        reverse: bool,
        limit: Option<u32>,
        after: Option<IndexEntry>,
    ) -> Result<Vec<IndexEntry>> {
        let range = Range {
            reverse,
            limit: limit.map(|limit| limit as usize),
            ..index_range(prefix, start, end)
        };
        let after = after.map(|entry| IndexPosition {
            key: index_key(entry.key),
            item: entry.item.key,
        });
        let name = self.name.clone();
        self.copy
            .run(move |copy| {
                copy.index(&name)
                    .entries(&range, after.as_ref())
                    .map(converted)
            })
            .await
    }

    /// Returns the number of entries in a range of index keys.
    #[uniffi::method(default(prefix = None, start = None, end = None))]
    async fn count(
        &self,
        prefix: Option<Vec<KeyPart>>,
        start: Option<Vec<KeyPart>>,
        end: Option<Vec<KeyPart>>,
    ) -> Result<u64> {
        let name = self.name.clone();
        self.copy
            .run(move |copy| copy.index(&name).count(&index_range(prefix, start, end)))
            .await
    }
}

/// One reader's changes, from which the Kotlin and Swift layers make a `Flow` and an
/// `AsyncSequence`.
#[derive(uniffi::Object)]
pub(crate) struct Subscription {
    changes: Mutex<local::Changes>,
    is_cancelled: watch::Sender<bool>,
}

#[uniffi::export]
impl Subscription {
    /// Waits for the next change. There is none after `cancel`, or if the local copy is closed.
    async fn next(&self) -> Option<CopyChange> {
        let mut is_cancelled = self.is_cancelled.subscribe();
        let mut changes = self.changes.lock().await;
        tokio::select! {
            biased;
            _ = is_cancelled.wait_for(|is_cancelled| *is_cancelled) => None,
            change = changes.recv() => change.map(Into::into),
        }
    }

    /// Ends the waiting call of `next`, which cancelling its task does not do in Swift.
    fn cancel(&self) {
        self.is_cancelled.send_replace(true);
    }
}

/// Returns the local copies in a directory.
#[uniffi::export]
async fn list_local_copies(directory: String) -> Result<Vec<StoredCopy>> {
    blocking(move || Ok(converted(local::list_all(directory.as_ref())?))).await
}

/// Erases all local copies in a directory, as signing out requires. Throws with the code `Unsent`
/// and erases nothing if there are unsent edits, unless they are to be discarded.
#[uniffi::export(default(discard_unsent = false))]
async fn erase_local_copies(directory: String, discard_unsent: bool) -> Result<()> {
    blocking(move || Ok(local::erase_all(directory.as_ref(), discard_unsent)?)).await
}

fn index_range(
    prefix: Option<Vec<KeyPart>>,
    start: Option<Vec<KeyPart>>,
    end: Option<Vec<KeyPart>>,
) -> Range<local::IndexKey> {
    Range {
        prefix: prefix.map(index_key),
        start: start.map(index_key),
        end: end.map(index_key),
        ..Range::all()
    }
}

impl From<CopyOptions> for local::Options {
    fn from(options: CopyOptions) -> Self {
        let indexes = options.indexes.into_iter().map(|index| {
            let version = index.version.into();
            let keys = callbacks::keys_with(index.indexer);
            (index.name, local::Index { version, keys })
        });
        let plaintext = Self {
            merge: options.merge.map(callbacks::merge_with),
            include: options.include.map(callbacks::include_with),
            indexes: indexes.collect(),
            newest_first: options.newest_first,
            background: options.background,
            device_id: options.device_id,
            ..Self::default()
        };
        match options.encryption {
            Some(ring) => plaintext.encryption(&ring.0),
            None => plaintext,
        }
    }
}
