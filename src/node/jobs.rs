//! The report of each job of a node: its workers, its metrics and its findings.

use super::parts::NodeParts;
use super::rpc::Peering;
use super::snapshots::SnapshotProgress;
use std::fs::read_to_string;
use std::sync::atomic::Ordering;
use troupe_admin::limits::QUOTA_NOTICE_PERCENT;
use troupe_admin::model::{DiskReadsResp, WorkerInfoResp, WorkerLastError, WorkerStateResp};
use troupe_admin::{FindingKind, JobReport};
use troupe_anti_entropy::{AntiEntropyProgress, FillProgress};
use troupe_audit::{IS_LOG_FAILING, LOST_LOG_LINES};
use troupe_backup::{BackupStatus, BackupStopped};
use troupe_base::clock::wall_now;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::NodeId;
use troupe_base::job::Progress;
use troupe_base::limits::{CLOCK_OFF_MS, ISSUED_AHEAD_MS_MAX, SHARD_COUNT};
use troupe_base::machine;
use troupe_config::{Bytes, duration};
use troupe_control::{Control, ControlSnapshot, Readiness};
use troupe_engine::Engine;
use troupe_garage::FollowerStatus;
use troupe_garage::limits::AGE_ALARM;
use troupe_garbage_collection::expiries::ExpiryProgress;
use troupe_garbage_collection::tombstones::CollectionProgress;
use troupe_integrity::repair::{RepairKind, RepairProgress, RepairState};
use troupe_membership::{MemberState, Membership};
use troupe_quorum::message::transaction::OutcomePool;
use troupe_quorum::router::ReplicaCounts;
use troupe_replication::Fitness;
use troupe_replication::quota::QuotaScope;
use troupe_shard::Shards;
use troupe_store::journalled::JournalStats;
use troupe_store::lmdb::StoreStats;
use troupe_store::readers::ReaderStats;
use troupe_transport::Transport;

/// The id of a worker. The comparisons with other nodes follow the last one, so all others are
/// stable while the node runs.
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

/// The reports of all jobs, in the order of `troupe stats`.
pub(super) fn report(node: &NodeParts) -> JobReport {
    let NodeParts { engine, upkeep, .. } = node;
    let id = node.prober.node;
    let snapshot = engine.control.snapshot();
    let has_role = snapshot.layout.is_assigned() && !snapshot.lacks_role(id);
    let entropy = engine.entropy.progress();
    let backups = upkeep.backup.as_ref().map(Progress::get);
    let last_worker = if backups.is_some() {
        WorkerId::Backup
    } else {
        WorkerId::Checkpoints
    };

    let reports = [
        requests(&engine.shards, engine.replicas.counts()),
        leaders(engine),
        store(node.tree.latest()),
        upkeep
            .garage
            .follower()
            .map(|status| garage(status, has_role))
            .unwrap_or_default(),
        backups
            .map(|status| backup(&status, id, has_role))
            .unwrap_or_default(),
        upkeep
            .backup_monitor
            .stopped()
            .map(stopped_backup)
            .unwrap_or_default(),
        journal(&node.store.journal_stats()),
        links(&node.peering),
        anti_entropy(&entropy),
        hand_over(&entropy, engine.data_loss.recovering_shards()),
        tombstones(engine.tombstone_collector.get()),
        comparisons(&entropy, last_worker),
        expiry(engine.expirer.get()),
        clock(engine.shards.time(), engine.expirer.get().is_held_back),
        revocations(&snapshot, engine.shards.time()),
        readers(engine.shards.readers().stats()),
        control(&engine.control),
        membership(&engine.membership),
        data_loss(engine),
        snapshots(&upkeep.snapshots.progress()),
        repair(upkeep.repairs.progress()),
        quotas(engine),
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

fn requests(shards: &Shards, counts: ReplicaCounts) -> JobReport {
    let mut report = JobReport::default();
    report.statistic(
        "pollers",
        "Polls that wait for a change.",
        shards.poller_count() as f64,
    );

    let (waiting, most) = shards.waiting();
    report.metric(
        "shard_queue",
        "Requests that are queued in a shard.",
        waiting as f64,
    );
    report.metric(
        "shard_queue_longest",
        "Requests in the longest shard queue.",
        most as f64,
    );
    let queued = shards.committer().waiting_bytes();
    report.metric(
        "committer_queue_bytes",
        "Bytes of batches that are queued for the disk.",
        queued as f64,
    );

    let ReplicaCounts {
        hedges,
        repairs,
        quorum_failures,
        conditional_writes,
        conditions_failed,
        ..
    } = counts;
    let mut count = |name, help, value: u64| report.metric(name, help, value as f64);
    count(
        "hedges_total",
        "Reads that asked one more replica because others were slow.",
        hedges,
    );
    count(
        "read_repairs_total",
        "Replicas that a read found behind.",
        repairs,
    );
    count(
        "quorum_failures_total",
        "Reads and writes of items that too few replicas answered.",
        quorum_failures,
    );
    count(
        "conditional_writes_total",
        "Writes and batches with a condition.",
        conditional_writes,
    );
    count(
        "conditions_failed_total",
        "Conditional writes that were refused with 412.",
        conditions_failed,
    );
    report
}

/// What slows transactions down.
fn leaders(engine: &Engine) -> JobReport {
    let mut report = JobReport::default();
    let counts = engine.replicas.counts();
    let mut count = |name, help, value: u64| report.metric(name, help, value as f64);
    count(
        "leader_ballots_total",
        "Ballots that this node began as a leader.",
        counts.ballots,
    );
    count(
        "leader_offers_total",
        "Proposals that this node sent with their Prepare, to save a round trip.",
        counts.offers,
    );
    count(
        "leader_pauses_total",
        "Times that this node waited for another leader or for a majority.",
        counts.leader_pauses,
    );
    count(
        "leader_hand_overs_total",
        "Proposals that this node asked another leader to settle.",
        counts.hand_overs,
    );
    count(
        "leader_relays_total",
        "Transactions that this node sent to their leader through a third node.",
        counts.relayed_transactions,
    );
    count(
        "leader_changes_total",
        "Transactions of this node that had another leader than the last one of their shard.",
        counts.leader_changes,
    );

    for (node, fitness) in engine.replicas.unfit_leaders() {
        let next_step = match fitness {
            Fitness::SlowDisk => "check its disk, and what else uses it",
            Fitness::LinksInDoubt => "if that lasts, check the network and its MTU",
            Fitness::WasSlow | Fitness::WasCutOff => "it leads again by itself, within ten minutes",
            // Such a node answers again, or has a finding of its own within seconds.
            Fitness::Fit | Fitness::Silent | Fitness::Unreachable => continue,
        };
        let text =
            format!("node {node} leads transactions last, because it {fitness}: {next_step}");
        report
            .findings
            .push(FindingKind::LeaderUnfit.found(text).about(node));
    }
    report
}

/// An unreadable store has no statistics. Item reads report the error.
fn store(tree: Option<StoreStats>) -> JobReport {
    let mut report = JobReport::default();
    let help = "The memory that the process may use, page cache included: its cgroup's limit, or the machine's.";
    report.statistic(
        "memory_limit_bytes",
        help,
        machine::memory_limit_bytes() as f64,
    );

    if let Some(StoreStats {
        items,
        partitions,
        used_bytes,
        map_bytes,
        ..
    }) = tree
    {
        report.statistic("items", "Items, tombstones included.", items as f64);
        report.statistic(
            "partitions",
            "Partitions that hold a value.",
            partitions as f64,
        );
        report.statistic(
            "store_used_bytes",
            "Bytes of the store that are in use.",
            used_bytes as f64,
        );
        report.statistic(
            "store_map_bytes",
            "The maximum size of the store: lmdb_map_size.",
            map_bytes as f64,
        );
    }
    report
}

fn garage(FollowerStatus { age, problem }: FollowerStatus, has_role: bool) -> JobReport {
    let mut report = JobReport::default();
    let help = "The time since all keys and buckets were compared with Garage's.";
    report.statistic("garage_age_seconds", help, age.as_secs_f64());
    if has_role && age > AGE_ALARM {
        report.findings.push(FindingKind::GarageLate.found(format!(
            "keys and buckets were last compared with Garage's {} ago, so a key that was revoked there may still work \
             here: check Garage, and `troupe garage follow` if you run it",
            duration(age.as_secs())
        )));
    }
    if has_role && let Some(problem) = problem {
        report.findings.push(
            FindingKind::GarageFailed.found(format!("Garage is not followed fully: {problem}")),
        );
    }
    report
}

/// Its worker is busy unless another node ships.
fn backup(status: &BackupStatus, node: NodeId, has_role: bool) -> JobReport {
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
        report.findings.push(FindingKind::BackupLate.found(format!(
            "no backup was completed for {}, so newer writes could not be restored: `troupe worker list` on each node \
             shows which one ships. The first backup of a large store takes a while",
            duration(status.age().as_secs())
        )));
    }
    if has_role && let Some(failure) = &status.failure {
        let text =
            format!("the continuous backup failed on this node, and is tried again: {failure}");
        report.findings.push(FindingKind::BackupFailed.found(text));
    }
    report
}

fn stopped_backup(stopped: BackupStopped) -> JobReport {
    let cause = match stopped {
        BackupStopped::Unconfigured => "no node has a repository any more".to_owned(),
        BackupStopped::NodesAway(nodes) => {
            let nodes: Vec<String> = nodes.into_iter().map(short).collect();
            format!(
                "the nodes with a repository are away ({})",
                nodes.join(", ")
            )
        }
    };
    let mut report = JobReport::default();
    report
        .findings
        .push(FindingKind::BackupStopped.found(format!(
            "the continuous backup has stopped, because {cause}: start a node with \
         `backup.repository` or TROUPE_BACKUP__REPOSITORY. If the cluster is meant to run without \
         that backup, run `troupe backup retire`"
        )));
    report
}

fn journal(journal: &JournalStats) -> JobReport {
    let mut worker = worker(
        WorkerId::Checkpoints,
        "Checkpoints",
        journal.is_checkpointing,
    );
    worker.progress = Some(format!(
        "{} of the journal's {} used",
        Bytes(journal.journal_bytes),
        Bytes(journal.journal_bytes_max)
    ));
    worker.queue_length = Some(journal.lag_groups);
    worker.freeform = vec![
        format!(
            "{} of memory hold rows that are not checkpointed yet",
            Bytes(journal.memtable_bytes)
        ),
        format!(
            "the last checkpoint took {:.3} s",
            journal.last_checkpoint.as_secs_f64()
        ),
        format!("the tree is {:.0} s behind", journal.lag.as_secs_f64()),
    ];

    let mut report = of_worker(worker);
    let mut count = |name, help, value: u64| report.statistic(name, help, value as f64);
    count(
        "journal_bytes",
        "Bytes of the journal that are not checkpointed yet.",
        journal.journal_bytes,
    );
    count(
        "journal_max_bytes",
        "The capacity of the journal.",
        journal.journal_bytes_max,
    );
    count(
        "memtable_bytes",
        "Memory of rows that are not checkpointed yet.",
        journal.memtable_bytes,
    );
    count(
        "checkpoint_lag_groups",
        "Groups that are not checkpointed yet.",
        journal.lag_groups,
    );

    let help = "How long the last checkpoint took.";
    report.statistic(
        "checkpoint_seconds",
        help,
        journal.last_checkpoint.as_secs_f64(),
    );
    let help = "Age of the oldest data that is not checkpointed yet.";
    report.statistic("checkpoint_lag_seconds", help, journal.lag.as_secs_f64());

    let commits = &journal.commits;
    let help = "Seconds that the committer spent on groups of writes, syncs included.";
    report.metric("commit_seconds_total", help, commits.took.as_secs_f64());
    report.metric(
        "commit_groups_total",
        "Groups of writes that became durable.",
        commits.groups as f64,
    );
    report.metric(
        "commit_rows_total",
        "Rows in these groups.",
        commits.rows as f64,
    );
    report
}

fn links(peering: &Peering) -> JobReport {
    let links = peering.tcp.links();
    let up = links.values().filter(|link| link.is_up).count();
    let traffic = peering.tcp.traffic();

    let mut report = JobReport::default();
    let mut count = |name, help, value: u64| report.statistic(name, help, value as f64);
    count(
        "peers_known",
        "Other nodes known to this one.",
        links.len() as u64,
    );
    count(
        "peers_connected",
        "Other nodes that it is connected to.",
        up as u64,
    );
    let help = "Frames sent to other nodes. A long message takes several.";
    count("rpc_sent_frames_total", help, traffic.frames_sent);
    count(
        "rpc_sent_bytes_total",
        "Bytes of messages to other nodes.",
        traffic.bytes_sent,
    );
    count(
        "rpc_writes_total",
        "Socket writes that carried messages to other nodes.",
        traffic.writes,
    );
    let help = "Frames received from other nodes. A long message takes several.";
    count("rpc_received_frames_total", help, traffic.frames_received);
    count(
        "rpc_received_bytes_total",
        "Bytes of messages of other nodes.",
        traffic.bytes_received,
    );

    for duplicate in peering.duplicates() {
        let text = format!(
            "{duplicate}: find out which is the copy, and keep it stopped. If the original has \
             exited, start it after that. To turn the copy into a new node, move everything out of \
             its `metadata_dir`"
        );
        report
            .findings
            .push(FindingKind::Duplicate.found(text).about(duplicate));
    }
    report
}

fn anti_entropy(progress: &AntiEntropyProgress) -> JobReport {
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
            "the round of shard {} with node {} was aborted and will be retried",
            failure.shard,
            short(failure.peer)
        ),
        secs_ago: progress.now_ms.saturating_sub(failure.at_ms) / 1000,
    });
    worker.freeform = vec![
        format!(
            "{} rounds running, {} shards waiting",
            progress.running, progress.waiting
        ),
        format!(
            "since the start: {} comparisons, {} rounds",
            progress.comparisons, progress.rounds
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
    let help = "Comparisons that ended with equal replicas.";
    count("anti_entropy_comparisons_total", help, progress.comparisons);
    count(
        "anti_entropy_rounds_total",
        "Rounds that repaired a shard.",
        progress.rounds,
    );
    count(
        "anti_entropy_failures_total",
        "Rounds that were aborted.",
        progress.failures,
    );
    count(
        "anti_entropy_items_total",
        "Items that rounds of this node repaired.",
        progress.items,
    );
    count(
        "anti_entropy_bytes_total",
        "Bytes of anti-entropy's requests and responses.",
        progress.bytes,
    );
    count(
        "anti_entropy_waiting",
        "Shards that differ and wait for their round.",
        progress.waiting as u64,
    );
    count(
        "anti_entropy_running",
        "Rounds that are running.",
        progress.running as u64,
    );
    report
}

/// Shards that are being received, removed, or recovered after a data loss. `without_vote` comes
/// from the shards, so that the metric agrees with the node's health.
fn hand_over(progress: &AntiEntropyProgress, without_vote: usize) -> JobReport {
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

/// The items of a fill, its rate and the time that is left, as far as they are known.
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
                ", {stored}/{items} items, {items_per_s} a second, about {} left",
                duration(left)
            )
        }
        None if items > 0 => format!(", {stored}/{items} items"),
        None => String::new(),
    }
}

fn tombstones(progress: CollectionProgress) -> JobReport {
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

/// One worker for each node that shares shards with this one.
fn comparisons(progress: &AntiEntropyProgress, last_worker: WorkerId) -> JobReport {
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

    let help = "Shards and peers not compared since the start.";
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

fn expiry(progress: ExpiryProgress) -> JobReport {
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
    let help = "Deletions of expired values that failed and are repeated.";
    report.statistic("expiry_failures_total", help, progress.failures as f64);
    let help = "How long the values that are being deleted have been due.";
    report.statistic("expiry_lag_seconds", help, progress.lag_ms as f64 / 1000.0);
    report
}

fn clock(clock: &ClusterClock, is_deletion_held_back: bool) -> JobReport {
    const NEXT_STEP: &str = "correct the clock, or confirm it with `troupe repair trust-clock`";
    let untrusted = clock.untrusted();
    let mut report = JobReport::default();
    let ahead_ms = match untrusted.set_back_ms {
        Some(set_back_ms) => -(set_back_ms as f64),
        None => untrusted.gap_ms.unwrap_or(0) as f64,
    };
    let help = "How far the wall clock is from the time that this node trusts.";
    report.statistic("clock_untrusted_seconds", help, ahead_ms / 1000.0);

    if clock.now().latest.is_err() {
        report.findings.push(FindingKind::TimeUnknown.found(format!(
            "this node does not know the time, and refuses what expires, revocations and backups: {NEXT_STEP}"
        )));
    }

    if let Some(mark) = untrusted.mark {
        let text = format!(
            "this node's clock is behind, and needs {} to reach the last time that the node trusted: {NEXT_STEP}",
            duration(mark.0.saturating_sub(wall_now().0) / 1000)
        );
        report.findings.push(FindingKind::ClockJumped.found(text));
    } else if let Some(set_back_ms) = untrusted.set_back_ms {
        let text = format!(
            "this node's clock has jumped back by {} s, and values may expire late: {NEXT_STEP}",
            set_back_ms / 1000
        );
        report.findings.push(FindingKind::ClockJumped.found(text));
    }

    if let Some(gap_ms) = untrusted.gap_ms.filter(|_| is_deletion_held_back) {
        report
            .findings
            .push(FindingKind::ClockUntrusted.found(format!(
                "by its clock, this node was stopped or asleep for {}: for an hour, expired values \
             are hidden but keep their space: {NEXT_STEP}",
                duration(gap_ms / 1000)
            )));
    }
    report
}

fn revocations(control: &ControlSnapshot, clock: &ClusterClock) -> JobReport {
    let mut report = JobReport::default();
    let Ok(now) = clock.now().current() else {
        return report;
    };

    let keys = control.keys().into_iter();
    let up_to_ms = keys.filter_map(|key| control.all_revoked_up_to_ms(key, now));
    let ahead_ms = up_to_ms.max().unwrap_or(0).saturating_sub(now.0);
    if ahead_ms > CLOCK_OFF_MS {
        // A correction lifts only the revocations that are further ahead than an issuer may be.
        let next_step = if ahead_ms > ISSUED_AHEAD_MS_MAX {
            "set the clock, or if it is right, run `troupe repair trust-clock`"
        } else {
            "this ends by itself"
        };
        let text = format!(
            "new temporary credentials are refused for {}, because their revocation is dated in \
             the future: {next_step}",
            duration(ahead_ms / 1000)
        );
        report.findings.push(FindingKind::RevokedAhead.found(text));
    }
    report
}

fn readers(pool: ReaderStats) -> JobReport {
    let mut report = JobReport::default();
    report.metric(
        "disk_waits_in_flight",
        "Reads that wait for the disk now.",
        pool.in_flight as f64,
    );
    let help = "Seconds that reads spent on the pool of readers, queues included.";
    report.metric("disk_wait_seconds_total", help, pool.waited.as_secs_f64());

    let DiskReadsResp {
        waits,
        major_faults,
        bytes,
    } = disk_reads(pool);
    let counters = [
        (
            "disk_waits_total",
            "Reads that waited for the disk on the pool of readers.",
            waits,
        ),
        (
            "major_page_faults_total",
            "Accesses to pages that were not in memory.",
            major_faults,
        ),
        (
            "disk_read_bytes_total",
            "Bytes that came from the disk, not from the page cache.",
            bytes,
        ),
    ];
    // An unknown count is not zero.
    for (name, help, count) in counters {
        if let Some(count) = count {
            report.statistic(name, help, count as f64);
        }
    }
    report
}

/// The counts since the start. The files that it reads are not on a disk.
pub(super) fn disk_reads(pool: ReaderStats) -> DiskReadsResp {
    DiskReadsResp {
        waits: Some(pool.reads),
        major_faults: read_to_string("/proc/self/stat")
            .ok()
            .and_then(|stat| major_faults(&stat)),
        bytes: read_to_string("/proc/self/io")
            .ok()
            .and_then(|io| read_bytes(&io)),
    }
}

/// The twelfth field. The second one is the program's name in parentheses, and may contain
/// anything.
fn major_faults(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(9)?
        .parse()
        .ok()
}

fn read_bytes(io: &str) -> Option<u64> {
    io.lines()
        .find_map(|line| line.strip_prefix("read_bytes: "))?
        .parse()
        .ok()
}

fn control(control: &Control) -> JobReport {
    let status = control.status();
    let is_current = control.is_current();
    let mut worker = worker(WorkerId::Control, "Control exchange", !is_current);
    worker.freeform = vec![match status.readiness {
        Readiness::Joining => "waiting for contact with a cluster".to_owned(),
        Readiness::AgreedAt(_) if is_current => {
            "agreed with a majority of the nodes with a role".to_owned()
        }
        Readiness::AgreedAt(_) => {
            "no contact with a majority of the nodes with a role for too long".to_owned()
        }
        Readiness::Alone => "nothing can be decided without this node".to_owned(),
    }];
    let foreign = status
        .foreign
        .iter()
        .map(|node| format!("node {} is of another cluster", short(*node)));
    worker.freeform.extend(foreign);
    of_worker(worker)
}

fn membership(membership: &Membership) -> JobReport {
    let members = membership.members();
    let count = |state: MemberState| {
        members
            .iter()
            .filter(|(_, member)| member.state == state)
            .count()
    };
    let up = count(MemberState::Up);
    let suspected = count(MemberState::Suspected);
    let down = count(MemberState::Down);
    let mut worker = worker(WorkerId::Membership, "Membership", false);
    worker.freeform = vec![format!(
        "other nodes: {up} up, {suspected} suspected, {down} down"
    )];
    of_worker(worker)
}

fn data_loss(engine: &Engine) -> JobReport {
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
pub(super) fn data_loss_warning(engine: &Engine) -> Option<String> {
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

fn snapshots(progress: &SnapshotProgress) -> JobReport {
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
        report
            .findings
            .push(FindingKind::SnapshotFailed.found(text));
    }
    report
}

/// The current or last repair.
fn repair(progress: RepairProgress) -> JobReport {
    let RepairProgress {
        kind,
        state,
        shards,
        damaged,
        replaced,
        corrected,
        left,
        failure,
        ..
    } = progress;

    let mut worker = worker(
        WorkerId::Repair,
        WorkerInfoResp::REPAIR,
        state == RepairState::Running,
    );
    worker.persistent_errors = Some(damaged - replaced.min(damaged));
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
            .push("a compacted store is used after the node's next stop".to_owned());
    } else {
        worker.freeform.push(format!(
            "last {kind}: {damaged} damaged items, {replaced} of them replaced, {corrected} partitions corrected"
        ));
        worker.freeform.extend(left);
    }
    worker
        .freeform
        .extend(failure.map(|reason| format!("it ended early: {reason}")));
    of_worker(worker)
}

/// The buckets and keys that have nearly used up a quota, by this node's last count.
fn quotas(engine: &Engine) -> JobReport {
    let Engine {
        control,
        shards,
        replicas,
        ..
    } = engine;
    let is_low =
        |used: u64, max: u64| used.saturating_mul(100) >= max.saturating_mul(QUOTA_NOTICE_PERCENT);
    let snapshot = control.snapshot();

    let mut report = JobReport::default();
    let help = "Bytes of the stored outcomes that this node has recorded as a leader.";
    report.statistic(
        "outcome_bytes",
        help,
        replicas.own_outcome_bytes(OutcomePool::Node) as f64,
    );

    if let Some(name) = replicas
        .short_of_outcomes()
        .and_then(|id| Some(snapshot.bucket(id)?.name()))
    {
        let text = format!(
            "requests with an id were refused in bucket {name}, because their outcomes had no room: `troupe top` shows who \
             sends them. A larger quota, or more free space, gives them more"
        );
        report
            .findings
            .push(FindingKind::QuotaLow.found(text).about("outcomes"));
    }

    for bucket in snapshot.buckets() {
        let quota = shards.quota(bucket.id).unwrap_or_default();
        let mut limits = [quota.items, quota.bytes, quota.tombstone_bytes]
            .into_iter()
            .flatten();
        if limits.any(|limit| is_low(limit.used, limit.max)) {
            let name = bucket.name();
            let text = format!(
                "bucket {name} uses {QUOTA_NOTICE_PERCENT} % of a quota or more: `troupe bucket largest {name}` shows what \
                 fills it, and `troupe bucket set-quotas` raises it"
            );
            report.findings.push(
                FindingKind::QuotaLow
                    .found(text)
                    .about(format!("bucket {name}")),
            );
        }
    }

    for key in snapshot.keys() {
        let Some(max) = key.limits.stored_bytes else {
            continue;
        };
        let used = replicas.stored_bytes_of_key(&QuotaScope::of_key(key));
        if is_low(used, max.get()) {
            let id = &key.id;
            let text = format!(
                "key {id} uses {used} of its {max} stored bytes: `troupe bucket largest` shows what fills its buckets, and \
                 `troupe key set {id} --stored-bytes` raises the limit"
            );
            report
                .findings
                .push(FindingKind::QuotaLow.found(text).about(format!("key {id}")));
        }
    }
    report
}

fn log() -> JobReport {
    let mut report = JobReport::default();
    let lost = LOST_LOG_LINES.load(Ordering::Relaxed);
    report.statistic(
        "log_lost_lines_total",
        "Lines of the log, audit lines among them, that were lost.",
        lost as f64,
    );
    if IS_LOG_FAILING.load(Ordering::Relaxed) {
        report.findings.push(FindingKind::LogFailed.found(format!(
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
    fn a_follower_that_is_late_or_fails_is_a_finding_only_on_a_node_with_a_role() {
        let status = |age, problem: Option<&str>| FollowerStatus {
            age,
            problem: problem.map(str::to_owned),
        };
        let late = AGE_ALARM + Duration::from_secs(1);
        assert_eq!(garage(status(AGE_ALARM, None), true).findings, []);
        assert_eq!(
            garage(status(late, Some("refused")), true).findings.len(),
            2
        );
        assert_eq!(garage(status(late, Some("refused")), false).findings, []);
    }

    #[test]
    fn reads_from_the_disk_are_told_apart_from_those_that_the_cache_served() {
        assert_eq!(
            major_faults("7 (a) b) S 1 7 7 0 -1 4194560 900 80 31 4 12 5"),
            Some(31)
        );
        assert_eq!(
            read_bytes("rchar: 9000\nwchar: 1\nread_bytes: 4096\nwrite_bytes: 2\n"),
            Some(4096)
        );
    }
}
