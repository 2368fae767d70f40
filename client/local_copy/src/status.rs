//! The types with which a local copy reports its sync status.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Error, ItemKey};

/// The sync status of a local copy, over all of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether the local copy has caught up with the server, is receiving its changes, and is sending edits
    /// successfully.
    pub live: bool,
    /// Whether the last attempt to sync failed because no node could serve it.
    pub offline: bool,
    /// The number of items with edits that the server has not confirmed.
    pub unsent: u64,
    /// The items whose edits were rejected or are held back, each with its error, the most recent last.
    ///
    /// A rejected item is sent again after it is edited, when space is freed, and periodically.
    pub refused: Arc<[(ItemKey, Error)]>,
    /// The error of the last attempt to sync if it failed, or otherwise the most recent error in `refused`.
    pub error: Option<Error>,
    /// The progress of a full listing, which happens in the first sync and after the server has lost writes.
    pub progress: Option<Progress>,
}

/// The progress of a full listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of items that have arrived.
    pub received: u64,
    /// The approximate number of all items, if it is known.
    pub total: Option<u64>,
}
