//! The values that cross the boundary. The types marked `remote` are those of `troupe_local_copy`.

pub(crate) use troupe_local_copy::ItemKey;
use troupe_local_copy::{self as local, Basis, Bytes, IndexKey};

/// The place of an item.
#[uniffi::remote(Record)]
pub(crate) struct ItemKey {
    partition_key: String,
    sort_key: String,
}

/// The partitions that a local copy covers.
#[derive(uniffi::Enum)]
pub(crate) enum CopyScope {
    Partition {
        key: String,
    },
    /// All partitions whose keys begin with this prefix, including those that are created later.
    Prefix {
        prefix: String,
    },
}

/// An item as the device sees it, including its unsent edits.
#[derive(Clone, uniffi::Record)]
pub(crate) struct LocalItem {
    pub(crate) key: ItemKey,
    /// No value if the item does not exist, and several after a conflict that no merge function has
    /// resolved.
    values: Vec<Vec<u8>>,
    /// The expiry time of each value in Unix seconds, if it has one.
    expires: Vec<Option<f64>>,
    /// Whether the item has an edit that the server has not confirmed.
    is_unsent: bool,
    /// Identifies this read for an edit that is based on it.
    revision: u64,
}

/// Sets an item, or deletes it if there is no value.
#[derive(uniffi::Record)]
pub(crate) struct ItemEdit {
    sort_key: String,
    value: Option<Vec<u8>>,
    /// The read of this item whose values the edit replaces. By default, that is the application's
    /// last read.
    #[uniffi(default = None)]
    based_on: Option<LocalItem>,
}

/// One part of an index key. The kinds are ordered as they are listed here.
#[derive(uniffi::Enum)]
pub(crate) enum KeyPart {
    Null,
    Bool { value: bool },
    Number { value: f64 },
    Text { value: String },
}

/// An item under one of its keys in an index.
#[derive(uniffi::Record)]
pub(crate) struct IndexEntry {
    pub(crate) key: Vec<KeyPart>,
    pub(crate) item: LocalItem,
}

/// The sync status of a local copy, over all of its partitions.
#[derive(uniffi::Record)]
pub(crate) struct SyncStatus {
    /// Whether the local copy has caught up, is receiving changes, and is sending edits
    /// successfully.
    live: bool,
    /// Whether the last attempt to sync failed because no node could serve it.
    offline: bool,
    /// The number of items with edits that the server has not confirmed.
    unsent: u64,
    /// The items that were rejected, are held back or are unreadable.
    refused: Vec<RefusedItem>,
    /// The error of the last attempt to sync, or otherwise the most recent error in `refused`.
    error: Option<SyncProblem>,
    /// The progress of a full listing, such as the first sync.
    progress: Option<SyncProgress>,
}

#[derive(uniffi::Record)]
pub(crate) struct RefusedItem {
    key: ItemKey,
    error: SyncProblem,
}

#[derive(uniffi::Record)]
pub(crate) struct SyncProblem {
    code: String,
    message: String,
}

#[derive(uniffi::Record)]
pub(crate) struct SyncProgress {
    received: u64,
    /// The approximate number of all items, if it is known.
    total: Option<u64>,
}

/// What has happened in a local copy since the previous change that this reader has received.
#[derive(uniffi::Record)]
pub(crate) struct CopyChange {
    /// The changed items. The list is empty if only the status has changed, and absent if any item
    /// may have changed.
    keys: Option<Vec<ItemKey>>,
    status: SyncStatus,
    /// Describes the errors that the application's functions have thrown. The sync has continued.
    failures: Vec<String>,
}

/// A local copy's file.
#[derive(uniffi::Record)]
pub(crate) struct StoredCopy {
    path: String,
    scope: CopyScope,
    unsent: u64,
}

pub(crate) fn index_key(parts: Vec<KeyPart>) -> IndexKey {
    let convert = |part| match part {
        KeyPart::Null => local::KeyPart::Null,
        KeyPart::Bool { value } => local::KeyPart::Bool(value),
        KeyPart::Number { value } => local::KeyPart::Number(value),
        KeyPart::Text { value } => local::KeyPart::Text(value),
    };
    IndexKey(parts.into_iter().map(convert).collect())
}

pub(crate) fn converted<From: Into<To>, To>(values: impl IntoIterator<Item = From>) -> Vec<To> {
    values.into_iter().map(Into::into).collect()
}

impl From<local::KeyPart> for KeyPart {
    fn from(part: local::KeyPart) -> Self {
        match part {
            local::KeyPart::Null => Self::Null,
            local::KeyPart::Bool(value) => Self::Bool { value },
            local::KeyPart::Number(value) => Self::Number { value },
            local::KeyPart::Text(value) => Self::Text { value },
        }
    }
}

impl From<CopyScope> for local::Scope {
    fn from(scope: CopyScope) -> Self {
        match scope {
            CopyScope::Partition { key } => Self::Partition(key),
            CopyScope::Prefix { prefix } => Self::Prefix(prefix),
        }
    }
}

impl From<local::Item> for LocalItem {
    fn from(item: local::Item) -> Self {
        Self {
            key: ItemKey::new(&*item.partition_key, item.sort_key),
            values: converted(item.values),
            expires: item.expires,
            is_unsent: item.is_unsent,
            revision: item.revision,
        }
    }
}

impl TryFrom<LocalItem> for local::Item {
    type Error = local::Error;

    fn try_from(item: LocalItem) -> local::Result<Self> {
        if item.values.len() != item.expires.len() {
            return Err(invalid(
                "an edit must be based on an item as the local copy has returned it",
            ));
        }
        Ok(Self {
            partition_key: item.key.partition_key.into(),
            sort_key: item.key.sort_key,
            values: converted(item.values),
            expires: item.expires,
            is_unsent: item.is_unsent,
            revision: item.revision,
        })
    }
}

impl ItemEdit {
    pub(crate) fn in_partition(self, partition_key: &str) -> local::Result<local::Edit> {
        let basis = |item: LocalItem| -> local::Result<Basis> {
            if item.key != ItemKey::new(partition_key, &self.sort_key) {
                return Err(invalid("an edit must be based on a read of the same item"));
            }
            Ok(local::Item::try_from(item)?.basis())
        };
        Ok(local::Edit {
            based_on: self.based_on.map(basis).transpose()?,
            sort_key: self.sort_key,
            value: self.value.map(Bytes::from),
        })
    }
}

impl From<local::IndexEntry> for IndexEntry {
    fn from(entry: local::IndexEntry) -> Self {
        Self {
            key: converted(entry.key.0),
            item: entry.item.into(),
        }
    }
}

impl From<local::Error> for SyncProblem {
    fn from(local::Error { code, message, .. }: local::Error) -> Self {
        Self { code, message }
    }
}

impl From<local::Status> for SyncStatus {
    fn from(status: local::Status) -> Self {
        let refused = status.refused.iter().cloned();
        Self {
            live: status.live,
            offline: status.offline,
            unsent: status.unsent,
            refused: refused
                .map(|(key, error)| RefusedItem {
                    key,
                    error: error.into(),
                })
                .collect(),
            error: status.error.map(Into::into),
            progress: status
                .progress
                .map(|local::Progress { received, total }| SyncProgress { received, total }),
        }
    }
}

impl From<local::Change> for CopyChange {
    fn from(change: local::Change) -> Self {
        Self {
            keys: change.keys.map(converted),
            status: change.status.into(),
            failures: change.failures,
        }
    }
}

impl From<local::StoredCopy> for StoredCopy {
    fn from(stored: local::StoredCopy) -> Self {
        Self {
            path: stored.path.to_string_lossy().into(),
            scope: match stored.scope {
                local::Scope::Partition(key) => CopyScope::Partition { key },
                local::Scope::Prefix(prefix) => CopyScope::Prefix { prefix },
            },
            unsent: stored.unsent,
        }
    }
}

fn invalid(message: &str) -> local::Error {
    local::Error::new(local::ErrorKind::InvalidRequest, "", message)
}
