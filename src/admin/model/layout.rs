use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use troupe_control::layout::{self, Consistency, LayoutParameters};

/// The current layout and the staged changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterLayoutResponse {
    /// The current version; 0 before the first layout is applied.
    pub version: u64,
    /// Every node that has a role.
    pub roles: Vec<LayoutNodeRole>,
    /// The number of copies and their placement. Before the first version, these come from this
    /// node's configuration.
    pub parameters: ApiLayoutParameters,
    /// Bytes that one shard may grow to before a node's capacity is used up.
    pub partition_size: u64,
    /// The role changes staged for the next version.
    pub staged_role_changes: Vec<NodeRoleChange>,
    /// Parameters of the next version, if they change.
    #[serde(default)]
    pub staged_parameters: Option<ApiLayoutParameters>,
}

impl GetClusterLayoutResponse {
    /// Whether the next version would differ.
    pub fn has_staged(&self) -> bool {
        !self.staged_role_changes.is_empty() || self.staged_parameters.is_some()
    }

    pub fn role(&self, id: &str) -> Option<&LayoutNodeRole> {
        self.roles.iter().find(|role| role.id == id)
    }

    /// The role that is staged for a node, or else its current one.
    pub fn next_role(&self, id: &str) -> Option<NodeAssignedRole> {
        match self
            .staged_role_changes
            .iter()
            .find(|change| change.id == id)
            .map(|change| &change.action)
        {
            Some(NodeRoleAction::Assign(role)) => Some(role.clone()),
            _ => self.role(id).map(Into::into),
        }
    }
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
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "LayoutParameters")]
pub struct ApiLayoutParameters {
    /// The number of zones over which the replicas of a shard are spread.
    pub zone_redundancy: ApiZoneRedundancy,
    /// The number of nodes that store each item.
    pub replication_factor: u8,
    /// How many replicas reads and writes need.
    pub consistency_mode: ConsistencyMode,
    /// The zones whose replicas lead transactions while they can be reached. Left out if all do.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub leader_zones: BTreeSet<String>,
}

/// Changes to the parameters. An omitted field keeps its staged value, or else its current value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
    /// The zones whose replicas lead transactions while they can be reached; empty for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_zones: Option<BTreeSet<String>>,
}

/// How many replicas reads and writes need.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema, clap::ValueEnum,
)]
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
            leader_zones: parameters.leader_zones,
        }
    }
}

impl From<ApiLayoutParameters> for layout::LayoutParameters {
    fn from(parameters: ApiLayoutParameters) -> layout::LayoutParameters {
        layout::LayoutParameters {
            zone_redundancy: parameters.zone_redundancy.into(),
            replication_factor: parameters.replication_factor,
            consistency: parameters.consistency_mode.into(),
            leader_zones: parameters.leader_zones,
        }
    }
}

impl From<LayoutParameterChanges> for layout::ParameterChanges {
    fn from(changes: LayoutParameterChanges) -> layout::ParameterChanges {
        layout::ParameterChanges {
            zone_redundancy: changes.zone_redundancy.map(Into::into),
            replication_factor: changes.replication_factor,
            consistency: changes.consistency_mode.map(Into::into),
            leader_zones: changes.leader_zones,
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

impl From<&LayoutNodeRole> for NodeAssignedRole {
    fn from(role: &LayoutNodeRole) -> Self {
        Self {
            zone: role.zone.clone(),
            tags: role.tags.clone(),
            capacity: role.capacity,
        }
    }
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
pub struct CancelClusterLayoutRequest {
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
    /// Whether to proceed even if only the skipped nodes may hold some data. That data is then
    /// lost.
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

/// Statistics of the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterStatisticsResponse {
    /// Lines of text.
    pub freeform: String,
    /// The number of buckets.
    pub bucket_count: Option<u64>,
    /// Items with a value, in all buckets. Null if no replica of some shard answers in time.
    pub total_object_count: Option<u64>,
    /// The total length of their values. Null in the same case.
    pub total_object_bytes: Option<u64>,
    /// The bytes that can be added before the first disk is full, counting each once for all its
    /// replicas.
    pub data_avail: Option<u64>,
    /// The same number: a node has one store.
    pub metadata_avail: Option<u64>,
    /// Whether a storage node did not report its free space, so that there may be less room.
    pub incomplete_avail_info: Option<bool>,
}

/// How a layout version uses the nodes. A partition is a shard here, and capacities are in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComputationStat {
    /// The replicas of each shard.
    pub replication_factor: u8,
    /// The fewest zones that hold any one shard.
    pub effective_zone_redundancy: u64,
    /// The size that a shard can reach before the first node is full.
    pub partition_size: u64,
    /// That size in the version before; null for the first.
    pub previous_partition_size: Option<u64>,
    /// Whether a shard has less than a kilobyte, as when a capacity lacks its unit.
    pub low_partition_size: bool,
    /// The capacities of all nodes together.
    pub total_capacity: u64,
    /// The part of it that shards can fill.
    pub usable_capacity: u64,
    /// Whether that is less than four fifths.
    pub low_usable_capacity: bool,
    /// The usable capacity, divided by the replication factor.
    pub effective_capacity: u64,
    /// Replicas that go to another node; null for the first version.
    pub total_moved_partitions: Option<u64>,
    /// The zones with storage nodes.
    pub zones: Vec<ComputationStatZone>,
}

/// How a layout version uses a zone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComputationStatZone {
    /// The name of the zone.
    pub name: String,
    /// Its storage nodes.
    pub nodes: Vec<ComputationStatNode>,
    /// The replicas that they hold.
    pub total_replicated_partitions: u64,
    /// The shards of which they hold a replica.
    pub unique_partitions: u64,
    /// Their capacities together.
    pub total_capacity: u64,
    /// The part of it that shards can fill.
    pub usable_capacity: u64,
}

/// How a layout version uses a storage node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComputationStatNode {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The tags of its role.
    pub tags: Vec<String>,
    /// The shards that it holds.
    pub stored_partitions: u64,
    /// Those of them that it did not hold in the version before.
    pub new_partitions: u64,
    /// Its capacity.
    pub total_capacity: u64,
    /// The part of it that shards can fill.
    pub usable_capacity: u64,
}

/// The number of copies of each item, and which operations continue while nodes are down.
pub fn in_words(parameters: &LayoutParameters) -> String {
    let LayoutParameters {
        replication_factor,
        consistency,
        ..
    } = *parameters;
    let copies = usize::from(replication_factor);
    let reads = copies.saturating_sub(consistency.read_quorum(copies));
    let writes = copies.saturating_sub(consistency.write_quorum(copies));

    let goes_on = match (reads, writes) {
        _ if copies <= 1 => "while its node is down, it can be neither read nor written".to_owned(),
        (reads, 0) => format!("reads go on without {reads} of them, writes need all"),
        (reads, writes) if reads == writes => {
            format!("reads and writes go on without {reads} of them")
        }
        (reads, writes) => format!("reads go on without {reads} of them, writes without {writes}"),
    };
    let misses = match consistency {
        _ if copies <= 1 => "",
        Consistency::Consistent => "",
        Consistency::Degraded => "; a read may miss a write that was acknowledged",
        Consistency::Dangerous => {
            "; a write that was acknowledged may be missed, and is lost with one disk"
        }
    };

    let noun = if copies == 1 { "copy" } else { "copies" };
    format!("{copies} {noun} of each item ({consistency}): {goes_on}{misses}")
}

/// A sentence that names the zones that lead transactions.
pub fn leaders_in_words(zones: &BTreeSet<String>) -> String {
    match zones.is_empty() {
        true => "All zones lead transactions.".to_owned(),
        false => format!(
            "Transactions are led from {}.",
            Vec::from_iter(zones.iter().cloned()).join(", ")
        ),
    }
}

/// Whether `after` gives less durability or weaker consistency than `before`.
pub fn are_weaker(before: &LayoutParameters, after: &LayoutParameters) -> bool {
    after.replication_factor < before.replication_factor || after.consistency > before.consistency
}

/// What an operator has to consider when `node` loses its role.
pub fn rotation_advice(node: &str) -> String {
    format!(
        "Node {node} still knows `rpc_secret` and the present access keys. Unless you erase its disk and its configuration, rotate \
         them once it has handed over its shards: see docs/how-to/rotate-secrets.md."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(replication_factor: u8, consistency: Consistency) -> LayoutParameters {
        LayoutParameters {
            consistency,
            ..LayoutParameters::replicated(replication_factor)
        }
    }

    #[test]
    fn availability_is_described_for_each_number_of_copies_and_mode() {
        let check =
            |copies, mode, expected: &str| assert_eq!(in_words(&of(copies, mode)), expected);
        let consistent = Consistency::Consistent;
        check(
            1,
            consistent,
            "1 copy of each item (consistent): while its node is down, it can be neither read nor written",
        );
        check(
            2,
            consistent,
            "2 copies of each item (consistent): reads go on without 1 of them, writes need all",
        );
        check(
            3,
            consistent,
            "3 copies of each item (consistent): reads and writes go on without 1 of them",
        );
        check(
            4,
            consistent,
            "4 copies of each item (consistent): reads go on without 2 of them, writes without 1",
        );
        check(
            3,
            Consistency::Degraded,
            "3 copies of each item (degraded): reads go on without 2 of them, writes without 1; a read may miss a write that was \
             acknowledged",
        );
        check(
            3,
            Consistency::Dangerous,
            "3 copies of each item (dangerous): reads and writes go on without 2 of them; a write that was acknowledged may be \
             missed, and is lost with one disk",
        );
    }

    #[test]
    fn fewer_copies_and_weaker_modes_are_recognised() {
        let now = of(3, Consistency::Degraded);
        assert!(
            are_weaker(&now, &of(2, Consistency::Degraded))
                && are_weaker(&now, &of(5, Consistency::Dangerous))
        );
        assert!(!are_weaker(&now, &now) && !are_weaker(&now, &of(4, Consistency::Consistent)));
    }
}
