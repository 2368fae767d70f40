//! Measures what one insert and one read cost the cluster: messages between nodes, their bytes, and
//! how many nodes sync the item to disk.

use crate::Figures;
use actix::System;
use troupe_causality::{Context, Value};
use troupe_in_memory_cluster::Cluster;

const REQUESTS: usize = 600;
const VALUE_BYTES: usize = 256;

pub(crate) fn measure(count: usize) -> Figures {
    let nodes = u8::try_from(count).unwrap();
    System::new().block_on(async { measure_in(&Cluster::start(nodes, nodes).await).await })
}

async fn measure_in(cluster: &Cluster) -> Figures {
    let count = cluster.nodes.len();
    // Each request uses another gateway and another partition.
    let place = |request: usize| (request % count, format!("partition {request}"));
    let value = Value::Bytes(vec![b'v'; VALUE_BYTES].into());
    let inserts = per_request(cluster, async |request| {
        let (at, pk) = place(request);
        cluster
            .write_to(at, &pk, "sort key", Context::empty(), value.clone())
            .await
            .unwrap();
    });
    let inserts = inserts.await;
    let holds = |at: usize, request| {
        !cluster
            .held_of(at, &place(request).1, "sort key")
            .is_empty()
    };
    let replica_nodes =
        (0..REQUESTS).map(|request| (0..count).filter(|at| holds(*at, request)).count());
    let synced = replica_nodes.sum::<usize>() as f64 / REQUESTS as f64;
    let reads = per_request(cluster, async |request| {
        let (at, pk) = place(request);
        let item = cluster
            .item_of((at + 1) % count, &pk, "sort key")
            .await
            .unwrap();
        assert_eq!(item.sibling_count(), 1);
    });
    let reads = reads.await;
    let traffic = |(messages, bytes): (f64, f64)| format!("{messages:.1} / {bytes:.0}");
    vec![
        ("insert: messages / bytes", traffic(inserts)),
        ("insert: nodes that sync it", format!("{synced:.1}")),
        ("read: messages / bytes", traffic(reads)),
    ]
}

/// Messages and bytes per request, including the traffic that follows the answers.
async fn per_request(cluster: &Cluster, request: impl AsyncFn(usize)) -> (f64, f64) {
    let before = cluster.network.traffic();
    for number in 0..REQUESTS {
        request(number).await;
    }
    // A write is acknowledged once two of three replicas have it, so the message to the third may
    // still be in flight.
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
    (
        each(traffic.messages, before.messages),
        each(traffic.bytes, before.bytes),
    )
}
