//! Reads items through an index, after bringing that index up to date.

use std::ops::ControlFlow;

use super::{Handle, OpenCopy};
use crate::file::rows::{Snapshot, Viewpoint};
use crate::rules::index_key::entries_within;
use crate::{Error, IndexEntry, IndexKey, IndexPosition, Range, Result, code, limits};

impl Handle {
    /// Returns the entries of an index within `range` that come after the position `after`. They include unsent edits.
    ///
    /// The call first indexes the latest changes, or all items if the index has a new version, on the calling thread.
    pub fn index_entries(
        &self,
        name: &str,
        range: &Range<IndexKey>,
        after: Option<&IndexPosition>,
    ) -> Result<Vec<IndexEntry>> {
        let mut keys = entries_within(range)?;
        if let Some(position) = after {
            keys = keys.after(position.key.entry(&position.item)?, range.reverse);
        }
        let limit = range.limit.unwrap_or(usize::MAX);
        let entries = self.0.query(name, |snapshot, id, viewpoint| {
            snapshot.index_entries(id, &keys, range.reverse, limit, viewpoint)
        })?;
        self.0.note_reads(entries.iter().map(|entry| &entry.item));
        Ok(entries)
    }

    /// Returns the number of entries that [`index_entries`](Self::index_entries) would return without a limit.
    pub fn index_count(&self, name: &str, range: &Range<IndexKey>) -> Result<u64> {
        let keys = entries_within(range)?;
        self.0.query(name, |snapshot, id, viewpoint| {
            snapshot.index_count(id, &keys, viewpoint.now)
        })
    }
}

impl OpenCopy {
    /// Runs `query` with the id of the index `name`, once that index has all changes from before this call.
    fn query<T>(
        &self,
        name: &str,
        query: impl Fn(Snapshot<'_>, u64, Viewpoint) -> Result<T>,
    ) -> Result<T> {
        let unknown = || {
            Error::invalid(format!(
                "the local copy was opened without the index {name:?}"
            ))
        };
        let version = self.options.indexes.get(name).ok_or_else(unknown)?.version;
        let wall = self.host.wall_time();

        // Changes that arrive during the call are indexed too, unless they keep arriving.
        let mut required = None;
        let mut rounds_left = limits::QUERY_ROUNDS_MAX;
        let mut attempt = |snapshot: Snapshot<'_>| {
            let header = snapshot.header;
            let required = *required.get_or_insert(header.last_change);
            let Some(id) = header.current_index(name, version, required) else {
                return Ok(None);
            };
            if header
                .current_index(name, version, header.last_change)
                .is_none()
                && rounds_left > 0
            {
                rounds_left -= 1;
                return Ok(None);
            }
            query(snapshot, id, Viewpoint::of(header, wall)).map(Some)
        };

        let mut indexing = None;
        loop {
            let found = self.read(|snapshot| match attempt(snapshot)? {
                Some(result) => Ok(ControlFlow::Break(result)),
                None => snapshot.backlog(name, version).map(ControlFlow::Continue),
            })?;
            let backlog = match found {
                ControlFlow::Break(result) => return Ok(result),
                ControlFlow::Continue(backlog) => backlog,
            };
            indexing.get_or_insert_with(|| Indexing::begin(self));
            let derived = self.derive(backlog);

            // The query runs before the commit, so that it also succeeds if the disk is too full for the new entries.
            let mut result = None;
            let stored = self.write(|step| {
                step.store_entries(derived)?;
                result = attempt(step.snapshot())?;
                Ok(())
            });
            match (stored, result) {
                (Err(error), Some(result)) if error.code == code::DEVICE_FULL => return Ok(result),
                (Err(error), _) => return Err(error),
                (Ok(()), Some(result)) => return Ok(result),
                (Ok(()), None) => {}
            }
        }
    }
}

/// Keeps the engine from indexing the same items as a query, until it is dropped.
struct Indexing<'a>(&'a OpenCopy);

impl<'a> Indexing<'a> {
    fn begin(copy: &'a OpenCopy) -> Self {
        copy.control.lock().indexing_queries += 1;
        Self(copy)
    }
}

impl Drop for Indexing<'_> {
    fn drop(&mut self) {
        self.0.instruct(|control| control.indexing_queries -= 1);
    }
}
