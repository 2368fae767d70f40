//! Status reports on anti-entropy, and on shards that are moving between nodes.

use super::{WorkerId, of_worker, short, worker};
use troupe_admin::JobReport;
use troupe_admin::model::{WorkerInfoResp, WorkerLastError, WorkerStateResp};
use troupe_anti_entropy::{AntiEntropyProgress, FillProgress};
use troupe_config::{Bytes, duration};

pub(super) fn rounds(progress: &AntiEntropyProgress) -> JobReport {
    let is_busy = progress.running + progress.waiting > 0;
    let mut worker = worker(WorkerId::AntiEntropy, WorkerInfoResp::ANTI_ENTROPY, is_busy);
    if is_busy && progress.throttled_ms > 0 {
        worker.state = WorkerStateResp::Throttled {
            duration_secs: progress.throttled_ms as f32 / 1000.0,
        };
    }

    let (equal, all) = progress.peers.values().fold((0, 0), |(equal, all), peer| {
        (equal + peer.equal, all + peer.shards)
    });
    worker.progress = Some(format!("{equal}/{all} copies equal"));
    worker.queue_length = Some((progress.running + progress.waiting) as u64);
    worker.errors = progress.failures;
    worker.consecutive_errors = progress.consecutive_failures;
    worker.last_error = progress.last_failure.map(|failure| WorkerLastError {
        message: format!(
            "the repair of shard {} with node {} was aborted and will be retried",
            failure.shard,
            short(failure.peer)
        ),
        secs_ago: progress.now_ms.saturating_sub(failure.at_ms) / 1000,
    });
    worker.freeform = vec![
        format!(
            "{} repairs running, {} shards waiting",
            progress.running, progress.waiting
        ),
        format!(
            "since the start: {} comparisons, {} repairs",
            progress.comparisons, progress.repairs
        ),
        format!(
            "since the start: {} items repaired, {} transferred",
            progress.items,
            Bytes(progress.bytes)
        ),
        format!(
            "the oldest comparison is {} s old",
            progress.oldest_ms / 1000
        ),
    ];

    let mut report = of_worker(worker);
    let mut count = |name, help, value: u64| report.statistic(name, help, value as f64);
    let help = "Digest comparisons that found the replicas equal.";
    count("anti_entropy_comparisons_total", help, progress.comparisons);
    count(
        "anti_entropy_rounds_total",
        "Completed repairs of a shard with a peer.",
        progress.repairs,
    );
    count(
        "anti_entropy_failures_total",
        "Repairs that were aborted.",
        progress.failures,
    );
    count(
        "anti_entropy_items_total",
        "Items that were fixed by this node's repairs.",
        progress.items,
    );
    count(
        "anti_entropy_bytes_total",
        "Bytes of anti-entropy's requests and responses.",
        progress.bytes,
    );
    count(
        "anti_entropy_waiting",
        "Shards that differ from a peer and are waiting for repair.",
        progress.waiting as u64,
    );
    count(
        "anti_entropy_running",
        "Repairs that are running.",
        progress.running as u64,
    );
    report
}

/// Reports the progress of anti-entropy with each peer that shares shards with this node, as one
/// worker per peer. The workers are numbered after `last_worker`.
pub(super) fn comparisons(progress: &AntiEntropyProgress, last_worker: WorkerId) -> JobReport {
    let mut report = JobReport::default();
    for (number, (node, peer)) in (1..).zip(&progress.peers) {
        let name = format!("Comparison with {}", short(*node));
        let mut worker = worker(last_worker, name, peer.is_up && peer.differing > 0);
        worker.id += number;
        worker.progress = Some(format!("{}/{} shards equal", peer.equal, peer.shards));
        worker.queue_length = Some(peer.differing as u64);
        if !peer.is_up {
            worker.freeform.push("waits for a connection".to_owned());
        }
        report.workers.push(worker);
    }

    let help = "Pairs of a shard and a peer that have not been compared since the start.";
    report.statistic(
        "anti_entropy_never_compared",
        help,
        progress.never_compared as f64,
    );
    let help = "Seconds since the oldest comparison.";
    report.statistic(
        "anti_entropy_oldest_seconds",
        help,
        progress.oldest_ms as f64 / 1000.0,
    );
    report
}

/// Reports on the shards that this node is receiving, removing, or recovering after a data loss.
///
/// `without_vote` is the number of shards that are excluded from quorums while they recover. It is
/// taken from the shards instead of `progress`, so that the metric agrees with the node's health
/// status.
pub(super) fn hand_over(progress: &AntiEntropyProgress, without_vote: usize) -> JobReport {
    let AntiEntropyProgress {
        held,
        receiving,
        recovering,
        dropping,
        ..
    } = *progress;
    let mut worker = worker(
        WorkerId::HandOver,
        WorkerInfoResp::HAND_OVER,
        progress.is_handing_over(),
    );
    let complete = held - (receiving + recovering + dropping).min(held);
    worker.progress = Some(format!(
        "{complete}/{held} shards complete{}",
        filled(&progress.fill)
    ));
    worker.queue_length = Some((receiving + recovering + dropping) as u64);
    worker.freeform = vec![
        format!("{receiving} shards are being received from their previous replicas"),
        format!(
            "{recovering} shards are recovering from a data loss and are compared with all other replicas"
        ),
        format!("{dropping} shards are being removed"),
    ];

    let mut report = of_worker(worker);
    let mut count = |name, help, value: usize| report.statistic(name, help, value as f64);
    count(
        "shards_receiving",
        "Shards that this node gained and is still receiving.",
        receiving,
    );
    count(
        "shards_recovering",
        "Shards that are recovering from data loss.",
        without_vote,
    );
    count(
        "shards_dropping",
        "Shards that this node is removing.",
        dropping,
    );
    report
}

/// Formats the progress of receiving shards as a suffix for the worker's progress text: the items
/// stored so far, the rate and the remaining time, as far as they are known.
fn filled(fill: &FillProgress) -> String {
    let FillProgress {
        items,
        stored,
        items_per_s,
        ..
    } = *fill;
    match fill.seconds_left() {
        Some(left) => {
            format!(
                ", {stored}/{items} items, {items_per_s} per second, about {} left",
                duration(left)
            )
        }
        None if items > 0 => format!(", {stored}/{items} items"),
        None => String::new(),
    }
}
