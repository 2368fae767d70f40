//! What nodes send each other for the calls that concern a single node.

use super::worker::{
    LocalGetWorkerInfoRequest, LocalGetWorkerVariableRequest, LocalLaunchRepairOperationRequest,
    LocalListWorkersRequest, WorkerVariable,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use troupe_control::layout::ShardSet;

/// A call to one node. Variants are serialised by name, so that nodes of different versions understand each other.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LocalCall {
    /// The node's version and features.
    GetNodeInfo,
    /// The node's statistics.
    GetNodeStatistics,
    /// Lists the background workers.
    ListWorkers(LocalListWorkersRequest),
    /// Describes one worker.
    GetWorkerInfo(LocalGetWorkerInfoRequest),
    /// Reads worker variables.
    GetWorkerVariable(LocalGetWorkerVariableRequest),
    /// Sets a worker variable.
    SetWorkerVariable(WorkerVariable),
    /// The free space on the node's disk.
    GetFreeSpace,
    /// The size of the node's store, and its memory.
    GetMemory,
    /// Takes a snapshot and returns its path. This can take long.
    CreateMetadataSnapshot,
    /// Starts, pauses or cancels a repair.
    LaunchRepairOperation(LocalLaunchRepairOperationRequest),
    /// Samples the operations of the node's clients, and responds when the sample ends.
    GetTop {
        /// The length of the sample.
        seconds: u8,
    },
    /// The node's findings.
    ListFindings,
    /// The number of waiting polls.
    GetPollers,
    /// Whether the node can serve reads and writes as a replica. Used between nodes.
    GetServing,
    /// The requests of the last hour.
    GetTraffic,
    /// The last refused and slow requests.
    ListRecentRequests,
}

/// Whether a node can serve reads and writes as a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalServing {
    /// The shards for which it counts in read quorums.
    pub votes: ShardSet,
    /// Whether its disk accepts writes that add data.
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
