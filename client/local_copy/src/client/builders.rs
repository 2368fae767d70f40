//! Methods that build options, ranges and edits in one expression.

use std::sync::Arc;

use bytes::Bytes;
use k2v_client::TryIntoData;

use crate::{
    CallbackError, Conflict, Edit, Error, Index, IndexKey, Item, ItemKey, Options, Range, Result,
};

impl Options {
    /// Sets the function that resolves conflicts, such as [`merge_fields`](crate::merge_fields).
    /// See [`Merge`](crate::Merge).
    #[must_use]
    pub fn merge(
        mut self,
        merge: impl Fn(&Conflict<'_>) -> Result<Option<Bytes>, CallbackError> + Send + Sync + 'static,
    ) -> Self {
        self.merge = Some(Arc::new(merge));
        self
    }

    /// Sets the function that chooses, by their keys, the partitions that the device holds.
    #[must_use]
    pub fn include(mut self, include: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.include = Some(Arc::new(move |partition_key| Ok(include(partition_key))));
        self
    }

    /// Adds an index, in which each value has the keys that `keys` returns. Raise `version`
    /// whenever `keys` changes.
    #[must_use]
    pub fn index(
        mut self,
        name: impl Into<String>,
        version: u64,
        keys: impl Fn(&ItemKey, &Bytes) -> Result<Vec<IndexKey>, CallbackError> + Send + Sync + 'static,
    ) -> Self {
        let keys = Arc::new(keys);
        self.indexes.insert(name.into(), Index { version, keys });
        self
    }
}

impl<Key> Range<Key> {
    /// Returns the range of all keys.
    pub fn all() -> Self {
        Self::default()
    }

    /// Restricts the range to the keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Key>) -> Self {
        self.prefix = Some(prefix.into());
        self
    }

    /// Sets the first key, which is the highest key if the range is reversed.
    #[must_use]
    pub fn start(mut self, start: impl Into<Key>) -> Self {
        self.start = Some(start.into());
        self
    }

    /// Sets the key before which the range ends.
    #[must_use]
    pub fn end(mut self, end: impl Into<Key>) -> Self {
        self.end = Some(end.into());
        self
    }

    /// Makes the keys descend.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }

    /// Sets the maximum number of results.
    #[must_use]
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = Some(limit);
        self
    }
}

impl Edit {
    /// Creates an edit that sets an item. Fails if `value` cannot be serialized.
    pub fn set(sort_key: impl Into<String>, value: impl TryIntoData) -> Result<Self> {
        let value = value
            .try_into_data()
            .map_err(|error| Error::invalid(format!("the value has no JSON form: {error}")))?;
        Ok(Self {
            value: Some(value),
            ..Self::delete(sort_key)
        })
    }

    /// Creates an edit that deletes an item.
    pub fn delete(sort_key: impl Into<String>) -> Self {
        Self {
            sort_key: sort_key.into(),
            value: None,
            based_on: None,
        }
    }

    /// Creates an edit that replaces exactly the values of `item` with `value`, or deletes them if
    /// `value` is `None`.
    pub fn replace(item: &Item, value: Option<Bytes>) -> Self {
        Self {
            sort_key: item.sort_key.clone(),
            value,
            based_on: Some(item.basis()),
        }
    }
}
