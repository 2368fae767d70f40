use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_actors::layout;

/// The layout, and what is staged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterLayoutResponse {
    /// 0 before anything was applied.
    pub version: u64,
    /// Every node that has a role.
    pub roles: Vec<LayoutNodeRole>,
    /// How many copies there are and where they lie. Before the first version: as this node's configuration says.
    pub parameters: LayoutParameters,
    /// Bytes that one shard may grow to before a node's capacity is used up.
    pub partition_size: u64,
    /// What the next version will change.
    pub staged_role_changes: Vec<NodeRoleChange>,
    /// Parameters of the next version, if they change.
    #[serde(default)]
    pub staged_parameters: Option<LayoutParameters>,
}

/// A node's role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LayoutNodeRole {
    /// 64 hex digits.
    pub id: String,
    /// Nodes of one zone may fail together.
    pub zone: String,
    /// Free words.
    pub tags: Vec<String>,
    /// Bytes; null for a gateway.
    #[serde(default)]
    pub capacity: Option<u64>,
    /// How many shards lie on it.
    #[serde(default)]
    pub stored_partitions: Option<u64>,
    /// Bytes of its capacity that its shards can use.
    #[serde(default)]
    pub usable_capacity: Option<u64>,
}

/// What a layout version says of all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LayoutParameters {
    /// Over how many zones the replicas of a shard are spread.
    pub zone_redundancy: ZoneRedundancy,
    /// On how many nodes each item is kept.
    pub replication_factor: u8,
    /// How many of them reads and writes need.
    pub consistency_mode: ConsistencyMode,
}

/// Changes of the parameters; what is left out stays staged as it is, or else as it is in force.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LayoutParameterChanges {
    /// Over how many zones the replicas of a shard are spread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_redundancy: Option<ZoneRedundancy>,
    /// On how many nodes each item is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u8>,
    /// How many of them reads and writes need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency_mode: Option<ConsistencyMode>,
}

/// How many replicas reads and writes need.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ConsistencyMode {
    /// Every read shows every write that was acknowledged.
    Consistent,
    /// A read asks one replica, and may miss writes that were acknowledged.
    Degraded,
    /// One replica is enough for a write, too, which may be lost with one disk.
    Dangerous,
}

/// Over how many zones the replicas of a shard are spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum ZoneRedundancy {
    /// As many as there are.
    Maximum,
    /// At least this many.
    AtLeast(u8),
}

impl From<layout::LayoutParameters> for LayoutParameters {
    fn from(parameters: layout::LayoutParameters) -> LayoutParameters {
        LayoutParameters {
            zone_redundancy: match parameters.zone_redundancy {
                layout::ZoneRedundancy::Maximum => ZoneRedundancy::Maximum,
                layout::ZoneRedundancy::AtLeast(zones) => ZoneRedundancy::AtLeast(zones),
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

impl From<LayoutParameters> for layout::LayoutParameters {
    fn from(parameters: LayoutParameters) -> layout::LayoutParameters {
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

impl From<ZoneRedundancy> for layout::ZoneRedundancy {
    fn from(redundancy: ZoneRedundancy) -> layout::ZoneRedundancy {
        match redundancy {
            ZoneRedundancy::Maximum => layout::ZoneRedundancy::Maximum,
            ZoneRedundancy::AtLeast(zones) => layout::ZoneRedundancy::AtLeast(zones),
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
    /// 64 hex digits.
    pub id: String,
    /// The change itself.
    #[serde(flatten)]
    pub action: NodeRoleAction,
}

/// What becomes of a node's role.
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

/// A role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeAssignedRole {
    /// Nodes of one zone may fail together.
    pub zone: String,
    /// Free words.
    pub tags: Vec<String>,
    /// Bytes; null for a gateway.
    #[serde(default)]
    pub capacity: Option<u64>,
}

/// Adds to what is staged.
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

/// Makes the staged changes the layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplyClusterLayoutRequest {
    /// The current version plus one.
    pub version: u64,
}

/// The new layout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplyClusterLayoutResponse {
    /// What it means, for people.
    pub message: Vec<String>,
    /// The layout.
    pub layout: GetClusterLayoutResponse,
}

/// What applying would do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum PreviewClusterLayoutChangesResponse {
    /// It would be refused.
    Error {
        /// Why.
        error: String,
    },
    /// It would make this layout.
    Success {
        /// What it means, for people.
        message: Vec<String>,
        /// The layout.
        new_layout: GetClusterLayoutResponse,
        /// Troupe's own: storage nodes of this layout that are not connected.
        #[serde(default)]
        down_nodes: Vec<DownNode>,
        /// Troupe's own: shards that would take no writes until some of these nodes are back.
        #[serde(default)]
        unserved_partitions: u64,
    },
}

/// A storage node that is not connected to the node that answers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DownNode {
    /// 64 hex digits.
    pub id: String,
    /// What its machine is called, if it was seen.
    #[serde(default)]
    pub hostname: Option<String>,
    /// `down`, or `not connected` if other nodes reach it.
    pub state: String,
    /// For how many seconds; nothing for a node that was not seen since the one that answers started.
    #[serde(default)]
    pub state_secs: Option<u64>,
    /// How many shards the layout gives it.
    pub stored_partitions: u64,
}

/// Takes back a layout version that is not read yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WithdrawClusterLayoutRequest {
    /// The newest version.
    pub version: u64,
    /// Only describe the change.
    #[serde(default)]
    pub dry_run: bool,
}

/// Has changes of the layout wait no longer for nodes that are dead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutSkipDeadNodesRequest {
    /// Up to which version nobody waits for them.
    pub version: u64,
    /// Whether to go on where only they may hold something: it is lost then.
    pub allow_missing_data: bool,
    /// Troupe's own: the ids of the nodes that are meant; without it all that are dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<String>>,
}

/// For whom nobody waits any more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutSkipDeadNodesResponse {
    /// Nodes that count as writing and reading by the version.
    pub ack_updated: Vec<String>,
    /// Nodes that count as holding all of its data.
    pub sync_updated: Vec<String>,
}

/// Every version that there was.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterLayoutHistoryResponse {
    /// The version in force.
    pub current_version: u64,
    /// The oldest version that some node may still use.
    pub min_ack: u64,
    /// The newest first.
    pub versions: Vec<ClusterLayoutVersion>,
    /// How far each node is; null as long as one version is live.
    #[serde(default)]
    pub update_trackers: Option<BTreeMap<String, NodeUpdateTrackers>>,
}

/// One version that there was.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutVersion {
    /// Its number.
    pub version: u64,
    /// Whether it is in force.
    pub status: ClusterLayoutVersionStatus,
    /// Nodes with a capacity.
    pub storage_nodes: u64,
    /// Nodes without.
    pub gateway_nodes: u64,
    /// Troupe's own: the ids of nodes that lost their role by this version.
    #[serde(default)]
    pub removed_nodes: Vec<String>,
}

/// Whether a layout version is in force.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub enum ClusterLayoutVersionStatus {
    /// It is.
    Current,
    /// Its data is being handed over.
    Draining,
    /// It was.
    Historical,
}

/// How far a node is with a change of layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeUpdateTrackers {
    /// Its writes use this version.
    pub ack: u64,
    /// It has the data of this version.
    pub sync: u64,
    /// It knows that all nodes have.
    pub sync_ack: u64,
}
