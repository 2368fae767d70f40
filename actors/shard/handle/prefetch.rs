//! Prefetches rows from disk into memory before a request is sent to its shard, so that disk reads
//! do not block a thread that other shards share.

use super::Shards;
use crate::{ItemState, ItemWrite, States, WriteError};
use std::sync::Arc;
use troupe_store::readers::{Fetch, Readers};
use troupe_store::{StoreSnapshot, prefetch_writes};

impl Shards {
    /// Returns the pool of threads that perform blocking disk reads.
    pub fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    /// Starts loading into memory the rows that `prefetch` reads (see [`Readers::fetch`]).
    /// `request` builds the argument for `prefetch`, and is called only if a prefetch may be
    /// needed.
    pub fn fetch<R: Send + 'static>(
        &self,
        request: impl FnOnce() -> R,
        prefetch: fn(&R, &StoreSnapshot<'_>),
    ) -> Fetch {
        self.readers().fetch(self.store(), || {
            let request = request();
            move |snapshot: &StoreSnapshot<'_>| prefetch(&request, snapshot)
        })
    }

    pub(super) fn fetch_writes(&self, writes: &Arc<Vec<ItemWrite>>) -> Fetch {
        let prefetch = |writes: &Arc<Vec<ItemWrite>>, snapshot: &StoreSnapshot<'_>| {
            prefetch_writes(
                snapshot,
                writes
                    .iter()
                    .map(|write| (&write.partition, &write.sort_key)),
            );
        };
        self.fetch(|| Arc::clone(writes), prefetch)
    }

    pub(super) fn fetch_states(&self, states: &States) -> Fetch {
        let prefetch = |items: &Vec<ItemState>, snapshot: &StoreSnapshot<'_>| {
            prefetch_writes(
                snapshot,
                items
                    .iter()
                    .map(|state| (&state.partition, &state.sort_key)),
            );
        };
        self.fetch(|| states.items.clone(), prefetch)
    }
}

/// Waits for a prefetch to finish. If it fails, returns `WriteError::Overloaded`, which tells the
/// caller that the write was not applied and may be tried on another replica.
pub(super) async fn in_memory(fetch: Fetch) -> Result<(), WriteError> {
    fetch.done().await.map_err(|error| {
        log::warn!("a write was rejected because its rows could not be prefetched: {error}");
        WriteError::Overloaded
    })
}

pub(super) async fn all_in_memory(fetches: Vec<Fetch>) -> Result<(), WriteError> {
    for fetch in fetches {
        in_memory(fetch).await?;
    }
    Ok(())
}
