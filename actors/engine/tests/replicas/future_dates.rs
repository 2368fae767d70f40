//! Tests in which all clocks were ahead, and an operator then confirms the correct time.

use crate::conditional::{Leading, operation, transaction};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks, wall_now};
use troupe_causality::{Context, Expiry, Value};
use troupe_in_memory_cluster::{Cluster, Node, with_nodes, with_paused_time};
use troupe_quorum::message::transaction::{
    ItemAction, JobKey, TakeKind, TakeQuery, TransactionBody,
};

const HOUR_MS: u64 = 3_600_000;

fn with_background_work(nodes: u8, scenario: impl AsyncFnOnce(Cluster)) {
    with_paused_time(async {
        let cluster =
            Cluster::start_with_anti_entropy(nodes, nodes, |network, id| network.node(id));
        scenario(cluster.await).await;
    });
}

async fn restart_durations(nodes: &[Node]) {
    for node in nodes {
        node.engine.restart_future_durations();
    }
    sleep(Duration::from_secs(5)).await;
}

/// Moves all clocks, confirms them, and lets the nodes tell each other.
async fn move_clocks(cluster: &Cluster, hours: i64) {
    let by_ms = hours * HOUR_MS.cast_signed();
    simulate_clocks(WallMs(wall_now().0.saturating_add_signed(by_ms)));
    for node in &cluster.nodes {
        node.shards.time().trust();
    }
    sleep(Duration::from_secs(15)).await;
}

async fn put(cluster: &Cluster, key: &str, hours: u64) {
    let expiry = Expiry::after(cluster.nodes[0].shards.time().now(), hours * HOUR_MS);
    let value = Value::until(b"v"[..].into(), expiry);
    let written = cluster.write_to(0, "pk", key, Context::empty(), value);
    written.await.expect("all nodes are up");
}

async fn enqueue(cluster: &Cluster, name: &str, hours: u64) {
    let action = ItemAction::Enqueue {
        value: Value::Bytes(b"v"[..].into()),
        delay_ms: hours * HOUR_MS,
    };
    let decided = cluster.decide(0, vec![operation(name, Some(action))]);
    decided.await.expect("all nodes are up");
}

/// Leases the jobs that are due, and returns their names and attempts.
async fn take(cluster: &Cluster, hours: u64) -> Vec<String> {
    let body = TransactionBody::Take(TakeQuery {
        kind: TakeKind::Lease {
            lease_ms: hours * HOUR_MS,
        },
        items_max: 9,
        will_wait: false,
    });
    let taken = cluster.nodes[0]
        .replicas
        .transact(Arc::new(transaction(body)));
    let taken = taken.await.expect("all nodes are up");
    taken
        .iter()
        .filter_map(|job| JobKey::parse(job.sort_key.as_ref()?.as_str()))
        .map(|job| format!("{} {}", job.name, job.attempts))
        .collect()
}

#[test]
fn a_time_to_live_from_the_future_starts_now_at_all_replicas_and_no_other_changes() {
    with_background_work(3, async |cluster| {
        put(&cluster, "before", 100).await;
        move_clocks(&cluster, 24).await;
        put(&cluster, "ahead", 1).await;
        move_clocks(&cluster, -24).await;
        put(&cluster, "after", 100).await;

        let held = |at, key| cluster.held_of(at, "pk", key);
        let right = || ["before", "after"].map(|key| held(0, key).next_expiry().unwrap());
        let right_before = right();
        let tag = held(0, "ahead").etag();
        let end_ms = wall_now().0 + HOUR_MS;
        restart_durations(&cluster.nodes[..1]).await;

        let expiry = held(0, "ahead").next_expiry();
        assert!((end_ms..end_ms + 5000).contains(&expiry.unwrap().unix_ms()));
        assert_eq!(held(0, "ahead").etag(), tag);
        assert_eq!(right(), right_before);

        while (0..3).any(|at| held(at, "ahead").next_expiry() != expiry) {
            assert!(wall_now().0 < end_ms, "anti-entropy spreads the new end");
            sleep(Duration::from_secs(1)).await;
        }
        move_clocks(&cluster, 1).await;
        assert!((0..3).all(|at| held(at, "ahead").is_tombstone()));
    });
}

#[test]
fn jobs_from_the_future_keep_their_order_delays_and_leases_although_all_nodes_move_them() {
    with_background_work(3, async |cluster| {
        move_clocks(&cluster, 24).await;
        enqueue(&cluster, "leased", 0).await;
        assert_eq!(take(&cluster, 2).await, ["leased 1"]);
        for (name, hours) in [("delayed", 1), ("first", 0), ("second", 0)] {
            enqueue(&cluster, name, hours).await;
        }
        move_clocks(&cluster, -24).await;
        enqueue(&cluster, "right", 30).await;
        move_clocks(&cluster, 1).await;
        assert!(take(&cluster, 99).await.is_empty());

        restart_durations(&cluster.nodes).await;

        assert_eq!(take(&cluster, 99).await, ["first 1", "second 1"]);
        for (hours, due) in [(1, "delayed 1"), (1, "leased 2"), (26, ""), (1, "right 1")] {
            move_clocks(&cluster, hours).await;
            assert_eq!(take(&cluster, 99).await.concat(), due);
        }
    });
}

#[test]
fn a_clock_that_the_cluster_does_not_go_by_shortens_nothing() {
    with_background_work(1, async |cluster| {
        let behind = wall_now();
        move_clocks(&cluster, 24).await;
        put(&cluster, "right", 1).await;
        let before = cluster.held_of(0, "pk", "right");

        simulate_clocks(behind);
        restart_durations(&cluster.nodes).await;
        assert_eq!(cluster.held_of(0, "pk", "right"), before);
    });
}

#[test]
fn five_nodes_with_slow_disks_that_are_confirmed_at_once_share_one_correction() {
    with_nodes(5, 5, async |cluster| {
        for node in &cluster.nodes {
            node.disk.set_flush(Duration::from_millis(700));
        }
        let nodes = cluster.nodes.iter();
        let results =
            join_all(nodes.map(|node| node.engine.record_clock_correction(wall_now()))).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(
            cluster.nodes[0]
                .control
                .snapshot()
                .clock_corrections
                .count(),
            1
        );
    });
}
