//! Status reports on the continuous backup and on this node's snapshots.

use super::{WorkerId, of_worker, short, worker};
use crate::snapshots::SnapshotProgress;
use troupe_admin::model::{WorkerInfoResp, WorkerLastError};
use troupe_admin::{AlarmKind, JobReport};
use troupe_backup::{BackupStatus, BackupStopped};
use troupe_base::ids::NodeId;
use troupe_config::{Bytes, duration};

/// Reports the worker, metrics and alarms of the continuous backup. The worker is shown as busy
/// unless another node is writing the backup. Alarms are raised only if the local `node` has a
/// role.
pub(super) fn continuous(status: &BackupStatus, node: NodeId, has_role: bool) -> JobReport {
    let mut worker = worker(
        WorkerId::Backup,
        WorkerInfoResp::BACKUP,
        status.shipper.is_none_or(|shipper| shipper == node),
    );
    let age = status.newest.map_or("no backup is known".to_owned(), |_| {
        format!(
            "the newest backup is {} old",
            duration(status.age().as_secs())
        )
    });
    let work = match (status.shipper, status.lag()) {
        (_, Some(lag)) => format!("ships with a lag of {}", duration(lag.as_secs())),
        (Some(shipper), None) if shipper == node => "scans the buckets".to_owned(),
        (Some(shipper), None) => format!("stands by for node {}", short(shipper)),
        (None, None) => "does not ship".to_owned(),
    };
    worker.progress = Some(format!("{work}; {age}"));
    worker.consecutive_errors = u64::from(status.failure.is_some());
    worker.errors = worker.consecutive_errors;
    worker.freeform.extend(status.failure.clone());

    let mut report = of_worker(worker);
    report.statistic(
        "backup_age_seconds",
        "The age of the newest backup.",
        status.age().as_secs_f64(),
    );
    let is_shipping = u8::from(status.shipper == Some(node));
    report.statistic(
        "backup_shipping",
        "1 if this node ships the continuous backup.",
        is_shipping.into(),
    );
    if let Some(lag) = status.lag() {
        let help = "The age of the oldest write that the backups may lack.";
        report.statistic("backup_lag_seconds", help, lag.as_secs_f64());
    }

    if has_role && status.is_late() {
        report.alarms.push(AlarmKind::BackupLagging.raise(format!(
            "no backup was completed for {}, so newer writes could not be restored: `troupe worker list` on each node \
             shows which one ships. The first backup of a large store takes a while",
            duration(status.age().as_secs())
        )));
    }
    if has_role && let Some(failure) = &status.failure {
        let text =
            format!("the continuous backup failed on this node, and is tried again: {failure}");
        report.alarms.push(AlarmKind::BackupFailed.raise(text));
    }
    report
}

pub(super) fn stopped(stopped: BackupStopped) -> JobReport {
    let cause = match stopped {
        BackupStopped::Unconfigured => "no node has a repository any more".to_owned(),
        BackupStopped::NodesDown(nodes) => {
            let nodes: Vec<String> = nodes.into_iter().map(short).collect();
            format!(
                "the nodes with a repository are down ({})",
                nodes.join(", ")
            )
        }
    };
    let mut report = JobReport::default();
    report.alarms.push(AlarmKind::BackupStopped.raise(format!(
        "the continuous backup has stopped, because {cause}: start a node with \
         `backup.repository` or TROUPE_BACKUP__REPOSITORY. If the cluster is meant to run without \
         that backup, run `troupe backup retire`"
    )));
    report
}

pub(super) fn snapshots(progress: &SnapshotProgress) -> JobReport {
    let mut worker = worker(WorkerId::Snapshots, "Snapshots", progress.is_busy);
    worker.errors = progress.failures;
    worker.consecutive_errors = progress.consecutive_failures;
    worker.last_error = progress
        .last_failure
        .as_ref()
        .map(|(message, at)| WorkerLastError {
            message: message.clone(),
            secs_ago: at.elapsed().as_secs(),
        });
    if progress.is_busy {
        let copied = Bytes(progress.copied_bytes);
        let all = Bytes(progress.all_bytes);
        worker.progress = Some(format!("{copied} of about {all} copied"));
    }
    worker.freeform.extend(
        progress
            .last
            .as_ref()
            .map(|path| format!("the last one is {}", path.display())),
    );

    let mut report = of_worker(worker);
    if let Some(failure) = &progress.automatic_failure {
        let text = format!(
            "the automatic snapshot of this node failed, and is tried again within a minute: {failure}"
        );
        report.alarms.push(AlarmKind::SnapshotFailed.raise(text));
    }
    report
}
