//! Calls that are specific to K2V.

use crate::call::AdminCall;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::limits::PARTITIONS_SCANNED_MAX;
use crate::model::{
    GetShardMapResponse, ListConflictsResponse, ListLargestPartitionsResponse, ShardMapReplicas,
    ShardMapVersion,
};
use crate::{Admin, BucketUsage, api};
use std::collections::BTreeMap;
use troupe_base::ids::ShardIndex;

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(api::GetBucketTotals, bucket_totals)
            .extension()
            .by_id(),
        Endpoint::new(api::ListConflicts, conflicts)
            .extension()
            .by_id()
            .accepts("after", "A partition key: the list starts after it"),
        Endpoint::new(api::ListLargestPartitions, largest_partitions)
            .extension()
            .by_id()
            .accepts(
                "scan",
                "The maximum number of partitions to scan, from 1 to 1,000,000 (the default)",
            ),
        Endpoint::new(api::GetShardMap, shard_map).extension(),
    ]
}

async fn bucket_totals(admin: &Admin, call: &AdminCall) -> AdminResult<BucketUsage> {
    let bucket = super::bucket::by_id(admin, call)?;
    Ok(admin.data.usage(bucket).await?)
}

async fn conflicts(admin: &Admin, call: &AdminCall) -> AdminResult<ListConflictsResponse> {
    let bucket = super::bucket::by_id(admin, call)?;
    let after = call.parameter("after").map(str::to_owned);
    let partitions = admin.data.conflicts(bucket, after).await?;
    // Every non-empty page has a `next`, so the last page is always empty.
    let next = partitions
        .last()
        .map(|partition| partition.partition_key.clone());
    Ok(ListConflictsResponse { partitions, next })
}

async fn largest_partitions(
    admin: &Admin,
    call: &AdminCall,
) -> AdminResult<ListLargestPartitionsResponse> {
    let bucket = super::bucket::by_id(admin, call)?;
    let scan = call
        .parameter("scan")
        .map_or(Some(PARTITIONS_SCANNED_MAX), |text| text.parse().ok());
    let scan = scan.filter(|scan| (1..=PARTITIONS_SCANNED_MAX).contains(scan));
    let scan = scan.ok_or(AdminError::Field {
        field: "scan",
        expected: "a number from 1 to 1000000",
    })?;
    Ok(admin.data.largest_partitions(bucket, scan).await?)
}

async fn shard_map(admin: &Admin, _: &AdminCall) -> AdminResult<GetShardMapResponse> {
    let snapshot = admin.control.snapshot();
    let mut by_version: BTreeMap<u64, BTreeMap<Vec<String>, Vec<usize>>> = BTreeMap::new();
    for shard in ShardIndex::all() {
        for (version, nodes) in snapshot.layout.live_replicas(shard) {
            let nodes = nodes.iter().map(ToString::to_string).collect();
            by_version
                .entry(version)
                .or_default()
                .entry(nodes)
                .or_default()
                .push(shard.index());
        }
    }

    let version = |(version, by_nodes): (u64, BTreeMap<Vec<String>, Vec<usize>>)| {
        let replicas = by_nodes
            .into_iter()
            .map(|(nodes, shards)| ShardMapReplicas { nodes, shards });
        ShardMapVersion {
            version,
            replicas: replicas.collect(),
        }
    };
    Ok(GetShardMapResponse {
        versions: by_version.into_iter().map(version).collect(),
    })
}
