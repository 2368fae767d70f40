use super::statistics::ComputationStat;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_control::layout;

/// The current layout and the staged changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterLayoutResponse {
    /// The current version; 0 before the first layout is applied.
    pub version: u64,
    /// Every node that has a role.
    pub roles: Vec<LayoutNodeRole>,
    /// The number of copies and their placement. Before the first version, these come from this node's configuration.
    pub parameters: ApiLayoutParameters,
    /// Bytes that one shard may grow to before a node's capacity is used up.
    pub partition_size: u64,
    /// The role changes staged for the next version.
    pub staged_role_changes: Vec<NodeRoleChange>,
    /// Parameters of the next version, if they change.
    #[serde(default)]
    pub staged_parameters: Option<ApiLayoutParameters>,
}

/// A node's role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LayoutNodeRole {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The node's zone. Nodes of one zone may fail together.
    pub zone: String,
    /// Free-form labels.
    pub tags: Vec<String>,
    /// The capacity in bytes; null for a gateway.
    #[serde(default)]
    pub capacity: Option<u64>,
    /// The number of shards assigned to the node.
    #[serde(default)]
    pub stored_partitions: Option<u64>,
    /// Bytes of its capacity that its shards can use.
    #[serde(default)]
    pub usable_capacity: Option<u64>,
}

/// The parameters of a layout version, which apply to all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "LayoutParameters")]
pub struct ApiLayoutParameters {
    /// The number of zones over which the replicas of a shard are spread.
    pub zone_redundancy: ApiZoneRedundancy,
    /// The number of nodes that store each item.
    pub replication_factor: u8,
    /// How many replicas reads and writes need.
    pub consistency_mode: ConsistencyMode,
}

/// Changes to the parameters. An omitted field keeps its staged value, or else its current value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LayoutParameterChanges {
    /// The number of zones over which the replicas of a shard are spread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_redundancy: Option<ApiZoneRedundancy>,
    /// The number of nodes that store each item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u8>,
    /// How many replicas reads and writes need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency_mode: Option<ConsistencyMode>,
}

/// How many replicas reads and writes need.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ConsistencyMode {
    /// Every read returns every acknowledged write.
    Consistent,
    /// A read uses one replica and may miss acknowledged writes.
    Degraded,
    /// A write also needs only one replica, and may be lost with one disk.
    Dangerous,
}

/// The number of zones over which the replicas of a shard are spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ZoneRedundancy")]
pub enum ApiZoneRedundancy {
    /// As many zones as possible.
    Maximum,
    /// At least this many.
    AtLeast(u8),
}

impl From<layout::LayoutParameters> for ApiLayoutParameters {
    fn from(parameters: layout::LayoutParameters) -> ApiLayoutParameters {
        ApiLayoutParameters {
            zone_redundancy: match parameters.zone_redundancy {
                layout::ZoneRedundancy::Maximum => ApiZoneRedundancy::Maximum,
                layout::ZoneRedundancy::AtLeast(zones) => ApiZoneRedundancy::AtLeast(zones),
            },
            replication_factor: parameters.replication_factor,
            consistency_mode: match parameters.consistency {
                layout::Consistency::Consistent => ConsistencyMode::Consistent,
                layout::Consistency::Degraded => ConsistencyMode::Degraded,
                layout::Consistency::Dangerous => ConsistencyMode::Dangerous,
            },
        }
    }
}

impl From<ApiLayoutParameters> for layout::LayoutParameters {
    fn from(parameters: ApiLayoutParameters) -> layout::LayoutParameters {
        layout::LayoutParameters {
            zone_redundancy: parameters.zone_redundancy.into(),
            replication_factor: parameters.replication_factor,
            consistency: parameters.consistency_mode.into(),
        }
    }
}

impl From<LayoutParameterChanges> for layout::ParameterChanges {
    fn from(changes: LayoutParameterChanges) -> layout::ParameterChanges {
        layout::ParameterChanges {
            zone_redundancy: changes.zone_redundancy.map(Into::into),
            replication_factor: changes.replication_factor,
            consistency: changes.consistency_mode.map(Into::into),
        }
    }
}

impl From<ApiZoneRedundancy> for layout::ZoneRedundancy {
    fn from(redundancy: ApiZoneRedundancy) -> layout::ZoneRedundancy {
        match redundancy {
            ApiZoneRedundancy::Maximum => layout::ZoneRedundancy::Maximum,
            ApiZoneRedundancy::AtLeast(zones) => layout::ZoneRedundancy::AtLeast(zones),
        }
    }
}

impl From<ConsistencyMode> for layout::Consistency {
    fn from(mode: ConsistencyMode) -> layout::Consistency {
        match mode {
            ConsistencyMode::Consistent => layout::Consistency::Consistent,
            ConsistencyMode::Degraded => layout::Consistency::Degraded,
            ConsistencyMode::Dangerous => layout::Consistency::Dangerous,
        }
    }
}

/// A change of one node's role: `{"id", "remove": true}` or `{"id", "zone", "capacity", "tags"}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeRoleChange {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The change itself.
    #[serde(flatten)]
    pub action: NodeRoleAction,
}

/// The change to a node's role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum NodeRoleAction {
    /// The node leaves the layout.
    Remove {
        /// Always true.
        remove: bool,
    },
    /// The node gets this role.
    Assign(NodeAssignedRole),
}

/// The role of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeAssignedRole {
    /// The node's zone. Nodes of one zone may fail together.
    pub zone: String,
    /// Free-form labels.
    pub tags: Vec<String>,
    /// The capacity in bytes; null for a gateway.
    #[serde(default)]
    pub capacity: Option<u64>,
}

/// Adds to the staged changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateClusterLayoutRequest {
    /// Role changes.
    #[serde(default)]
    pub roles: Vec<NodeRoleChange>,
    /// Changes of the parameters.
    #[serde(default)]
    pub parameters: Option<LayoutParameterChanges>,
}

/// Applies the staged changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplyClusterLayoutRequest {
    /// The current version plus one.
    pub version: u64,
}

/// Discards the staged changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevertClusterLayoutRequest {
    /// The number that the staged version would get. Tools that were written for Garage 1 send it.
    pub version: Option<u64>,
}

/// The new layout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplyClusterLayoutResponse {
    /// A human-readable description of the change.
    pub message: Vec<String>,
    /// The layout.
    pub layout: GetClusterLayoutResponse,
    /// The change in numbers; null for a withdrawal.
    pub statistics: Option<ComputationStat>,
}

/// The result that applying the changes would have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum PreviewClusterLayoutChangesResponse {
    /// The changes would be refused.
    Error {
        /// The reason.
        error: String,
    },
    /// The changes would produce this layout.
    Success {
        /// A human-readable description of the change.
        message: Vec<String>,
        /// The layout.
        new_layout: GetClusterLayoutResponse,
        /// The change in numbers.
        statistics: Option<Box<ComputationStat>>,
        /// Troupe extension: storage nodes of this layout that are not connected.
        #[serde(default)]
        down_nodes: Vec<DownNode>,
        /// Troupe extension: shards that would accept no writes until some of these nodes are back.
        #[serde(default)]
        unserved_partitions: u64,
    },
}

/// A storage node that is not connected to the responding node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DownNode {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The host name of its machine, if known.
    #[serde(default)]
    pub hostname: Option<String>,
    /// `down`, or `not connected` if other nodes reach it.
    pub state: String,
    /// Seconds in this state. Null for a node that was not seen since the responding node started.
    #[serde(default)]
    pub state_secs: Option<u64>,
    /// The number of shards that the layout assigns to it.
    pub stored_partitions: u64,
}

/// Withdraws a layout version that reads do not use yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WithdrawClusterLayoutRequest {
    /// The newest version.
    pub version: u64,
    /// Only describe the change.
    #[serde(default)]
    pub dry_run: bool,
}

/// Stops a layout change from waiting for dead nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutSkipDeadNodesRequest {
    /// The version up to which the nodes are skipped.
    pub version: u64,
    /// Whether to proceed even if only the skipped nodes may hold some data. That data is then lost.
    pub allow_missing_data: bool,
    /// Troupe extension: the ids of the nodes to skip. Default: all dead nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<String>>,
}

/// The nodes that were skipped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutSkipDeadNodesResponse {
    /// Nodes that now count as using the version for writes and reads.
    pub ack_updated: Vec<String>,
    /// Nodes that count as holding all of its data.
    pub sync_updated: Vec<String>,
}

/// All layout versions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterLayoutHistoryResponse {
    /// The current version.
    pub current_version: u64,
    /// The oldest version that some node may still use.
    pub min_ack: u64,
    /// The versions, the newest first.
    pub versions: Vec<ClusterLayoutVersion>,
    /// The progress of each node; null while only one version is live.
    #[serde(default)]
    pub update_trackers: Option<BTreeMap<String, NodeUpdateTrackers>>,
}

/// One layout version in the history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutVersion {
    /// The version number.
    pub version: u64,
    /// The status of the version.
    pub status: ClusterLayoutVersionStatus,
    /// Nodes with a capacity.
    pub storage_nodes: u64,
    /// Nodes without a capacity.
    pub gateway_nodes: u64,
    /// Troupe extension: the ids of the nodes that lost their role in this version.
    #[serde(default)]
    pub removed_nodes: Vec<String>,
}

/// The status of a layout version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub enum ClusterLayoutVersionStatus {
    /// The current version.
    Current,
    /// An older version whose data is being handed over.
    Draining,
    /// An older version that is no longer used.
    Historical,
}

/// A node's progress in a layout change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeUpdateTrackers {
    /// The version that the node's writes use.
    pub ack: u64,
    /// The version whose data the node has.
    pub sync: u64,
    /// The version whose data all nodes have, as far as this node knows.
    pub sync_ack: u64,
}
