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

/// As [`own`], for the first `rows_max` partitions of a range. `None` if the store cannot be read.
pub(super) async fn own_page(
    router: &Router,
    bucket: BucketId,
    range: KeyRange,
    asked: &ShardSet,
    rows_max: usize,
) -> Option<RangeTotals> {
    let (store, shards) = (Arc::clone(router.shards().store()), complete_shards(router, asked));
    let count = move || {
        let mut page = StoredPartition::page(&store.snapshot().ok()?, bucket, &range, rows_max + 1).ok()?;
        let mut found = RangeTotals { shards, ..RangeTotals::default() };
        if page.len() > rows_max {
            page.pop();
            found.upto = page.last().map(|last| last.partition.key.as_str().to_owned());
        }
        for StoredPartition { partition, state } in
            page.iter().filter(|one| shards.contains(one.partition.shard()))
        {
            let charged = Growth::of(partition, PartitionState::default().to(*state));
            (found.stored, found.partitions) = (found.stored.and(charged), found.partitions + 1);
            found.largest.push((charged.bytes.unsigned_abs(), partition.key.as_str().to_owned(), *state));
        }
        found.keep_largest();
        Some(found)
    };
    let counted = router.shards().readers().run(count);
    timeout(Duration::from_secs(DISK_READ_TIMEOUT_S), counted).await.ok()?.ok()?
}

/// Has one node count a range, page by page.
async fn count_at(
    router: &Router,
    node: NodeId,
    (bucket, mut range): (BucketId, KeyRange),
    mut shards: ShardSet,
    mut rows_left: u64,
) -> Option<RangeTotals> {
    let mut found = RangeTotals::default();
    loop {
        let rows_max = rows_left.min(QUOTA_PAGE_ROWS as u64) as u32;
        let page = if node == router.node() {
            own_page(router, bucket, range.clone(), &shards, rows_max as usize).await?
        } else {
            let (range, shards) = (WireRange::owned(&range), Box::new(shards));
            ask(router, node, Message::RangeTotals { bucket, range, shards, rows_max }).await?
        };
        // A replica that became incomplete between two pages would be counted in part.
        if found.upto.take().is_some() && page.shards != shards {
            return None;
        }
        (shards, rows_left) = (page.shards, rows_left - u64::from(rows_max));
        found.add(page);
        match &found.upto {
            Some(key) if rows_left > 0 => range.pass(key),
            Some(_) | None => return Some(found),
        }
    }
}

/// Without a layout, this node holds all data.
fn complete_shards(router: &Router, asked: &ShardSet) -> ShardSet {
    let layout = router.layout();
    let is_complete = |shard| {
        !layout.is_assigned()
            || router.is_sole(&layout, shard)
            || (layout.is_holder(router.node(), shard) && router.shards().may_vote(shard))
    };
    ShardIndex::all().filter(|shard| asked.contains(*shard) && is_complete(*shard)).collect()
}

/// For each uncounted shard, picks the nearest replica that was not tried yet. `None` if there is none for any.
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
