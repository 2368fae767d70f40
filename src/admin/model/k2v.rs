//! What only a K2V store has: bodies of calls that are all ours.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The polls that wait at a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PollersResp {
    /// How many.
    pub pollers: usize,
}

/// A partition with concurrent values.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionConflicts {
    /// Its key.
    pub partition_key: String,
    /// Items with more than one value.
    pub conflicts: u64,
}

/// Partitions with concurrent values, in the order of their keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListConflictsResponse {
    /// A thousand at most.
    pub partitions: Vec<PartitionConflicts>,
    /// The value of `after` that continues the list; null at its end.
    #[serde(default)]
    pub next: Option<String>,
}

/// Which nodes hold which shards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GetShardMapResponse {
    /// Every live version of the layout, the newest last: one, unless shards are on their way.
    pub versions: Vec<ShardMapVersion>,
}

/// The shards by a version of the layout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardMapVersion {
    /// Its number.
    pub version: u64,
    /// Shards with the same replicas are together.
    pub replicas: Vec<ShardMapReplicas>,
}

/// Shards with the same replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardMapReplicas {
    /// The nodes' ids.
    pub nodes: Vec<String>,
    /// The shards' numbers.
    pub shards: Vec<usize>,
}

/// The operations that clients sent to one node during a sample. Each list has its hundred busiest rows, in descending order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopResp {
    /// By partition.
    pub partitions: Vec<TopRow>,
    /// By bucket.
    pub buckets: Vec<TopRow>,
    /// By access key.
    pub keys: Vec<TopRow>,
}

/// The operations of a partition, a bucket or an access key. An operation is a call, or one element of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopRow {
    /// The id; of a partition, the hash by which the log names it.
    pub id: String,
    /// The name; of a partition, `bucket/partition key`.
    pub name: String,
    /// Operations that read or poll.
    pub reads: u64,
    /// Operations that insert or delete.
    pub writes: u64,
}
