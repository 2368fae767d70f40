//! Computes the cluster-wide usage totals of buckets and of partition prefixes, without reading any
//! item.
//!
//! Each node keeps the totals of buckets in memory, per shard. For a prefix, it reads the index
//! rows of the matching partitions. One replica of each shard is queried: the nearest, or the next
//! if that replica is unreachable or not in sync. The result is exact once the replicas have
//! converged.

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::ids::{BucketId, NodeId, ShardIndex};
use troupe_base::limits::{DISK_READ_TIMEOUT_S, LARGEST_PARTITIONS_MAX, QUOTA_PAGE_ROWS};
use troupe_control::layout::ShardSet;
use troupe_quorum::message::transaction::IdempotencyPool;
use troupe_quorum::message::{Message, WireRange, decode};
use troupe_quorum::router::Router;
use troupe_store::partition::{PartitionState, StoredPartition};
use troupe_store::range::KeyRange;
use troupe_store::totals::{BucketTotal, Growth};
use troupe_transport::LinkState;

/// The timeout for another node to return totals that it has in memory, not counting network
/// transit time. After the timeout, the next replica is queried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The response to [`Message::BucketTotals`]: the totals of the requested buckets in the counted
/// shards. The field order is the wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CollectedTotals {
    pub held: BTreeMap<BucketId, BucketTotal>,
    /// The shards that were counted. A requested shard is missing if the node has no in-sync
    /// replica of it.
    pub shards: ShardSet,
}

/// The totals of some buckets, summed over this node's replicas and the remote replicas that it
/// queried.
#[derive(Debug, Default)]
pub struct BucketCount {
    pub held: BTreeMap<BucketId, BucketTotal>,
    /// The shards that were counted. A shard is missing if none of its in-sync replicas responded.
    pub shards: ShardSet,
    /// The totals of everything in this node's store, taken at the same moment as its contribution
    /// to `held`. If the store's totals are higher later, the difference is not included in `held`.
    pub local: BTreeMap<BucketId, BucketTotal>,
}

/// The totals of a range of partitions, including partitions that contain only tombstones. This is
/// also the response to [`Message::RangeTotals`], so the field order is the wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RangeTotals {
    /// The usage that quotas charge for these partitions.
    pub stored: Growth,
    /// The number of partitions counted.
    pub partitions: u64,
    /// The [`LARGEST_PARTITIONS_MAX`] largest partitions, largest first. Each entry has the bytes
    /// charged to quotas, the partition key and the partition's state.
    pub largest: Vec<(u64, String, PartitionState)>,
    /// The partition key at which a node stopped counting because of the row limit, or `None` if
    /// the whole range was counted.
    pub upto: Option<String>,
    /// The shards that were counted.
    pub shards: ShardSet,
}

impl RangeTotals {
    fn add(&mut self, other: RangeTotals) {
        self.stored = self.stored.and(other.stored);
        self.partitions = self.partitions.saturating_add(other.partitions);
        self.largest.extend(other.largest);
        self.keep_largest();
        self.upto = self.upto.take().or(other.upto);
        self.shards.extend_with(&other.shards);
    }

    fn keep_largest(&mut self) {
        self.largest.sort_by_key(|(bytes, ..)| Reverse(*bytes));
        self.largest.truncate(LARGEST_PARTITIONS_MAX);
    }
}

/// Counts the cluster-wide totals of `buckets`. Uses this node's in-sync replicas, and queries one
/// remote replica for each remaining shard.
pub(super) async fn collect(router: &Router, buckets: &[BucketId]) -> BucketCount {
    let mut found = own(router, buckets, &ShardIndex::all().collect());
    let mut tried = vec![router.node()];
    while let Some(asked) = next_replicas(router, &found.shards, &mut tried) {
        let answers = asked.into_iter().map(|(node, shards)| {
            let request = Message::BucketTotals {
                buckets: buckets.to_vec(),
                shards: Box::new(shards),
            };
            ask_briefly::<CollectedTotals>(router, node, request)
        });

        for answer in join_all(answers).await.into_iter().flatten() {
            for (bucket, total) in answer.held {
                let sum = found.held.entry(bucket).or_default();
                *sum = sum.and(total);
            }
            found.shards.extend_with(&answer.shards);
        }
    }
    found
}

/// Returns the size in bytes of the idempotency records in `pool` on all other nodes. Nodes that do
/// not respond count as zero.
pub(super) async fn idempotency_records_of_others(router: &Router, pool: IdempotencyPool) -> u64 {
    let nodes: Vec<NodeId> = router
        .layout()
        .nodes()
        .into_iter()
        .filter(|node| *node != router.node())
        .collect();
    let ask = |node| ask_briefly::<u64>(router, node, Message::IdempotencyBytes { pool });
    join_all(router.nearest(&nodes).into_iter().map(ask))
        .await
        .into_iter()
        .flatten()
        .fold(0, u64::saturating_add)
}

/// Counts the cluster-wide totals of the partitions of `bucket` whose keys are in `range`.
/// Each node reads at most `rows_max` partitions.
pub(super) async fn of_range(
    router: &Router,
    bucket: BucketId,
    range: &KeyRange,
    rows_max: u64,
) -> RangeTotals {
    let count = |(node, shards)| count_at(router, node, bucket, range.clone(), shards, rows_max);

    let mut found = count((router.node(), ShardIndex::all().collect()))
        .await
        .unwrap_or_default();

    let mut tried = vec![router.node()];
    while let Some(asked) = next_replicas(router, &found.shards, &mut tried) {
        let answers = join_all(asked.into_iter().map(count)).await;
        for answer in answers.into_iter().flatten() {
            found.add(answer);
        }
    }
    found
}

/// Returns this node's totals of `buckets`, counting only the shards of `asked` for which the local
/// replica is in sync.
pub(super) fn own(router: &Router, buckets: &[BucketId], asked: &ShardSet) -> BucketCount {
    let totals = router.shards().store().digests().buckets();
    let mut count = BucketCount {
        shards: synced_shards(router, asked),
        ..BucketCount::default()
    };

    for &bucket in buckets {
        let (held, local) = totals.of_shards(bucket, |shard| count.shards.contains(shard));
        count.held.insert(bucket, held);
        count.local.insert(bucket, local);
    }
    count
}

/// Returns this node's totals of the first `rows_max` partitions in `range`. Like [`own`], it
/// counts only the in-sync shards of `asked`. Returns `None` if the store cannot be read in time.
pub(super) async fn own_page(
    router: &Router,
    bucket: BucketId,
    range: KeyRange,
    asked: &ShardSet,
    rows_max: usize,
) -> Option<RangeTotals> {
    let store = Arc::clone(router.shards().store());
    let shards = synced_shards(router, asked);

    let count = move || {
        // Read one row more than the limit, to find out whether the range continues.
        let mut page =
            StoredPartition::page(&store.snapshot().ok()?, bucket, &range, rows_max + 1).ok()?;
        let mut found = RangeTotals {
            shards,
            ..RangeTotals::default()
        };

        if page.len() > rows_max {
            page.pop();
            found.upto = page
                .last()
                .map(|last| last.partition.key.as_str().to_owned());
        }

        let counted = page
            .iter()
            .filter(|one| shards.contains(one.partition.shard()));
        for StoredPartition { partition, state } in counted {
            let charged = Growth::of(partition, PartitionState::default().to(*state));
            found.stored = found.stored.and(charged);
            found.partitions += 1;
            let bytes = charged.bytes.saturating_add(charged.tombstone_bytes);
            found.largest.push((
                bytes.unsigned_abs(),
                partition.key.as_str().to_owned(),
                *state,
            ));
        }
        found.keep_largest();
        Some(found)
    };

    let counted = router.shards().readers().run(count);
    timeout(Duration::from_secs(DISK_READ_TIMEOUT_S), counted)
        .await
        .ok()?
        .ok()?
}

/// Counts the totals of `range` in `shards` at `node`, page by page, reading at most `rows_left`
/// partitions. Returns `None` if the node fails, or if its set of in-sync shards changes between
/// pages.
async fn count_at(
    router: &Router,
    node: NodeId,
    bucket: BucketId,
    mut range: KeyRange,
    mut shards: ShardSet,
    mut rows_left: u64,
) -> Option<RangeTotals> {
    let mut found = RangeTotals::default();
    loop {
        let rows_max = rows_left.min(QUOTA_PAGE_ROWS as u64) as u32;
        let page = if node == router.node() {
            own_page(router, bucket, range.clone(), &shards, rows_max as usize).await?
        } else {
            let request = Message::RangeTotals {
                bucket,
                range: WireRange::owned(&range),
                shards: Box::new(shards),
                rows_max,
            };
            ask(router, node, request).await?
        };

        // Give up if the counted shards changed between two pages, because a shard would be counted
        // only in part.
        let is_continued = found.upto.is_some();
        if is_continued && page.shards != shards {
            return None;
        }

        shards = page.shards;
        rows_left -= u64::from(rows_max);
        // Only the last page determines where the count ended.
        found.upto = None;
        found.add(page);
        match &found.upto {
            Some(key) if rows_left > 0 => range.pass(key),
            Some(_) | None => return Some(found),
        }
    }
}

/// Returns the shards of `asked` for which this node has an in-sync replica. Before the first
/// layout is assigned, this node stores all data, so all shards qualify.
fn synced_shards(router: &Router, asked: &ShardSet) -> ShardSet {
    let layout = router.layout();
    let is_complete = |shard| {
        !layout.is_assigned()
            || router.is_sole(&layout, shard)
            || (layout.is_replica(router.node(), shard) && router.shards().may_read(shard))
    };
    ShardIndex::all()
        .filter(|shard| asked.contains(*shard) && is_complete(*shard))
        .collect()
}

/// Picks the nearest untried replica for each shard that is not in `counted`, and adds the picked
/// nodes to `tried`. Returns the shards to request from each node, or `None` if there is no replica
/// left to try.
fn next_replicas(
    router: &Router,
    counted: &ShardSet,
    tried: &mut Vec<NodeId>,
) -> Option<BTreeMap<NodeId, ShardSet>> {
    let layout = router.layout();
    let untried: Vec<NodeId> = layout
        .nodes()
        .into_iter()
        .filter(|node| !tried.contains(node))
        .collect();
    let nearest = router.nearest(&untried);

    let mut asked = BTreeMap::<NodeId, ShardSet>::new();
    for shard in ShardIndex::all().filter(|shard| !counted.contains(*shard)) {
        if let Some(node) = nearest
            .iter()
            .find(|node| layout.read_set(shard).nodes.contains(node))
        {
            asked.entry(*node).or_default().insert(shard);
        }
    }

    tried.extend(asked.keys());
    (!asked.is_empty()).then_some(asked)
}

/// Sends `request` with the short timeout that suits data which `node` has in memory. Returns
/// `None` on failure or timeout.
async fn ask_briefly<T: DeserializeOwned>(
    router: &Router,
    node: NodeId,
    request: Message<'static>,
) -> Option<T> {
    let transit = router
        .peers()
        .links()
        .get(&node)
        .map_or_default(LinkState::transit);
    timeout(RESPONSE_TIMEOUT + transit, ask(router, node, request))
        .await
        .ok()?
}

async fn ask<T: DeserializeOwned>(
    router: &Router,
    node: NodeId,
    request: Message<'static>,
) -> Option<T> {
    decode(&router.ask(node, &request).await.ok()?).ok()
}
