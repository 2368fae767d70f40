//! The node's metrics other than its gauges: commits, queues, replication and stored data.

use super::view::StoreView;
use std::cmp::Reverse;
use troupe_control::Bucket;
use troupe_gateway::metrics::Exposition;
use troupe_replication::ReplicaCounts;
use troupe_store::Store;
use troupe_store::journalled::Commits;
use troupe_store::totals::BucketTotal;

type OfBucket = fn(&BucketTotal) -> u64;

/// How many of the largest buckets get metrics of their own. Each is a series in Prometheus.
const BUCKETS_MAX: usize = 100;

pub(super) fn write(view: &StoreView, out: &mut Exposition) {
    queues(view, out);
    held(view, out);
    view.peering.write_links(out);
    let Commits { took, groups, rows, .. } = view.store.journal_stats().commits;
    out.counter(
        "troupe_commit_seconds_total",
        "Seconds that the lane spent on groups of writes, syncs included.",
        took.as_secs_f64(),
    );
    let waited = view.shards.readers().stats().waited.as_secs_f64();
    out.counter(
        "troupe_disk_wait_seconds_total",
        "Seconds that reads spent on the pool of readers, queues included.",
        waited,
    );
    let mut counter = |name, help, value: u64| out.counter(name, help, value);
    counter("troupe_commit_groups_total", "Groups of writes that became durable.", groups);
    counter("troupe_commit_rows_total", "Rows in these groups.", rows);
    let ReplicaCounts { hedges, repairs, quorum_failures, conditional_writes, conditions_failed } =
        view.replicas.counts();
    counter("troupe_hedges_total", "Reads that asked one more replica because others were slow.", hedges);
    counter("troupe_read_repairs_total", "Replicas that a read found behind.", repairs);
    counter(
        "troupe_quorum_failures_total",
        "Reads and writes of items that too few replicas answered.",
        quorum_failures,
    );
    counter("troupe_conditional_writes_total", "Writes and batches with a condition.", conditional_writes);
    counter(
        "troupe_conditions_failed_total",
        "Conditional writes that were refused with 412.",
        conditions_failed,
    );
}

/// Writes the queue lengths of the readers, the shards and the lane.
fn queues(view: &StoreView, out: &mut Exposition) {
    let (waiting, most) = view.shards.waiting();
    let mut gauge = |name, help, value: usize| out.gauge(name, help, value as f64);
    gauge(
        "troupe_disk_waits_in_flight",
        "Reads that wait for the disk now.",
        view.shards.readers().stats().in_flight,
    );
    gauge("troupe_shard_queue", "Requests that are queued in a shard.", waiting);
    gauge("troupe_shard_queue_longest", "Requests in the longest shard queue.", most);
    gauge(
        "troupe_lane_queue_bytes",
        "Bytes of batches that are queued for the disk.",
        view.shards.lane().waiting_bytes(),
    );
}

/// Writes the counts of stored items, tombstones and concurrent values, and the totals by bucket.
fn held(view: &StoreView, out: &mut Exposition) {
    let buckets = view.store.digests().buckets().all();
    let all = buckets.iter().map(|(_, total)| *total).fold(BucketTotal::default(), BucketTotal::and);
    let rows: u64 = view.tree.latest().map_or(0, |tree| tree.items);
    let mut gauge = |name, help, value: u64| out.gauge(name, help, value as f64);
    gauge(
        "troupe_tombstones",
        "Items of which only tombstones are left.",
        rows.saturating_sub(all.counters.entries),
    );
    gauge("troupe_values", "Values of items, concurrent ones included.", all.counters.values);
    gauge("troupe_conflicts", "Items with concurrent values.", all.counters.conflicts);

    let mut largest = buckets;
    largest.sort_unstable_by_key(|(bucket, total)| (Reverse(total.counters.bytes), *bucket));
    largest.truncate(BUCKETS_MAX);
    let families: [(&str, &str, OfBucket); 2] = [
        ("troupe_bucket_items", "Items that this node stores of the largest buckets.", |total| {
            total.counters.entries
        }),
        ("troupe_bucket_bytes", "Bytes of their values.", |total| total.counters.bytes),
    ];
    let control = view.control.snapshot();
    for (name, help, of) in families {
        let samples = largest.iter().map(|(bucket, total)| {
            let alias = control.bucket(*bucket).map_or_else(|| bucket.to_string(), Bucket::name);
            ([("bucket", alias), ("bucket_id", bucket.to_string())], of(total))
        });
        out.gauges(name, help, samples);
    }

    out.gauges(
        "troupe_store_epoch",
        "The epoch of the store: a crash or a restored copy begins another one.",
        [([("epoch", format!("{:016x}", view.store.epoch().0))], 1)],
    );
}
