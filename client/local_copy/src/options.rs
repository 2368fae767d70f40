//! What a local copy holds, and the application's functions that it calls.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::encryption::KeyRing;
use crate::{IndexKey, ItemKey};

/// The partitions that a local copy covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The partition with this key.
    Partition(String),
    /// All partitions whose keys begin with this prefix, including those that are created later.
    /// The prefix must be empty, or end with a separator such as `/`.
    Prefix(String),
}

impl Scope {
    /// Returns the partition key or the prefix.
    pub fn key(&self) -> &str {
        let (Self::Partition(key) | Self::Prefix(key)) = self;
        key
    }

    /// Returns whether the partition `partition_key` belongs to the scope.
    pub fn covers(&self, partition_key: &str) -> bool {
        match self {
            Self::Partition(key) => partition_key == key,
            Self::Prefix(prefix) => !partition_key.is_empty() && partition_key.starts_with(prefix),
        }
    }
}

/// Returns whether a prefix may end with `character`.
pub(crate) fn is_separator(character: char) -> bool {
    character.is_ascii() && !character.is_ascii_alphanumeric()
}

/// Checks that `prefix` is empty or ends with a separator, so that `u/ann` cannot cover the partitions of `u/anna`.
pub(crate) fn check_separator(prefix: &str) -> crate::Result<()> {
    if !prefix.is_empty() && !prefix.ends_with(is_separator) {
        return Err(crate::Error::invalid(format!(
            "the prefix {prefix:?} must end with a separator such as \"/\", because it would also cover \"{prefix}0\""
        )));
    }
    Ok(())
}

/// The options of a local copy.
#[derive(Clone)]
pub struct Options {
    /// Resolves conflicts. Without this function, both values of a conflict stay as siblings.
    pub merge: Option<Merge>,
    /// Chooses the partitions of a prefix that the device holds. By default, it holds all of them.
    pub include: Option<Include>,
    /// The indexes by their names.
    pub indexes: BTreeMap<String, Index>,
    /// Encrypts the values that are sent, and accepts no other values. It must be set when the file is created. An
    /// encrypted file that is opened without it can be read and edited, but does not sync.
    pub encryption: Option<KeyRing>,
    /// Whether the greatest partition keys and sort keys arrive first.
    pub newest_first: bool,
    /// Whether the local copy syncs all the time, which is the default, or only during calls of `sync`.
    pub background: bool,
    /// Who else may open the file.
    pub sharing: Sharing,
    /// An id of this device that is kept outside the file and outside backups. If the file was last opened with another
    /// id, it was copied from another device, and the edits that both devices have are not sent twice.
    pub device_id: Option<String>,
    /// Whether the local copy is a change feed, which rejects edits and queues the keys of all changed items.
    pub is_feed: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            merge: None,
            include: None,
            indexes: BTreeMap::new(),
            encryption: None,
            newest_first: false,
            background: true,
            sharing: Sharing::default(),
            device_id: None,
            is_feed: false,
        }
    }
}

/// Who may open the file of a local copy at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sharing {
    /// The file is open only once. There is no lock file, and an idle local copy does no work. If the file is opened
    /// again nevertheless, the local copy that was syncing it closes.
    #[default]
    OneProcess,
    /// Several processes may open the file. They elect the one that syncs with a lock file, and poll for each other's
    /// changes.
    Processes,
}

/// The failure of an application's function. A panic counts as a failure too.
pub type CallbackError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the new value of an item that has changed on both sides, or `None` to delete the item.
///
/// If the function fails, both values stay as siblings. It is called again if the item is edited while it runs.
pub type Merge = Arc<dyn Fn(&Conflict<'_>) -> Result<Option<Bytes>, CallbackError> + Send + Sync>;

/// Returns whether the device holds the partition with this key. If the function fails, the device does.
pub type Include = Arc<dyn Fn(&str) -> Result<bool, CallbackError> + Send + Sync>;

/// Returns the index keys of one value of an item. If the function fails, the item is missing from the index.
pub type IndexKeys =
    Arc<dyn Fn(&ItemKey, &Bytes) -> Result<Vec<IndexKey>, CallbackError> + Send + Sync>;

/// The three versions of an item that a [`Merge`] function receives.
#[derive(Clone, Copy, Debug)]
pub struct Conflict<'a> {
    /// The item.
    pub key: &'a ItemKey,
    /// The version from which both sides were derived.
    pub base: Base<'a>,
    /// This device's value, or `None` if this device has deleted the item.
    pub local: Option<&'a Bytes>,
    /// The server's value, or `None` if the item was deleted there.
    pub remote: Option<&'a Bytes>,
}

/// The common ancestor of the two sides of a [`Conflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base<'a> {
    /// Both sides have changed this value.
    Value(&'a Bytes),
    /// Both sides have created the item.
    Absent,
    /// The device cannot know the ancestor, so the two sides may share earlier edits.
    Unknown,
}

/// An index that is derived on the device, over all partitions of a local copy.
#[derive(Clone)]
pub struct Index {
    /// Identifies the behaviour of `keys`. The index is rebuilt if the file has it with another version.
    pub version: u64,
    /// Derives the index keys.
    pub keys: IndexKeys,
}
