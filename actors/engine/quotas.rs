//! Estimates the cluster-wide usage of buckets that have a quota.
//!
//! Every second (less often in a large cluster), the node asks one replica of each shard for its
//! totals. Between refreshes, each bucket is assumed to grow on all shards at the same rate as on
//! this node's shards. If no replica of a shard responds, the shard's usage is extrapolated from
//! the other shards.
//!
//! Writes never wait for a refresh. The quotas of access keys and users must also hold during a
//! burst of writes, so [`troupe_data_plane::quota`] counts their usage before a write when little
//! of the quota is left.

use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{BucketId, NodeId, ShardIndex};
use troupe_base::job;
use troupe_base::limits::{QUOTA_ALLOWANCE_BYTES_MIN, SHARD_COUNT};
use troupe_control::{self as control, Control, ControlSnapshot};
use troupe_data_plane::{BucketCount, Replicas};
use troupe_shard::{IdempotencyLimits, Quota, QuotaLookup, QuotaOwner};
use troupe_store::Store;
use troupe_store::totals::Growth;

/// The minimum interval between two refreshes of the usage estimate. Until the next refresh, a node
/// may not know about writes that other nodes have accepted.
const INTERVAL: Duration = Duration::from_secs(1);

/// The refresh interval for each node in the cluster. The actual interval is this value times the
/// number of nodes, but at least [`INTERVAL`].
const INTERVAL_PER_NODE: Duration = Duration::from_millis(50);

/// Estimates the cluster-wide usage of each bucket that has a quota, from the periodically
/// collected totals of all shards and from the local growth since then.
#[derive(Clone)]
pub(super) struct QuotaTracker {
    node: NodeId,
    control: Control,
    store: Arc<dyn Store>,
    last_refresh: Arc<ArcSwap<LastRefresh>>,
}

#[derive(Debug, Default)]
struct LastRefresh {
    /// The cluster-wide usage of each bucket at the last refresh.
    held: BTreeMap<BucketId, Growth>,
    /// The usage of each bucket in this node's replicas at the last refresh.
    own: BTreeMap<BucketId, Growth>,
    /// The number of shards of which this node was a replica at the last refresh.
    own_replicas: usize,
}

impl QuotaTracker {
    pub(super) fn new(node: NodeId, control: Control, store: Arc<dyn Store>) -> QuotaTracker {
        let last_refresh = LastRefresh {
            own_replicas: copies(node, &control),
            ..LastRefresh::default()
        };
        QuotaTracker {
            node,
            control,
            store,
            last_refresh: Arc::new(ArcSwap::from_pointee(last_refresh)),
        }
    }

    /// Returns the callback that shards call before a write to get a bucket's quota and estimated
    /// usage.
    pub(super) fn lookup(&self) -> QuotaLookup {
        let tracker = self.clone();
        Arc::new(move |bucket| tracker.room(bucket))
    }

    fn own(&self, bucket: BucketId) -> Growth {
        self.store.digests().buckets().of(bucket).into()
    }

    fn room(&self, bucket: BucketId) -> Option<Quota> {
        let control::Quotas {
            bytes_max,
            items_max,
        } = self.control.snapshot().bucket(bucket)?.quotas;
        if bytes_max.is_none() && items_max.is_none() {
            return None;
        }

        let used = self.last_refresh.load().estimate(bucket, self.own(bucket));
        let quota = Quota::new(
            QuotaOwner::Bucket,
            items_max,
            bytes_max,
            used,
            self.store.free_bytes(),
        );

        let bucket = bytes_max.map(|max| max.max(QUOTA_ALLOWANCE_BYTES_MIN));
        Some(Quota {
            idempotency_records: IdempotencyLimits {
                bucket,
                ..quota.idempotency_records
            },
            ..quota
        })
    }

    /// Periodically collects the cluster-wide usage of all buckets that have a quota, and updates
    /// the estimate. Never returns.
    pub(super) async fn keep_refreshing(self, replicas: Replicas) {
        job::repeat(async move || {
            let snapshot = self.control.snapshot();
            let nodes = snapshot.layout.nodes().len();
            let buckets: Vec<BucketId> = with_quota(&snapshot).collect();
            // Holding a control-plane snapshot while waiting for peers would block a layout change.
            drop(snapshot);

            if !buckets.is_empty() {
                // `held` and `local` come from the same reading. With two readings, a commit
                // between them would be counted twice or not at all until the next refresh.
                let BucketCount {
                    held,
                    shards,
                    local,
                } = replicas.bucket_totals(&buckets).await;
                let own = local
                    .into_iter()
                    .map(|(bucket, total)| (bucket, total.into()))
                    .collect();

                let whole = |total| extrapolate(Growth::from(total), shards.len());
                let held = held
                    .into_iter()
                    .map(|(bucket, total)| (bucket, whole(total)))
                    .collect();
                self.last_refresh.store(Arc::new(LastRefresh {
                    held,
                    own,
                    own_replicas: copies(self.node, &self.control),
                }));
            }

            Some(INTERVAL.max(INTERVAL_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX)))
        })
        .await;
    }
}

impl LastRefresh {
    /// Estimates the current cluster-wide usage of `bucket`, given its current local usage `own`.
    /// Adds the local growth since the last refresh, extrapolated to all shards, to the total of
    /// that refresh.
    fn estimate(&self, bucket: BucketId, own: Growth) -> Growth {
        let held = self.held.get(&bucket).copied().unwrap_or_default();
        let before = self.own.get(&bucket).copied().unwrap_or_default();
        held.and(extrapolate(
            own.combine(before, i64::saturating_sub),
            self.own_replicas,
        ))
    }
}

/// Extrapolates a bucket's `usage` in `copies` shards to all shards. Returns `usage` unchanged if
/// `copies` is zero.
fn extrapolate(usage: Growth, copies: usize) -> Growth {
    if copies == 0 {
        usage
    } else {
        usage.map(|sum| sum.saturating_mul(SHARD_COUNT as i64) / copies as i64)
    }
}

fn with_quota(snapshot: &ControlSnapshot) -> impl Iterator<Item = BucketId> {
    let buckets = snapshot.buckets().into_iter();
    buckets
        .filter(|bucket| bucket.quotas != control::Quotas::default())
        .map(|bucket| bucket.id)
}

/// Returns the number of shards of which `node` is a replica in the current layout.
fn copies(node: NodeId, control: &Control) -> usize {
    let layout = &control.snapshot().layout;
    ShardIndex::all()
        .filter(|shard| layout.is_replica(node, *shard))
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_shards_are_extrapolated_from_those_that_respond() {
        let held = Growth {
            items: 7,
            bytes: 1000,
            tombstone_bytes: 30,
        };
        assert_eq!(extrapolate(held, SHARD_COUNT), held);
        // No replica responds for half of the shards.
        let twice = held.and(held);
        assert_eq!(extrapolate(held, SHARD_COUNT / 2), twice);
        assert_eq!(
            extrapolate(
                Growth {
                    items: i64::MAX,
                    ..held
                },
                1
            )
            .items,
            i64::MAX
        );
        assert_eq!(extrapolate(held, 0), held);
    }

    #[test]
    fn between_refreshes_the_estimate_follows_the_local_replicas() {
        let bucket = BucketId([1; 32]);
        let total = |items, bytes| Growth {
            items,
            bytes,
            tombstone_bytes: bytes,
        };
        let last_refresh = LastRefresh {
            held: BTreeMap::from([(bucket, total(100, 1000))]),
            own: BTreeMap::from([(bucket, total(50, 500))]),
            own_replicas: SHARD_COUNT / 2,
        };
        assert_eq!(
            last_refresh.estimate(bucket, total(50, 500)),
            total(100, 1000)
        );
        assert_eq!(
            last_refresh.estimate(bucket, total(51, 400)),
            total(102, 800)
        );
        assert_eq!(
            last_refresh.estimate(BucketId([2; 32]), total(3, 4)),
            total(6, 8),
            "nobody was asked about it yet"
        );
    }
}
