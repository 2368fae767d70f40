//! The bodies of the calls that are specific to K2V. All are Troupe extensions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The polls that wait at a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PollersResp {
    /// The number of waiting polls.
    pub pollers: usize,
}

/// A partition with concurrent values.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionConflicts {
    /// The partition key.
    pub partition_key: String,
    /// Items with more than one value.
    pub conflicts: u64,
}

/// Partitions with concurrent values, in the order of their keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListConflictsResponse {
    /// At most 1,000 partitions.
    pub partitions: Vec<PartitionConflicts>,
    /// The value of `after` that continues the list; null at its end.
    #[serde(default)]
    pub next: Option<String>,
}

/// Which nodes hold which shards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GetShardMapResponse {
    /// Every live layout version, the newest last. There are several only while shards are moving.
    pub versions: Vec<ShardMapVersion>,
}

/// The shard assignment of one layout version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardMapVersion {
    /// The layout version.
    pub version: u64,
    /// The shards, grouped by their replicas.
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

/// The operations that clients sent to one node during a sample. Each list has its hundred busiest
/// rows, in descending order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopResp {
    /// By partition.
    pub partitions: Vec<TopRow>,
    /// By bucket.
    pub buckets: Vec<TopRow>,
    /// By access key.
    pub keys: Vec<TopRow>,
    /// By the subject, or else the prefix, of temporary credentials.
    pub users: Vec<TopUser>,
    /// The node's reads from its disk during the sample.
    #[serde(default)]
    pub disk: DiskReadsResp,
}

/// The operations of one user: of all temporary credentials with the same key, bucket and subject,
/// or with the same prefix and no subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopUser {
    /// The key that the credentials are derived from.
    pub access_key_id: String,
    /// The name of the bucket.
    pub bucket: String,
    /// The prefix. It is empty for all partitions, and null for a subject.
    pub prefix: Option<String>,
    /// The subject, if the credentials have one.
    pub subject: Option<String>,
    /// Operations that read or poll.
    pub reads: u64,
    /// Operations that insert or delete.
    pub writes: u64,
    /// Requests that got an error, other than a missing item or a failed condition.
    pub errors: u64,
}

impl TopUser {
    /// The users of several nodes' samples, added up, the busiest first.
    pub fn sums<'s>(samples: impl Iterator<Item = &'s TopResp>) -> Vec<TopUser> {
        let mut sums = BTreeMap::new();
        for user in samples.flat_map(|sample| &sample.users) {
            let add = |sum: &mut TopUser| {
                sum.reads = sum.reads.saturating_add(user.reads);
                sum.writes = sum.writes.saturating_add(user.writes);
                sum.errors = sum.errors.saturating_add(user.errors);
            };
            let name = (&user.prefix, &user.subject);
            sums.entry((&user.access_key_id, &user.bucket, name))
                .and_modify(add)
                .or_insert_with(|| user.clone());
        }
        let mut users: Vec<TopUser> = sums.into_values().collect();
        users.sort_by_key(|user| {
            Reverse(
                user.reads
                    .saturating_add(user.writes)
                    .saturating_add(user.errors),
            )
        });
        users
    }
}

/// A node's reads from its disk, for clients and for background work. A count is null if the kernel
/// does not report it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskReadsResp {
    /// Reads that the node handed to its pool of readers, so that they could wait for the disk.
    pub waits: Option<u64>,
    /// Accesses to pages that were not in memory.
    pub major_faults: Option<u64>,
    /// Bytes that came from the disk, not from the page cache.
    pub bytes: Option<u64>,
}

/// The operations of a partition, a bucket or an access key. An operation is a call, or one element
/// of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopRow {
    /// The id. For a partition, the hash that identifies it in the log.
    pub id: String,
    /// The name. For a partition, `bucket/partition key`.
    pub name: String,
    /// Operations that read or poll.
    pub reads: u64,
    /// Operations that insert or delete.
    pub writes: u64,
}

/// The largest of the partitions that were scanned.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ListLargestPartitionsResponse {
    /// At most 20 partitions, in descending order of `storedBytes` plus `tombstoneBytes`.
    pub partitions: Vec<PartitionSize>,
    /// How many partitions were scanned, in the order of their keys.
    pub scanned: u64,
    /// Whether these are all partitions of the bucket.
    pub complete: bool,
}

/// The size of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionSize {
    /// The partition key.
    pub partition_key: String,
    /// Items that hold a value.
    pub entries: u64,
    /// The total length of their values.
    pub bytes: u64,
    /// Deleted items that are not collected yet.
    pub tombstones: u64,
    /// The keys, values and overhead of the entries: the partition's part of the bucket's
    /// `storedBytes`.
    pub stored_bytes: u64,
    /// The keys and overhead of the deleted items: its part of the bucket's `tombstoneBytes`.
    pub tombstone_bytes: u64,
}
