use super::model::{
    BucketUsage, DiskReadsResp, FreeSpaceResp, ListLargestPartitionsResponse, LocalAnswer, LocalCall,
    LocalServing, MemoryResp, PartitionConflicts, RepairType, WorkerInfoResp,
};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::collections::BTreeMap;
use std::fmt;
use troupe_backup::{BackupError, BackupRequest, BackupStatus};
use troupe_base::blocking::BlockingError;
use troupe_base::clock::WallMs;
use troupe_base::format::FormatRange;
use troupe_base::ids::{BucketId, NodeId};
use troupe_control::AccessKey;
use troupe_control::layout::LayoutParameters;
use troupe_gateway::metrics::{Activity, Exposition, Top};
use troupe_replication::ReadError;
use troupe_shard::Quota;
use troupe_store::StoreError;
use troupe_transport::{DiskState, Duplicate, Goodbye, PeerAddr};

/// The admin API's view of the running node. The node's composition root implements it.
///
/// The methods that report the node's state answer even while its disk hangs.
pub trait NodeView: Send + Sync + 'static {
    /// A bucket's usage in the whole cluster, from one replica of each shard. It is exact once the replicas are equal.
    fn bucket_usage(&self, bucket: BucketId) -> LocalBoxFuture<'static, Result<BucketUsage, UsageError>>;

    /// The usage of many buckets, without retries. Buckets are omitted if some shard has no replica that responds.
    fn usage_by_bucket(
        &self,
        buckets: Vec<BucketId>,
    ) -> LocalBoxFuture<'static, BTreeMap<BucketId, BucketUsage>>;

    /// Whether a bucket is empty at a quorum of the replicas of each shard.
    fn is_bucket_empty(&self, bucket: BucketId) -> LocalBoxFuture<'static, Result<bool, UsageError>>;

    /// How many polls wait at this node.
    fn pollers(&self) -> usize;

    /// The partitions of a bucket that have concurrent values, in order, starting after the given one.
    fn conflicts(
        &self,
        bucket: BucketId,
        after: Option<String>,
    ) -> LocalBoxFuture<'static, Result<Vec<PartitionConflicts>, UsageError>>;

    /// The largest of the first `scan` partitions of a bucket.
    fn largest_partitions(
        &self,
        bucket: BucketId,
        scan: u64,
    ) -> LocalBoxFuture<'static, Result<ListLargestPartitionsResponse, UsageError>>;

    /// The gateway's recent past.
    fn activity(&self) -> &Activity;

    /// Reads the store's sizes for the next gauges and metrics. If the disk hangs, the previous sizes stay.
    fn measure_store(&self) -> BoxFuture<'static, ()>;

    /// The size of the store at the last measurement, and the memory for it; `None` if the store is unreadable.
    fn memory(&self) -> Option<MemoryResp>;

    /// The reads from the disk since the start.
    fn disk_reads(&self) -> DiskReadsResp;

    fn gauges(&self) -> Vec<Gauge>;

    /// The space on the node's disk; `None` if the system does not report it. If the disk hangs, the last known one.
    fn free_space(&self) -> BoxFuture<'static, Option<FreeSpaceResp>>;

    /// The ports that use TLS, by their section of the configuration, and when their certificates expire.
    fn certificates(&self) -> Vec<(&'static str, WallMs)>;

    /// Where the gateway counts operations.
    fn top(&self) -> &Top;

    /// Writes the metrics other than the gauges.
    fn write_metrics(&self, out: &mut Exposition);

    /// The other nodes that this node knows.
    fn peers(&self) -> BTreeMap<NodeId, PeerInfo>;

    /// How many shards clients can read and write through this node now. Queries the replicas.
    fn served(&self) -> BoxFuture<'static, ShardAvailability>;

    /// Whether this node can serve reads and writes as a replica.
    fn serving(&self) -> LocalServing;

    /// Whether this node's disk takes writes.
    fn disk(&self) -> DiskState;

    /// Nodes that were seen running twice in the last minutes, here or at a peer.
    fn duplicates(&self) -> Vec<Duplicate>;

    /// The addresses of nodes that refused this node, with their reasons.
    fn turned_away(&self) -> Vec<(String, Goodbye)>;

    /// A human-readable warning if the node is excluded from read quorums after a data loss.
    fn data_loss_warning(&self) -> Option<String>;

    /// Lets the node take part in quorums again, regardless of the data that it lost.
    fn accept_data_loss(&self) -> BoxFuture<'static, ()>;

    /// Whether an operator removed this node from the layout, and it has handed over its shards.
    fn is_removed(&self) -> bool;

    /// Why the node serves no requests, or will soon stop serving; `None` if it serves.
    fn not_serving(&self) -> Option<&'static str>;

    /// Takes a snapshot and returns its path, or a human-readable error. Blocks until it is done.
    fn take_snapshot(&self) -> Result<String, String>;

    /// Why the last automatic snapshot failed; `None` if it succeeded.
    fn automatic_snapshot_failure(&self) -> Option<String>;

    /// A bucket's quota with this node's estimate of its usage, if it has one.
    fn bucket_quota(&self, bucket: BucketId) -> Option<Quota>;

    /// Counts what a key stores, unless that takes long and there is an earlier count.
    fn recount_key(&self, key: &AccessKey) -> LocalBoxFuture<'_, ()>;

    /// The bytes that count towards a key's limit, as last counted.
    fn stored_bytes_of_key(&self, key: &AccessKey) -> u64;

    /// How far this node's wall clock has jumped ahead, or back if negative, as long as the node distrusts it.
    fn clock_jump_ms(&self) -> Option<i64>;

    /// How long after its last run this node has started, as long as that holds back the deletion of expired values.
    fn clock_start_gap_ms(&self) -> Option<u64>;

    /// Starts, pauses or cancels a repair of this node's rows. The error is human-readable.
    fn launch_repair(&self, repair: RepairType) -> Result<(), String>;

    /// The state of the continuous backup; `None` if this node has no repository.
    fn backup(&self) -> Option<BackupStatus>;

    /// Answers a request of `troupe backup`.
    fn serve_backup<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>>;

    fn workers(&self) -> Vec<WorkerInfoResp>;

    /// The worker variables, by name.
    fn variables(&self) -> BTreeMap<&'static str, String>;

    /// Sets a variable persistently. Returns its value in display format.
    ///
    /// # Errors
    /// [`VariableError`]; nothing is changed.
    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError>;

    /// Sends a call to another node and returns its response, or the reason why there is none.
    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'static, LocalAnswer>;

    /// Connects to another node and stays connected. Returns its id, or a human-readable reason why there is no link
    /// yet.
    fn connect(&self, peer: PeerAddr) -> BoxFuture<'static, Result<NodeId, String>>;
}

/// A bucket's usage cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// This node's store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Too few replicas answer.
    #[error(transparent)]
    Replicas(#[from] ReadError),
    /// This node cannot run the query.
    #[error(transparent)]
    Aside(#[from] BlockingError),
}

/// Why a variable cannot be read or set.
#[derive(Debug, thiserror::Error)]
pub enum VariableError {
    #[error("no variable is called `{name}`; `troupe worker get` lists them")]
    Unknown {
        /// The requested name.
        name: String,
    },
    #[error("`{value}` is not a value of `{name}`: give {expected}")]
    Value {
        name: String,
        /// The rejected value.
        value: String,
        /// A description of the valid values.
        expected: &'static str,
    },
    /// The value could not be saved.
    #[error("the change cannot be saved, so it was not applied: {0}")]
    NotKept(#[from] std::io::Error),
}

/// The state of another node, as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerLiveness {
    Up,
    /// Connected, but some node's recent probe got no response.
    Suspected,
    /// Other nodes report it as running, but this node has no connection to it.
    NotConnected,
    /// Not running, or unreachable for all nodes.
    Down,
}

impl PeerLiveness {
    /// Whether requests are sent to it.
    pub fn is_up(self) -> bool {
        matches!(self, PeerLiveness::Up | PeerLiveness::Suspected)
    }

    /// The name shown to operators.
    pub fn word(self) -> &'static str {
        match self {
            PeerLiveness::Up => "up",
            PeerLiveness::Suspected => "suspected",
            PeerLiveness::NotConnected => "not connected",
            PeerLiveness::Down => "down",
        }
    }
}

/// How many shards clients can read and write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShardAvailability {
    /// Shards with a read quorum.
    pub readable: usize,
    /// Shards with both a read quorum and a write quorum.
    pub by_quorum: usize,
    /// Shards whose replicas can all be read and written.
    pub by_all: usize,
}

/// Another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    pub state: PeerLiveness,
    /// Seconds in this state; `None` if it was not seen since this node started.
    pub since_s: Option<u64>,
    pub addr: Option<String>,
    /// The program that it runs.
    pub version: Option<String>,
    /// The format versions that it supported when it was last linked.
    pub program: Option<FormatRange>,
    /// The host name of its machine.
    pub hostname: Option<String>,
    /// How far its clock is ahead of this node's.
    pub clock_ahead_ms: Option<i64>,
    /// The state of its disk, as it last reported.
    pub disk: DiskState,
}

/// A metric without labels. If its name ends with `_total`, it only grows, and Prometheus gets it as a counter.
#[derive(Clone, PartialEq, Debug)]
pub struct Gauge {
    /// The Prometheus name without the leading `troupe_`: lower case with underscores, the unit last.
    pub name: &'static str,
    /// A one-line description.
    pub help: &'static str,
    pub value: f64,
}

/// The host name of this machine.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Facts about the node that do not change while it runs.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    pub node: NodeId,
    /// The build that it runs.
    pub program: Program,
    /// Where other nodes reach it.
    pub rpc_addr: String,
    /// The configured region, which errors name.
    pub region: String,
    /// The configured parameters, which apply to the first layout version.
    pub configured: LayoutParameters,
}

/// The version and the commit of this program. It displays as `troupe 0.1.0 (commit 0123456789ab)`.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    commit: &'static str,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Program {
    /// Only the binary knows its commit, so that a new commit recompiles no library.
    pub fn new(commit: &'static str) -> Program {
        Program { commit }
    }

    /// The version and the commit, without the program's name.
    pub fn version(self) -> String {
        format!("{VERSION} (commit {})", self.commit)
    }

    pub(super) fn write(self, out: &mut Exposition) {
        let labels = [("version", VERSION.to_owned()), ("commit", self.commit.to_owned())];
        out.gauges("troupe_build_info", "The version and the commit of the program.", [(labels, 1)]);
    }
}

impl fmt::Display for Program {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "troupe {}", self.version())
    }
}
