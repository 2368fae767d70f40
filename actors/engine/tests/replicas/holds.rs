//! A backup's hold of batches, while links are cut and clients hang up.

use crate::conditional::{transaction, write_if};
use crate::queues::simulate;
use crate::world::{BUCKET, until};
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::ids::NodeId;
use troupe_base::limits::STALLED_AFTER_MS;
use troupe_replication::transact::TransactionBody;
use troupe_shard::Condition;

#[test]
fn a_hold_reaches_a_node_through_the_others() {
    simulate(3, None, async |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let backup = &cluster.nodes[0].replicas;
        let writer = &cluster.nodes[2].replicas;
        cluster.network.sever(ids[0], ids[2]);
        until(|| !backup.reaches(ids[2])).await;

        let batch = writer.begin_batch(BUCKET).await;
        assert!(!backup.hold_batches(&ids, BUCKET, 1).await, "a batch is running");
        backup.release_batches(&ids, BUCKET, 1).await;
        drop(batch);

        assert!(backup.hold_batches(&ids, BUCKET, 2).await);
        assert!(writer.begin_batch(BUCKET).now_or_never().is_none());
        assert!(backup.release_batches(&ids, BUCKET, 2).await);
        assert!(writer.begin_batch(BUCKET).now_or_never().is_some());
    });
}

#[test]
fn a_hold_passes_over_an_isolated_node_which_then_does_not_acknowledge_its_batch() {
    simulate(3, None, async |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let backup = &cluster.nodes[0].replicas;
        let writer = &cluster.nodes[2].replicas;
        let isolated = writer.begin_batch(BUCKET).await;
        cluster.sever(2);
        until(|| !backup.reaches(ids[2])).await;
        assert!(backup.hold_batches(&ids, BUCKET, 1).await && backup.release_batches(&ids, BUCKET, 1).await);

        let connected = backup.begin_batch(BUCKET).await;
        cluster.reconnect(2);
        until(|| backup.reaches(ids[2])).await;
        assert!(isolated.was_cut_off() && !connected.was_cut_off());
        assert!(!writer.begin_batch(BUCKET).await.was_cut_off());
    });
}

#[test]
fn a_hold_waits_for_the_transaction_of_a_client_that_has_hung_up() {
    for (replicas, gateway) in [(1, 0), (1, 1), (3, 0), (3, 3)] {
        simulate(replicas, None, async move |cluster| {
            let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
            let writer = &cluster.nodes[gateway].replicas;
            let stall = Duration::from_millis(STALLED_AFTER_MS / 2);
            cluster.decide(gateway, vec![write_if("first", Condition::Absent, "")]).await.expect("it is new");
            cluster.nodes.iter().for_each(|node| node.disk.stall(stall));
            let operations = ["a", "b"].map(|key| write_if(key, Condition::Absent, "late")).into();
            let transfer = Arc::new(transaction(TransactionBody::Operations(operations)));
            let mut batch = writer.begin_batch(BUCKET).await;
            let outcome = batch.decide(&transfer, writer.transact(Arc::clone(&transfer)));
            timeout(stall / 2, outcome).await.expect_err("the disks stall");
            drop(batch);

            assert!(cluster.nodes[0].replicas.hold_batches(&ids, BUCKET, 1).await);
            let is_stored = |key| (0..ids.len()).any(|at| !cluster.held(at, key).is_empty());
            let during_hold = ["a", "b"].map(is_stored);
            sleep(20 * stall).await;
            assert_eq!([during_hold, ["a", "b"].map(is_stored)], [[true; 2]; 2], "{replicas} {gateway}");
        });
    }
}
