//! Read repair: sends a merged state to a stale replica.

use crate::router::Router;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{NodeId, Partition, SortKey};
use troupe_base::limits::READ_REPAIR_TIMEOUT_MS;
use troupe_causality::{Context, Item};
use troupe_shard::message::{MergeAnswer, MergeRequest};
use troupe_shard::{ItemState, States};
use troupe_transport::{Link, Subsystem};

/// Whether a read waits for its repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairTime {
    /// Every later read includes what this one returns.
    BeforeAnswer,
    /// The read includes every acknowledged write. A later one may lack any other write that it
    /// returns.
    Background,
}

/// Asks the replica `node` to merge filled states. Resolves to whether they are durable there, for
/// which it has [`READ_REPAIR_TIMEOUT_MS`]. They may still become durable later.
pub fn read_repair<'a>(
    router: &Router,
    node: NodeId,
    partition: &Partition,
    states: impl IntoIterator<Item = (&'a SortKey, &'a Item<'a>)>,
) -> BoxFuture<'static, bool> {
    let shard = partition.shard();
    let states = encode(partition, states);
    let deadline = Duration::from_millis(READ_REPAIR_TIMEOUT_MS);

    if node == router.node() {
        // The layout version that the read uses may have drained. Rows that arrive after that would
        // never be removed.
        if !router.layout().keeps(node, shard) {
            return Box::pin(std::future::ready(false));
        }
        let shards = router.shards().clone();
        return Box::pin(async move {
            let merged = tokio::time::timeout(deadline, shards.merge(shard, states)).await;
            merged.is_ok_and(|result| result.is_ok())
        });
    }

    let body = Bytes::from(MergeRequest::encode(shard, &states));
    let answer = router
        .peers()
        .request(node, Link::Request, Subsystem::Merge, body, deadline);
    let history = Arc::clone(router.history());
    Box::pin(async move {
        let decoded = answer.await.map(|body| MergeAnswer::decode_all(&body, 1));
        let Ok(Ok((progress, answers))) = decoded else {
            return false;
        };
        history.hear(node, progress);
        answers == [MergeAnswer::Stored]
    })
}

/// Filled states need no clock beside them.
pub fn encode<'a>(
    partition: &Partition,
    states: impl IntoIterator<Item = (&'a SortKey, &'a Item<'a>)>,
) -> States {
    let items = states.into_iter().filter_map(|(sort_key, item)| {
        ItemState::new(
            partition.clone(),
            sort_key.clone(),
            Bytes::from(item.encode()),
        )
    });
    States::new(Context::empty(), items.collect())
}
