use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    /// The bytes that can be added before the first disk is full, counting each once for all its replicas.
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
