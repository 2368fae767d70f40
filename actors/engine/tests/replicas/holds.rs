//! A backup's hold of batches, while links are cut.

use crate::queues::simulate;
use crate::world::{BUCKET, until};
use futures_util::FutureExt;
use troupe_base::ids::NodeId;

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
