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
    /// Every node that is up or has a role.
    pub nodes: Vec<NodeResp>,
}

/// A condition that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AlarmResp {
    /// Its kind, as the metric `troupe_alarms` names it.
    pub alarm: String,
    /// `critical`, `warning` or `notice`.
    pub severity: String,
    /// The condition and the next step.
    pub text: String,
}

/// One node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeResp {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The version that the node runs.
    #[serde(default)]
    pub garage_version: Option<String>,
    /// The address at which other nodes reach it.
    #[serde(default)]
    pub addr: Option<String>,
    /// The host name of its machine.
    #[serde(default)]
    pub hostname: Option<String>,
    /// Whether it is reachable.
    pub is_up: bool,
    /// Seconds since it was last reachable.
    #[serde(default)]
    pub last_seen_secs_ago: Option<u64>,
    /// Troupe extension: `up`, `suspected`, `not connected` or `down`.
    #[serde(default)]
    pub state: Option<String>,
    /// Troupe extension: seconds in this state. Null for a node that was not seen since the
    /// responding node started.
    #[serde(default)]
    pub state_secs: Option<u64>,
    /// Its role in the layout.
    #[serde(default)]
    pub role: Option<NodeAssignedRole>,
    /// Whether it hands over data of an older layout.
    pub draining: bool,
    /// Space on the disk that stores items.
    #[serde(default)]
    pub data_partition: Option<FreeSpaceResp>,
    /// The same as `dataPartition`: Troupe uses one disk for both.
    #[serde(default)]
    pub metadata_partition: Option<FreeSpaceResp>,
    /// Troupe extension: the size of its store, and its memory.
    #[serde(default)]
    pub memory: Option<MemoryResp>,
    /// Troupe extension: the responding node's link to it. Null for that node itself, and while
    /// there is no link.
    #[serde(default)]
    pub link: Option<LinkResp>,
}

/// The link between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkResp {
    /// The smoothed round trip of pings, in microseconds.
    pub round_trip_micros: u64,
    /// Bytes of messages that the responding node has sent over it since its start, without TLS and
    /// TCP.
    pub sent_bytes: u64,
    /// The same for the messages that it has received.
    pub received_bytes: u64,
}

/// The result of connecting to one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConnectNodeResponse {
    /// Whether the node is connected.
    pub success: bool,
    /// Why it is not connected yet.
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

/// A node's store and its memory. The part of the store that does not fit is read from the disk.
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
    /// Nodes known to this one.
    pub known_nodes: usize,
    /// Nodes that it is connected to, itself included.
    pub connected_nodes: usize,
    /// Nodes with a capacity.
    pub storage_nodes: usize,
    /// Storage nodes that are up.
    pub storage_nodes_ok: usize,
    /// The same number, under its name since Garage 2.2.
    pub storage_nodes_up: usize,
    /// The number of shards.
    pub partitions: usize,
    /// Shards for which a quorum of replicas responds, can be read and accepts writes.
    pub partitions_quorum: usize,
    /// Shards for which all replicas respond, can be read and accept writes.
    pub partitions_all_ok: usize,
}

/// The result of accepting a data loss.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AcceptDataLossResponse {
    /// What the node was waiting for, in words. Null if it was not waiting.
    pub was_waiting: Option<String>,
    /// The directories to which the node has moved the old files of a salvaged store. It never
    /// deletes them.
    pub kept_directories: Vec<String>,
}

/// One response per node.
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
    /// The host name of its machine.
    pub hostname: Option<String>,
    /// This program's version.
    pub garage_version: String,
    /// The supported features.
    #[serde(default)]
    pub garage_features: Option<Vec<String>>,
    /// The minimum supported Rust version.
    pub rust_version: String,
    /// The storage engine.
    pub db_engine: String,
    /// What applications need beside a key.
    pub connection_parameters: ConnectionParameters,
}

/// How applications reach the cluster, by a node's configuration. A setting that it lacks is null.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionParameters {
    /// The region to sign for.
    pub region: String,
    /// `k2v_api.public_endpoint`.
    pub k2v_endpoint: Option<String>,
    /// `s3_api.public_endpoint`.
    pub s3_endpoint: Option<String>,
    /// `s3_api.public_endpoint_path_style`.
    pub s3_use_path_style: Option<bool>,
}

/// Human-readable statistics.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LocalGetNodeStatisticsResponse {
    /// Lines of text. Programs should read `/metrics` instead.
    pub freeform: String,
}

/// The format version of the cluster, and those that its nodes support.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetUpgradeStatusResponse {
    /// How far the upgrade is.
    pub state: UpgradeState,
    /// The version that the cluster uses.
    pub format_version: u8,
    /// The version that the upgrade leads to; the same if there is no upgrade.
    pub target_format_version: u8,
    /// The nodes with a role, and the others that are up.
    pub nodes: Vec<UpgradeNode>,
}

/// How far an upgrade is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeState {
    /// No node with a role supports a newer version than the cluster uses.
    Finalized,
    /// Some node supports a newer version. Every node can go back.
    Unfinalized,
    /// The upgrade was finalised, and ends once every node with a role has raised its store.
    Finalizing,
}

/// A node's part in an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeNode {
    /// Its id.
    pub id: String,
    /// The host name of its machine.
    pub hostname: Option<String>,
    /// The program that it runs, or ran last.
    pub build: Option<String>,
    /// Whether it has a role in a live layout version. An upgrade waits only for such nodes.
    pub has_role: bool,
    /// The newest version that it supports; `null` if it is down.
    pub newest_format_version: Option<u8>,
}

impl UpgradeNode {
    /// Why the node cannot take `version` now: `down` or `too old`.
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
    /// The `targetFormatVersion` of the status, so that an operator finalises only what they have
    /// seen.
    pub format_version: u8,
}
