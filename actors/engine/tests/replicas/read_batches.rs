//! Concurrent item reads share one message to each replica.

use futures_util::future::join_all;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{ItemKey, SortKey};
use troupe_base::limits::{READ_BATCH_BYTES_MAX, READ_BATCH_ITEM_BYTES_MAX, READ_BATCH_ITEMS_MAX};
use troupe_base::request_context::for_tenant;
use troupe_base::tenant::Tenant;
use troupe_causality::Context;
use troupe_data_plane::Replicas;
use troupe_in_memory_cluster::{Cluster, Node, partition, texts, until, with_cluster};
use troupe_quorum::ReadError;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;

/// The node that is not a replica.
const GATEWAY: usize = 3;

/// Stores `count` items at all replicas. Returns their keys, which are also their values.
async fn fill(cluster: &Cluster, count: usize) -> Vec<String> {
    // A new cluster starts with the oldest format version, which has no batches.
    let is_raised = |node: &Node| node.replicas.router().format() >= FormatVersion::V0_2;
    until(|| cluster.nodes.iter().all(is_raised)).await;

    let keys: Vec<String> = (0..count).map(|number| format!("{number:03}")).collect();
    for key in &keys {
        cluster
            .write(0, key, Context::empty(), key)
            .await
            .expect("all replicas work");
        until(|| (0..3).all(|at| cluster.held(at, key) == [key.as_str()])).await;
    }
    keys
}

async fn read(cluster: &Cluster, at: usize, sort_key: &str) -> Result<Vec<String>, ReadError> {
    let pk = partition("pk");
    let key = ItemKey {
        partition: pk.hash,
        sort_key: SortKey::new(sort_key).expect("it is short"),
    };
    let replicas = &cluster.nodes[at].replicas;
    let read = replicas.read_item(&pk, &key, READ_BATCH_ITEM_BYTES_MAX, texts);
    Ok(read.await?.0)
}

/// Reads `keys` concurrently, as the tenants that `tenant_of` gives for their positions, and returns
/// the number of requests between nodes.
async fn requests_for(
    cluster: &Cluster,
    at: usize,
    keys: &[String],
    tenant_of: fn(usize) -> u8,
) -> usize {
    let before = cluster.network.traffic().messages;
    let mut reads = keys.iter().enumerate().map(async |(number, key)| {
        let tenant = Tenant::of_key([tenant_of(number); 12]);
        let values = for_tenant(Some(tenant), read(cluster, at, key)).await;
        assert_eq!(values.expect("all replicas work"), [key.as_str()]);
    });

    // With more than 30 futures, `join_all` would yield before it has started them all.
    let groups = (0..keys.len().div_ceil(30)).map(|_| join_all(reads.by_ref().take(30)));
    join_all(groups).await;
    usize::try_from(cluster.network.traffic().messages - before).expect("they are few") / 2
}

#[test]
fn concurrent_reads_need_one_request_for_each_batch_and_replica() {
    with_cluster(async |cluster| {
        let keys = fill(&cluster, 2 * READ_BATCH_ITEMS_MAX + 1).await;

        for count in [
            1,
            2,
            READ_BATCH_ITEMS_MAX,
            READ_BATCH_ITEMS_MAX + 1,
            keys.len(),
        ] {
            let batches = count.div_ceil(READ_BATCH_ITEMS_MAX);
            let keys = &keys[..count];
            assert_eq!(requests_for(&cluster, 0, keys, |_| 0).await, batches);
            assert_eq!(
                requests_for(&cluster, GATEWAY, keys, |_| 0).await,
                2 * batches
            );
        }
    });
}

#[test]
fn the_reads_of_different_tenants_share_no_request() {
    with_cluster(async |cluster| {
        let keys = fill(&cluster, 10).await;
        let alternating = |number| u8::from(number % 2 == 0);
        assert_eq!(requests_for(&cluster, 0, &keys, alternating).await, 2);
    });
}

#[test]
fn reads_are_sent_one_by_one_until_the_upgrade_is_finalised() {
    with_cluster(async |mut cluster| {
        let keys = fill(&cluster, 10).await;
        let node = &mut cluster.nodes[0];
        let peers = Arc::clone(node.replicas.router().peers());
        let layout = cluster.layout.clone();
        let layouts = Arc::new(move || layout.clone());
        let format = Arc::new(|| FormatVersion::FIRST);
        (node.replicas, _) = Replicas::new(node.id, node.shards.clone(), peers, layouts, format);

        assert_eq!(requests_for(&cluster, 0, &keys, |_| 0).await, keys.len());
    });
}

#[test]
fn the_items_behind_a_large_item_are_requested_again() {
    with_cluster(async |cluster| {
        let keys = fill(&cluster, 2).await;
        let large = "v".repeat(READ_BATCH_BYTES_MAX);
        cluster
            .write(0, "large", Context::empty(), &large)
            .await
            .unwrap();
        until(|| (0..3).all(|at| !cluster.held(at, "large").is_empty())).await;

        let (large, requests) = tokio::join!(
            biased;
            for_tenant(Some(Tenant::of_key([0; 12])), read(&cluster, GATEWAY, "large")),
            requests_for(&cluster, GATEWAY, &keys, |_| 0),
        );
        assert!(matches!(large, Err(ReadError::TooLarge(_))), "{large:?}");
        assert_eq!(requests, 2 * (1 + keys.len()));
    });
}

#[test]
fn each_read_of_a_batch_has_its_own_result() {
    for at in [0, GATEWAY] {
        with_cluster(async |cluster| {
            let keys = fill(&cluster, 2).await;
            let large = "v".repeat(READ_BATCH_ITEM_BYTES_MAX + 1);
            cluster
                .write(0, "large", Context::empty(), &large)
                .await
                .unwrap();
            cluster.sever(2);
            cluster.write_only_at(1, "new", Context::empty(), "v").await;

            // The row of the first item fails its checksum at one of the two remaining replicas.
            let store = &cluster.nodes[1].store;
            store.checkpoint().unwrap();
            let view = store.tree().view().unwrap();
            let rows = view.range(Keyspace::Items, (Unbounded, Unbounded), false);
            let mut change = rows.unwrap().take(1).map(|row| RowChange {
                keyspace: Keyspace::Items,
                key: row.unwrap().0,
                value: Some(b"damaged"),
            });
            store.tree().apply(&mut change).unwrap();

            let keys = [&keys[0], &keys[1], "large", "missing", "new"];
            let results = join_all(keys.map(|key| read(&cluster, at, key))).await;
            let [damaged, intact, large, missing, new] = results.try_into().unwrap();
            assert!(
                matches!(damaged, Err(ReadError::Unavailable)),
                "{damaged:?}"
            );
            assert_eq!(intact.unwrap(), [keys[1]]);
            assert!(matches!(large, Err(ReadError::TooLarge(_))), "{large:?}");
            assert_eq!(missing.unwrap(), [""; 0]);
            assert_eq!(new.unwrap(), ["v"]);
            assert_eq!(cluster.held(0, "new"), ["v"], "the read has repaired it");
        });
    }
}
