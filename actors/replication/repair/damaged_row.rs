//! Replacing a damaged row by the merged states of all other replicas.

use super::read_repair::encode;
use crate::item_read::shell::remote_state;
use crate::item_read::state::ReplicaItem;
use crate::router::Router;
use futures_util::future::join_all;
use troupe_base::ids::{ItemKey, Partition, SortKey};
use troupe_shard::WriteError;

/// A damaged row was not replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplaceRowError {
    /// This node is the only replica.
    #[error("no other node holds a copy of it")]
    Sole,
    /// A replica did not answer. It may hold a write that only it and this node acknowledged.
    #[error("not every other replica answers")]
    Unavailable,
    /// No other replica is complete, so all of them may lack the write that this node lost.
    #[error("every other replica lacks something itself")]
    Incomplete,
    /// This node's shard refused the replacement.
    #[error("{}", .0.with_source())]
    Write(#[from] WriteError),
}

/// See [`crate::Replicas::replace_damaged_row`].
pub(crate) async fn replace(
    router: &Router,
    partition: &Partition,
    sort_key: &SortKey,
) -> Result<(), ReplaceRowError> {
    // Held until the row is stored.
    let layout = router.layout();
    let mut others = layout.holders(partition.shard());
    others.remove(&router.node());
    if others.is_empty() {
        return Err(ReplaceRowError::Sole);
    }
    let key = ItemKey { partition: partition.hash, sort_key: sort_key.clone() };
    let votes = join_all(others.into_iter().map(|node| remote_state(router, node, &key, usize::MAX))).await;
    let votes: Vec<_> = votes.into_iter().collect::<Option<_>>().ok_or(ReplaceRowError::Unavailable)?;
    // An incomplete replica may be waiting for this very item, so its state is merged, too. One replica must be complete.
    if !votes.iter().any(|vote| vote.counts) {
        return Err(ReplaceRowError::Incomplete);
    }
    let states: Option<Vec<ReplicaItem>> = votes.into_iter().map(|vote| vote.reply.ok()).collect();
    let merged = states.as_ref().and_then(ReplicaItem::merge_all).ok_or(ReplaceRowError::Unavailable)?;
    Ok(router
        .shards()
        .replace_damaged_rows(partition.shard(), encode(partition, [(sort_key, &merged)]))
        .await?)
}
