//! The application's functions. The Kotlin and Swift layers create these objects from closures.

use std::sync::Arc;

use troupe_local_copy::{self as local, Base, Bytes, CallbackError, KeepBoth};

use crate::records::{ItemKey, KeyPart, LocalItem, index_key};
use crate::{CopyError, Result};

/// The error code with which a merge function keeps both values without reporting a failure.
const KEEP_BOTH: &str = "KeepBoth";

/// An item that has changed both on this device and on the server.
#[derive(uniffi::Record)]
pub(crate) struct MergeConflict {
    key: ItemKey,
    /// The value that both sides have changed. There is none if both have created the item, or if
    /// the base is unknown.
    base: Option<Vec<u8>>,
    /// Whether the device cannot know the base, so that the two sides may share earlier edits.
    is_base_unknown: bool,
    /// This device's value. There is none if this device has deleted the item.
    local: Option<Vec<u8>>,
    /// The server's value. There is none if the item was deleted there.
    remote: Option<Vec<u8>>,
}

#[uniffi::export(with_foreign)]
pub(crate) trait Merger: Send + Sync {
    /// Returns the new value, or none to delete the item. After an error, both values stay as
    /// siblings.
    fn merge(&self, conflict: MergeConflict) -> Result<Option<Vec<u8>>>;
}

#[uniffi::export(with_foreign)]
pub(crate) trait PartitionFilter: Send + Sync {
    fn includes(&self, partition_key: String) -> Result<bool>;
}

#[uniffi::export(with_foreign)]
pub(crate) trait Indexer: Send + Sync {
    /// Returns the index keys of one value. After an error, the item is missing from the index.
    fn keys(&self, key: ItemKey, value: Vec<u8>) -> Result<Vec<Vec<KeyPart>>>;
}

#[uniffi::export(with_foreign)]
pub(crate) trait Updater: Send + Sync {
    /// Returns the new value, or none to delete the item.
    fn change(&self, item: LocalItem) -> Result<Option<Vec<u8>>>;
}

/// Merges JSON objects field by field. If both sides have changed one field, it throws the error
/// `Conflict` with the code `KeepBoth`, so that both values stay as siblings.
#[uniffi::export]
fn merge_fields(conflict: MergeConflict) -> Result<Option<Vec<u8>>> {
    let [base, local, remote] =
        [conflict.base, conflict.local, conflict.remote].map(|value| value.map(Bytes::from));
    let base = match &base {
        _ if conflict.is_base_unknown => Base::Unknown,
        Some(value) => Base::Value(value),
        None => Base::Absent,
    };

    let merged = local::merge_fields(&local::Conflict {
        key: &conflict.key,
        base,
        local: local.as_ref(),
        remote: remote.as_ref(),
    });
    merged
        .map(|value| value.map(Vec::from))
        .map_err(|error| CopyError::Conflict {
            code: if error.is::<KeepBoth>() {
                KEEP_BOTH
            } else {
                ""
            }
            .into(),
            reason: error.to_string(),
        })
}

pub(crate) fn merge_with(merger: Arc<dyn Merger>) -> local::Merge {
    Arc::new(move |conflict| {
        let base = match conflict.base {
            Base::Value(value) => Some(value.to_vec()),
            Base::Absent | Base::Unknown => None,
        };
        let merged = merger.merge(MergeConflict {
            key: conflict.key.clone(),
            base,
            is_base_unknown: conflict.base == Base::Unknown,
            local: conflict.local.map(|value| value.to_vec()),
            remote: conflict.remote.map(|value| value.to_vec()),
        });
        match merged {
            Ok(value) => Ok(value.map(Bytes::from)),
            Err(CopyError::Conflict { code, .. }) if code == KEEP_BOTH => Err(KeepBoth.into()),
            Err(error) => Err(CallbackError::from(error)),
        }
    })
}

pub(crate) fn include_with(filter: Arc<dyn PartitionFilter>) -> local::Include {
    Arc::new(move |partition_key| Ok(filter.includes(partition_key.into())?))
}

pub(crate) fn keys_with(indexer: Arc<dyn Indexer>) -> local::IndexKeys {
    Arc::new(move |key, value| {
        let keys = indexer.keys(key.clone(), value.to_vec())?;
        Ok(keys.into_iter().map(index_key).collect())
    })
}
