//! Rows that are not in memory. They are fetched before a request reaches a thread that serves
//! others.

use super::Shards;
use crate::{ItemState, ItemWrite, States, WriteError};
use std::sync::Arc;
use troupe_store::readers::{Fetch, Readers};
use troupe_store::{StoreSnapshot, prefetch_writes};

impl Shards {
    /// The threads that wait for the disk.
    pub fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    /// Brings the rows of a shard's store that `prefetch` reads into memory ([`Readers::fetch`]).
    /// `request` is called only if that may be needed.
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

/// A write whose rows the disk does not deliver is not applied, so another replica may take it.
pub(super) async fn in_memory(fetch: Fetch) -> Result<(), WriteError> {
    fetch.done().await.map_err(|error| {
        log::warn!("a write was refused: {error}");
        WriteError::Overloaded
    })
}

pub(super) async fn all_in_memory(fetches: Vec<Fetch>) -> Result<(), WriteError> {
    for fetch in fetches {
        in_memory(fetch).await?;
    }
    Ok(())
}
