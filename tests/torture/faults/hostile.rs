//! Attacks by a malicious node, first without `rpc_secret` and then with the secret but without a
//! role, and by a malicious HTTP/2 client.

use crate::cluster::{ADMIN_PORT, RPC_PORT, TestCluster};
use rand::RngExt;
use rand::rngs::StdRng;
use std::io;
use troupe_harness::flood::{Windowless, frame};
use troupe_harness::{BUCKET, RPC_SECRET, Request, tls};
use troupe_hostile_peer as hostile_peer;

/// Forgeries that took effect also break the clients' promises: one of them deletes their bucket.
pub(super) fn intrude(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    if !cluster.is_running(at)
        || !cluster.members[at].has_role
        || cluster.members[at].hindrances > 0
    {
        return Err(format!("node {at} is not at work"));
    }
    let buckets = cluster
        .admin(at)
        .try_call(Request::new("GET", "/v2/ListBuckets", ""));
    let buckets = buckets.map_err(|error| error.to_string())?.json();
    let bucket = buckets
        .as_array()
        .into_iter()
        .flatten()
        .find(|bucket| bucket["globalAliases"][0] == BUCKET);
    let bucket = bucket
        .and_then(|bucket| bucket["id"].as_str())
        .ok_or("the node does not know the bucket")?;
    let addr = cluster.network.address(at, RPC_PORT);
    if !hostile_peer::send_bad_frames(addr).map_err(|error| error.to_string())? {
        cluster
            .violations
            .add(format!("node {at} keeps a connection that proves nothing"));
    }
    for wrong in hostile_peer::forge(addr, RPC_SECRET, bucket).ok_or("the link ended early")? {
        cluster
            .violations
            .add(format!("node {at} trusts a node without a role: {wrong}"));
    }
    Ok(())
}

/// Opens more streams than the admin port admits, and takes one byte of each response. Random
/// frames follow.
pub(super) fn flood(
    cluster: &mut TestCluster,
    at: usize,
    random: &mut StdRng,
) -> Result<(), String> {
    if !cluster.is_running(at) || cluster.members[at].hindrances > 0 {
        return Err(format!("node {at} is not at work"));
    }
    let addr = cluster.network.address(at, ADMIN_PORT);
    let get = |path| Request::new("GET", path, "").with("host", "node");
    let stall = |_| {
        let mut client = Windowless::open(addr, &cluster.certificate)?;
        client.ask(&get("/metrics"), 90)?;
        client.trickle()?;
        client.ask(&get("/v2/ListKeys").with_body("never"), 1)?;
        client.wait_for_end().map(|_| client)
    };
    let clients: Vec<_> = (0..3)
        .map(stall)
        .collect::<io::Result<_>>()
        .map_err(|error| error.to_string())?;
    let probe = tls::connect(addr, &cluster.certificate)
        .and_then(|mut tls| tls::call(&mut tls, &get("/livez")));
    if !probe.as_ref().is_ok_and(|answer| answer.status == 200) {
        cluster.violations.add(format!(
            "node {at} fails a probe beside a flood of HTTP/2: {probe:?}"
        ));
    }
    for mut client in clients {
        // The node closes the connection at the first frame that breaks the protocol.
        let _ = (0..100).try_for_each(|_| {
            let payload = &random.random::<[u8; 8]>()[..random.random_range(4..=8)];
            client.send(&frame(
                random.random_range(0..10),
                random.random(),
                random.random_range(0..200),
                payload,
            ))
        });
    }
    Ok(())
}
