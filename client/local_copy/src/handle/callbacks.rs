//! Calls the application's functions, so that none of their failures stops the local copy. No lock is held meanwhile.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::OpenCopy;
use crate::engine::CallbackFailure;
use crate::file::indexes::{Backlog, Entries};
use crate::rules::record::MergeFunction;
use crate::rules::value::{Value, latest, values_of};
use crate::{Base, CallbackError, Conflict, Include, Index, Item, ItemKey, KeepBoth};

impl OpenCopy {
    /// Adapts the merge function, if there is one, to the values of the item `key`.
    pub(crate) fn merger<'a>(&'a self, key: &'a ItemKey) -> Option<Box<MergeFunction<'a>>> {
        let merge = self.options.merge.as_ref()?;
        Some(Box::new(
            move |base: Option<&[Value]>, local: &[Value], remote: &[Value]| {
                let conflict = Conflict {
                    key,
                    base: base.map_or(Base::Unknown, |base| {
                        base.first()
                            .map_or(Base::Absent, |value| Base::Value(&value.0))
                    }),
                    local: local.first().map(|value| &value.0),
                    remote: remote.first().map(|value| &value.0),
                };
                let consequence = || {
                    format!(
                        "`merge` has failed for {:?}, so both values stay",
                        key.sort_key
                    )
                };
                self.call(|| merge(&conflict), consequence).map(values_of)
            },
        ))
    }

    pub(crate) fn is_included(&self, include: &Include, partition_key: &str) -> bool {
        let consequence = || {
            format!(
                "`include` has failed for {partition_key:?}, so the device holds that partition"
            )
        };
        self.call(|| include(partition_key), consequence)
            .unwrap_or(true)
    }

    pub(crate) fn derive(&self, backlog: Backlog) -> Backlog<Entries> {
        let name = backlog.name().to_owned();
        let index = &self.options.indexes[&name];
        backlog.derive(|item| {
            let key = &item.sort_key;
            let consequence =
                || format!("`keys` has failed for {key:?}, so the index {name:?} lacks that item");
            self.call(|| entries_of(index, &item), consequence)
                .unwrap_or_default()
        })
    }

    /// Returns the result of `function`, or else reports its error or its panic.
    fn call<T>(
        &self,
        function: impl FnOnce() -> Result<T, CallbackError>,
        consequence: impl FnOnce() -> String,
    ) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(function))
            .unwrap_or_else(|_| Err("the function has panicked".into()))
        {
            Ok(result) => return Some(result),
            Err(error) if error.is::<KeepBoth>() => {}
            Err(error) => {
                let consequence = consequence();
                self.instruct(|control| {
                    control
                        .callback_failures
                        .push(CallbackFailure { consequence, error });
                });
            }
        }
        None
    }
}

/// Returns the entries of all values of `item`. An entry that several values share lasts as long as any of them.
fn entries_of(index: &Index, item: &Item) -> Result<Entries, CallbackError> {
    let place = ItemKey::new(&*item.partition_key, &item.sort_key);
    let mut entries = Entries::new();
    for (value, expires) in item.values.iter().zip(&item.expires) {
        for key in (index.keys)(&place, value)? {
            let known = entries.entry(key.entry(&place)?).or_insert(*expires);
            *known = latest([*known, *expires]);
        }
    }
    Ok(entries)
}
