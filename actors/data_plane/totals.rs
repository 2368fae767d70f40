//! The cluster-wide totals of buckets and of prefixes, computed without reading an item.
//!
//! Each node keeps the totals of buckets in memory, by shard. For a prefix it reads the rows of the
//! partitions. One replica of each shard is asked: the nearest, and another if that one is
//! unreachable or incomplete. The result is exact once the replicas are equal.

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

/// How long another node may take for totals from its memory, beyond the transit. Then the next
/// replica is asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The answer to [`Message::BucketTotals`], fields in this order: the totals of some buckets in
/// some shards.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CollectedTotals {
    pub held: BTreeMap<BucketId, BucketTotal>,
    /// The shards that were counted. The node has no complete replica of the others.
    pub shards: ShardSet,
}

/// What a node has counted of some buckets, at its own replicas and at those that it asked.
#[derive(Debug, Default)]
pub struct BucketCount {
    pub held: BTreeMap<BucketId, BucketTotal>,
    /// The shards that were counted. No complete replica of the others responded.
    pub shards: ShardSet,
    /// All that this node stored when it counted its part of `held`. What it stores beyond that is
    /// not in its part yet.
    pub local: BTreeMap<BucketId, BucketTotal>,
}

/// The totals of a range of partitions, including those with only tombstones. It is also the answer
/// to [`Message::RangeTotals`], fields in this order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RangeTotals {
    /// What quotas charge for them.
    pub stored: Growth,
    /// Their number.
    pub partitions: u64,
    /// The [`LARGEST_PARTITIONS_MAX`] largest, in descending order: the charged bytes, the key and
    /// the state.
    pub largest: Vec<(u64, String, PartitionState)>,
    /// If the count ended before the range did, a key at which it ended.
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

/// The totals of buckets in the whole cluster.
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

/// The bytes of a pool's outcomes that the other nodes have recorded, as far as they respond.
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

/// The totals of a prefix in the whole cluster. Each node reads at most `rows_max` partitions.
pub(super) async fn of_prefix(
    router: &Router,
    bucket: BucketId,
    prefix: &str,
    rows_max: u64,
) -> RangeTotals {
    let count = |(node, shards)| {
        let range = KeyRange::prefix(prefix);
        count_at(router, node, bucket, range, shards, rows_max)
    };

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

/// This node's totals in those of the requested shards for which its replica is complete.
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

/// As [`own`], for the first `rows_max` partitions of a range. `None` if the store cannot be read.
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
        // One row beyond the limit shows whether the range goes on.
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

/// Has one node count a range, page by page.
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

        // A replica that became incomplete between two pages would be counted in part.
        let is_continued = found.upto.is_some();
        if is_continued && page.shards != shards {
            return None;
        }

        shards = page.shards;
        rows_left -= u64::from(rows_max);
        // Only the last page says where the count ends.
        found.upto = None;
        found.add(page);
        match &found.upto {
            Some(key) if rows_left > 0 => range.pass(key),
            Some(_) | None => return Some(found),
        }
    }
}

/// Without a layout, this node holds all data.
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

/// For each uncounted shard, picks the nearest replica that was not tried yet. `None` if there is
/// none for any.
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

/// Asks for what the node has in memory.
async fn ask_briefly<T: DeserializeOwned>(
    router: &Router,
    node: NodeId,
    request: Message<'static>,
) -> Option<T> {
    let transit = router
        .peers()
        .links()
        .get(&node)
        .map(LinkState::transit)
        .unwrap_or_default();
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
