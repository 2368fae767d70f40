//! The replicas that a long answer is read from.

use crate::http::error::ApiError;
use troupe_actors::causality::Item;
use troupe_actors::ids::{Partition, ShardIndex};
use troupe_actors::layout::Layout;
use troupe_actors::replication::range_read::core::{ItemsReader, Progress};
use troupe_actors::replication::range_read::cursor::{PageBudget, PageLimits};
use troupe_actors::replication::replicas::Replicas;

/// The replicas, by the layout of one page. It is dropped before the page is sent: a slow client holds up no change of the layout.
pub(super) struct Sources {
    pub(super) replicas: Replicas,
    pub(super) layout: Layout,
}

impl Sources {
    /// By the present layout.
    pub(super) fn now(replicas: &Replicas) -> Sources {
        Sources { replicas: replicas.clone(), layout: replicas.layout() }
    }

    /// Whether this node's own store is all that is asked about a partition.
    pub(super) fn is_sole(&self, partition: &Partition) -> bool {
        self.replicas.is_sole(&self.layout, partition.shard())
    }

    /// Whether other nodes are asked about anything.
    pub(super) fn wait(&self) -> bool {
        !ShardIndex::all().all(|shard| self.replicas.is_sole(&self.layout, shard))
    }

    /// Lets a reader read what a quorum of the partition's replicas holds, until the page is full or nothing is left.
    ///
    /// # Errors
    /// [`ReadError::NeedsRoom`](troupe_actors::replication::replicas::ReadError) if the next item has more than `item_bytes_max`
    /// bytes: the reader stands before it.
    pub(super) async fn read_items(
        &self,
        partition: &Partition,
        reader: &mut ItemsReader,
        item_bytes_max: usize,
        budget: &mut PageBudget,
        show: &mut dyn FnMut(&str, &Item<'static>),
    ) -> Result<Progress, ApiError> {
        let limits = PageLimits { item_bytes_max, ..PageLimits::default() };
        while let Some(ask) = reader.ask(budget) {
            let page = self.replicas.page(&self.layout, partition, ask, limits).await?;
            let progress = reader.step(page, budget, show);
            if progress != Progress::More || budget.is_spent() {
                return Ok(progress);
            }
        }
        Ok(Progress::End)
    }
}
