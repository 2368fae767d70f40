//! Tests a rolling restart under load, with a client that knows the endpoints of all nodes.

use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use k2v_client::{Bucket, Error, K2vClient};
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Barrier;
use troupe_harness::{
    BUCKET, Config, Credentials, Home, KEY, Node, PROVISIONED, free_address, wait_until,
};

const WRITERS: usize = 16;

/// How many further writes begin while a node stops. The client has no connections for them.
const BURST: usize = 64;

/// A single node with the same key as the others. They form no cluster, so each keeps only its own
/// writes.
fn start(home: Home, addr: SocketAddr) -> Node {
    Node::server(home, &Config::at(addr, free_address(), 1), PROVISIONED)
}

fn bucket(addrs: &[SocketAddr]) -> Bucket {
    let endpoints: Vec<_> = addrs.iter().map(|addr| format!("http://{addr}")).collect();
    let Credentials {
        key_id,
        secret,
        region,
    } = Credentials::of(KEY);
    K2vClient::new(region, endpoints.join(","), key_id, secret)
        .unwrap()
        .bucket(BUCKET)
}

/// Writes values without tokens, which a client must not retry by itself. Returns the keys of the
/// acknowledged writes.
async fn write_until(
    is_over: Arc<AtomicBool>,
    bucket: Bucket,
    writer: usize,
    at_work: Arc<Barrier>,
) -> Result<Vec<String>, Error> {
    let mut acknowledged = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let sk = format!("{writer}-{:06}", acknowledged.len());
        bucket.insert_item("pk", &sk, "x", None).await?;
        acknowledged.push(sk);
        if acknowledged.len() == 1 {
            at_work.wait().await;
        }
    }
    Ok(acknowledged)
}

/// Writes once the node at `stopping` refuses new connections, but still serves on those that it
/// has. Returns the keys.
async fn write_burst(bucket: &Bucket, stopping: SocketAddr, round: usize) -> Vec<String> {
    wait_until(
        "the node refuses new connections",
        || match TcpStream::connect(stopping) {
            Ok(_) => Err("it accepts them".to_owned()),
            Err(_) => Ok(()),
        },
    );

    let keys: Vec<_> = (0..BURST).map(|n| format!("burst-{round}-{n}")).collect();
    let writes = keys
        .iter()
        .map(|sk| bucket.insert_item("pk", sk, "x", None));
    try_join_all(writes).await.expect("no call fails");
    keys
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run `.ci/run slow_tests`"]
async fn a_rolling_restart_fails_no_call_and_repeats_no_write() {
    let addrs = [free_address(), free_address()];
    let mut nodes: Vec<_> = addrs.iter().map(|&addr| start(Home::new(), addr)).collect();
    let is_over = Arc::new(AtomicBool::new(false));
    let all = bucket(&addrs);
    let at_work = Arc::new(Barrier::new(WRITERS + 1));
    let spawn = |writer| {
        tokio::spawn(write_until(
            Arc::clone(&is_over),
            all.clone(),
            writer,
            Arc::clone(&at_work),
        ))
    };
    let writers: Vec<_> = (0..WRITERS).map(spawn).collect();
    at_work.wait().await;

    let mut acknowledged = BTreeSet::new();
    for (round, index) in [0, 1, 0, 1].into_iter().enumerate() {
        let node = nodes.remove(index);
        let stopped = tokio::task::spawn_blocking(move || node.stop());
        acknowledged.extend(write_burst(&all, addrs[index], round).await);
        nodes.insert(index, start(stopped.await.unwrap(), addrs[index]));
    }

    is_over.store(true, Ordering::Relaxed);
    for writer in writers {
        acknowledged.extend(writer.await.unwrap().expect("no call fails"));
    }
    let mut kept = Vec::new();
    for addr in addrs {
        let mut items = bucket(&[addr]).items("pk");
        while let Some(entry) = items.try_next().await.unwrap() {
            kept.push(entry.sort_key);
        }
    }
    assert!(!acknowledged.is_empty());
    assert_eq!(
        kept.len(),
        acknowledged.len(),
        "a write was lost, or is at both nodes"
    );
    assert_eq!(kept.into_iter().collect::<BTreeSet<_>>(), acknowledged);
}
