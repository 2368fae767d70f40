//! Builds the status reports of a node's background tasks and subsystems. Each report lists
//! workers, metrics and alarms.

mod anti_entropy;
mod backups;
mod garbage_collection;
mod integrity;
mod peers;
mod requests;
mod store;
mod time;

pub(super) use integrity::data_loss_warning;
pub(super) use store::disk_reads;

use super::parts::NodeParts;
use std::sync::atomic::Ordering;
use troupe_admin::model::{WorkerInfoResp, WorkerStateResp};
use troupe_admin::{AlarmKind, JobReport};
use troupe_audit::{IS_LOG_FAILING, LOST_LOG_LINES};
use troupe_base::ids::NodeId;
use troupe_base::job::Progress;
use troupe_config::duration;
use troupe_garage::FollowerStatus;
use troupe_garage::limits::AGE_ALARM;

/// The id under which a background task is listed by `troupe worker list`.
///
/// The per-peer anti-entropy workers, whose number varies, are numbered after the last of these
/// ids. These ids are therefore stable while the node runs.
#[derive(Clone, Copy)]
enum WorkerId {
    AntiEntropy = 1,
    HandOver,
    Control,
    Membership,
    Snapshots,
    Repair,
    Tombstones,
    Expiry,
    Checkpoints,
    Backup,
}

/// Collects the workers, metrics and alarms of all of the node's subsystems, in the order in which
/// `troupe stats` shows them.
pub(super) fn report(node: &NodeParts) -> JobReport {
    let NodeParts {
        engine,
        maintenance,
        ..
    } = node;
    let id = node.prober.node;
    let snapshot = engine.control.snapshot();
    let has_role = snapshot.layout.is_assigned() && !snapshot.lacks_role(id);
    let entropy = engine.entropy.progress();
    let backups = maintenance.backup.as_ref().map(Progress::get);
    let last_worker = if backups.is_some() {
        WorkerId::Backup
    } else {
        WorkerId::Checkpoints
    };

    let reports = [
        requests::counts(&engine.shards, engine.replicas.counts()),
        requests::leaders(engine),
        store::size(node.tree.latest()),
        maintenance
            .garage
            .follower()
            .map_or_default(|status| garage(status, has_role)),
        backups.map_or_default(|status| backups::continuous(&status, id, has_role)),
        maintenance
            .backup_monitor
            .stopped()
            .map_or_default(backups::stopped),
        store::journal(&node.store.journal_stats()),
        peers::links(&node.peering),
        anti_entropy::rounds(&entropy),
        anti_entropy::hand_over(&entropy, engine.data_loss.recovering_shards()),
        garbage_collection::tombstones(engine.tombstone_collector.get()),
        anti_entropy::comparisons(&entropy, last_worker),
        garbage_collection::expiry(engine.expirer.get()),
        time::clock(engine.shards.time(), engine.expirer.get().is_held_back),
        time::revocations(&snapshot, engine.shards.time()),
        store::readers(engine.shards.readers().stats()),
        peers::control(&engine.control),
        peers::membership(&engine.membership),
        integrity::data_loss(engine),
        integrity::salvages(&node.salvages, engine),
        integrity::room_for_salvage(node),
        backups::snapshots(&maintenance.snapshots.progress()),
        integrity::repair(maintenance.repairs.progress()),
        requests::quotas(engine),
        log(),
    ];
    reports.into_iter().collect()
}

fn worker(id: WorkerId, name: impl Into<String>, is_busy: bool) -> WorkerInfoResp {
    WorkerInfoResp {
        id: id as u64,
        name: name.into(),
        state: if is_busy {
            WorkerStateResp::Busy
        } else {
            WorkerStateResp::Idle
        },
        errors: 0,
        consecutive_errors: 0,
        last_error: None,
        persistent_errors: None,
        progress: None,
        queue_length: None,
        tranquility: None,
        freeform: Vec::new(),
    }
}

fn of_worker(worker: WorkerInfoResp) -> JobReport {
    let mut report = JobReport::default();
    report.workers.push(worker);
    report
}

fn short(node: NodeId) -> String {
    node.to_string().chars().take(16).collect()
}

fn garage(FollowerStatus { age, problem }: FollowerStatus, has_role: bool) -> JobReport {
    let mut report = JobReport::default();
    let help = "The time since all keys and buckets were compared with Garage's.";
    report.statistic("garage_age_seconds", help, age.as_secs_f64());
    if has_role && age > AGE_ALARM {
        report.alarms.push(AlarmKind::GarageLagging.raise(format!(
            "keys and buckets were last compared with Garage's {} ago, so a key that was revoked there may still work \
             here: check Garage, and `troupe garage follow` if you run it",
            duration(age.as_secs())
        )));
    }
    if has_role && let Some(problem) = problem {
        report.alarms.push(AlarmKind::GarageFailed.raise(format!(
            "the keys and buckets of Garage are not fully mirrored: {problem}"
        )));
    }
    report
}

fn log() -> JobReport {
    let mut report = JobReport::default();
    let lost = LOST_LOG_LINES.load(Ordering::Relaxed);
    report.statistic(
        "log_lost_lines_total",
        "Log lines that were lost, including audit lines.",
        lost as f64,
    );
    if IS_LOG_FAILING.load(Ordering::Relaxed) {
        report.alarms.push(AlarmKind::LogFailed.raise(format!(
            "this node cannot write its log and audit log, and has lost {lost} lines: free the disk of its standard error, or \
             check its reader. Do not stop the node before that, because lines wait in memory"
        )));
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_follower_that_is_late_or_fails_is_an_alarm_only_on_a_node_with_a_role() {
        let status = |age, problem: Option<&str>| FollowerStatus {
            age,
            problem: problem.map(str::to_owned),
        };
        let late = AGE_ALARM + Duration::from_secs(1);
        assert_eq!(garage(status(AGE_ALARM, None), true).alarms, []);
        assert_eq!(garage(status(late, Some("refused")), true).alarms.len(), 2);
        assert_eq!(garage(status(late, Some("refused")), false).alarms, []);
    }
}
