use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use troupe_base::ids::NodeId;
use troupe_control::layout::ShardSet;

/// Which workers to list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LocalListWorkersRequest {
    /// Only workers that are busy.
    #[serde(default)]
    pub busy_only: bool,
    /// Only workers whose last attempt failed.
    #[serde(default)]
    pub error_only: bool,
}

/// Selects a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LocalGetWorkerInfoRequest {
    /// The id from the list of workers.
    pub id: u64,
}

/// A background worker of a node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkerInfoResp {
    /// The worker's id, which is stable while the node runs.
    pub id: u64,
    /// The worker's name.
    pub name: String,
    /// The worker's state.
    pub state: WorkerStateResp,
    /// The number of failures since the node started.
    pub errors: u64,
    /// The number of failures since the worker last succeeded.
    pub consecutive_errors: u64,
    /// The last failure.
    #[serde(default)]
    pub last_error: Option<WorkerLastError>,
    /// The number of failures that will not resolve by themselves.
    #[serde(default)]
    pub persistent_errors: Option<u64>,
    /// Human-readable progress.
    #[serde(default)]
    pub progress: Option<String>,
    /// The number of queued tasks.
    #[serde(default)]
    pub queue_length: Option<u64>,
    /// Not used. Troupe's workers have rate limits instead, which are set through worker variables.
    #[serde(default)]
    pub tranquility: Option<u32>,
    /// Human-readable details.
    pub freeform: Vec<String>,
}

impl WorkerInfoResp {
    /// The name of the worker that runs the continuous backup.
    pub const BACKUP: &str = "Backup";
    /// The name of the worker that compares and repairs replicas.
    pub const ANTI_ENTROPY: &str = "Anti-entropy";

    /// The name of the worker that fetches the shards that a node gains in a layout change, and
    /// deletes the shards that it loses.
    pub const HAND_OVER: &str = "Hand-over";

    /// The name of the worker that scrubs, recounts and compacts the store. Its `queue_length` is
    /// the number of remaining shards: zero after a completed repair, and `None` after a repair
    /// that ended early.
    pub const REPAIR: &str = "Scrub";

    /// Returns whether this is the anti-entropy or handover worker and it has work to do, which
    /// means that replicas differ or shards are moving.
    pub fn is_syncing(&self) -> bool {
        let is_busy = matches!(
            self.state,
            WorkerStateResp::Busy | WorkerStateResp::Throttled { .. }
        );
        is_busy
            && (self.name == WorkerInfoResp::ANTI_ENTROPY || self.name == WorkerInfoResp::HAND_OVER)
    }
}

/// The state of a worker.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum WorkerStateResp {
    /// The worker has work to do.
    Busy,
    /// The worker has work to do but is paused by its rate limit.
    #[serde(rename_all = "camelCase")]
    Throttled {
        /// The length of the delay, in seconds.
        duration_secs: f32,
    },
    /// The worker waits for work.
    Idle,
    /// The worker has finished.
    Done,
}

/// A failure of a worker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkerLastError {
    /// The error message.
    pub message: String,
    /// Seconds since the failure.
    pub secs_ago: u64,
}

/// Starts, pauses or cancels a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LocalLaunchRepairOperationRequest {
    /// The kind of repair.
    pub repair_type: RepairType,
}

/// A kind of repair. Troupe does not offer all of Garage's kinds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RepairType {
    /// Compare every shard with its other replicas now, ahead of schedule.
    Tables,
    /// A Garage repair that Troupe does not support.
    Blocks,
    /// A Garage repair that Troupe does not support.
    Versions,
    /// A Garage repair that Troupe does not support.
    MultipartUploads,
    /// A Garage repair that Troupe does not support.
    BlockRefs,
    /// A Garage repair that Troupe does not support.
    BlockRc,
    /// Continue moving the shards of a layout change now.
    Rebalance,
    /// A Garage repair that Troupe does not support.
    Aliases,
    /// Verify every page of the store, and correct counters and digests. If a page is damaged, the node restarts and repairs itself.
    Scrub(ScrubCommand),
    /// Troupe extension: correct counters and digests.
    Recount(ScrubCommand),
    /// Troupe extension: rewrite the stores without the free space in their files.
    Compact(ScrubCommand),
    /// Troupe extension, with the name that Garage's command line uses: abort and restart the
    /// anti-entropy repairs that are in progress.
    ClearResyncQueue,
    /// Troupe extension: confirm that the node's wall clock is correct after a jump, so that the
    /// node uses it again to expire values.
    TrustClock,
}

impl RepairType {
    /// Returns whether Troupe supports this kind of repair. The other kinds are specific to Garage.
    pub fn is_offered(self) -> bool {
        match self {
            RepairType::Tables
            | RepairType::Rebalance
            | RepairType::ClearResyncQueue
            | RepairType::TrustClock
            | RepairType::Scrub(_)
            | RepairType::Recount(_)
            | RepairType::Compact(_) => true,
            RepairType::Blocks
            | RepairType::Versions
            | RepairType::MultipartUploads
            | RepairType::BlockRefs
            | RepairType::BlockRc
            | RepairType::Aliases => false,
        }
    }
}

/// What to do with a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "camelCase")]
pub enum ScrubCommand {
    /// Start the repair
    Start,
    /// Pause the repair and keep its progress
    Pause,
    /// Continue a paused repair
    Resume,
    /// Cancel the repair
    Cancel,
}

/// Selects a variable. Without a name, all variables are returned.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LocalGetWorkerVariableRequest {
    /// The name of the variable.
    #[serde(default)]
    pub variable: Option<String>,
}

/// A worker variable and its value. Both the request and the response of `SetWorkerVariable`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkerVariable {
    /// The name of the variable.
    pub variable: String,
    /// The value of the variable.
    pub value: String,
}

/// An admin call that is executed on a single node. Variants are serialised by name, so that nodes
/// of different versions understand each other.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LocalCall {
    /// Returns the node's version and features.
    GetNodeInfo,
    /// Returns the node's statistics as text.
    GetNodeStatistics,
    /// Lists the background workers.
    ListWorkers(LocalListWorkersRequest),
    /// Describes one worker.
    GetWorkerInfo(LocalGetWorkerInfoRequest),
    /// Reads worker variables.
    GetWorkerVariable(LocalGetWorkerVariableRequest),
    /// Sets a worker variable.
    SetWorkerVariable(WorkerVariable),
    /// Returns the free space on the node's disk.
    GetFreeSpace,
    /// Returns the size of the node's store, and its memory limit.
    GetMemory,
    /// Takes an on-disk snapshot of the store and returns its path. This can take a long time.
    CreateMetadataSnapshot,
    /// Starts, pauses or cancels a repair.
    LaunchRepairOperation(LocalLaunchRepairOperationRequest),
    /// Samples the operations of the node's clients, and responds when the sample ends.
    GetTop {
        /// The length of the sample, in seconds.
        seconds: u8,
    },
    /// Returns the node's alarms.
    ListAlarms,
    /// Returns the number of waiting polls.
    GetPollers,
    /// Returns whether the node can serve reads and writes as a replica. Used between nodes.
    GetServing,
    /// Returns the node's request counts and latencies for the last hour.
    GetTraffic,
    /// Returns the most recent failed and slow requests.
    ListRecentRequests,
    /// Confirms that the node's replicas of another node's shards are in sync, and that each of those
    /// shards has a further replica. Used between nodes, before a damaged store is replaced.
    ConfirmReplicas {
        /// The node with the damaged store.
        of: NodeId,
    },
}

/// The response to [`LocalCall::ConfirmReplicas`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalOtherReplicas {
    /// All other nodes that store a shard of the node with the damaged store.
    pub nodes: BTreeSet<NodeId>,
}

/// Whether a node can serve reads and writes as a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalServing {
    /// The shards for which the node counts in read quorums.
    pub votes: ShardSet,
    /// Whether the node's disk accepts writes that add data.
    pub takes_writes: bool,
}

/// A node's response to a [`LocalCall`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LocalAnswer {
    /// The JSON body of the response.
    Success(Value),
    /// A human-readable reason for the failure.
    Error(String),
}
