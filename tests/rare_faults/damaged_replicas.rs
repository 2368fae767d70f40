//! Tests a partition of which every replica is damaged, while each item is still intact on two
//! replicas.

use serde_json::json;
use std::path::Path;
use troupe_harness::damage::{ALARM, flip, store_file, wait_for_metrics};
use troupe_harness::{Cluster, page_items, wait_for_status};

fn sort_key(at: usize) -> String {
    format!("victim-{at}")
}

/// Returns the part of a value in which a bit is flipped.
fn marker(at: usize) -> String {
    format!("what disk {at} damages")
}

/// Returns a value that is so large that its marker shares no page with another item.
fn value(at: usize) -> String {
    format!("{:.<20000}", marker(at))
}

/// Writes three items, ends all nodes, has `damage` work on each folder, and starts them again.
fn damaged(end: fn(&mut Cluster, usize), damage: impl Fn(&Path, usize)) -> Cluster {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|at| {
        _ = cluster
            .client(at)
            .put("pk", &sort_key(at), None, value(at))
            .expect(204)
    });
    (0..3).for_each(|at| cluster.wait_for_gauge(at, "items", 3));
    (0..3).for_each(|at| end(&mut cluster, at));
    (0..3).for_each(|at| damage(&cluster.home(at).path().join("meta"), at));
    (0..3).for_each(|at| cluster.start_node_unawaited(at));
    cluster
}

/// The first listing that each node returns must be whole. In the end, no replica has a damaged
/// row.
fn check_repaired(mut cluster: Cluster) {
    for at in 0..3 {
        cluster.wait_until_it_responds(at);
        let list = || {
            cluster
                .client(at)
                .search(&json!([{ "partitionKey": "pk" }]))
        };
        let items = page_items(&wait_for_status("the partition is listed", 200, list).json()[0]);
        assert_eq!(items.len(), 3, "{items:?}");
        assert!(
            (0..3).all(|at| items[at].1.holds(&[Some(&value(at))])),
            "{items:?}"
        );
    }
    for at in 0..3 {
        cluster.wait_for_gauge(at, "shards_recovering", 0);
        cluster.command(at, &["repair", "scrub", "--wait"]);
    }
}

#[test]
fn replicas_that_each_have_a_flipped_bit_in_their_journal_all_start() {
    check_repaired(damaged(Cluster::kill, |meta, at| {
        flip(&store_file(meta, "journal"), marker(at).as_bytes());
    }));
}

/// No replica knows which rows it lost, so none can rule out that an item is gone from all.
#[test]
fn replicas_that_each_lost_another_row_wait_for_the_operator_and_lose_nothing() {
    let mut cluster = damaged(Cluster::stop, |meta, at| {
        flip(&store_file(meta, "data.mdb"), marker(at).as_bytes());
    });
    for at in 0..3 {
        let meta = cluster.node(at).home.path().join("meta");
        wait_for_metrics(&meta, &[(ALARM, 1), ("troupe_shards_recovering", 1)]);
        cluster.wait_until_it_responds(at);
    }
    for at in 0..3 {
        let client = cluster.client(at).once();
        client.get("pk", &sort_key(at)).expect(503);
    }

    (0..2).for_each(|at| _ = cluster.command(at, &["repair", "accept-data-loss", "--yes"]));
    check_repaired(cluster);
}
