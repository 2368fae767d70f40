//! Tests of the usage totals of buckets, and of the quotas that are based on them.

use crate::transactions::Transacting;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::SortKey;
use troupe_base::limits::SHARD_COUNT;
use troupe_causality::{Context, Value};
use troupe_control::{Command, Quotas};
use troupe_data_plane::quota::{CallerQuotas, QuotaScope, WriteDemand};
use troupe_in_memory_cluster::{BUCKET, Cluster, partition, until, with_cluster, with_paused_time};
use troupe_shard::{ItemWrite, QuotaOwner, WriteError};

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The quota of [`fill`] has room for this many of its values, with their keys.
const ROOM: usize = 20;
const VALUE_BYTES: usize = 10_000;
const QUOTA_BYTES: u64 = (ROOM * (VALUE_BYTES + 100)) as u64;

async fn create_bucket(cluster: &Cluster, quotas: Quotas) {
    let create = Command::CreateBucket {
        id: BUCKET,
        global_alias: None,
        local_alias: None,
    };
    for command in [create, Command::SetQuotas { id: BUCKET, quotas }] {
        let changed = cluster.nodes[0].control.change(command);
        changed.await.expect("a majority");
    }
}

/// Writes a value into a new partition as the gateway does, and returns whether it was stored.
async fn write(cluster: &Cluster, caller: Option<&CallerQuotas>, number: usize) -> bool {
    let write = ItemWrite {
        partition: partition(&number.to_string()),
        sort_key: SortKey::new("sk").expect("it is short"),
        context: Context::empty(),
        value: Value::Bytes(vec![0; VALUE_BYTES].into()),
    };
    let replicas = cluster.nodes[0].replicas.clone();
    let reservation = match caller {
        Some(caller) => Some(
            replicas
                .reserve(caller, WriteDemand::of_writes([&write]))
                .await,
        ),
        None => None,
    };

    let replicas = replicas.within(reservation.as_ref());
    let shard = write.partition.shard();
    let written = replicas.write(&cluster.layout, shard, Arc::new(vec![write]));
    let is_stored = written.await.is_ok();
    if let Some(reservation) = reservation {
        reservation.end(is_stored);
    }
    is_stored
}

/// Sends groups of concurrent writes to one of four distant nodes, under the quota of a bucket or
/// of a key. Returns how many are stored, and how many round trips all groups take.
fn fill(owner: QuotaOwner, groups: usize, writes: usize) -> (usize, u128) {
    with_paused_time(async {
        let cluster = Cluster::start(4, 4).await;
        let quotas = Quotas {
            items_max: None,
            bytes_max: (owner == QuotaOwner::Bucket).then_some(QUOTA_BYTES),
        };
        create_bucket(&cluster, quotas).await;
        let caller = (owner == QuotaOwner::Key).then(|| CallerQuotas {
            bucket: BUCKET,
            key: Some((QuotaScope::of_prefix(BUCKET, ""), QUOTA_BYTES)),
            user: None,
            has_neighbours: false,
        });

        cluster.spread(ROUND_TRIP / 2);
        for node in &cluster.nodes {
            node.disk.set_flush(Duration::from_millis(10));
        }
        sleep(Duration::from_secs(2)).await;

        let began = Instant::now();
        let mut stored = 0;
        for group in 0..groups {
            let numbers = (group * writes..).take(writes);
            let answers = join_all(numbers.map(|number| write(&cluster, caller.as_ref(), number)));
            stored += answers.await.into_iter().filter(|it| *it).count();
        }
        (stored, began.elapsed().as_millis() / ROUND_TRIP.as_millis())
    })
}

/// Why neither estimator replaces the other. `docs/how-to/quotas.md` has these figures.
#[test]
fn a_buckets_quota_delays_no_write_and_a_keys_quota_withstands_a_burst() {
    let owners = [QuotaOwner::Bucket, QuotaOwner::Key];
    let in_turn = owners.map(|owner| fill(owner, ROOM / 2, 1));
    assert_eq!(in_turn, [(10, 12), (10, 22)]);

    let at_once = owners.map(|owner| fill(owner, 1, 5 * ROOM).0);
    assert_eq!(at_once, [5 * ROOM, ROOM]);
}

#[test]
fn a_gateway_counts_each_shard_at_one_replica_that_it_reaches() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "key", Context::empty(), "value")
            .await
            .expect("a quorum");
        until(|| (0..3).all(|at| cluster.held(at, "key") == ["value"])).await;
        cluster.sever(0);

        let totals = cluster.nodes[3].replicas.bucket_totals(&[BUCKET]).await;
        assert_eq!(
            (totals.shards.len(), totals.held[&BUCKET].counters.entries),
            (SHARD_COUNT, 1)
        );
        cluster.sever(3);
        assert_eq!(
            cluster.nodes[3]
                .replicas
                .bucket_totals(&[BUCKET])
                .await
                .shards
                .len(),
            0
        );
    });
}

#[test]
fn an_engine_enforces_a_quota_without_being_told_to() {
    with_cluster(async |cluster| {
        let quotas = Quotas {
            items_max: Some(1),
            bytes_max: None,
        };
        create_bucket(&cluster, quotas).await;

        cluster
            .write(0, "first", Context::empty(), "value")
            .await
            .expect("there is room");
        let refused = cluster.write(0, "second", Context::empty(), "value").await;
        assert!(
            matches!(refused, Err(WriteError::QuotaExceeded(_))),
            "{refused:?}"
        );
    });
}
