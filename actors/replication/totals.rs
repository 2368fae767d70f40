//! The cluster-wide totals of buckets, computed without reading their partitions.
//!
//! Each node keeps the sums of its partitions' counters in memory, by shard. One replica of each shard is asked: this
//! node's own if it has one, and another if that one is unreachable or incomplete. The result is exact once the
//! replicas are equal.

use super::message::{Message, decode};
use super::router::Router;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::ids::{BucketId, NodeId, ShardIndex};
use troupe_control::layout::{Layout, ShardSet};
use troupe_store::totals::BucketTotal;

/// How long another node may take before the next replica is asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The totals of some buckets in some shards. It is also the answer to [`Message::BucketTotals`], fields in this order.
#[derive(Debug, Serialize, Deserialize)]
pub struct CollectedTotals {
    /// The totals by bucket.
    pub held: BTreeMap<BucketId, BucketTotal>,
    /// The shards that were counted. No complete replica of the others responded.
    pub shards: ShardSet,
}

/// The totals of the whole cluster.
pub(super) async fn collect(router: &Router, buckets: &[BucketId]) -> CollectedTotals {
    let layout = router.layout();
    if !layout.is_assigned() {
        // This node holds all data.
        return of_shards(router, buckets, ShardIndex::all().collect());
    }
    let mut found = own(router, buckets, &ShardIndex::all().collect());
    let mut tried = BTreeSet::from([router.node()]);
    loop {
        let asked = next_replicas(router, &layout, &found.shards, &tried);
        if asked.is_empty() {
            return found;
        }
        tried.extend(asked.keys());
        let answers = asked.into_iter().map(|(node, shards)| ask(router, node, buckets, shards));
        for answer in join_all(answers).await.into_iter().flatten() {
            for (bucket, total) in answer.held {
                let sum = found.held.entry(bucket).or_default();
                *sum = sum.and(total);
            }
            found.shards.extend_with(&answer.shards);
        }
    }
}

/// This node's totals in those of the requested shards for which its replica is complete.
pub(super) fn own(router: &Router, buckets: &[BucketId], asked: &ShardSet) -> CollectedTotals {
    let layout = router.layout();
    let counts = |shard: &ShardIndex| {
        asked.contains(*shard) && layout.is_holder(router.node(), *shard) && router.shards().may_vote(*shard)
    };
    of_shards(router, buckets, ShardIndex::all().filter(counts).collect())
}

fn of_shards(router: &Router, buckets: &[BucketId], shards: ShardSet) -> CollectedTotals {
    let totals = router.shards().store().digests().buckets();
    let total = |bucket| (bucket, totals.of_shards(bucket, |shard| shards.contains(shard)));
    CollectedTotals { held: buckets.iter().copied().map(total).collect(), shards }
}

/// For each uncounted shard, picks a replica that is up and was not asked yet.
fn next_replicas(
    router: &Router,
    layout: &Layout,
    counted: &ShardSet,
    tried: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, ShardSet> {
    let links = router.peers().links();
    let may_be_asked =
        |node: &&NodeId| !tried.contains(node) && links.get(node).is_some_and(|link| link.is_up);
    let mut asked: BTreeMap<NodeId, ShardSet> = BTreeMap::new();
    for shard in ShardIndex::all().filter(|shard| !counted.contains(*shard)) {
        if let Some(node) = layout.read_set(shard).nodes.iter().find(may_be_asked) {
            asked.entry(*node).or_default().insert(shard);
        }
    }
    asked
}

async fn ask(
    router: &Router,
    node: NodeId,
    buckets: &[BucketId],
    shards: ShardSet,
) -> Option<CollectedTotals> {
    let request = Message::BucketTotals { buckets: buckets.to_vec(), shards: Box::new(shards) };
    decode(&timeout(RESPONSE_TIMEOUT, router.ask(node, &request)).await.ok()?.ok()?).ok()
}
