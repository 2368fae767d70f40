//! The metrics of anti-entropy, tombstone collection and expiry.

use troupe_admin::Gauge;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::job::Progress;
use troupe_replication::anti_entropy::Entropy;
use troupe_replication::anti_entropy::expiries::ExpiryProgress;
use troupe_replication::anti_entropy::tombstones::CollectionProgress;

/// Adds the gauges of both actors. `recovering_shards` comes from the shards, so that it agrees with the node's health.
pub(super) fn add_gauges(
    entropy: &Entropy,
    tombstone_collector: &Progress<CollectionProgress>,
    recovering_shards: usize,
    gauges: &mut Vec<Gauge>,
) {
    let progress = entropy.progress();
    let mut add = |name, help, value: u64| gauges.push(Gauge { name, help, value: value as f64 });
    add(
        "anti_entropy_comparisons_total",
        "Comparisons that ended with equal replicas.",
        progress.comparisons,
    );
    add("anti_entropy_rounds_total", "Rounds that repaired a shard.", progress.rounds);
    add("anti_entropy_failures_total", "Rounds that were aborted.", progress.failures);
    add("anti_entropy_items_total", "Items that rounds of this node repaired.", progress.items);
    add("anti_entropy_bytes_total", "Bytes of anti-entropy's requests and responses.", progress.bytes);
    add("anti_entropy_waiting", "Shards that differ and wait for their round.", progress.waiting as u64);
    add("anti_entropy_running", "Rounds that are running.", progress.running as u64);
    add(
        "shards_receiving",
        "Shards that this node gained and is still receiving.",
        progress.receiving as u64,
    );
    add("shards_recovering", "Shards that are recovering from data loss.", recovering_shards as u64);
    add("shards_dropping", "Shards that this node is removing.", progress.dropping as u64);
    let collection = tombstone_collector.get();
    add("tombstones_kept", "Tombstones that the last pass kept.", collection.kept);
    add("tombstones_collected_total", "Tombstones collected since the start.", collection.forgotten);
    add(
        "anti_entropy_never_compared",
        "Shards and peers not compared since the start.",
        progress.never_compared as u64,
    );
    let (name, help) = ("anti_entropy_oldest_seconds", "Seconds since the oldest comparison.");
    gauges.push(Gauge { name, help, value: progress.oldest_ms as f64 / 1000.0 });
}

/// Adds the gauges of expiry.
pub(super) fn add_expiry_gauges(
    expirer: &Progress<ExpiryProgress>,
    clock: &ClusterClock,
    gauges: &mut Vec<Gauge>,
) {
    let (progress, time) = (expirer.get(), clock.read());
    let mut add = |name, help, value| gauges.push(Gauge { name, help, value });
    add(
        "expiry_items_total",
        "Items whose expired values were deleted since the start.",
        progress.expired as f64,
    );
    add(
        "expiry_failures_total",
        "Deletions of expired values that failed and are repeated.",
        progress.failures as f64,
    );
    add(
        "expiry_lag_seconds",
        "How long the values that are being deleted have been due.",
        progress.lag_ms as f64 / 1000.0,
    );
    let jump_s = time.jump_ms.unwrap_or(0) as f64 / 1000.0;
    add("clock_jump_seconds", "A jump of the wall clock that this node does not trust yet.", jump_s);
}
