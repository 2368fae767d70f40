//! [`LocalCopy`], the API for Rust applications, which drives the engine with the Rust client.

mod builders;
mod changes;
mod driver;
mod feed;
mod key_ring;
mod network;
mod partition;
mod receipts;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k2v_client::Bucket;
use tokio::sync::oneshot;

use crate::engine::Handle;
use crate::{
    Error, ErrorKind, Include, IndexEntry, IndexKey, IndexPosition, ItemKey, Options, Range,
    Result, Scope, Status, code,
};
pub use changes::{CHANGED_KEYS_MAX, Change, Changes};
use driver::{Command, Link};
pub use feed::ChangeFeed;
pub use key_ring::KeyRing;
pub use partition::LocalPartition;
pub use receipts::remove_receipts;

/// A copy of a partition, or of all partitions under a prefix, in an SQLite file. It works offline,
/// and syncs with the server on a thread of its own.
///
/// Each edit takes effect exactly once, and all devices converge to the same content. If the server
/// loses writes, the local copy writes back the items that it has.
///
/// The methods that are not `async` never wait for the network, but they can wait for the disk, as
/// the methods of [`std::fs`] do. The futures of the other methods work with any executor. Clones
/// share the local copy, which closes when the last clone and the last [`LocalPartition`] are
/// dropped.
#[derive(Clone)]
pub struct LocalCopy {
    open: Arc<OpenCopy>,
}

struct OpenCopy {
    handle: Handle,
    driver: Link,
}

/// One index of a [`LocalCopy`]. A query first waits until the index is built, and includes unsent
/// edits.
#[derive(Clone, Copy, Debug)]
pub struct LocalIndex<'a> {
    copy: &'a LocalCopy,
    name: &'a str,
}

impl LocalCopy {
    /// Opens the local copy of `scope` in the file `path`, or creates the file. The call makes no
    /// request.
    ///
    /// Give each user a separate file, because a file's unsent edits are sent with the credentials
    /// of whoever opens it. The local copy uses the settings and credentials of `bucket`, but has
    /// its own connections.
    pub fn open(
        bucket: &Bucket,
        scope: Scope,
        path: impl AsRef<Path>,
        options: Options,
    ) -> Result<Self> {
        let (handle, driver) = driver::start(bucket, scope, path.as_ref(), options)?;
        Ok(Self {
            open: Arc::new(OpenCopy { handle, driver }),
        })
    }

    /// Returns the items of one partition, which need not exist yet. If the partition is outside
    /// the local copy's scope, each call of the result fails.
    pub fn partition(&self, partition_key: impl Into<String>) -> LocalPartition {
        LocalPartition::new(self.clone(), partition_key.into())
    }

    /// Returns the keys of the partitions that have items on this device, in ascending order.
    pub fn partitions(&self) -> Result<Vec<String>> {
        self.handle().partitions()
    }

    /// Returns the index that was passed to [`Options::index`] with this name.
    pub fn index<'a>(&'a self, name: &'a str) -> LocalIndex<'a> {
        LocalIndex { copy: self, name }
    }

    /// Moves an item to another key, in the same or another partition. The server deletes the
    /// source only after it has stored the target, and keeps an edit that another device has made
    /// to the source in the meantime.
    pub fn move_item(&self, from: &ItemKey, to: &ItemKey) -> Result<()> {
        self.handle().move_item(from, to)
    }

    /// Changes which partitions the device holds, where `None` means all. An excluded partition is
    /// dropped only after its edits are sent.
    pub fn set_include(&self, include: Option<Include>) -> Result<()> {
        self.handle().set_include(include)
    }

    /// Returns the current sync status.
    pub fn status(&self) -> Status {
        self.handle().status()
    }

    /// Returns the keys of the items whose edits the server has not confirmed, oldest edit first.
    pub fn unsent(&self) -> Result<Vec<ItemKey>> {
        self.handle().unsent()
    }

    /// Returns a stream of the changes of items and of the status, which ends when the local copy
    /// closes.
    ///
    /// The first element comes at once, and says that any item may have changed. So a loop that
    /// runs a query for each element keeps a screen up to date.
    pub fn changes(&self) -> Changes {
        self.open.driver.subscribers.add()
    }

    /// Waits until the local copy has all changes made on the server before this call, and the
    /// server has confirmed every local edit. The call keeps waiting through outages and rate
    /// limiting.
    ///
    /// # Errors
    /// The code is [`code::TIMEOUT`] if `timeout` passes first, and [`code::UNSENT`] if edits are
    /// rejected or held back, which [`Status::refused`] lists. Errors such as [`ErrorKind::Denied`]
    /// end the call too. No error discards an edit.
    pub async fn sync(&self, timeout: Duration) -> Result<()> {
        let synced = self.ask(|reply| Command::Sync(timeout, reply)).await;
        synced.unwrap_or_else(|| Err(Error::closed()))
    }

    /// Stops syncing until [`resume`](Self::resume) is called. When the call returns, no file is
    /// locked and no socket is open, so that the operating system can freeze the application. Reads
    /// and edits still work.
    pub async fn suspend(&self) {
        self.ask(Command::Suspend).await;
    }

    /// Continues after [`suspend`](Self::suspend), and does what
    /// [`network_changed`](Self::network_changed) does.
    pub fn resume(&self) {
        self.open.driver.send(Command::Resume);
    }

    /// Drops all connections, ends every backoff, and connects again.
    pub fn network_changed(&self) {
        self.open.driver.send(Command::NetworkChanged);
    }

    /// Resolves the error [`code::UNKNOWN_STORE`] by merging the local copy's items with those of
    /// the bucket that it now reaches. To start over instead, call [`erase`](Self::erase).
    pub fn accept_store(&self) -> Result<()> {
        self.handle().accept_store()
    }

    /// Closes the local copy for all clones, and waits until its file and its connections are
    /// closed. Unsent edits stay in the file. Later calls fail with [`code::CLOSED`].
    pub async fn close(&self) -> Result<()> {
        self.handle().close()?;
        self.ask(Command::AwaitEnd).await;
        Ok(())
    }

    /// Deletes the file, and closes the local copy in all processes. The items on the server are
    /// not affected.
    ///
    /// # Errors
    /// The code is [`code::UNSENT`] if there are unsent edits and `discard_unsent` is false.
    pub async fn erase(&self, discard_unsent: bool) -> Result<()> {
        self.handle().erase(discard_unsent)?;
        self.ask(Command::AwaitEnd).await;
        crate::remove_erased(self.handle().path())
    }

    fn handle(&self) -> &Handle {
        &self.open.handle
    }

    /// Sends a command to the driver, and returns its reply, or `None` if the driver has ended.
    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        self.open.driver.send(command(reply));
        replied.await.ok()
    }
}

impl LocalIndex<'_> {
    /// Returns the entries in `range`, ordered by index key, partition key and sort key. To get the
    /// next page, pass the [position](IndexEntry::position) of the last entry as `after`.
    pub fn entries(
        &self,
        range: &Range<IndexKey>,
        after: Option<&IndexPosition>,
    ) -> Result<Vec<IndexEntry>> {
        self.copy.handle().index_entries(self.name, range, after)
    }

    /// Returns the number of entries in `range`.
    pub fn count(&self, range: &Range<IndexKey>) -> Result<u64> {
        self.copy.handle().index_count(self.name, range)
    }
}

impl std::fmt::Debug for LocalCopy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_tuple("LocalCopy")
            .field(&self.handle().path())
            .finish()
    }
}

impl Drop for OpenCopy {
    fn drop(&mut self) {
        // Closing fails only inside `update`, whose caller still has a reference to the local copy.
        let _ = self.handle.close();
    }
}

fn timed_out() -> Error {
    let message = "the sync did not finish in time, and the unsent edits stay on the device";
    Error::new(ErrorKind::Unavailable, code::TIMEOUT, message)
}
