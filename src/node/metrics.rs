//! Metrics about the stored data. They require the totals of all buckets, so they are computed only
//! when the metrics are scraped.

use super::parts::NodeParts;
use std::cmp::Reverse;
use troupe_control::Bucket;
use troupe_gateway::metrics::Exposition;
use troupe_store::Store;
use troupe_store::totals::BucketTotal;

type OfBucket = fn(&BucketTotal) -> u64;

/// The maximum number of buckets that get per-bucket metrics. The largest buckets are chosen. The
/// limit exists because each bucket adds time series in Prometheus.
const BUCKETS_MAX: usize = 100;

/// Writes the metrics for tombstones, values and conflicts, the totals of the largest buckets, and
/// the store's epoch to `out`.
pub(super) fn write(node: &NodeParts, out: &mut Exposition) {
    let buckets = node.store.digests().buckets().all();
    let all = buckets
        .iter()
        .map(|(_, total)| *total)
        .fold(BucketTotal::default(), BucketTotal::and);
    let rows: u64 = node.tree.latest().map_or(0, |tree| tree.items);
    let mut gauge = |name, help, value: u64| out.gauge(name, help, value as f64);
    gauge(
        "troupe_tombstones",
        "Items that contain only tombstones.",
        rows.saturating_sub(all.counters.entries),
    );
    gauge(
        "troupe_values",
        "Values of items, concurrent ones included.",
        all.counters.values,
    );
    gauge(
        "troupe_conflicts",
        "Items with concurrent values.",
        all.counters.conflicts,
    );

    let mut largest = buckets;
    largest.sort_unstable_by_key(|(bucket, total)| (Reverse(total.counters.bytes), *bucket));
    largest.truncate(BUCKETS_MAX);
    let families: [(&str, &str, OfBucket); 2] = [
        (
            "troupe_bucket_items",
            "Items stored on this node, for each of the largest buckets.",
            |total| total.counters.entries,
        ),
        (
            "troupe_bucket_bytes",
            "Bytes of values stored on this node, for each of the largest buckets.",
            |total| total.counters.bytes,
        ),
    ];
    let control = node.engine.control.snapshot();
    let shows_names = out.shows_names;
    for (name, help, of) in families {
        let samples = largest.iter().map(|(bucket, total)| {
            let alias = control
                .bucket(*bucket)
                .filter(|_| shows_names)
                .map_or_else(|| bucket.to_string(), Bucket::name);
            (
                [("bucket", alias), ("bucket_id", bucket.to_string())],
                of(total),
            )
        });
        out.gauges(name, help, samples);
    }

    out.gauges(
        "troupe_store_epoch",
        "The epoch of the store. A new epoch begins after a crash or a restore.",
        [([("epoch", format!("{:016x}", node.store.epoch().0))], 1)],
    );
}
