//! A node that was down receives the writes it missed, without an operator.

use crate::replicas::wait_until_nodes_agree;
use serde_json::{Value, json};
use std::time::Instant;
use troupe_harness::{Cluster, base64, rounds};

const BATCH: usize = 500;

/// Few items a partition, so that many items cover every shard.
const ITEMS_OF_A_PARTITION: usize = 50;

#[test]
fn a_node_that_was_down_catches_up_and_then_serves_alone_what_it_missed() {
    let mut cluster = Cluster::start(3);
    cluster.stop(2);
    let items = rounds("CLUSTER_MISSED", 10_000);
    let partitions = items.div_ceil(ITEMS_OF_A_PARTITION);
    let client = cluster.client(0);
    for first in (0..items).step_by(BATCH) {
        let batch: Vec<_> = (first..first + BATCH)
            .map(|at| json!({ "pk": format!("missed-{}", at % partitions), "sk": format!("{at:08}"), "v": base64("x") }))
            .collect();
        client.insert_batch(&Value::Array(batch)).expect(204);
    }
    let started = Instant::now();
    cluster.start_node(2);
    cluster.wait_until_served(2);
    // With one of the two others down, each read needs the third node's own copy.
    cluster.wait_until_compared(2);
    println!(
        "{items} items were caught up with in {:.1} s",
        started.elapsed().as_secs_f64()
    );
    // Digests alone show that replicas agree, however much they hold.
    cluster.stop(2);
    cluster.start_node(2);
    cluster.wait_until_served(2);
    cluster.wait_until_compared(2);
    let bytes = cluster.gauge(2, "anti_entropy_bytes_total");
    println!("{bytes} bytes to compare them again");
    assert!(bytes < 1_000_000, "{bytes} bytes for {items} items");
    cluster.kill(0);
    let partitions: Vec<_> = (0..partitions).map(|at| format!("missed-{at}")).collect();
    wait_until_nodes_agree(&cluster, &[1, 2], &partitions);
    let index = cluster
        .client(2)
        .index(&[("prefix", "missed-")])
        .expect(200)
        .json();
    let entries: u64 = index["partitionKeys"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["entries"].as_u64().unwrap())
        .sum();
    assert_eq!(entries, items as u64);
}
