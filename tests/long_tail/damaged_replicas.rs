//! No replica of a partition is intact, but each item has two good copies.

use crate::flipped_bits::flip;
use serde_json::json;
use std::path::Path;
use troupe_harness::home::hide_rows;
use troupe_harness::{Cluster, page_items, wait_for_status, wait_for_text};

fn sort_key(at: usize) -> String {
    format!("victim-{at}")
}

fn value(at: usize) -> String {
    format!("what disk {at} damages")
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
    (0..3).for_each(|at| damage(cluster.home(at).path(), at));
    (0..3).for_each(|at| cluster.start_node_unawaited(at));
    (0..3).for_each(|at| cluster.wait_until_it_responds(at));
    cluster
}

/// The first listing that each node returns must be whole. In the end, no replica has a damaged
/// row.
fn check_repaired(cluster: &Cluster) {
    for at in 0..3 {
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
        wait_for_text("scrub done: 0 damaged items", || {
            cluster.try_command(at, &["repair", "scrub"]);
            cluster.node(at).log()
        });
    }
}

#[test]
fn replicas_that_each_have_another_damaged_value_repair_each_other() {
    check_repaired(&damaged(Cluster::stop, |home, at| {
        flip(home, "data.mdb", value(at).as_bytes())
    }));
}

#[test]
fn replicas_that_each_have_a_flipped_bit_in_their_journal_all_start() {
    check_repaired(&damaged(Cluster::kill, |home, at| {
        flip(home, "journal", value(at).as_bytes())
    }));
}

/// No replica knows which rows it lost, so none can rule out that an item is gone from all.
#[test]
fn replicas_that_each_lost_another_row_wait_for_the_operator_and_lose_nothing() {
    let cluster = damaged(Cluster::stop, |home, at| {
        assert!(hide_rows(home, |key| key.ends_with(sort_key(at).as_bytes())) > 0);
    });
    for at in 0..3 {
        wait_for_text("lost rows of 1 of its shards", || {
            cluster.client(at).get("pk", &sort_key(at)).expect(503);
            cluster.command(at, &["status"])
        });
    }
    (0..2).for_each(|at| _ = cluster.command(at, &["repair", "lost-data", "--yes"]));
    check_repaired(&cluster);
}
