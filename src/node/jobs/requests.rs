//! Status reports on client requests: queues, transaction leaders and quotas.

use troupe_admin::limits::QUOTA_NOTICE_PERCENT;
use troupe_admin::{AlarmKind, JobReport};
use troupe_data_plane::HealthRank;
use troupe_data_plane::quota::QuotaScope;
use troupe_engine::Engine;
use troupe_quorum::message::transaction::IdempotencyPool;
use troupe_quorum::router::ReplicaCounts;
use troupe_shard::Shards;

pub(super) fn counts(shards: &Shards, counts: ReplicaCounts) -> JobReport {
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
        "Conditional writes that were rejected with 412.",
        conditions_failed,
    );
    report
}

/// Reports metrics on the events that slow transactions down, such as new ballots and leader
/// changes. Also raises an alarm for each node that is demoted as a leader because of a slow disk
/// or unreliable links.
pub(super) fn leaders(engine: &Engine) -> JobReport {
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
        "leader_backoffs_total",
        "Times that this node waited for another leader or for a majority.",
        counts.leader_backoffs,
    );
    count(
        "leader_handovers_total",
        "In-doubt proposals that this node asked another leader to resolve.",
        counts.handovers,
    );
    count(
        "leader_relays_total",
        "Transactions that this node sent to their leader through a third node.",
        counts.relayed_transactions,
    );
    count(
        "leader_changes_total",
        "Transactions of this node whose leader differed from that of the previous transaction on \
         the same shard.",
        counts.leader_changes,
    );

    for (node, health_rank) in engine.replicas.demoted_leaders() {
        let next_step = match health_rank {
            HealthRank::SlowDisk => "check its disk, and what else uses it",
            HealthRank::LinksInDoubt => "if that lasts, check the network and its MTU",
            HealthRank::WasSlow | HealthRank::WasIsolated => {
                "it leads again by itself, within ten minutes"
            }
            // No alarm is needed: within seconds, such a node either responds again or triggers
            // another alarm.
            HealthRank::Healthy | HealthRank::Silent | HealthRank::Unreachable => continue,
        };
        let text =
            format!("node {node} leads transactions last, because it {health_rank}: {next_step}");
        report
            .alarms
            .push(AlarmKind::LeaderDemoted.raise(text).about(node));
    }
    report
}

/// Raises an alarm for each bucket and access key that has nearly used up a quota, according to
/// this node's most recent count. Also reports the size of the idempotency records, with an alarm
/// if they have run out of space.
pub(super) fn quotas(engine: &Engine) -> JobReport {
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
    let help = "Bytes of the idempotency records that this node has stored as a leader.";
    report.statistic(
        "idempotency_bytes",
        help,
        replicas.own_idempotency_bytes(IdempotencyPool::Node) as f64,
    );

    if let Some(name) = replicas
        .short_of_idempotency_records()
        .and_then(|id| Some(snapshot.bucket(id)?.name()))
    {
        let text = format!(
            "requests with an idempotency key were rejected in bucket {name}, because there was \
             no room for their idempotency records: `troupe top` shows who sends them. A larger \
             quota or more free disk space makes more room"
        );
        report
            .alarms
            .push(AlarmKind::QuotaAlmostFull.raise(text).about("idempotency"));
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
            report.alarms.push(
                AlarmKind::QuotaAlmostFull
                    .raise(text)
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
            report.alarms.push(
                AlarmKind::QuotaAlmostFull
                    .raise(text)
                    .about(format!("key {id}")),
            );
        }
    }
    report
}
