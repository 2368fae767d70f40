//! Tests of users' backlogs of expired values, and of other behaviour that depends on the time.

use actix::System;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks, wall_now};
use troupe_base::cluster_time::SavedTime;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::limits::{EXPIRY_INDEX_LOOKUPS_MAX, EXPIRY_INDEX_ROWS_MAX, EXPIRY_STEP_ROWS};
use troupe_causality::{Context, Expiry, Value};
use troupe_in_memory_cluster::{BUCKET, Cluster, partition, until, with_cluster, with_paused_time};
use troupe_shard::ItemWrite;
use troupe_store::Snapshot;

/// A value that expired `at_ms` after 1970.
fn expired(partition: &Partition, at_ms: usize) -> ItemWrite {
    ItemWrite {
        partition: partition.clone(),
        sort_key: SortKey::new(&at_ms.to_string()).expect("a number is a key"),
        context: Context::empty(),
        value: Value::until(b"x"[..].into(), Expiry::at_ms(at_ms as u64)),
    }
}

async fn write(cluster: &Cluster, writes: Vec<ItemWrite>) {
    let shard = writes[0].partition.shard();
    cluster.nodes[0]
        .replicas
        .write(&cluster.layout, shard, Arc::new(writes))
        .await
        .expect("the node is up");
}

#[test]
fn an_expiry_overtakes_the_backlogs_of_two_other_users() {
    System::new().block_on(async {
        let cluster = Cluster::start_with_anti_entropy(1, 1, |network, id| network.node(id)).await;
        // All values are in one shard, so one commit makes them all due, and sequence numbers show
        // the order of their deletions.
        let eve = partition("u/eve/x");
        let [ann, bob] = ["ann", "bob"].map(|user| {
            let mut own = (0..100_000).map(|n| partition(&format!("u/{user}/{n}")));
            own.find(|own| own.shard() == eve.shard()).unwrap()
        });
        let earlier = expired(&eve, 2 * EXPIRY_STEP_ROWS);
        let later = expired(&ann, 3 * EXPIRY_STEP_ROWS + 9);
        let backlogs = (1..=4 * EXPIRY_STEP_ROWS).map(|at| expired([&eve, &bob][at % 2], at));
        write(&cluster, backlogs.chain([later.clone()]).collect()).await;
        let deleted_at = |write: &ItemWrite| {
            let snapshot = cluster.nodes[0].shards.store().snapshot().unwrap();
            let stored = snapshot.stored_item(&write.key()).unwrap().unwrap();
            stored.item.is_tombstone().then_some(stored.changed)
        };
        until(|| deleted_at(&earlier).and(deleted_at(&later)).is_some()).await;
        assert!(deleted_at(&later) < deleted_at(&earlier));
    });
}

#[test]
fn a_long_index_omits_few_and_many_values_that_await_their_deletion() {
    // Paused time would not wait for the other thread.
    System::new().block_on(async {
        let cluster = Cluster::start(1, 1).await;
        for n in 0..EXPIRY_INDEX_LOOKUPS_MAX {
            let value = Value::Bytes(b"x"[..].into());
            cluster
                .write_to(0, &format!("u/ann/{n}"), "s", Context::empty(), value)
                .await
                .unwrap();
        }
        let before = cluster.index(0).await.unwrap();
        write(&cluster, vec![expired(&partition("u/ann/7"), 1)]).await;
        for count in [1, 2 * EXPIRY_INDEX_LOOKUPS_MAX, EXPIRY_INDEX_ROWS_MAX] {
            write(
                &cluster,
                (1..=count)
                    .map(|at| expired(&partition("u/eve/x"), at))
                    .collect(),
            )
            .await;
            let jobs = || {
                let stats = cluster.nodes[0].shards.readers().stats();
                stats.reads + stats.in_flight as u64
            };
            let earlier = jobs();
            assert_eq!(cluster.index(0).await.unwrap(), before);
            assert!(
                count < EXPIRY_INDEX_ROWS_MAX || jobs() > earlier,
                "a long backlog is left to another thread"
            );
        }
    });
}

#[test]
fn an_expired_value_leaves_the_quota_only_when_it_may_leave_the_disk() {
    with_paused_time(async {
        let cluster = Cluster::start_with_anti_entropy(1, 1, |network, id| network.node(id)).await;
        let shards = &cluster.nodes[0].shards;
        shards.time().resume(SavedTime {
            trusted: WallMs(1),
            ..SavedTime::default()
        });
        write(&cluster, vec![expired(&partition("pk"), 900_000)]).await;
        sleep(Duration::from_secs(3)).await;
        let counted = || {
            shards
                .store()
                .digests()
                .buckets()
                .of(BUCKET)
                .counters
                .entries
        };
        assert_eq!((counted(), cluster.index(0).await.unwrap().len()), (1, 0));
        shards.time().trust();
        until(|| counted() == 0).await;
    });
}

#[test]
fn a_node_that_wakes_from_a_suspension_serves_only_after_it_has_compared_its_keys() {
    with_cluster(async |cluster| {
        let control = &cluster.nodes[0].control;
        cluster.sever(0);
        sleep(Duration::from_secs(1)).await;
        assert!(control.serves());
        simulate_clocks(WallMs(wall_now().0 + 600_000));
        assert!(!control.serves());
        cluster.reconnect(0);
        until(|| control.serves()).await;
    });
}
