//! What the admin API needs from the node around it. The node's composition root implements both
//! traits.

use super::job_report::JobReport;
use super::model::{
    BucketUsage, DiskReadsResp, FreeSpaceResp, LinkResp, ListLargestPartitionsResponse,
    LocalAnswer, LocalCall, LocalOtherReplicas, LocalServing, MemoryResp, PartitionConflicts,
    RepairType,
};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::collections::BTreeMap;
use std::fmt;
use troupe_backup::{BackupError, BackupRequest};
use troupe_base::clock::WallMs;
use troupe_base::format::FormatRange;
use troupe_base::ids::{BucketId, NodeId};
use troupe_config::PublicEndpoints;
use troupe_control::layout::LayoutParameters;
use troupe_control::{AccessKey, ControlError, Revocation};
use troupe_gateway::metrics::Exposition;
use troupe_quorum::ReadError;
use troupe_quorum::message::transaction::IdempotencyPool;
use troupe_shard::WriteError;
use troupe_transport::{DiskState, Goodbye, PeerAddr};

/// The state of this node, and the commands to it. The state is reported even while its disk hangs.
/// Errors are sentences for an operator.
pub trait RunningNode: Send + Sync + 'static {
    /// Cheap enough for every probe.
    fn status(&self) -> NodeStatus;

    /// The reports of all jobs, joined. The store's size is that of the last call of
    /// [`RunningNode::memory`].
    fn report(&self) -> JobReport;

    /// Writes the metrics that have labels, or come from the totals of all buckets.
    fn write_metrics(&self, out: &mut Exposition);

    /// The other nodes that this node knows.
    fn peers(&self) -> BTreeMap<NodeId, PeerInfo>;

    /// How many shards clients can read and write through this node now. Queries the replicas.
    fn served(&self) -> BoxFuture<'_, ShardAvailability>;

    /// `None` if the system does not report it. If the disk hangs, the last known one.
    fn free_space(&self) -> BoxFuture<'_, Option<FreeSpaceResp>>;

    /// Measures the store; `None` if it is unreadable. If the disk hangs, the last known size.
    fn memory(&self) -> BoxFuture<'_, Option<MemoryResp>>;

    /// The counts since the start.
    fn disk_reads(&self) -> DiskReadsResp;

    /// Handles [`LocalCall::ConfirmReplicas`]. The error says why the node `of` must keep its store.
    fn confirm_replicas(&self, of: NodeId) -> Result<LocalOtherReplicas, String>;

    /// Moves the old files of a salvaged store to directories that the node never deletes, and
    /// returns their paths. Blocks until the change is durable.
    fn keep_damaged_files(&self) -> Result<Vec<String>, String>;

    /// Lets the node take part in quorums again, regardless of the data that it lost. Returns why
    /// it was excluded.
    fn accept_data_loss(&self, now: WallMs) -> BoxFuture<'_, Result<Option<String>, ControlError>>;

    /// Takes the node's clock as right, and has the cluster record that. Only the latter can fail.
    fn trust_clock(&self) -> BoxFuture<'_, Result<(), ControlError>>;

    /// Blocks until the snapshot is durable, and returns its path.
    fn take_snapshot(&self) -> Result<String, String>;

    /// Starts, pauses or cancels a repair of this node's rows.
    fn launch_repair(&self, repair: RepairType) -> Result<(), String>;

    /// The worker variables, by name.
    fn variables(&self) -> BTreeMap<&'static str, String>;

    /// Blocks until the value is saved, and returns it in display format. After an error nothing is
    /// changed.
    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError>;

    /// Sends a call to another node and returns its response, or the reason why there is none.
    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'_, LocalAnswer>;

    /// Connects to another node and stays connected. Returns its id, or why there is no link yet.
    fn connect(&self, peer: PeerAddr) -> BoxFuture<'_, Result<NodeId, String>>;
}

/// Queries of the whole cluster's items.
pub trait StoredData: Send + Sync + 'static {
    /// From one replica of each shard. It is exact once the replicas are equal.
    fn usage(&self, bucket: BucketId) -> BucketRead<'_, BucketUsage>;

    /// The usage of many buckets, without retries. Buckets are omitted if some shard has no replica
    /// that responds.
    fn usage_by_bucket(
        &self,
        buckets: Vec<BucketId>,
    ) -> LocalBoxFuture<'_, BTreeMap<BucketId, BucketUsage>>;

    /// Whether a bucket is empty at a quorum of the replicas of each shard.
    fn is_empty(&self, bucket: BucketId) -> BucketRead<'_, bool>;

    /// The partitions of a bucket that have concurrent values, in order, starting after the given
    /// one.
    fn conflicts(
        &self,
        bucket: BucketId,
        after: Option<String>,
    ) -> BucketRead<'_, Vec<PartitionConflicts>>;

    /// The largest of the first `scan` partitions of a bucket, by one replica of each shard.
    fn largest_partitions(
        &self,
        bucket: BucketId,
        scan: u64,
    ) -> BucketRead<'_, ListLargestPartitionsResponse>;

    /// The bytes that count towards a key's limit. If counting takes long, an earlier count is
    /// returned.
    fn stored_bytes_of_key(&self, key: &AccessKey) -> LocalBoxFuture<'_, u64>;

    /// The bytes of a pool's stored outcomes, at the nodes that respond.
    fn idempotency_bytes(&self, pool: IdempotencyPool) -> LocalBoxFuture<'_, u64>;

    /// Stores a revocation, whatever its key's revocations take already.
    fn revoke(&self, revocation: Revocation) -> LocalBoxFuture<'_, Result<(), WriteError>>;

    /// Answers a request of `troupe backup`.
    fn serve_backup<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>>;
}

/// Fails if too few replicas answer.
pub type BucketRead<'a, T> = LocalBoxFuture<'a, Result<T, ReadError>>;

/// What a node knows about its own ability to serve.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// Why the node serves no requests, or will soon stop serving; `None` if it serves.
    pub not_serving: Option<&'static str>,
    /// What it can do as a replica.
    pub serving: LocalServing,
    /// Whether its disk takes writes.
    pub disk: DiskState,
    /// Whether an operator removed it from the layout, and it has handed over its shards.
    pub is_removed: bool,
    /// The addresses of nodes that refused it, with their reasons.
    pub turned_away: Vec<(String, Goodbye)>,
    /// The ports that use TLS, by their section of the configuration, and when their certificates
    /// expire.
    pub certificates: Vec<(&'static str, WallMs)>,
    /// How many polls wait at it.
    pub pollers: usize,
}

/// Why a variable cannot be read or set.
#[derive(Debug, thiserror::Error)]
pub enum VariableError {
    #[error("no variable is called `{name}`; `troupe worker get` lists them")]
    Unknown { name: String },
    #[error("`{value}` is not a value of `{name}`: give {expected}")]
    Value {
        name: String,
        value: String,
        expected: &'static str,
    },
    #[error("the change cannot be saved, so it was not applied: {0}")]
    NotKept(#[from] std::io::Error),
}

/// The state of another node, as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerLiveness {
    Up,
    /// Connected, but probes of other nodes or of this one get no timely response.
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
    pub build: Option<FormatRange>,
    /// The host name of its machine.
    pub hostname: Option<String>,
    /// How far its clock is ahead of this node's.
    pub clock_ahead_ms: Option<i64>,
    /// The state of its disk, as it last reported.
    pub disk: DiskState,
    /// How often its links were lost lately, although it kept running.
    pub link_losses: u32,
    /// `None` without a link, and before its first pong.
    pub link: Option<LinkResp>,
}

/// The host name of this machine.
pub fn hostname() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// Facts about the node that do not change while it runs.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    pub node: NodeId,
    /// The build that it runs.
    pub build: Build,
    /// Where other nodes reach it.
    pub rpc_addr: String,
    /// The configured region, which errors name.
    pub region: String,
    pub public: PublicEndpoints,
    /// The configured parameters, which apply to the first layout version.
    pub configured: LayoutParameters,
}

/// The version and the commit of this program. It displays as `troupe 0.1.0 (commit 0123456789ab)`.
#[derive(Clone, Copy, Debug)]
pub struct Build {
    commit: &'static str,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Build {
    /// Only the binary knows its commit, so that a new commit recompiles no library.
    pub fn new(commit: &'static str) -> Build {
        Build { commit }
    }

    /// The version and the commit, without the program's name.
    pub fn version(self) -> String {
        format!("{VERSION} (commit {})", self.commit)
    }

    pub(super) fn write(self, out: &mut Exposition) {
        let labels = [
            ("version", VERSION.to_owned()),
            ("commit", self.commit.to_owned()),
        ];
        out.gauges(
            "troupe_build_info",
            "The version and the commit of the program.",
            [(labels, 1)],
        );
    }
}

impl fmt::Display for Build {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "troupe {}", self.version())
    }
}
