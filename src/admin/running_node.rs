//! The traits through which the admin API accesses the node that it runs in. The code that
//! assembles the node implements both traits.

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

/// Reports the state of the local node, and executes commands on it. The state is available even
/// while the node's disk hangs. Errors are messages for an operator.
pub trait RunningNode: Send + Sync + 'static {
    /// Returns the node's current status. This is cheap enough to call for every health probe.
    fn status(&self) -> NodeStatus;

    /// Returns the merged reports of all background tasks. The store size in the report is the one
    /// measured by the last call to [`RunningNode::memory`].
    fn report(&self) -> JobReport;

    /// Writes the metrics that a [`JobReport`] does not contain: metrics with labels, and metrics
    /// computed from the totals of all buckets.
    fn write_metrics(&self, out: &mut Exposition);

    /// Returns information about every other node that this node knows.
    fn peers(&self) -> BTreeMap<NodeId, PeerInfo>;

    /// Queries the replicas, and returns how many shards clients can currently read and write
    /// through this node.
    fn served(&self) -> BoxFuture<'_, ShardAvailability>;

    /// Returns the free space on the node's disk, or `None` if the system does not report it. If
    /// the disk hangs, returns the last known value.
    fn free_space(&self) -> BoxFuture<'_, Option<FreeSpaceResp>>;

    /// Measures the size of the store and returns it with the memory limit, or `None` if the store
    /// is unreadable. If the disk hangs, returns the last known size.
    fn memory(&self) -> BoxFuture<'_, Option<MemoryResp>>;

    /// Returns the node's disk read counters, which count from the start of the process.
    fn disk_reads(&self) -> DiskReadsResp;

    /// Handles [`LocalCall::ConfirmReplicas`]. The error says why the node `of` must keep its store.
    fn confirm_replicas(&self, of: NodeId) -> Result<LocalOtherReplicas, String>;

    /// Moves the old files of a salvaged store to directories that the node never deletes, and
    /// returns their paths. Blocks until the change is durable.
    fn keep_damaged_files(&self) -> Result<Vec<String>, String>;

    /// Lets the node take part in quorums again, although it has lost data. First revokes all
    /// temporary credentials issued up to `now`. Returns why the node was excluded, or `None` if it
    /// was not.
    fn accept_data_loss(&self, now: WallMs) -> BoxFuture<'_, Result<Option<String>, ControlError>>;

    /// Marks the node's clock as trusted, and records the clock correction in the cluster. An error
    /// means that the clock is trusted, but the correction was not recorded.
    fn trust_clock(&self) -> BoxFuture<'_, Result<(), ControlError>>;

    /// Takes an on-disk snapshot of the store, blocks until it is durable, and returns its path.
    fn take_snapshot(&self) -> Result<String, String>;

    /// Starts, pauses or cancels a repair of this node's data.
    fn launch_repair(&self, repair: RepairType) -> Result<(), String>;

    /// Returns the current values of all worker variables, by name.
    fn variables(&self) -> BTreeMap<&'static str, String>;

    /// Sets a worker variable, blocks until the value is saved, and returns the value formatted for
    /// display. On error, nothing is changed.
    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError>;

    /// Sends a call to another node and returns its response, or the reason why there is none.
    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'_, LocalAnswer>;

    /// Connects to another node and keeps the connection open. Returns that node's id, or the
    /// reason why there is no link yet.
    fn connect(&self, peer: PeerAddr) -> BoxFuture<'_, Result<NodeId, String>>;
}

/// Operations on the data that is stored in the whole cluster.
pub trait StoredData: Send + Sync + 'static {
    /// Returns a bucket's usage, as reported by one replica of each shard. The result is exact once
    /// the replicas are in sync.
    fn usage(&self, bucket: BucketId) -> BucketRead<'_, BucketUsage>;

    /// Returns the usage of each of `buckets`, without retrying. Buckets are omitted from the
    /// result if no replica of some shard responds.
    fn usage_by_bucket(
        &self,
        buckets: Vec<BucketId>,
    ) -> LocalBoxFuture<'_, BTreeMap<BucketId, BucketUsage>>;

    /// Returns whether a bucket is empty on a quorum of the replicas of every shard.
    fn is_empty(&self, bucket: BucketId) -> BucketRead<'_, bool>;

    /// Lists the partitions of a bucket that have items with concurrent values, in key order,
    /// starting after the partition key `after`.
    fn conflicts(
        &self,
        bucket: BucketId,
        after: Option<String>,
    ) -> BucketRead<'_, Vec<PartitionConflicts>>;

    /// Scans the first `scan` partitions of a bucket on one replica of each shard, and returns the
    /// largest partitions found.
    fn largest_partitions(
        &self,
        bucket: BucketId,
        scan: u64,
    ) -> BucketRead<'_, ListLargestPartitionsResponse>;

    /// Returns the bytes that count towards the access key's storage limit. If counting takes too
    /// long, returns an earlier count.
    fn stored_bytes_of_key(&self, key: &AccessKey) -> LocalBoxFuture<'_, u64>;

    /// Returns the total size of the idempotency records in `pool` (for example those of one
    /// bucket), summed over the nodes that respond.
    fn idempotency_bytes(&self, pool: IdempotencyPool) -> LocalBoxFuture<'_, u64>;

    /// Stores a revocation of temporary credentials, regardless of how much space the access key's
    /// revocations already use.
    fn revoke(&self, revocation: Revocation) -> LocalBoxFuture<'_, Result<(), WriteError>>;

    /// Handles a request from `troupe backup`, and returns the encoded response.
    fn serve_backup<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>>;
}

/// The future of a query about a bucket. The query fails if too few replicas respond.
pub type BucketRead<'a, T> = LocalBoxFuture<'a, Result<T, ReadError>>;

/// A node's own view of its ability to serve requests.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// Why the node serves no requests, or will soon stop serving; `None` if it serves.
    pub not_serving: Option<&'static str>,
    /// The reads and writes that the node can serve as a replica.
    pub serving: LocalServing,
    /// Whether the node's disk accepts writes, and if not, why.
    pub disk: DiskState,
    /// Whether an operator has removed the node from the layout, and the node has handed over its
    /// shards.
    pub is_removed: bool,
    /// The addresses of the peers that rejected this node's connection, each with the reason.
    pub turned_away: Vec<(String, Goodbye)>,
    /// For each port that uses TLS, the name of its configuration section and the expiry time of
    /// its certificate.
    pub certificates: Vec<(&'static str, WallMs)>,
    /// The number of poll requests that are waiting on this node.
    pub pollers: usize,
}

/// The reason why a worker variable cannot be read or set.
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
    /// Connected, but the node has not responded in time to a probe from this node or another node.
    Suspected,
    /// Other nodes report it as running, but this node has no connection to it.
    NotConnected,
    /// Not running, or unreachable for all nodes.
    Down,
}

impl PeerLiveness {
    /// Returns whether requests are sent to a peer in this state. This includes suspected peers.
    pub fn is_up(self) -> bool {
        matches!(self, PeerLiveness::Up | PeerLiveness::Suspected)
    }

    /// Returns the name of the state, as shown to operators.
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

/// What this node knows about another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    pub state: PeerLiveness,
    /// How many seconds the peer has been in its current state, or `None` if the peer has not been
    /// seen since this node started.
    pub since_s: Option<u64>,
    pub addr: Option<String>,
    /// The build that the peer runs, as text.
    pub version: Option<String>,
    /// The format versions that the peer supported when it was last connected.
    pub build: Option<FormatRange>,
    /// The host name of the peer's machine.
    pub hostname: Option<String>,
    /// How far the peer's clock is ahead of this node's clock, in milliseconds. Negative if it is
    /// behind.
    pub clock_ahead_ms: Option<i64>,
    /// The disk state that the peer last reported.
    pub disk: DiskState,
    /// How many times a link to the peer was lost recently while the peer kept running.
    pub link_losses: u32,
    /// Statistics of the link to the peer. `None` if there is no link, or if the peer has not
    /// answered a ping yet.
    pub link: Option<LinkResp>,
}

/// Returns the host name of this machine.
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
    /// The build that the node runs.
    pub build: Build,
    /// The address at which other nodes reach this node.
    pub rpc_addr: String,
    /// The configured region, which is included in error responses.
    pub region: String,
    pub public: PublicEndpoints,
    /// The layout parameters from the configuration file. They apply only to the first layout
    /// version.
    pub configured: LayoutParameters,
}

/// The version and commit of this binary. Displays as `troupe 0.2.0 (commit 0123456789ab)`.
#[derive(Clone, Copy, Debug)]
pub struct Build {
    commit: &'static str,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Build {
    /// Creates the build information for `commit`. The binary passes the commit in, so that a new
    /// commit does not force a recompilation of any library.
    pub fn new(commit: &'static str) -> Build {
        Build { commit }
    }

    /// Returns the version and the commit, without the leading `troupe`.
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
            "The version and the commit of the build.",
            [(labels, 1)],
        );
    }
}

impl fmt::Display for Build {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "troupe {}", self.version())
    }
}
