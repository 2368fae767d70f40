//! A hostile node: first without `rpc_secret`, then with it and without a role.

use crate::arena::{Arena, BUCKET, RPC_PORT, RPC_SECRET};
use crate::harness::Request;
use crate::intruder;
use rand::rngs::StdRng;

/// Forgeries that took effect also break the clients' promises: one of them deletes their bucket.
pub(super) fn intrude(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    if !arena.is_running(at) || !arena.members[at].has_role || arena.members[at].hindrances > 0 {
        return Err(format!("node {at} is not at work"));
    }
    let buckets = arena.admin(at).try_call(Request::new("GET", "/v2/ListBuckets", ""));
    let buckets = buckets.map_err(|error| error.to_string())?.json();
    let bucket = buckets.as_array().into_iter().flatten().find(|bucket| bucket["globalAliases"][0] == BUCKET);
    let bucket =
        bucket.and_then(|bucket| bucket["id"].as_str()).ok_or("the node does not know the bucket")?;
    let addr = arena.network.address(at, RPC_PORT);
    if !intruder::send_bad_frames(addr).map_err(|error| error.to_string())? {
        arena.findings.add(format!("node {at} keeps a connection that proves nothing"));
    }
    for wrong in intruder::forge(addr, RPC_SECRET, bucket).ok_or("the link ended early")? {
        arena.findings.add(format!("node {at} trusts a node without a role: {wrong}"));
    }
    Ok(())
}
