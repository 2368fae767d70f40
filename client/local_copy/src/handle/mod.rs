//! The application's calls. None of them waits for the network.

pub(crate) mod callbacks;
mod edits;
mod queries;
mod reads;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::encryption::RING_PARTITION;
use crate::engine::{CallbackFailure, Host};
use crate::file::disk::Disk;
use crate::file::leadership::Candidacy;
use crate::file::refusals;
use crate::file::rows::Snapshot;
use crate::file::state::Rank;
use crate::file::step::{PartitionStep, Step};
use crate::rules::seen::Seen;
use crate::{Error, Include, Options, Result, Scope, Status, code};

/// The application's side of an open local copy. Clones refer to the same local copy, and threads may share them.
///
/// An edit is on the disk when its method returns. If the disk is full, the method fails with the code `DeviceFull` and
/// changes nothing. The local copy can still be opened, read and erased then.
#[derive(Clone)]
pub struct Handle(pub(crate) Arc<OpenCopy>);

/// Identifies a call of [`Handle::sync`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SyncId(pub u64);

/// What the application's threads and the engine share.
pub(crate) struct OpenCopy {
    pub(crate) scope: Scope,
    pub(crate) options: Options,
    pub(crate) disk: Arc<Disk>,
    pub(crate) candidacy: Candidacy,
    pub(crate) control: Mutex<Control>,
    host: Arc<dyn Host>,
    seen: Mutex<Seen>,
}

/// What the application has asked of the engine. It is kept only in memory.
#[derive(Default)]
pub(crate) struct Control {
    /// The waiting calls of `sync`, each with its number in the file.
    pub(crate) sync_calls: BTreeMap<SyncId, u64>,
    pub(crate) include: Option<Include>,
    /// Counts the calls after which the engine starts all of its work over.
    pub(crate) interruptions: u64,
    pub(crate) is_suspended: bool,
    /// Whether a call of `suspend` waits for its confirmation.
    pub(crate) awaits_suspension: bool,
    /// This process's rank. It drops only while the process leads, because only then can its requests be denied.
    pub(crate) rank: Rank,
    pub(crate) is_leading: bool,
    /// The number of queries that are bringing an index up to date.
    pub(crate) indexing_queries: usize,
    pub(crate) callback_failures: Vec<CallbackFailure>,
}

impl OpenCopy {
    pub(crate) fn new(
        scope: Scope,
        options: Options,
        disk: Disk,
        candidacy: Candidacy,
        host: Arc<dyn Host>,
    ) -> Self {
        let copy = Self {
            control: Mutex::new(Control {
                include: options.include.clone(),
                ..Control::default()
            }),
            scope,
            options,
            disk: Arc::new(disk),
            candidacy,
            host,
            seen: Mutex::default(),
        };
        copy.restore_rank();
        copy
    }

    pub(crate) fn best_rank(&self) -> Rank {
        if self.lacks_key() {
            Rank::CannotRead
        } else if self.options.merge.is_some() {
            Rank::Full
        } else {
            Rank::CannotMerge
        }
    }

    /// Returns whether the file is encrypted, but was opened without its key ring.
    pub(crate) fn lacks_key(&self) -> bool {
        self.options.encryption.is_none() && self.disk.header().key_rings.is_some()
    }

    /// Returns whether a partition contains a key ring, which an encrypted local copy would take for an unreadable item.
    pub(crate) fn is_ring(&self, partition_key: &str) -> bool {
        partition_key.ends_with(RING_PARTITION) && self.disk.header().key_rings.is_some()
    }

    /// Resets the rank of this process unless it leads, so that it can take over and try its credentials again.
    pub(crate) fn restore_rank(&self) {
        let mut control = self.control.lock();
        if !control.is_leading {
            control.rank = self.best_rank();
        }
    }

    /// Tells the process that syncs the file about a call of `sync`, and returns the number of that call.
    pub(crate) fn ask_for_sync(&self) -> Result<u64> {
        self.disk.write(|step| {
            step.retry(refusals::PASSING)?;
            step.retry(&[code::UNDELIVERABLE])?;
            step.header.asked += 1;
            Ok(step.header.asked)
        })
    }

    /// Runs a step for the application, and wakes the engine if there is anything to announce or to do.
    fn read<T>(&self, action: impl FnOnce(Snapshot<'_>) -> Result<T>) -> Result<T> {
        self.waking(self.disk.read(action))
    }

    fn write<T>(&self, action: impl FnOnce(&mut Step<'_>) -> Result<T>) -> Result<T> {
        self.waking(self.disk.write(action))
    }

    fn waking<T>(&self, result: T) -> T {
        if self.disk.has_news() {
            self.host.wake();
        }
        result
    }

    fn instruct(&self, change: impl FnOnce(&mut Control)) {
        change(&mut self.control.lock());
        self.host.wake();
    }

    fn check_partition(&self, partition_key: &str) -> Result<()> {
        if self.is_ring(partition_key) {
            return Err(Error::invalid(format!(
                "partition keys that end with {RING_PARTITION} are reserved for key rings"
            )));
        }
        if self.scope.covers(partition_key) {
            return Ok(());
        }
        let scope = self.scope.key();
        Err(Error::invalid(format!(
            "the partition {partition_key:?} is outside the local copy of {scope:?}"
        )))
    }
}

impl Handle {
    /// Returns the partitions that the local copy covers.
    pub fn scope(&self) -> &Scope {
        &self.0.scope
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.0.disk.path
    }

    /// Returns the sync status, also after the local copy is closed.
    pub fn status(&self) -> Status {
        self.0.disk.status()
    }

    /// Begins a sync, which ends with [`Effect::Synced`](crate::engine::Effect::Synced) once the local copy has all
    /// changes that the server had at this call, and the server has confirmed every edit.
    ///
    /// If edits are rejected or held back, everything else is synced, and the call ends with the code `Unsent`. It keeps
    /// waiting through outages and rate limiting, and ends with any other error.
    pub fn sync(&self) -> Result<SyncId> {
        self.0.restore_rank();
        let number = self.0.waking(self.0.ask_for_sync())?;
        self.0
            .instruct(|control| _ = control.sync_calls.insert(SyncId(number), number));

        // The engine may have ended before it could see the call.
        if self.0.disk.is_closed()
            && self
                .0
                .control
                .lock()
                .sync_calls
                .remove(&SyncId(number))
                .is_some()
        {
            return Err(Error::closed());
        }
        Ok(SyncId(number))
    }

    /// Abandons a call of [`sync`](Self::sync). A local copy without `background` stops syncing after its last call.
    pub fn cancel_sync(&self, id: SyncId) {
        self.0
            .instruct(|control| _ = control.sync_calls.remove(&id));
    }

    /// Changes which partitions of a prefix the device holds. An excluded partition is dropped once its edits are sent.
    ///
    /// The choice takes effect while this process syncs the file, and is not stored.
    pub fn set_include(&self, mut include: Option<Include>) -> Result<()> {
        if matches!(self.0.scope, Scope::Partition(_)) {
            return Err(Error::invalid(
                "only the local copy of a prefix can choose its partitions",
            ));
        }
        self.0.read(|_| Ok(()))?;
        self.0.instruct(|control| {
            // The old function is dropped after the lock is released, because that may run the application's code.
            std::mem::swap(&mut control.include, &mut include);
            control.interruptions += 1;
        });
        Ok(())
    }

    /// Resolves the error `UnknownStore`: the local copy merges its items into the bucket that it now reaches, and then
    /// belongs to that bucket. Fails unless the status has that error.
    pub fn accept_store(&self) -> Result<()> {
        self.0.write(|step| {
            if step
                .header
                .health
                .error
                .as_ref()
                .is_none_or(|error| error.code != code::UNKNOWN_STORE)
            {
                let problem =
                    "accept_store is only for a local copy whose status has the error UnknownStore";
                return Err(Error::invalid(problem));
            }
            step.header.store_changes += 1;
            step.each_partition(|step: &mut PartitionStep<'_, '_>| step.forget_store())
        })
    }

    /// Stops all background work, which [`Effect::Suspended`](crate::engine::Effect::Suspended) confirms. Local calls
    /// keep working, and lock the file only until they return.
    pub fn suspend(&self) {
        self.0.instruct(|control| {
            control.is_suspended = true;
            control.awaits_suspension = true;
            control.interruptions += 1;
        });
    }

    /// Resumes the background work after [`suspend`](Self::suspend), without any backoff.
    pub fn resume(&self) {
        self.0.instruct(|control| {
            control.is_suspended = false;
            control.interruptions += 1;
        });
    }

    /// Cancels all requests, which may be waiting on a network that is gone, and ends every backoff.
    pub fn network_changed(&self) {
        self.0.instruct(|control| control.interruptions += 1);
    }

    /// Closes the local copy. Unsent edits stay in the file, and later calls fail with the code `Closed`.
    ///
    /// Fails only if it is called by the function of [`update`](Self::update).
    pub fn close(&self) -> Result<()> {
        self.0.waking(self.0.disk.close())
    }

    /// Empties the file, and closes the local copy in all processes. The items on the server are not affected.
    ///
    /// Fails with the code `Unsent` if there are unsent edits and `discard_unsent` is false. Call
    /// [`remove_erased`](crate::remove_erased) once the engine has finished.
    pub fn erase(&self, discard_unsent: bool) -> Result<()> {
        self.0.waking(self.0.disk.erase(discard_unsent))
    }

    /// Closes the files as the end of the process would, without writing, waiting or waking the engine. This is for the
    /// child of a `fork`, which must not use the local copy.
    pub fn kill(&self) {
        self.0.disk.close_unless_busy();
        self.0.candidacy.close();
    }
}
