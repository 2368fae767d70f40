//! Describes a node's background workers for operators.

use super::snapshots::SnapshotProgress;
use super::view::StoreView;
use troupe_admin::model::{WorkerInfoResp, WorkerLastError, WorkerStateResp};
use troupe_anti_entropy::{AntiEntropyProgress, FillProgress};
use troupe_backup::BackupStatus;
use troupe_base::ids::NodeId;
use troupe_base::limits::SHARD_COUNT;
use troupe_config::Bytes;
use troupe_config::duration;
use troupe_control as control;
use troupe_garbage_collection::expiries::ExpiryProgress;
use troupe_garbage_collection::tombstones::CollectionProgress;
use troupe_integrity::repair::{RepairKind, RepairProgress, RepairState};
use troupe_membership::{MemberState, Membership};
use troupe_store::journalled::JournalStats;

/// Lists all workers. The comparisons with other nodes come last, so the ids of all other workers are stable while the
/// node runs.
pub(super) fn list(view: &StoreView) -> Vec<WorkerInfoResp> {
    let progress = view.entropy.progress();
    let mut workers =
        vec![anti_entropy(&progress), hand_over(&progress), control(view), membership(&view.membership)];
    workers.extend([snapshots(&view.upkeep.snapshots.progress()), repair(view.upkeep.repairs.progress())]);
    workers.push(tombstone_collector(view.tombstone_collector.get()));
    workers.push(expirer(view.expirer.get()));
    workers.push(checkpoint(&view.store.journal_stats()));
    workers.extend(view.upkeep.backup.as_ref().map(|status| backup(&status.get(), view.prober.node)));
    workers.extend(comparisons(&progress));
    for (number, worker) in (1..).zip(&mut workers) {
        worker.id = number;
    }
    workers
}

fn worker(name: impl Into<String>, is_busy: bool) -> WorkerInfoResp {
    WorkerInfoResp {
        id: 0,
        name: name.into(),
        state: if is_busy { WorkerStateResp::Busy } else { WorkerStateResp::Idle },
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

fn short(node: NodeId) -> String {
    node.to_string().chars().take(16).collect()
}

fn anti_entropy(progress: &AntiEntropyProgress) -> WorkerInfoResp {
    let is_busy = progress.running + progress.waiting > 0;
    let mut worker = worker(WorkerInfoResp::ANTI_ENTROPY, is_busy);
    if is_busy && progress.throttled_ms > 0 {
        worker.state = WorkerStateResp::Throttled { duration_secs: progress.throttled_ms as f32 / 1000.0 };
    }
    let (equal, all) =
        progress.peers.values().fold((0, 0), |(equal, all), peer| (equal + peer.equal, all + peer.shards));
    worker.progress = Some(format!("{equal}/{all} copies equal"));
    worker.queue_length = Some((progress.running + progress.waiting) as u64);
    worker.errors = progress.failures;
    worker.consecutive_errors = progress.consecutive_failures;
    worker.last_error = progress.last_failure.map(|failure| WorkerLastError {
        message: format!(
            "the round of shard {} with node {} was aborted and will be retried",
            failure.shard,
            short(failure.peer)
        ),
        secs_ago: progress.now_ms.saturating_sub(failure.at_ms) / 1000,
    });
    worker.freeform = vec![
        format!("{} rounds running, {} shards waiting", progress.running, progress.waiting),
        format!("since the start: {} comparisons, {} rounds", progress.comparisons, progress.rounds),
        format!("since the start: {} items repaired, {} transferred", progress.items, Bytes(progress.bytes)),
        format!("the oldest comparison is {} s old", progress.oldest_ms / 1000),
    ];
    worker
}

/// The worker for shards that are being received, removed, or recovered after a data loss.
fn hand_over(progress: &AntiEntropyProgress) -> WorkerInfoResp {
    let AntiEntropyProgress { held, receiving, recovering, dropping, .. } = *progress;
    let mut worker = worker(WorkerInfoResp::HAND_OVER, progress.is_handing_over());
    let complete = held - (receiving + recovering + dropping).min(held);
    worker.progress = Some(format!("{complete}/{held} shards complete{}", filled(&progress.fill)));
    worker.queue_length = Some((receiving + recovering + dropping) as u64);
    worker.freeform = vec![
        format!("{receiving} shards are being received from their previous replicas"),
        format!(
            "{recovering} shards are recovering from a data loss and are compared with all other replicas"
        ),
        format!("{dropping} shards are being removed"),
    ];
    worker
}

/// The items of a fill, its rate and the time that is left, as far as they are known.
fn filled(fill: &FillProgress) -> String {
    let FillProgress { items, stored, items_per_s, .. } = *fill;
    match fill.seconds_left() {
        Some(left) => {
            format!(", {stored}/{items} items, {items_per_s} a second, about {} left", duration(left))
        }
        None if items > 0 => format!(", {stored}/{items} items"),
        None => String::new(),
    }
}

/// The worker for tombstone collection.
fn tombstone_collector(progress: CollectionProgress) -> WorkerInfoResp {
    let mut worker = worker("Tombstone collection", progress.shards.is_some());
    worker.progress = progress.shards.map(|shards| format!("{shards}/{SHARD_COUNT} shards"));
    worker.freeform = vec![
        format!(
            "since the start: {} tombstones collected, in {} passes",
            progress.forgotten, progress.passes
        ),
        format!("{} are too young, or not known to all replicas yet", progress.kept),
    ];
    worker
}

/// The worker that deletes expired values.
fn expirer(progress: ExpiryProgress) -> WorkerInfoResp {
    let mut worker = worker("Expiry", progress.lag_ms > 0);
    worker.errors = progress.failures;
    worker.progress = (progress.lag_ms > 0).then(|| format!("{} s behind", progress.lag_ms / 1000));
    worker.freeform = vec![format!("since the start: values of {} items expired", progress.expired)];
    worker
}

fn control(view: &StoreView) -> WorkerInfoResp {
    let status = view.control.status();
    let serves = view.control.serves();
    let mut worker = worker("Control exchange", !serves);
    worker.freeform = vec![match status.readiness {
        control::Readiness::Joining => "waiting for contact with a cluster".to_owned(),
        control::Readiness::AgreedAt(_) if serves => {
            "agreed with a majority of the nodes with a role".to_owned()
        }
        control::Readiness::AgreedAt(_) => {
            "no contact with a majority of the nodes with a role for too long".to_owned()
        }
        control::Readiness::Alone => "nothing can be decided without this node".to_owned(),
    }];
    let foreign = status.foreign.iter().map(|node| format!("node {} is of another cluster", short(*node)));
    worker.freeform.extend(foreign);
    worker
}

fn membership(membership: &Membership) -> WorkerInfoResp {
    let members = membership.members();
    let count = |state: MemberState| members.iter().filter(|(_, member)| member.state == state).count();
    let up = count(MemberState::Up);
    let suspected = count(MemberState::Suspected);
    let down = count(MemberState::Down);
    let mut worker = worker("Membership", false);
    worker.freeform = vec![format!("other nodes: {up} up, {suspected} suspected, {down} down")];
    worker
}

fn checkpoint(journal: &JournalStats) -> WorkerInfoResp {
    let mut worker = worker("Checkpoints", journal.is_checkpointing);
    worker.progress = Some(format!(
        "{} of the journal's {} used",
        Bytes(journal.journal_bytes),
        Bytes(journal.journal_bytes_max)
    ));
    worker.queue_length = Some(journal.lag_groups);
    worker.freeform = vec![
        format!("{} of memory hold rows that are not checkpointed yet", Bytes(journal.memtable_bytes)),
        format!("the last checkpoint took {:.3} s", journal.last_checkpoint.as_secs_f64()),
        format!("the tree is {:.0} s behind", journal.lag.as_secs_f64()),
    ];
    worker
}

/// The worker for the current or last repair.
fn repair(progress: RepairProgress) -> WorkerInfoResp {
    let RepairProgress { kind, state, shards, damaged, replaced, corrected, left, failure, .. } = progress;
    let mut worker = worker("Scrub", state == RepairState::Running);
    worker.persistent_errors = Some(damaged - replaced.min(damaged));
    if state != RepairState::Idle {
        worker.progress = Some(match kind {
            RepairKind::Compact => format!("{kind}: {} %", shards * 100 / SHARD_COUNT),
            RepairKind::Scrub | RepairKind::Recount => format!("{kind}: {shards}/{SHARD_COUNT} shards"),
        });
    }
    if state == RepairState::Paused {
        worker.freeform.push(format!("paused: `troupe repair {kind} resume` continues it"));
    }
    if kind == RepairKind::Compact {
        worker.freeform.push("a compacted store is used after the node's next stop".to_owned());
        worker.freeform.extend(failure.map(|reason| format!("it ended early: {reason}")));
        return worker;
    }
    worker.freeform.push(format!(
        "last {kind}: {damaged} damaged items, {replaced} of them replaced, {corrected} partitions corrected"
    ));
    worker.freeform.extend(left);
    worker.freeform.extend(failure.map(|reason| format!("it ended early: {reason}")));
    worker
}

fn snapshots(progress: &SnapshotProgress) -> WorkerInfoResp {
    let mut worker = worker("Snapshots", progress.is_busy);
    worker.errors = progress.failures;
    worker.consecutive_errors = progress.consecutive_failures;
    worker.last_error = progress
        .last_failure
        .as_ref()
        .map(|(message, at)| WorkerLastError { message: message.clone(), secs_ago: at.elapsed().as_secs() });
    if progress.is_busy {
        let copied = Bytes(progress.copied_bytes);
        let all = Bytes(progress.all_bytes);
        worker.progress = Some(format!("{copied} of about {all} copied"));
    }
    worker.freeform.extend(progress.last.as_ref().map(|path| format!("the last one is {}", path.display())));
    worker
}

/// It is busy unless another node ships.
fn backup(status: &BackupStatus, node: NodeId) -> WorkerInfoResp {
    let mut worker = worker(WorkerInfoResp::BACKUP, status.shipper.is_none_or(|shipper| shipper == node));
    let age = status.newest.map_or("no backup is known".to_owned(), |_| {
        format!("the newest backup is {} old", duration(status.age().as_secs()))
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
    worker
}

/// One worker for each node that shares shards with this one.
fn comparisons(progress: &AntiEntropyProgress) -> impl Iterator<Item = WorkerInfoResp> {
    progress.peers.iter().map(|(node, peer)| {
        let mut worker =
            worker(format!("Comparison with {}", short(*node)), peer.is_up && peer.differing > 0);
        worker.progress = Some(format!("{}/{} shards equal", peer.equal, peer.shards));
        worker.queue_length = Some(peer.differing as u64);
        if !peer.is_up {
            worker.freeform.push("waits for a connection".to_owned());
        }
        worker
    })
}
