//! Implements [`NodeView`], the admin API's view of a running node.

use super::removed::removed_by;
use super::view::StoreView;
use super::{disk_reads, entropy, metrics, operator, peers, workers};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::collections::BTreeMap;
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
    BucketUsage, Gauge, LocalAnswer, LocalCall, LocalServing, NodeView, PeerInfo, ShardAvailability,
    SnapshotArchive, UsageError, VariableError, local,
};
use troupe_backup::{BackupError, BackupRequest, BackupStatus, ClusterAccess};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::SHARD_COUNT;
use troupe_base::machine;
use troupe_control::AccessKey;
use troupe_gateway::metrics::{Activity, Exposition, Top};
use troupe_integrity::repair::{RepairCommand, RepairKind};
use troupe_replication::ReadError;
use troupe_replication::anti_entropy::CompareNow;
use troupe_replication::quota::QuotaScope;
use troupe_shard::Quota;
use troupe_transport::{DiskState, Duplicate, Goodbye, PeerAddr, Transport};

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
        disk_reads::since_start(self.shards.readers().stats())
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
        entropy::add_gauges(
            &self.entropy,
            &self.tombstone_collector,
            self.data_loss.recovering_shards(),
            &mut gauges,
        );
        entropy::add_expiry_gauges(&self.expirer, self.shards.time(), &mut gauges);
        gauges
    }

    fn free_space(&self) -> BoxFuture<'static, Option<FreeSpaceResp>> {
        let (sample, dir) = (self.free_space.clone(), self.dir.clone());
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
        peers::seen(&self.peering.tcp.links(), &self.membership)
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

    fn archive_snapshot(&self) -> Result<SnapshotArchive, String> {
        self.upkeep.snapshots.archive().map_err(|error| error.to_string())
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
