use super::layout::NodeAssignedRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The status of the cluster's nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterStatusResponse {
    /// The current layout version.
    pub layout_version: u64,
    /// Troupe extension: conditions that need an operator's attention, the most urgent first.
    #[serde(default)]
    pub alarms: Vec<AlarmResp>,
    /// All nodes that the responding node knows, including nodes that are down.
    pub nodes: Vec<NodeResp>,
}

/// A condition that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AlarmResp {
    /// The kind of alarm, as in the `alarm` label of the metric `troupe_alarms`.
    pub alarm: String,
    /// `critical`, `warning` or `notice`.
    pub severity: String,
    /// A description of the condition, and the operator's next step.
    pub text: String,
}

/// The status of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeResp {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The version that the node runs.
    #[serde(default)]
    pub garage_version: Option<String>,
    /// The address at which other nodes reach the node.
    #[serde(default)]
    pub addr: Option<String>,
    /// The host name of the node's machine.
    #[serde(default)]
    pub hostname: Option<String>,
    /// Whether the node is reachable from the responding node.
    pub is_up: bool,
    /// Seconds since the node was last reachable. Null if it is up, or has not been seen since the
    /// responding node started.
    #[serde(default)]
    pub last_seen_secs_ago: Option<u64>,
    /// Troupe extension: the node's state, which is `up`, `suspected`, `not connected` or `down`.
    #[serde(default)]
    pub state: Option<String>,
    /// Troupe extension: how many seconds the node has been in its current state. Null if it has
    /// not been seen since the responding node started.
    #[serde(default)]
    pub state_secs: Option<u64>,
    /// The node's role in the current layout version.
    #[serde(default)]
    pub role: Option<NodeAssignedRole>,
    /// Whether the node has lost its role, but is still handing over data from an older layout
    /// version.
    pub draining: bool,
    /// Space on the disk that stores items.
    #[serde(default)]
    pub data_partition: Option<FreeSpaceResp>,
    /// The same as `dataPartition`: Troupe uses one disk for both.
    #[serde(default)]
    pub metadata_partition: Option<FreeSpaceResp>,
    /// Troupe extension: the size of the node's store, and its memory limit.
    #[serde(default)]
    pub memory: Option<MemoryResp>,
    /// Troupe extension: statistics of the link from the responding node to this node. Null for the
    /// responding node itself, and while there is no link.
    #[serde(default)]
    pub link: Option<LinkResp>,
}

/// Statistics of the link between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkResp {
    /// The smoothed round-trip time of pings, in microseconds.
    pub round_trip_micros: u64,
    /// The bytes of messages that the responding node has sent to the peer since it started,
    /// excluding TLS and TCP overhead.
    pub sent_bytes: u64,
    /// The bytes of messages that the responding node has received from the peer since it started,
    /// excluding TLS and TCP overhead.
    pub received_bytes: u64,
}

/// The result of connecting to one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConnectNodeResponse {
    /// Whether the node is connected.
    pub success: bool,
    /// The reason why the node is not connected yet. Null on success.
    pub error: Option<String>,
}

/// Space on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreeSpaceResp {
    /// Available bytes.
    pub available: u64,
    /// Total bytes.
    pub total: u64,
}

/// The size of a node's store, and the node's memory limit. The part of the store that does not fit
/// into memory is read from the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemoryResp {
    /// Bytes of the store that are in use.
    pub store_bytes: u64,
    /// Bytes that the process may use, page cache included: the limit of its cgroup, or the
    /// machine's memory.
    pub limit_bytes: u64,
}

/// The health of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterHealthResponse {
    /// `healthy`, `degraded` or `unavailable`.
    pub status: String,
    /// Troupe extension: why a read or a write through this node may fail now. Null if all would
    /// succeed.
    #[serde(default)]
    pub not_ready: Option<String>,
    /// The number of nodes that the responding node knows, including itself.
    pub known_nodes: usize,
    /// The number of nodes that the responding node is connected to, including itself.
    pub connected_nodes: usize,
    /// The number of storage nodes, which are nodes whose role has a capacity.
    pub storage_nodes: usize,
    /// The number of storage nodes that are up.
    pub storage_nodes_ok: usize,
    /// The number of storage nodes that are up. This is the name that Garage has used for
    /// `storageNodesOk` since version 2.2.
    pub storage_nodes_up: usize,
    /// The number of shards.
    pub partitions: usize,
    /// The number of shards for which a quorum of replicas responds, serves reads and accepts
    /// writes.
    pub partitions_quorum: usize,
    /// The number of shards for which all replicas respond, serve reads and accept writes.
    pub partitions_all_ok: usize,
}

/// The result of accepting a data loss.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AcceptDataLossResponse {
    /// A description of what the node was waiting for before the data loss was accepted. Null if it
    /// was not waiting.
    pub was_waiting: Option<String>,
    /// The directories to which the node has moved the old files of a damaged store that it
    /// salvaged. The node never deletes these directories.
    pub kept_directories: Vec<String>,
}

/// The results of a call that was addressed to one or more nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MultiResponse_{T}")]
pub struct MultiResponse<T> {
    /// The responses, by node id.
    pub success: BTreeMap<String, T>,
    /// The error messages, by node id.
    pub error: BTreeMap<String, String>,
}

/// The version and features of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LocalGetNodeInfoResponse {
    /// The node id: 64 hex digits.
    pub node_id: String,
    /// The host name of the node's machine.
    pub hostname: Option<String>,
    /// The Troupe version and commit that the node runs.
    pub garage_version: String,
    /// The supported features.
    #[serde(default)]
    pub garage_features: Option<Vec<String>>,
    /// The minimum supported Rust version.
    pub rust_version: String,
    /// The storage engine.
    pub db_engine: String,
    /// The settings that applications need in order to connect, in addition to an access key.
    pub connection_parameters: ConnectionParameters,
}

/// How applications connect to the cluster, according to one node's configuration. A setting that
/// is not configured is null.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionParameters {
    /// The region to use in request signatures.
    pub region: String,
    /// The public URL of the K2V API, from the setting `k2v_api.public_endpoint`.
    pub k2v_endpoint: Option<String>,
    /// The public URL of the S3 API, from the setting `s3_api.public_endpoint`.
    pub s3_endpoint: Option<String>,
    /// Whether S3 clients should use path-style URLs, from the setting
    /// `s3_api.public_endpoint_path_style`.
    pub s3_use_path_style: Option<bool>,
}

/// Human-readable statistics.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LocalGetNodeStatisticsResponse {
    /// The statistics as lines of text. Applications should read `/metrics` instead.
    pub freeform: String,
}

/// The format version of the cluster, and the format versions that its nodes support.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetUpgradeStatusResponse {
    /// The stage of the upgrade.
    pub state: UpgradeState,
    /// The format version that the cluster uses.
    pub format_version: u8,
    /// The format version that the cluster is upgrading to. Equal to `formatVersion` if no upgrade
    /// is in progress.
    pub target_format_version: u8,
    /// The nodes with a role, and all other nodes that are up.
    pub nodes: Vec<UpgradeNode>,
}

/// The stage of a format upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeState {
    /// No upgrade is in progress: no reachable node with a role supports a newer format version
    /// than the cluster uses.
    Finalized,
    /// Some node with a role supports a newer format version, but the cluster does not use it yet.
    /// Every node can still be downgraded.
    Unfinalized,
    /// An operator has finalised the upgrade. It completes once every node with a role has upgraded
    /// its store to the new format version.
    Finalizing,
}

/// The upgrade status of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeNode {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The host name of the node's machine.
    pub hostname: Option<String>,
    /// The build that the node runs, or last ran if it is down.
    pub build: Option<String>,
    /// Whether the node has a role in a live layout version. An upgrade waits only for such nodes.
    pub has_role: bool,
    /// The newest format version that the node supports. Null if the node is down.
    pub newest_format_version: Option<u8>,
}

impl UpgradeNode {
    /// Returns the reason why the node cannot upgrade to the format `version` now (`down` or
    /// `too old`), or `None` if it can.
    pub fn obstacle(&self, version: u8) -> Option<&'static str> {
        self.newest_format_version.map_or(Some("down"), |newest| {
            (newest < version).then_some("too old")
        })
    }
}

/// The request to finalise an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FinalizeUpgradeRequest {
    /// The format version to finalise. Pass the `targetFormatVersion` from `GetUpgradeStatus`, so
    /// that only the upgrade that the operator has seen is finalised.
    pub format_version: u8,
}
