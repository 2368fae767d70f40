//! Estimates the cluster-wide usage of buckets that have a quota.
//!
//! Every second, one replica of each shard is asked for its totals. In between, a bucket is assumed to grow as this
//! node's replicas of it do. If no replica of a shard responds, its usage is extrapolated from the other shards.

use super::totals::{CollectedTotals, TotalsCollector, usage};
use crate::admin::BucketUsage;
use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_actors::control::{self, ControlSnapshot};
use troupe_actors::ids::{BucketId, ShardIndex};
use troupe_actors::limits::SHARD_COUNT;
use troupe_actors::shard::BucketQuota;
use troupe_actors::store::totals::BucketTotal;

/// The interval between refreshes. For this long, a node may not know of writes that other nodes accepted.
const INTERVAL: Duration = Duration::from_secs(1);

/// The interval per node, which applies in a large cluster.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(50);

/// The totals of this node and of the others.
#[derive(Clone)]
struct QuotaTracker {
    totals: TotalsCollector,
    last_refresh: Arc<ArcSwap<LastRefresh>>,
}

/// The quantities that quotas limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct QuotaUsage {
    items: u64,
    bytes: u64,
}

/// The result of the last refresh.
#[derive(Debug, Default)]
struct LastRefresh {
    /// The cluster-wide usage of each bucket.
    held: BTreeMap<BucketId, QuotaUsage>,
    /// This node's part of that usage at the time.
    own: BTreeMap<BucketId, QuotaUsage>,
    /// The number of shards that this node holds.
    own_copies: usize,
}

/// Makes this node's shards refuse writes that exceed a quota.
pub(super) fn hold_to(totals: TotalsCollector) {
    let last_refresh = LastRefresh { own_copies: copies(&totals), ..LastRefresh::default() };
    let shards = totals.shards.clone();
    let quotas = QuotaTracker { totals, last_refresh: Arc::new(ArcSwap::from_pointee(last_refresh)) };
    let held_to = quotas.clone();
    shards.enforce_quotas(Arc::new(move |bucket| held_to.room(bucket)));
    // The task ends with the runtime.
    actix_rt::spawn(quotas.keep_refreshing());
}

impl QuotaTracker {
    fn own(&self, bucket: BucketId) -> QuotaUsage {
        let stores = self.totals.shards.stores().iter();
        let sum = stores.map(|store| store.digests().buckets().of(bucket));
        usage(sum.fold(BucketTotal::default(), BucketTotal::and)).into()
    }

    fn room(&self, bucket: BucketId) -> Option<BucketQuota> {
        let control::Quotas { bytes_max, items_max } = self.totals.control.snapshot().bucket(bucket)?.quotas;
        if bytes_max.is_none() && items_max.is_none() {
            return None;
        }
        let QuotaUsage { items, bytes } = self.last_refresh.load().estimate(bucket, self.own(bucket));
        Some(BucketQuota { items_max, bytes_max, items, bytes })
    }

    async fn keep_refreshing(self) {
        loop {
            let snapshot = self.totals.control.snapshot();
            let nodes = snapshot.layout.nodes().len();
            let buckets: Vec<BucketId> = with_quota(&snapshot).collect();
            drop(snapshot);
            if !buckets.is_empty() {
                let own = buckets.iter().map(|bucket| (*bucket, self.own(*bucket))).collect();
                let CollectedTotals { held, shards } = self.totals.find(&buckets).await;
                let whole = |usage: BucketUsage| QuotaUsage::from(usage).extrapolate(shards.len());
                let held = held.into_iter().map(|(bucket, usage)| (bucket, whole(usage))).collect();
                self.last_refresh.store(Arc::new(LastRefresh {
                    held,
                    own,
                    own_copies: copies(&self.totals),
                }));
            }
            sleep(INTERVAL.max(INTERVAL_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX))).await;
        }
    }
}

impl LastRefresh {
    /// Estimates a bucket's usage, given that this node now stores `own` of it.
    fn estimate(&self, bucket: BucketId, own: QuotaUsage) -> QuotaUsage {
        let held = self.held.get(&bucket).copied().unwrap_or_default();
        let before = self.own.get(&bucket).copied().unwrap_or_default();
        let less = before.minus(own).extrapolate(self.own_copies);
        held.and(own.minus(before).extrapolate(self.own_copies)).minus(less)
    }
}

impl From<BucketUsage> for QuotaUsage {
    fn from(usage: BucketUsage) -> QuotaUsage {
        QuotaUsage { items: usage.stored_items, bytes: usage.stored_bytes }
    }
}

impl QuotaUsage {
    fn and(self, other: QuotaUsage) -> QuotaUsage {
        QuotaUsage {
            items: self.items.saturating_add(other.items),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    fn minus(self, other: QuotaUsage) -> QuotaUsage {
        QuotaUsage {
            items: self.items.saturating_sub(other.items),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// Extrapolates a bucket's usage from its usage in `copies` shards. With no shards, the value is taken as the
    /// total.
    fn extrapolate(self, copies: usize) -> QuotaUsage {
        if copies == 0 {
            return self;
        }
        let one = |sum: u64| {
            let sum = u128::from(sum) * SHARD_COUNT as u128 / copies as u128;
            u64::try_from(sum).unwrap_or(u64::MAX)
        };
        QuotaUsage { items: one(self.items), bytes: one(self.bytes) }
    }
}

fn with_quota(snapshot: &ControlSnapshot) -> impl Iterator<Item = BucketId> {
    let buckets = snapshot.buckets().into_iter();
    buckets.filter(|bucket| bucket.quotas != control::Quotas::default()).map(|bucket| bucket.id)
}

/// How many shards this node holds.
fn copies(totals: &TotalsCollector) -> usize {
    let layout = &totals.control.snapshot().layout;
    ShardIndex::all().filter(|shard| layout.is_holder(totals.node, *shard)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_shards_are_extrapolated_from_those_that_respond() {
        let held = QuotaUsage { items: 7, bytes: 1000 };
        assert_eq!(held.extrapolate(SHARD_COUNT), held);
        // No replica responds for half of the shards.
        let twice = held.and(held);
        assert_eq!(held.extrapolate(SHARD_COUNT / 2), twice);
        assert_eq!(QuotaUsage { items: u64::MAX, bytes: 0 }.extrapolate(1).items, u64::MAX);
        assert_eq!(held.extrapolate(0), held);
    }

    #[test]
    fn between_refreshes_the_estimate_follows_the_local_replicas() {
        let (bucket, total) = (BucketId([1; 32]), |items, bytes| QuotaUsage { items, bytes });
        let last_refresh = LastRefresh {
            held: BTreeMap::from([(bucket, total(100, 1000))]),
            own: BTreeMap::from([(bucket, total(50, 500))]),
            own_copies: SHARD_COUNT / 2,
        };
        assert_eq!(last_refresh.estimate(bucket, total(50, 500)), total(100, 1000));
        assert_eq!(last_refresh.estimate(bucket, total(51, 400)), total(102, 800));
        assert_eq!(
            last_refresh.estimate(BucketId([2; 32]), total(3, 4)),
            total(6, 8),
            "nobody was asked about it yet"
        );
    }
}
