//! The cluster-wide totals of buckets, computed without reading their partitions.
//!
//! Each node keeps the sums of its partitions' counters in memory, by shard. One replica of each shard is asked: this
//! node's own if it has one, and another if that one is unreachable or incomplete. The result is exact once the
//! replicas are equal.

use super::operator;
use crate::admin::{BucketUsage, LocalAnswer, LocalBucketTotals, LocalBucketTotalsAnswer, LocalCall};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use troupe_actors::control::Control;
use troupe_actors::ids::{BucketId, NodeId, ShardIndex};
use troupe_actors::layout::{Layout, ShardSet};
use troupe_actors::shard::Shards;
use troupe_actors::store::Store;
use troupe_actors::store::totals::BucketTotal;
use troupe_actors::transport::Peers;

/// How long another node may take before the next replica is asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Collects the totals from the replicas.
#[derive(Clone)]
pub(super) struct TotalsCollector {
    pub(super) node: NodeId,
    pub(super) control: Control,
    pub(super) shards: Shards,
    pub(super) peers: Peers,
}

/// The totals collected so far.
#[derive(Debug, Default)]
pub(super) struct CollectedTotals {
    /// The usage by bucket.
    pub(super) held: BTreeMap<BucketId, BucketUsage>,
    /// The shards that were counted. No replica of the others responded.
    pub(super) shards: ShardSet,
}

impl TotalsCollector {
    /// This node's totals in those of the requested shards for which its replica is complete.
    pub(super) fn own(&self, buckets: &[BucketId], asked: &ShardSet) -> CollectedTotals {
        let layout = &self.control.snapshot().layout;
        let counts = |shard: &ShardIndex| {
            asked.contains(*shard) && layout.is_holder(self.node, *shard) && self.shards.may_vote(*shard)
        };
        self.of_shards(buckets, ShardIndex::all().filter(counts).collect())
    }

    fn of_shards(&self, buckets: &[BucketId], shards: ShardSet) -> CollectedTotals {
        let total = |bucket: BucketId| {
            let of_store = |store: &Arc<dyn Store>| {
                store.digests().buckets().of_shards(bucket, |shard| shards.contains(shard))
            };
            let sum =
                self.shards.stores().iter().map(of_store).fold(BucketTotal::default(), BucketTotal::and);
            (bucket, usage(sum))
        };
        CollectedTotals { held: buckets.iter().copied().map(total).collect(), shards }
    }

    /// The totals of the whole cluster.
    pub(super) async fn find(&self, buckets: &[BucketId]) -> CollectedTotals {
        let layout = self.control.snapshot().layout.clone();
        if !layout.is_assigned() {
            // This node holds all data.
            return self.of_shards(buckets, ShardIndex::all().collect());
        }
        let mut found = self.own(buckets, &ShardIndex::all().collect());
        let mut tried = BTreeSet::from([self.node]);
        loop {
            let asked = self.next_replicas(&layout, &found.shards, &tried);
            if asked.is_empty() {
                return found;
            }
            tried.extend(asked.keys());
            let answers = asked.into_iter().map(|(node, shards)| self.ask(node, buckets, shards));
            for answer in join_all(answers).await.into_iter().flatten() {
                found.add(&answer);
            }
        }
    }

    /// For each uncounted shard, picks a replica that is up and was not asked yet.
    fn next_replicas(
        &self,
        layout: &Layout,
        counted: &ShardSet,
        tried: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, ShardSet> {
        let links = self.peers.links();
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

    async fn ask(&self, node: NodeId, buckets: &[BucketId], shards: ShardSet) -> Option<CollectedTotals> {
        let buckets = buckets.iter().map(BucketId::to_string).collect();
        let call = LocalCall::GetBucketTotals(LocalBucketTotals { buckets, shards });
        let LocalAnswer::Success(answer) =
            timeout(RESPONSE_TIMEOUT, operator::ask(&*self.peers, node, &call)).await.ok()?
        else {
            return None;
        };
        let LocalBucketTotalsAnswer { held, shards } = serde_json::from_value(answer).ok()?;
        let held = held.into_iter().filter_map(|(bucket, usage)| Some((bucket.parse().ok()?, usage)));
        Some(CollectedTotals { held: held.collect(), shards })
    }
}

impl CollectedTotals {
    fn add(&mut self, other: &CollectedTotals) {
        for (bucket, usage) in &other.held {
            let sum = self.held.entry(*bucket).or_default();
            *sum = sum.and(*usage);
        }
        self.shards.extend_with(&other.shards);
    }
}

/// Converts a total to the admin API's type.
pub(super) fn usage(total: BucketTotal) -> BucketUsage {
    let BucketTotal { partitions, counters, stored_items, stored_bytes } = total;
    BucketUsage {
        partitions,
        entries: counters.entries,
        conflicts: counters.conflicts,
        values: counters.values,
        bytes: counters.bytes,
        stored_items,
        stored_bytes,
    }
}
