//! Reports on lost data, and on the repairs that an operator orders.

use super::{WorkerId, of_worker, worker};
use troupe_admin::model::WorkerInfoResp;
use troupe_admin::{FindingKind, JobReport};
use troupe_base::limits::SHARD_COUNT;
use troupe_engine::Engine;
use troupe_integrity::repair::{RepairKind, RepairProgress, RepairState};

pub(super) fn data_loss(engine: &Engine) -> JobReport {
    let mut report = JobReport::default();
    if let Some(warning) = data_loss_warning(engine) {
        let text = format!(
            "{warning}: start its peers, and wait. Only if they will not come back, accept the \
             data loss with `troupe repair lost-data`"
        );
        report.findings.push(FindingKind::DataLoss.found(text));
    }
    if engine.replicas.router().history().has_rollback_alarm() {
        let text = "a client has seen a newer state than the store has, so the store was rolled \
                    back, or the client has used a copy of it: check for missing writes, and for \
                    keys and permissions that are back";
        report.findings.push(FindingKind::RolledBack.found(text));
    }
    report
}

/// Why the node is excluded from quorums after a data loss.
pub(crate) fn data_loss_warning(engine: &Engine) -> Option<String> {
    let of_control = "this node lost its disk, and votes on no change of buckets, keys or the layout until it has \
                      recovered its earlier votes from the other storage nodes: start those that are down. If they will \
                      not come back: `troupe repair lost-data`";
    let of_control = || {
        engine
            .control
            .status()
            .is_recovering_promises
            .then(|| of_control.to_owned())
    };
    engine.data_loss.warning().or_else(of_control)
}

/// The current or last repair.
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
