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

/// Whether a read waits for read repair before it returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairTime {
    /// The read waits for the repair, so every later read includes what this read returns.
    BeforeAnswer,
    /// The repair runs in the background. The read includes every acknowledged write, but may also
    /// return an unacknowledged write that a later read does not return.
    Background,
}

/// Sends item states to the replica `node` to be merged. The states must be *filled*: their
/// contexts must include the shard clock.
///
/// Resolves to whether the replica stored them durably within [`READ_REPAIR_TIMEOUT_MS`]. After
/// `false`, the replica may still store them later.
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
        // This node may have given up the shard since the read took its layout. Rows that are
        // stored after that would never be removed.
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

/// Encodes item states for a merge at a replica. The states must be filled (their contexts include
/// the shard clock), so they are sent with an empty clock.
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
