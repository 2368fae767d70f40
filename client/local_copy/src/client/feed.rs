//! [`ChangeFeed`], which gives a backend the changes under a prefix, and keeps its progress in a
//! file.

use std::path::Path;

use k2v_client::Bucket;

use super::LocalCopy;
use crate::{Error, ErrorKind, Options, QueuedChange, Result, Scope};

/// The changes of all items under a prefix, including deletions. Each change is delivered at least
/// once, also after restarts of the backend or the cluster, and after any time of absence.
///
/// A new feed begins with all existing items. If an item changes several times before it is read,
/// the feed delivers only its latest state. The file contains a copy of the items, so it needs
/// about as much space as they do.
#[derive(Clone, Debug)]
pub struct ChangeFeed {
    copy: LocalCopy,
}

impl ChangeFeed {
    /// Opens the feed of `scope` in the file `path`, or creates the file. [`Options::include`]
    /// leaves out partitions, and the feed needs only read access.
    pub fn open(
        bucket: &Bucket,
        scope: Scope,
        path: impl AsRef<Path>,
        options: Options,
    ) -> Result<Self> {
        let options = Options {
            is_feed: true,
            ..options
        };
        LocalCopy::open(bucket, scope, path, options).map(|copy| Self { copy })
    }

    /// Waits until there are changes that are not acknowledged, and returns up to `limit` of the
    /// oldest. The same changes are returned again until they are acknowledged. This method is
    /// cancel safe.
    ///
    /// # Errors
    /// The call waits through outages and rate limiting, and returns other errors, such as
    /// [`ErrorKind::Denied`]. The feed keeps trying in the background. An item that cannot be
    /// decrypted causes the error `Unreadable` whenever no other change is queued, and is delivered
    /// once it is readable.
    pub async fn read(&self, limit: usize) -> Result<Vec<QueuedChange>> {
        let mut changes = self.copy.changes();
        while changes.recv().await.is_some() {
            let queued = self.try_read(limit)?;
            if !queued.is_empty() {
                return Ok(queued);
            }
        }
        Err(Error::closed())
    }

    /// Returns what [`read`](Self::read) would return, or an empty list instead of waiting.
    pub fn try_read(&self, limit: usize) -> Result<Vec<QueuedChange>> {
        if limit == 0 {
            return Err(Error::invalid("the limit must be at least 1"));
        }
        let queued = self.copy.handle().queued_changes(0, limit)?;
        let is_lasting = |error: &Error| !error.is_outage() && error.kind != ErrorKind::SlowDown;
        match self.copy.handle().status().error {
            Some(error) if queued.is_empty() && is_lasting(&error) => Err(error),
            _ => Ok(queued),
        }
    }

    /// Records on disk that `change` and all earlier changes are processed.
    pub fn acknowledge(&self, change: &QueuedChange) -> Result<()> {
        self.copy.handle().acknowledge(change.sequence)
    }

    /// Returns the feed's read-only local copy, to ask for its status, to sync it, to read other
    /// items, or to close it.
    pub fn local_copy(&self) -> &LocalCopy {
        &self.copy
    }
}
