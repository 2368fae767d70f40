//! The totals of buckets, and the quotas that rest on them.

use troupe_base::limits::SHARD_COUNT;
use troupe_causality::Context;
use troupe_control::{Command, Quotas};
use troupe_shard::WriteError;
use troupe_test_engines::{BUCKET, until, with_cluster};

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
        let control = &cluster.nodes[0].control;
        let create = Command::CreateBucket {
            id: BUCKET,
            global_alias: None,
            local_alias: None,
        };
        control.change(create).await.expect("a majority");
        let quotas = Quotas {
            items_max: Some(1),
            bytes_max: None,
        };
        control
            .change(Command::SetQuotas { id: BUCKET, quotas })
            .await
            .expect("a majority");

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
