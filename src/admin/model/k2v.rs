//! The bodies of the calls that are specific to K2V. All are Troupe extensions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The number of poll requests that are waiting on a node.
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
    /// The number of items in the partition that have more than one value.
    pub conflicts: u64,
}

/// Partitions with concurrent values, in the order of their keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListConflictsResponse {
    /// At most 1,000 partitions.
    pub partitions: Vec<PartitionConflicts>,
    /// The value to pass as `after` to get the next page. Null at the end of the list.
    #[serde(default)]
    pub next: Option<String>,
}

/// The assignment of shards to nodes.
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

/// A group of shards whose replicas are on the same nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardMapReplicas {
    /// The ids of the nodes that store these shards.
    pub nodes: Vec<String>,
    /// The shard numbers.
    pub shards: Vec<usize>,
}

/// The operations that clients sent to one node during a sample. Each list has its hundred busiest
/// rows, in descending order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopResp {
    /// The busiest partitions.
    pub partitions: Vec<TopRow>,
    /// The busiest buckets.
    pub buckets: Vec<TopRow>,
    /// The busiest access keys.
    pub keys: Vec<TopRow>,
    /// The busiest users of temporary credentials. A user is identified by the credentials'
    /// subject, or else by their prefix.
    pub users: Vec<TopUser>,
    /// The node's reads from its disk during the sample.
    #[serde(default)]
    pub disk: DiskReadsResp,
}

/// The operations of one user during a sample. A user comprises all temporary credentials with the
/// same access key, bucket and subject. For credentials without a subject, the prefix is used
/// instead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopUser {
    /// The id of the access key that the credentials are derived from.
    pub access_key_id: String,
    /// The name of the bucket.
    pub bucket: String,
    /// The partition key prefix of the credentials. Empty if they cover all partitions, and null if
    /// they have a subject.
    pub prefix: Option<String>,
    /// The subject, if the credentials have one.
    pub subject: Option<String>,
    /// The number of read and poll operations.
    pub reads: u64,
    /// The number of insert and delete operations.
    pub writes: u64,
    /// The number of requests that failed. A missing item and a failed condition do not count as
    /// errors.
    pub errors: u64,
}

impl TopUser {
    /// Adds up each user's counts over the samples of several nodes, and returns the users, the
    /// busiest first.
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
    /// The number of reads that the node passed to its pool of reader threads, where they can wait
    /// for the disk.
    pub waits: Option<u64>,
    /// The number of major page faults, which are accesses to pages that were not in memory.
    pub major_faults: Option<u64>,
    /// The bytes that were read from the disk rather than from the page cache.
    pub bytes: Option<u64>,
}

/// The operations of a partition, a bucket or an access key. An operation is a call, or one element
/// of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopRow {
    /// The id of the bucket or access key. For a partition, the hash that identifies it in the log.
    pub id: String,
    /// The name of the bucket or access key. For a partition, `bucket/partition key`.
    pub name: String,
    /// The number of read and poll operations.
    pub reads: u64,
    /// The number of insert and delete operations.
    pub writes: u64,
}

/// The largest of the partitions that were scanned.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ListLargestPartitionsResponse {
    /// At most 20 partitions, in descending order of `storedBytes` plus `tombstoneBytes`.
    pub partitions: Vec<PartitionSize>,
    /// How many partitions were scanned, in the order of their keys.
    pub scanned: u64,
    /// Whether the scan covered all partitions of the bucket.
    pub complete: bool,
}

/// The size of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionSize {
    /// The partition key.
    pub partition_key: String,
    /// The number of items that have a value.
    pub entries: u64,
    /// The total length of all values in the partition, in bytes.
    pub bytes: u64,
    /// The number of deleted items whose tombstones have not been collected yet.
    pub tombstones: u64,
    /// The bytes used by the keys, values and overhead of items that are not deleted. This is the
    /// partition's part of the bucket's `storedBytes`.
    pub stored_bytes: u64,
    /// The bytes used by the keys and overhead of deleted items. This is the partition's part of
    /// the bucket's `tombstoneBytes`.
    pub tombstone_bytes: u64,
}
