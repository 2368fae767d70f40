//! What one insert and one read cost the cluster: messages between nodes, their bytes, and how many nodes sync the
//! item.

use crate::replicas::{Cluster, with_nodes};
use troupe_causality::{Context, Value};

const NODES: [u8; 5] = [1, 3, 5, 10, 30];
const REQUESTS: usize = 600;
const VALUE_BYTES: usize = 256;

/// Measures the sizes in [`NODES`] up to the largest of `counts`.
pub(crate) fn measure(counts: &[usize]) {
    println!("| nodes | insert: messages | bytes | nodes that sync it | read: messages | bytes |");
    println!("|---|---|---|---|---|---|");
    for nodes in NODES.into_iter().filter(|nodes| counts.iter().any(|count| usize::from(*nodes) <= *count)) {
        with_nodes(nodes, nodes, async |cluster| measure_one(&cluster).await);
    }
}

async fn measure_one(cluster: &Cluster) {
    let count = cluster.nodes.len();
    // Each request uses another gateway and another partition.
    let place = |request: usize| (request % count, format!("partition {request}"));
    let value = Value::Bytes(vec![b'v'; VALUE_BYTES].into());
    let inserts = per_request(cluster, async |request| {
        let (at, pk) = place(request);
        cluster.write_to(at, &pk, "sort key", Context::empty(), value.clone()).await.unwrap();
    });
    let inserts = inserts.await;
    let holds = |at: usize, request| !cluster.held_of(at, &place(request).1, "sort key").is_empty();
    let holders = (0..REQUESTS).map(|request| (0..count).filter(|at| holds(*at, request)).count());
    let synced = holders.sum::<usize>() as f64 / REQUESTS as f64;
    let reads = per_request(cluster, async |request| {
        let (at, pk) = place(request);
        let item = cluster.item_of((at + 1) % count, &pk, "sort key").await.unwrap();
        assert_eq!(item.sibling_count(), 1);
    });
    let reads = reads.await;
    println!(
        "| {count} | {:.1} | {:.0} | {synced:.1} | {:.1} | {:.0} |",
        inserts.0, inserts.1, reads.0, reads.1
    );
}

/// Messages and bytes per request, including the traffic that follows the answers.
async fn per_request(cluster: &Cluster, request: impl AsyncFn(usize)) -> (f64, f64) {
    let before = cluster.network.traffic();
    for number in 0..REQUESTS {
        request(number).await;
    }
    // A write is acknowledged by the second of three replicas: the third is under way.
    let mut traffic = cluster.network.traffic();
    loop {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        let now = cluster.network.traffic();
        if now == traffic {
            break;
        }
        traffic = now;
    }
    let each = |now: u64, before: u64| (now - before) as f64 / REQUESTS as f64;
    (each(traffic.messages, before.messages), each(traffic.bytes, before.bytes))
}
