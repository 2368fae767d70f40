//! Tests of pausing batch writes for a backup while links are cut, nodes die and clients
//! disconnect.

use crate::conditional::{Leading, transaction, write_if};
use crate::queues::simulate;
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::ids::NodeId;
use troupe_base::limits::STALLED_AFTER_MS;
use troupe_in_memory_cluster::{BUCKET, until};
use troupe_quorum::message::transaction::TransactionBody;
use troupe_shard::{Condition, UnknownCause, WriteError};

#[test]
fn a_pause_reaches_a_node_through_the_others() {
    simulate(3, async |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let backup = &cluster.nodes[0].replicas;
        let writer = &cluster.nodes[2].replicas;
        cluster.network.sever(ids[0], ids[2]);
        until(|| !backup.reaches(ids[2])).await;

        let batch = writer.begin_batch(BUCKET).await;
        assert!(
            !backup.pause_batches(&ids, BUCKET, 1).await,
            "a batch is running"
        );
        backup.release_batches(&ids, BUCKET, 1).await;
        drop(batch);

        assert!(backup.pause_batches(&ids, BUCKET, 2).await);
        assert!(writer.begin_batch(BUCKET).now_or_never().is_none());
        assert!(backup.release_batches(&ids, BUCKET, 2).await);
        assert!(writer.begin_batch(BUCKET).now_or_never().is_some());
    });
}

#[test]
fn a_pause_passes_over_an_isolated_node_which_then_does_not_acknowledge_its_batch() {
    simulate(3, async |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let backup = &cluster.nodes[0].replicas;
        let writer = &cluster.nodes[2].replicas;
        let isolated = writer.begin_batch(BUCKET).await;
        cluster.sever(2);
        until(|| !backup.reaches(ids[2])).await;
        assert!(
            backup.pause_batches(&ids, BUCKET, 1).await
                && backup.release_batches(&ids, BUCKET, 1).await
        );

        let connected = backup.begin_batch(BUCKET).await;
        cluster.reconnect(2);
        until(|| backup.reaches(ids[2])).await;
        assert!(writer.was_cut_off(&isolated) && !backup.was_cut_off(&connected));
        assert!(!writer.was_cut_off(&writer.begin_batch(BUCKET).await));
    });
}

#[test]
fn a_node_that_was_cut_off_together_with_another_does_not_acknowledge_its_batch() {
    simulate(3, async |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let backup = &cluster.nodes[0].replicas;
        let writer = &cluster.nodes[2].replicas;
        let batch = writer.begin_batch(BUCKET).await;
        let links = [(0, 2), (0, 3), (1, 2), (1, 3)].map(|(a, b)| (ids[a], ids[b]));
        links
            .iter()
            .for_each(|(a, b)| cluster.network.sever(*a, *b));
        until(|| !backup.reaches(ids[2]) && !backup.reaches(ids[3])).await;
        assert!(
            backup.pause_batches(&ids, BUCKET, 1).await
                && backup.release_batches(&ids, BUCKET, 1).await
        );
        links
            .iter()
            .for_each(|(a, b)| cluster.network.reconnect(*a, *b));
        assert!(writer.was_cut_off(&batch));
    });
}

#[test]
fn a_pause_has_not_lasted_if_a_node_has_died_or_was_back_for_a_moment() {
    simulate(3, async |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let backup = &cluster.nodes[0].replicas;
        assert!(backup.pause_batches(&ids, BUCKET, 1).await);
        cluster.sever(2);
        assert!(!backup.release_batches(&ids, BUCKET, 1).await);

        assert!(backup.pause_batches(&ids, BUCKET, 2).await);
        cluster.reconnect(2);
        cluster.sever(2);
        assert!(!backup.release_batches(&ids, BUCKET, 2).await);
        assert!(
            backup.pause_batches(&ids, BUCKET, 3).await
                && backup.release_batches(&ids, BUCKET, 3).await
        );
    });
}

/// A node dies so long after it has received a transaction, while each commit takes 100 ms. It is
/// the shard's leader, or only a gateway. Returns whether the transaction was stored at a surviving
/// replica during the next hold, and in the end.
fn stored_after_a_death(is_leader: bool, after_ms: u64) -> (bool, bool) {
    simulate(3, async move |cluster| {
        let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
        let dying = if is_leader { cluster.leaders()[0] } else { 3 };
        let survivor = cluster.leaders()[2];
        let writer = &cluster.nodes[dying].replicas;
        let backup = &cluster.nodes[survivor].replicas;
        cluster
            .decide(dying, vec![write_if("first", Condition::Absent, "")])
            .await
            .expect("it is new");
        assert!(
            backup.pause_batches(&ids, BUCKET, 1).await
                && backup.release_batches(&ids, BUCKET, 1).await
        );
        cluster
            .nodes
            .iter()
            .for_each(|node| node.disk.set_flush(Duration::from_millis(100)));
        let operations = ["a", "b"]
            .map(|key| write_if(key, Condition::Absent, "late"))
            .into();
        let transfer = Arc::new(transaction(TransactionBody::Operations(operations)));
        let mut result = Box::pin(writer.transact(transfer));
        let _ = timeout(Duration::from_millis(after_ms), &mut result).await;
        cluster.sever(dying);

        assert!(backup.pause_batches(&ids, BUCKET, 2).await);
        let is_stored = || (0..3).any(|at| at != dying && !cluster.held(at, "a").is_empty());
        let during_pause = is_stored();
        sleep(Duration::from_secs(10)).await;
        cluster.reconnect(dying);
        sleep(Duration::from_secs(10)).await;
        (during_pause, is_stored())
    })
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn the_transaction_of_a_dead_node_is_stored_before_the_next_pause_succeeds() {
    for (is_leader, after_ms) in [(true, 10), (true, 150), (false, 10), (false, 150)] {
        assert_eq!(
            stored_after_a_death(is_leader, after_ms),
            (true, true),
            "{is_leader} {after_ms}"
        );
    }
}

#[test]
fn a_batch_pause_waits_for_a_transaction_whose_client_has_hung_up_or_was_told_no_outcome() {
    let cases = [
        (1, 0, true),
        (1, 1, false),
        (1, 1, true),
        (3, 0, true),
        (3, 3, true),
    ];
    for (replicas, gateway, hangs_up) in cases {
        simulate(replicas, async move |cluster| {
            let ids: Vec<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
            let writer = &cluster.nodes[gateway].replicas;
            let stall = Duration::from_millis(STALLED_AFTER_MS / 2);
            cluster
                .decide(gateway, vec![write_if("first", Condition::Absent, "")])
                .await
                .expect("it is new");

            // The first hold after a change of the links waits for every shard anyway.
            let backup = &cluster.nodes[0].replicas;
            assert!(backup.pause_batches(&ids, BUCKET, 1).await);
            assert!(backup.release_batches(&ids, BUCKET, 1).await);

            cluster.nodes.iter().for_each(|node| node.disk.stall(stall));
            let operations = ["a", "b"]
                .map(|key| write_if(key, Condition::Absent, "late"))
                .into();
            let transfer = Arc::new(transaction(TransactionBody::Operations(operations)));
            let mut batch = writer.begin_batch(BUCKET).await;
            let result = writer.transact(Arc::clone(&transfer));
            if hangs_up {
                let decided = timeout(stall / 2, batch.decide(&transfer, result)).await;
                decided.expect_err("the disks stall");
            } else {
                let unknown = Err(WriteError::Unknown(UnknownCause::Remote));
                let given_up = timeout(stall / 2, result).map(|it| it.unwrap_or(unknown));
                let decided = batch.decide(&transfer, given_up).await;
                decided.expect_err("the disks stall");
            }
            drop(batch);

            assert!(backup.pause_batches(&ids, BUCKET, 2).await);
            let is_stored = |key| (0..ids.len()).any(|at| !cluster.held(at, key).is_empty());
            let during_pause = ["a", "b"].map(is_stored);
            sleep(20 * stall).await;
            assert_eq!(
                [during_pause, ["a", "b"].map(is_stored)],
                [[true; 2]; 2],
                "{replicas} {gateway} {hangs_up}"
            );
        });
    }
}
