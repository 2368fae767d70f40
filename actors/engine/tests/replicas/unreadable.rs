//! One replica cannot read its rows. The other replicas serve every request, through any node.

use crate::conditional::{Leading, transaction};
use crate::transactions::{Transacting, add};
use std::ops::Bound::Unbounded;
use troupe_causality::{Context, SeenMarker};
use troupe_in_memory_cluster::{Cluster, Node, partition, until, with_cluster};
use troupe_polls::range_poll::RangeChange;
use troupe_quorum::message::transaction::{TakeKind, TakeQuery, TransactionBody};
use troupe_store::range::KeyRange;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;

/// Makes every row of a keyspace fail its checksum.
fn damage(node: &Node, keyspace: Keyspace) {
    node.store.checkpoint().expect("the tree has space");
    let tree = node.store.tree();
    let view = tree.view().expect("it is in memory");
    let rows = view.range(keyspace, (Unbounded, Unbounded), false);
    let mut changes = rows.expect("it is in memory").map(|row| RowChange {
        keyspace,
        key: row.expect("it is in memory").0,
        value: Some(b"damaged"),
    });
    tree.apply(&mut changes).expect("the tree has space");
}

/// Stores these items at all replicas, and then damages a keyspace of the shard's first leader.
async fn write_and_damage(cluster: &Cluster, keys: &[&str], keyspace: Keyspace) {
    for key in keys {
        cluster
            .write(0, key, Context::empty(), "1")
            .await
            .expect("all replicas work");
        until(|| (0..3).all(|at| cluster.held(at, key) == ["1"])).await;
    }
    damage(&cluster.nodes[cluster.leaders()[0]], keyspace);
}

#[test]
fn reads_and_polls_are_served_by_the_other_replicas() {
    with_cluster(async |cluster| {
        write_and_damage(&cluster, &["a", "b"], Keyspace::Items).await;

        let pk = partition("pk");
        for at in 0..4 {
            assert_eq!(cluster.values(at, "a").await.unwrap(), ["1"]);
            assert_eq!(cluster.range(at, KeyRange::all()).await.unwrap().len(), 2);

            let replicas = &cluster.nodes[at].replicas;
            let changes = replicas.changes(&pk, KeyRange::all(), SeenMarker::default());
            let mut changes = changes.await.unwrap();
            let mut items = 0;
            let mut count = |change: RangeChange<'_>| {
                items += usize::from(matches!(change, RangeChange::Item(..)));
            };
            while !changes.next_page(usize::MAX, &mut count).await.unwrap() {}
            assert_eq!(items, 2, "through node {at}");
        }
    });
}

#[test]
fn the_index_is_served_by_the_other_replicas() {
    with_cluster(async |cluster| {
        write_and_damage(&cluster, &["a", "b"], Keyspace::Partitions).await;

        for at in 0..4 {
            let index = cluster.index(at).await.unwrap();
            assert_eq!((index.len(), index[0].1.entries), (1, 2));
        }
    });
}

#[test]
fn writes_transactions_and_takes_are_served_by_the_other_replicas() {
    with_cluster(async |cluster| {
        write_and_damage(&cluster, &["a", "b", "c", "d", "n", "w"], Keyspace::Items).await;

        let take = transaction(TransactionBody::Take(TakeQuery {
            kind: TakeKind::Delete(KeyRange::all()),
            items_max: 1,
            will_wait: false,
        }));
        for (at, first) in ["a", "b", "c", "d"].into_iter().enumerate() {
            cluster.write(at, "w", Context::empty(), "2").await.unwrap();
            cluster.decide(at, vec![add("n", 1)]).await.unwrap();
            let taken = cluster.send(at, &take).await.unwrap();
            assert_eq!(taken[0].sort_key.as_ref().unwrap().as_str(), first);
        }
        assert_eq!(cluster.values(3, "n").await.unwrap(), ["5"]);
    });
}
