//! Status reports on the removal of tombstones and expired values.

use super::{WorkerId, of_worker, worker};
use troupe_admin::JobReport;
use troupe_base::limits::SHARD_COUNT;
use troupe_garbage_collection::expiries::ExpiryProgress;
use troupe_garbage_collection::tombstones::CollectionProgress;

pub(super) fn tombstones(progress: CollectionProgress) -> JobReport {
    let mut worker = worker(
        WorkerId::Tombstones,
        "Tombstone collection",
        progress.shards.is_some(),
    );
    worker.progress = progress
        .shards
        .map(|shards| format!("{shards}/{SHARD_COUNT} shards"));
    worker.freeform = vec![
        format!(
            "since the start: {} tombstones collected, in {} passes",
            progress.forgotten, progress.passes
        ),
        format!(
            "{} are too young, or not known to all replicas yet",
            progress.kept
        ),
    ];

    let mut report = of_worker(worker);
    let mut count = |name, help, value: u64| report.statistic(name, help, value as f64);
    count(
        "tombstones_kept",
        "Tombstones that the last pass kept.",
        progress.kept,
    );
    count(
        "tombstones_collected_total",
        "Tombstones collected since the start.",
        progress.forgotten,
    );
    report
}

pub(super) fn expiry(progress: ExpiryProgress) -> JobReport {
    let mut worker = worker(WorkerId::Expiry, "Expiry", progress.lag_ms > 0);
    worker.errors = progress.failures;
    worker.progress = (progress.lag_ms > 0).then(|| format!("{} s behind", progress.lag_ms / 1000));
    worker.freeform = vec![format!(
        "since the start: values of {} items expired",
        progress.expired
    )];

    let mut report = of_worker(worker);
    let help = "Items whose expired values were deleted since the start.";
    report.statistic("expiry_items_total", help, progress.expired as f64);
    let help = "Deletions of expired values that failed and are retried.";
    report.statistic("expiry_failures_total", help, progress.failures as f64);
    let help = "How long the values that are being deleted have been due.";
    report.statistic("expiry_lag_seconds", help, progress.lag_ms as f64 / 1000.0);
    report
}
