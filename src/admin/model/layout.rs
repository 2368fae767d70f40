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
    /// The replication parameters of the layout. Before the first layout is applied, they come from
    /// this node's configuration.
    pub parameters: ApiLayoutParameters,
    /// The size in bytes that each shard can reach before the first node's capacity is used up.
    pub partition_size: u64,
    /// The role changes staged for the next version.
    pub staged_role_changes: Vec<NodeRoleChange>,
    /// Parameters of the next version, if they change.
    #[serde(default)]
    pub staged_parameters: Option<ApiLayoutParameters>,
}

impl GetClusterLayoutResponse {
    /// Returns whether any role or parameter changes are staged.
    pub fn has_staged(&self) -> bool {
        !self.staged_role_changes.is_empty() || self.staged_parameters.is_some()
    }

    pub fn role(&self, id: &str) -> Option<&LayoutNodeRole> {
        self.roles.iter().find(|role| role.id == id)
    }

    /// Returns the role that is staged for the node `id`, or else its current role. A staged
    /// removal is ignored.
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
    /// The bytes of the node's capacity that its shards can use.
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
    /// The zones whose replicas are preferred as transaction leaders while they are reachable.
    /// Omitted if there is no preference.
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
    /// The zones whose replicas are preferred as transaction leaders while they are reachable. An
    /// empty list removes the preference.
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
    /// Reads and writes each need only one replica. An acknowledged write may be lost if one disk
    /// fails.
    Dangerous,
}

/// The number of zones over which the replicas of a shard are spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ZoneRedundancy")]
pub enum ApiZoneRedundancy {
    /// As many zones as possible.
    Maximum,
    /// At least this many zones.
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

/// Stages layout changes, in addition to the changes that are already staged.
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
    /// The number of the new layout version, which must be the current version plus one.
    pub version: u64,
}

/// Discards the staged changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevertClusterLayoutRequest {
    /// The number that the staged version would get. Optional, but tools written for Garage 1 send
    /// it.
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
    /// Statistics of the new layout version. Null in the response of `CancelClusterLayout`.
    pub statistics: Option<ComputationStat>,
}

/// The result that applying the changes would have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum PreviewClusterLayoutChangesResponse {
    /// The changes would be rejected.
    Error {
        /// The reason why the changes would be rejected.
        error: String,
    },
    /// The changes would produce this layout.
    Success {
        /// A human-readable description of the change.
        message: Vec<String>,
        /// The layout that would result.
        new_layout: GetClusterLayoutResponse,
        /// Statistics of the layout that would result.
        statistics: Option<Box<ComputationStat>>,
        /// Troupe extension: storage nodes of this layout that are not connected.
        #[serde(default)]
        down_nodes: Vec<DownNode>,
        /// Troupe extension: the number of shards that would accept no writes until some of the
        /// nodes in `downNodes` return.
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
    /// The host name of the node's machine, if known.
    #[serde(default)]
    pub hostname: Option<String>,
    /// The node's state: `down`, or `not connected` if other nodes can reach it.
    pub state: String,
    /// How many seconds the node has been in its current state. Null if it has not been seen since
    /// the responding node started.
    #[serde(default)]
    pub state_secs: Option<u64>,
    /// The number of shards that the layout assigns to the node.
    pub stored_partitions: u64,
}

/// Cancels a layout version that reads do not use yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CancelClusterLayoutRequest {
    /// The layout version to cancel, which must be the newest version.
    pub version: u64,
    /// If true, only describes the change without making it.
    #[serde(default)]
    pub dry_run: bool,
}

/// Stops a layout change from waiting for dead nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLayoutSkipDeadNodesRequest {
    /// The layout version up to which the cluster stops waiting for the nodes.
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
    /// The nodes that are now treated as having switched their reads and writes to the given layout
    /// version.
    pub ack_updated: Vec<String>,
    /// The nodes that are now treated as having synced all data of the given layout version. Empty
    /// unless `allowMissingData` was set.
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
    /// The number of storage nodes, whose role has a capacity.
    pub storage_nodes: u64,
    /// The number of gateway nodes, whose role has no capacity.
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
    /// The layout version that the node has acknowledged: none of its writes uses only older
    /// versions any more.
    pub ack: u64,
    /// The newest layout version for which the node has synced all its shards.
    pub sync: u64,
    /// The layout version to which the node has switched its reads: none of its reads uses an older
    /// version any more.
    pub sync_ack: u64,
}

/// Statistics of the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetClusterStatisticsResponse {
    /// The statistics as human-readable lines of text.
    pub freeform: String,
    /// The number of buckets.
    pub bucket_count: Option<u64>,
    /// The number of items with a value, in all buckets. Null if no replica of some shard responds
    /// in time.
    pub total_object_count: Option<u64>,
    /// The total length of all values in all buckets, in bytes. Null if no replica of some shard
    /// responds in time.
    pub total_object_bytes: Option<u64>,
    /// The bytes of data, before replication, that can be added until the first disk is full.
    pub data_avail: Option<u64>,
    /// The same as `dataAvail`, because a node keeps data and metadata in one store.
    pub metadata_avail: Option<u64>,
    /// Whether some storage node did not report its free space. If true, `dataAvail` may be too
    /// high.
    pub incomplete_avail_info: Option<bool>,
}

/// Statistics of how a layout version uses the nodes. In the field names, "partition" is Garage's
/// term for a shard. Capacities are in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComputationStat {
    /// The number of replicas of each shard.
    pub replication_factor: u8,
    /// The smallest number of zones over which the replicas of any shard are spread.
    pub effective_zone_redundancy: u64,
    /// The size in bytes that a shard can reach before the first node is full.
    pub partition_size: u64,
    /// The `partitionSize` of the previous layout version. Null for the first version.
    pub previous_partition_size: Option<u64>,
    /// Whether `partitionSize` is less than a kilobyte, which suggests that a capacity was given
    /// without its unit.
    pub low_partition_size: bool,
    /// The sum of the capacities of all storage nodes.
    pub total_capacity: u64,
    /// The part of `totalCapacity` that shards can fill.
    pub usable_capacity: u64,
    /// Whether `usableCapacity` is less than 80% of `totalCapacity`.
    pub low_usable_capacity: bool,
    /// The usable capacity, divided by the replication factor.
    pub effective_capacity: u64,
    /// The number of shard replicas that move to another node. Null for the first layout version.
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
    /// The storage nodes in the zone.
    pub nodes: Vec<ComputationStatNode>,
    /// The total number of shard replicas on the zone's nodes.
    pub total_replicated_partitions: u64,
    /// The number of distinct shards that have a replica in the zone.
    pub unique_partitions: u64,
    /// The sum of the capacities of the zone's nodes, in bytes.
    pub total_capacity: u64,
    /// The part of the zone's `totalCapacity` that shards can fill.
    pub usable_capacity: u64,
}

/// How a layout version uses a storage node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComputationStatNode {
    /// The node id: 64 hex digits.
    pub id: String,
    /// The tags of the node's role.
    pub tags: Vec<String>,
    /// The number of shards that are assigned to the node.
    pub stored_partitions: u64,
    /// The number of the node's shards that were not assigned to it in the previous layout version.
    pub new_partitions: u64,
    /// The node's capacity, in bytes.
    pub total_capacity: u64,
    /// The part of the node's `totalCapacity` that shards can fill.
    pub usable_capacity: u64,
}

/// Returns a sentence for operators that states the number of copies of each item, the consistency
/// mode, and how many unavailable copies reads and writes tolerate.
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
        _ if copies <= 1 => "an item cannot be read or written while its node is down".to_owned(),
        (reads, 0) => format!("reads tolerate {reads} unavailable, writes need all copies"),
        (reads, writes) if reads == writes => {
            format!("reads and writes tolerate {reads} unavailable")
        }
        (reads, writes) => format!("reads tolerate {reads} unavailable, writes tolerate {writes}"),
    };
    let misses = match consistency {
        _ if copies <= 1 => "",
        Consistency::Consistent => "",
        Consistency::Degraded => "; a read may miss a write that was acknowledged",
        Consistency::Dangerous => {
            "; a write that was acknowledged may be missed, and is lost if one disk fails"
        }
    };

    let noun = if copies == 1 { "copy" } else { "copies" };
    format!("{copies} {noun} of each item ({consistency}): {goes_on}{misses}")
}

/// Returns a sentence for operators that names the zones whose replicas lead transactions. An empty
/// set means all zones.
pub fn leaders_in_words(zones: &BTreeSet<String>) -> String {
    match zones.is_empty() {
        true => "All zones lead transactions.".to_owned(),
        false => format!(
            "Transactions are led from {}.",
            Vec::from_iter(zones.iter().cloned()).join(", ")
        ),
    }
}

/// Returns whether `after` has a lower replication factor or a weaker consistency mode than
/// `before`.
pub fn are_weaker(before: &LayoutParameters, after: &LayoutParameters) -> bool {
    after.replication_factor < before.replication_factor || after.consistency > before.consistency
}

/// Returns the advice to rotate the secrets that `node` still knows after it loses its role.
pub fn rotation_advice(node: &str) -> String {
    format!(
        "Node {node} still knows `rpc_secret` and the current access keys. Unless you erase its \
         disk and its configuration, rotate them once it has handed over its shards: see \
         docs/how-to/rotate-secrets.md."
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
            "1 copy of each item (consistent): an item cannot be read or written while its node is down",
        );
        check(
            2,
            consistent,
            "2 copies of each item (consistent): reads tolerate 1 unavailable, writes need all copies",
        );
        check(
            3,
            consistent,
            "3 copies of each item (consistent): reads and writes tolerate 1 unavailable",
        );
        check(
            4,
            consistent,
            "4 copies of each item (consistent): reads tolerate 2 unavailable, writes tolerate 1",
        );
        check(
            3,
            Consistency::Degraded,
            "3 copies of each item (degraded): reads tolerate 2 unavailable, writes tolerate 1; a read may miss a write that was \
             acknowledged",
        );
        check(
            3,
            Consistency::Dangerous,
            "3 copies of each item (dangerous): reads and writes tolerate 2 unavailable; a write that was acknowledged may be \
             missed, and is lost if one disk fails",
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
