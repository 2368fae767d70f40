//! Status reports on lost and damaged data, and on the repairs that an operator starts.

use super::{WorkerId, of_worker, worker};
use crate::parts::NodeParts;
use crate::salvages::{REPORT_FILE, Salvages};
use troupe_admin::model::WorkerInfoResp;
use troupe_admin::{AlarmKind, JobReport};
use troupe_base::limits::SHARD_COUNT;
use troupe_config::Bytes;
use troupe_engine::Engine;
use troupe_integrity::repair::{RepairKind, RepairProgress, RepairState};

pub(super) fn data_loss(engine: &Engine) -> JobReport {
    let mut report = JobReport::default();
    if let Some(warning) = data_loss_warning(engine) {
        let advice = match engine.data_loss.unrecoverable_shards() {
            0 => {
                "start its peers, and wait. Waiting does not help if a peer will not come back, or if a peer has lost \
                 data of the same shards and this alarm stays on both nodes. Only in those cases, accept"
            }
            _ => "restore a snapshot, or accept",
        };
        let text =
            format!("{warning}: {advice} the data loss with `troupe repair accept-data-loss`");
        report.alarms.push(AlarmKind::DataLoss.raise(text));
    }
    if engine.replicas.router().history().has_rollback_alarm() {
        let text = "a client has seen a newer state than the store has, so the store was rolled \
                    back, or the client has used a copy of it: check for missing writes, and for \
                    keys and permissions that are back";
        report.alarms.push(AlarmKind::RolledBack.raise(text));
    }
    report
}

/// Reports how often the store was salvaged or replaced, and raises an alarm until the node has
/// recovered from the damage.
pub(super) fn salvages(salvages: &Salvages, engine: &Engine) -> JobReport {
    let mut report = JobReport::default();
    let help = "How often damage has made the node salvage or replace its store.";
    report.metric("store_salvages", help, salvages.count as f64);

    let pending = salvages.pending();
    if pending.is_empty() {
        return report;
    }
    let files: Vec<String> = pending
        .iter()
        .map(|dir| dir.join(REPORT_FILE).display().to_string())
        .collect();
    let files = files.join(" and ");

    let text = match engine.data_loss.unrecoverable_shards() {
        0 => format!(
            "the store of this node was damaged, and the node is repairing itself from the other \
             replicas: check its disk and the kernel log. The details are in {files}"
        ),
        shards => format!(
            "the store of this node was damaged, and {shards} of its shards lost rows that no other \
             node has, so reads of them fail with 503. The lost key ranges are in {files}. Check \
             the disk, and then either restore a snapshot, or continue without those rows with \
             `troupe repair accept-data-loss` and restore them with `troupe backup restore \
             REPOSITORY --bucket NAME --mode missing`"
        ),
    };
    report.alarms.push(AlarmKind::StoreDamaged.raise(text));
    report
}

/// Raises an alarm if the disk has no room for a salvage, and the node could not fetch its data
/// from other nodes instead.
pub(super) fn room_for_salvage(node: &NodeParts) -> JobReport {
    let mut report = JobReport::default();
    let Some(space) = node.free_space.latest() else {
        return report;
    };

    let needed =
        node.store.tree().stats().used_bytes + node.store.journal_stats().journal_bytes_max;
    let layout = &node.engine.control.snapshot().layout;
    if space.available < needed && layout.may_have_unreplicated_writes(node.prober.node) {
        report.alarms.push(AlarmKind::DiskLow.raise(format!(
            "the disk of this node has {} available, but a repair of its store would need {}, \
             because no other node is certain to have its data. After damage, the node would stay \
             down: free space on the disk",
            Bytes(space.available),
            Bytes(needed)
        )));
    }
    report
}

/// Returns a message that explains why this node is excluded from data or control-plane quorums
/// after a data loss, or `None` if it is not excluded.
pub(crate) fn data_loss_warning(engine: &Engine) -> Option<String> {
    let of_control = "this node lost its disk, and votes on no change of buckets, keys or the layout until it has \
                      recovered its earlier votes from the other storage nodes: start those that are down. If they will \
                      not come back: `troupe repair accept-data-loss`";
    let of_control = || {
        engine
            .control
            .status()
            .is_recovering_promises
            .then(|| of_control.to_owned())
    };
    engine.data_loss.warning().or_else(of_control)
}

/// Reports the progress of the current scrub, recount or compaction, or the result of the most
/// recent of these repairs.
pub(super) fn repair(progress: RepairProgress) -> JobReport {
    let RepairProgress {
        kind,
        state,
        shards,
        corrected,
        failure,
        ..
    } = progress;

    let mut worker = worker(
        WorkerId::Repair,
        WorkerInfoResp::REPAIR,
        state == RepairState::Running,
    );
    worker.persistent_errors = Some(0);
    if state != RepairState::Idle || shards == SHARD_COUNT {
        worker.queue_length = Some((SHARD_COUNT - shards) as u64);
    }
    if state != RepairState::Idle {
        worker.progress = Some(match kind {
            RepairKind::Compact => format!("{kind}: {} %", shards * 100 / SHARD_COUNT),
            RepairKind::Scrub | RepairKind::Recount => {
                format!("{kind}: {shards}/{SHARD_COUNT} shards")
            }
        });
    }

    if state == RepairState::Paused {
        worker.freeform.push(format!(
            "paused: `troupe repair {kind} resume` continues it"
        ));
    }
    if kind == RepairKind::Compact {
        worker
            .freeform
            .push("a finished compaction takes effect after the node's next stop".to_owned());
    } else {
        worker
            .freeform
            .push(format!("last {kind}: {corrected} partitions corrected"));
    }
    worker
        .freeform
        .extend(failure.map(|reason| format!("it ended early: {reason}")));
    of_worker(worker)
}
