//! Implements [`NodeView`], the admin API's view of a running node.

use super::removed::removed_by;
use super::view::StoreView;
use super::{metrics, operator, workers};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::interval;
use troupe_admin::limits::BUCKETS_PER_REQUEST_MAX;
use troupe_admin::model::{
    DiskReadsResp, FreeSpaceResp, ListLargestPartitionsResponse, MemoryResp, PartitionConflicts, RepairType,
    ScrubCommand, WorkerInfoResp,
};
use troupe_admin::{
    BucketUsage, Gauge, LocalAnswer, LocalCall, LocalServing, NodeView, PeerInfo, PeerLiveness,
    ShardAvailability, UsageError, VariableError, local,
};
use troupe_anti_entropy::{AntiEntropy, CompareNow};
use troupe_backup::{BackupError, BackupRequest, BackupStatus, ClusterAccess};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::job::Progress;
use troupe_base::limits::SHARD_COUNT;
use troupe_base::machine;
use troupe_control::AccessKey;
use troupe_garbage_collection::expiries::ExpiryProgress;
use troupe_garbage_collection::tombstones::CollectionProgress;
use troupe_gateway::metrics::{Activity, Exposition, Top};
use troupe_integrity::repair::{RepairCommand, RepairKind};
use troupe_membership::{Member, MemberState, Membership};
use troupe_replication::ReadError;
use troupe_replication::quota::QuotaScope;
use troupe_shard::Quota;
use troupe_store::readers::ReaderStats;
use troupe_transport::{DiskState, Duplicate, Goodbye, LinkState, PeerAddr, Transport};

/// The delay between attempts to count a bucket's usage.
const USAGE_RETRY: Duration = Duration::from_millis(200);

/// Attempts before the call fails because too few replicas respond: five seconds in total.
const USAGE_TRIES: u32 = 25;

impl NodeView for StoreView {
    fn bucket_usage(&self, bucket: BucketId) -> LocalBoxFuture<'static, Result<BucketUsage, UsageError>> {
        let replicas = self.replicas.clone();
        // Retry, because calls that change a bucket or a permission also return its usage, and their change is already
        // applied. Right after the first layout, replicas may need a moment before they can be read.
        let counted = async move {
            let mut tries = interval(USAGE_RETRY);
            for _ in 0..USAGE_TRIES {
                tries.tick().await;
                let mut found = replicas.bucket_totals(&[bucket]).await;
                if found.shards.len() == SHARD_COUNT {
                    return Ok(found.held.remove(&bucket).unwrap_or_default().into());
                }
            }
            Err(ReadError::Unavailable.into())
        };
        counted.boxed_local()
    }

    fn usage_by_bucket(
        &self,
        buckets: Vec<BucketId>,
    ) -> LocalBoxFuture<'static, BTreeMap<BucketId, BucketUsage>> {
        let replicas = self.replicas.clone();
        let counted = async move {
            let mut usage = BTreeMap::new();
            for buckets in buckets.chunks(BUCKETS_PER_REQUEST_MAX) {
                let found = replicas.bucket_totals(buckets).await;
                if found.shards.len() == SHARD_COUNT {
                    usage.extend(found.held.into_iter().map(|(bucket, total)| (bucket, total.into())));
                }
            }
            usage
        };
        counted.boxed_local()
    }

    fn is_bucket_empty(&self, bucket: BucketId) -> LocalBoxFuture<'static, Result<bool, UsageError>> {
        self.index().holds_nothing(bucket).boxed_local()
    }

    fn conflicts(
        &self,
        bucket: BucketId,
        after: Option<String>,
    ) -> LocalBoxFuture<'static, Result<Vec<PartitionConflicts>, UsageError>> {
        self.index().conflicts(bucket, after).boxed_local()
    }

    fn largest_partitions(
        &self,
        bucket: BucketId,
        scan: u64,
    ) -> LocalBoxFuture<'static, Result<ListLargestPartitionsResponse, UsageError>> {
        self.index().largest(bucket, scan).boxed_local()
    }

    fn activity(&self) -> &Activity {
        &self.calls.activity
    }

    fn pollers(&self) -> usize {
        self.shards.poller_count()
    }

    fn measure_store(&self) -> BoxFuture<'static, ()> {
        let store = Arc::clone(&self.store);
        let read = move || Some(store.stats().ok()?.tree);
        self.tree.clone().refresh(read).boxed()
    }

    fn memory(&self) -> Option<MemoryResp> {
        let store_bytes = self.tree.latest()?.used_bytes;
        Some(MemoryResp { store_bytes, limit_bytes: machine::memory_limit_bytes() })
    }

    fn disk_reads(&self) -> DiskReadsResp {
        disk_reads(self.shards.readers().stats())
    }

    fn gauges(&self) -> Vec<Gauge> {
        let mut gauges = vec![
            Gauge {
                name: "pollers",
                help: "Polls that wait for a change.",
                value: self.shards.poller_count() as f64,
            },
            Gauge {
                name: "memory_limit_bytes",
                help: "The memory that the process may use, page cache included: its cgroup's limit, or the machine's.",
                value: machine::memory_limit_bytes() as f64,
            },
        ];
        let mut gauge = |name, help, value| gauges.push(Gauge { name, help, value });
        // An unreadable store has no statistics. Item reads report the error.
        if let Some(tree) = self.tree.latest() {
            gauge("items", "Items, tombstones included.", tree.items as f64);
            gauge("partitions", "Partitions that hold a value.", tree.partitions as f64);
            gauge("store_used_bytes", "Bytes of the store that are in use.", tree.used_bytes as f64);
            gauge("store_map_bytes", "The maximum size of the store: lmdb_map_size.", tree.map_bytes as f64);
        }
        if let Some(follower) = self.upkeep.garage.follower() {
            gauge(
                "garage_age_seconds",
                "The time since all keys and buckets were compared with Garage's.",
                follower.age.as_secs_f64(),
            );
        }
        if let Some(backup) = self.backup() {
            gauge("backup_age_seconds", "The age of the newest backup.", backup.age().as_secs_f64());
            let is_shipping = backup.shipper == Some(self.prober.node);
            gauge(
                "backup_shipping",
                "1 if this node ships the continuous backup.",
                f64::from(u8::from(is_shipping)),
            );
            if let Some(lag) = backup.lag() {
                gauge(
                    "backup_lag_seconds",
                    "The age of the oldest write that the backups may lack.",
                    lag.as_secs_f64(),
                );
            }
        }
        let journal = self.store.journal_stats();
        gauge(
            "journal_bytes",
            "Bytes of the journal that are not checkpointed yet.",
            journal.journal_bytes as f64,
        );
        gauge("journal_max_bytes", "The capacity of the journal.", journal.journal_bytes_max as f64);
        gauge(
            "memtable_bytes",
            "Memory of rows that are not checkpointed yet.",
            journal.memtable_bytes as f64,
        );
        gauge("checkpoint_lag_groups", "Groups that are not checkpointed yet.", journal.lag_groups as f64);
        gauge(
            "checkpoint_seconds",
            "How long the last checkpoint took.",
            journal.last_checkpoint.as_secs_f64(),
        );
        gauge(
            "checkpoint_lag_seconds",
            "Age of the oldest data that is not checkpointed yet.",
            journal.lag.as_secs_f64(),
        );
        self.peering.gauges(&mut gauges);
        add_gauges(&self.entropy, &self.tombstone_collector, self.data_loss.recovering_shards(), &mut gauges);
        add_expiry_gauges(&self.expirer, self.shards.time(), &mut gauges);
        gauges
    }

    fn free_space(&self) -> BoxFuture<'static, Option<FreeSpaceResp>> {
        let sample = self.free_space.clone();
        let dir = self.dir.clone();
        let reading = sample.clone().refresh(move || local::free_space(&dir));
        reading.map(move |()| sample.latest()).boxed()
    }

    fn certificates(&self) -> Vec<(&'static str, WallMs)> {
        let ports = [("k2v_api", &self.certificates.k2v), ("admin", &self.certificates.admin)];
        ports
            .into_iter()
            .filter_map(|(port, certificate)| Some((port, certificate.as_ref()?.expires()?)))
            .collect()
    }

    fn top(&self) -> &Top {
        &self.top
    }

    fn write_metrics(&self, out: &mut Exposition) {
        self.calls.write(out);
        self.rpc.write(out);
        metrics::write(self, out);
    }

    fn peers(&self) -> BTreeMap<NodeId, PeerInfo> {
        peers_seen(&self.peering.tcp.links(), &self.membership)
    }

    fn served(&self) -> BoxFuture<'static, ShardAvailability> {
        self.prober.clone().ask().boxed()
    }

    fn serving(&self) -> LocalServing {
        self.prober.own()
    }

    fn disk(&self) -> DiskState {
        self.prober.disk.state()
    }

    fn duplicates(&self) -> Vec<Duplicate> {
        self.peering.duplicates()
    }

    fn turned_away(&self) -> Vec<(String, Goodbye)> {
        self.peering.tcp.rejections()
    }

    fn data_loss_warning(&self) -> Option<String> {
        let control_warning = || {
            self.control.status().is_recovering_promises.then(|| {
                "this node lost its disk, and votes on no change of buckets, keys or the layout until it has \
                 recovered its earlier votes from the other storage nodes: start those that are down. If they will \
                 not come back: `troupe repair lost-data`"
                    .to_owned()
            })
        };
        self.data_loss.warning().or_else(control_warning)
    }

    fn accept_data_loss(&self) -> BoxFuture<'static, ()> {
        let data_loss = self.data_loss.clone();
        async move { data_loss.accept().await }.boxed()
    }

    fn is_removed(&self) -> bool {
        removed_by(&self.control.snapshot()).contains(&self.prober.node)
    }

    fn not_serving(&self) -> Option<&'static str> {
        if self.stop.has_begun() {
            Some("the node is stopping")
        } else if self.control.snapshot().lacks_role(self.prober.node) {
            Some("the node has no role: give it one with `troupe layout assign` on a node that has one")
        } else if !self.control.serves() {
            Some("the node has had no recent contact with a majority of the nodes with a role")
        } else if !self.is_open.load(Ordering::Relaxed) {
            Some("the K2V API's port is not open yet")
        } else {
            None
        }
    }

    fn take_snapshot(&self) -> Result<String, String> {
        self.upkeep.snapshots.take().map(|path| path.display().to_string()).map_err(|error| error.to_string())
    }

    fn automatic_snapshot_failure(&self) -> Option<String> {
        self.upkeep.snapshots.progress().automatic_failure
    }

    fn bucket_quota(&self, bucket: BucketId) -> Option<Quota> {
        self.shards.quota(bucket)
    }

    fn recount_key(&self, key: &AccessKey) -> LocalBoxFuture<'_, ()> {
        let scope = QuotaScope::of_key(key);
        Box::pin(async move { self.replicas.recount_key(&scope).await })
    }

    fn stored_bytes_of_key(&self, key: &AccessKey) -> u64 {
        self.replicas.stored_bytes_of_key(&QuotaScope::of_key(key))
    }

    fn clock_jump_ms(&self) -> Option<i64> {
        self.shards.time().read().jump_ms
    }

    fn clock_start_gap_ms(&self) -> Option<u64> {
        self.shards.time().read().start_gap_ms
    }

    fn launch_repair(&self, repair: RepairType) -> Result<(), String> {
        let order = |kind, command| {
            let command = match command {
                ScrubCommand::Start => RepairCommand::Start,
                ScrubCommand::Pause => RepairCommand::Pause,
                ScrubCommand::Resume => RepairCommand::Resume,
                ScrubCommand::Cancel => RepairCommand::Cancel,
            };
            self.upkeep.repairs.order(kind, command)
        };
        match repair {
            RepairType::Tables => self.entropy.compare_now(CompareNow::All),
            RepairType::Rebalance => self.entropy.compare_now(CompareNow::Incomplete),
            RepairType::ClearResyncQueue => self.entropy.compare_now(CompareNow::Restart),
            RepairType::TrustClock => {
                log::info!("an operator has confirmed this node's clock");
                self.shards.time().trust();
            }
            RepairType::Scrub(command) => order(RepairKind::Scrub, command)?,
            RepairType::Recount(command) => order(RepairKind::Recount, command)?,
            RepairType::Compact(command) => order(RepairKind::Compact, command)?,
            _ => return Err("Troupe does not offer this repair".to_owned()),
        }
        Ok(())
    }

    fn backup(&self) -> Option<BackupStatus> {
        Some(self.upkeep.backup.as_ref()?.get())
    }

    fn serve_backup<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async move { self.upkeep.backup_service.call(request).await })
    }

    fn workers(&self) -> Vec<WorkerInfoResp> {
        workers::list(self)
    }

    fn variables(&self) -> BTreeMap<&'static str, String> {
        self.variables.all()
    }

    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError> {
        self.variables.set(name, value)
    }

    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'static, LocalAnswer> {
        operator::ask(&*self.rpc, node, &call)
    }

    fn connect(&self, peer: PeerAddr) -> BoxFuture<'static, Result<NodeId, String>> {
        self.peering.clone().connect(peer).boxed()
    }
}

/// The counts since the start. The files that it reads are not on a disk.
fn disk_reads(pool: ReaderStats) -> DiskReadsResp {
    DiskReadsResp {
        waits: Some(pool.reads),
        major_faults: read_to_string("/proc/self/stat").ok().and_then(|stat| major_faults(&stat)),
        bytes: read_to_string("/proc/self/io").ok().and_then(|io| read_bytes(&io)),
    }
}

/// The twelfth field. The second one is the program's name in parentheses, and may contain anything.
fn major_faults(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(9)?.parse().ok()
}

fn read_bytes(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

// The state of other nodes, combined from the links and from membership.

pub(super) fn peers_seen(
    links: &BTreeMap<NodeId, LinkState>,
    membership: &Membership,
) -> BTreeMap<NodeId, PeerInfo> {
    let members = membership.members();
    let nodes: BTreeSet<NodeId> = links.keys().copied().chain(members.iter().map(|(node, _)| node)).collect();
    let peer = |node: NodeId| {
        let link = links.get(&node);
        let member = members.get(node);
        let about = member.and_then(|member| member.about.as_ref());
        let gossiped_addr = member.and_then(|member| member.addr.as_ref()).map(ToString::to_string);
        PeerInfo {
            state: state(link, member),
            since_s: member.map(|member| membership.ago(member.since).as_secs()),
            addr: gossiped_addr.or_else(|| link.and_then(|link| link.addr.clone())),
            version: about.map(|about| about.version.clone()),
            program: link.and_then(|link| link.program),
            hostname: about.map(|about| about.hostname.clone()),
            clock_ahead_ms: member.and_then(|member| member.clock_ahead_ms),
            disk: link.filter(|link| link.is_up).map(|link| link.condition.disk).unwrap_or_default(),
        }
    };
    nodes.into_iter().map(|node| (node, peer(node))).collect()
}

/// Both sources are needed: a hanging node keeps its links for a while, and a node that is cut off only from this one
/// still runs.
fn state(link: Option<&LinkState>, member: Option<&Member>) -> PeerLiveness {
    match (link.is_some_and(|link| link.is_up), member.map(|member| member.state)) {
        (true, None | Some(MemberState::Up)) => PeerLiveness::Up,
        (true, Some(MemberState::Suspected)) => PeerLiveness::Suspected,
        (false, Some(MemberState::Up | MemberState::Suspected)) => PeerLiveness::NotConnected,
        (_, Some(MemberState::Down)) | (false, None) => PeerLiveness::Down,
    }
}

/// Adds the gauges of both actors. `recovering_shards` comes from the shards, so that it agrees with the node's health.
fn add_gauges(
    entropy: &AntiEntropy,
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
    let name = "anti_entropy_oldest_seconds";
    let help = "Seconds since the oldest comparison.";
    gauges.push(Gauge { name, help, value: progress.oldest_ms as f64 / 1000.0 });
}

fn add_expiry_gauges(expirer: &Progress<ExpiryProgress>, clock: &ClusterClock, gauges: &mut Vec<Gauge>) {
    let progress = expirer.get();
    let time = clock.read();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_from_the_disk_are_told_apart_from_those_that_the_cache_served() {
        assert_eq!(major_faults("7 (a) b) S 1 7 7 0 -1 4194560 900 80 31 4 12 5"), Some(31));
        assert_eq!(read_bytes("rchar: 9000\nwchar: 1\nread_bytes: 4096\nwrite_bytes: 2\n"), Some(4096));
    }
}
