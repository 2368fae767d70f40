//! A damaged row is replaced by what all other replicas of its item hold together.

use crate::causality::Context;
use crate::ids::{ItemKey, Partition, ShardIndex, SortKey};
use crate::layout::Layout;
use crate::replication::item_read::state::ReplicaItem;
use crate::replication::replicas::Replicas;
use crate::shard::{ItemState, PollError, States, WriteError};
use bytes::Bytes;
use futures_util::future::join_all;

/// A damaged row stays.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HealError {
    /// Nobody else has a copy of it.
    #[error("no other node holds a copy of it")]
    Sole,
    /// What one of them holds may have been acknowledged by it and by this node alone.
    #[error("not every other replica answers")]
    Unavailable,
    /// What they lack may be what this node lost.
    #[error("every other replica lacks something itself")]
    Incomplete,
    /// This node does not take it.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Replicas {
    /// Has this node's replica of a shard compared with every other one, as rows of it are missing.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn distrust(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.inner.shards.distrust(shard).await
    }

    /// Returns once this node's replica of a shard was looked through for missing rows, if that is due: what corrects its partitions is
    /// then stored, and is not to be corrected twice.
    pub async fn look_through(&self, shard: ShardIndex) {
        self.inner.shards.look_through(shard).await;
    }

    /// Replaces the row of an item at this node, if it is damaged.
    ///
    /// # Errors
    /// [`HealError`].
    pub async fn heal(
        &self,
        layout: &Layout,
        partition: &Partition,
        sort_key: &SortKey,
    ) -> Result<(), HealError> {
        let mut others = layout.holders(partition.shard());
        others.remove(&self.inner.node);
        if others.is_empty() {
            return Err(HealError::Sole);
        }
        let key = ItemKey { partition: partition.hash, sort_key: sort_key.clone() };
        let answers = join_all(others.into_iter().map(|node| self.held_at(node, &key))).await;
        // One that lacks something may wait for this very item. What it has counts, but one has to lack nothing.
        let answers: Vec<(ReplicaItem, bool)> =
            answers.into_iter().collect::<Option<_>>().ok_or(HealError::Unavailable)?;
        if !answers.iter().any(|(_, may_vote)| *may_vote) {
            return Err(HealError::Incomplete);
        }
        let states: Vec<ReplicaItem> = answers.into_iter().map(|(state, _)| state).collect();
        let merged = ReplicaItem::merge_all(&states).ok_or(HealError::Unavailable)?;
        let encoded = Bytes::from(merged.encode());
        let state = ItemState::new(partition.clone(), sort_key.clone(), encoded);
        let states = States { clock: Context::empty(), items: state.into_iter().collect() };
        Ok(self.inner.shards.heal(partition.shard(), states).await?)
    }
}
