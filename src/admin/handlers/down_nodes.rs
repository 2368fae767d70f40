//! Which nodes of a layout are down, as this node sees them.

use crate::model::DownNode;
use crate::{Admin, PeerInfo, PeerLiveness};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::{Layout, LayoutVersion, ReplicaSet};

/// How long to wait for the nodes to agree that a node is down. This covers one probe, plus the
/// time that a suspected node has to refute the suspicion.
const DECISION_TIMEOUT: Duration = Duration::from_secs(15);

/// The interval between checks of the membership state.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the storage nodes of `version` that this node is not connected to, and the number of
/// shards that would lack a write quorum in `version` until some of these nodes return.
pub(super) fn of_version(admin: &Admin, version: &LayoutVersion) -> (Vec<DownNode>, u64) {
    let peers = admin.node.peers();
    let is_up = |node: &NodeId| liveness(admin, &peers, *node).is_up();
    let storage = version.storage_nodes();
    let down = storage.iter().filter(|node| !is_up(node)).map(|node| {
        let peer = peers.get(node);
        DownNode {
            id: node.to_string(),
            hostname: peer.and_then(|peer| peer.hostname.clone()),
            state: liveness(admin, &peers, *node).word().to_owned(),
            state_secs: peer.and_then(|peer| peer.since_s),
            stored_partitions: version.assignment.shards_on(*node) as u64,
        }
    });

    let layout = Layout::new(Arc::new(version.clone()));
    let has_quorum =
        |set: &ReplicaSet| set.nodes.iter().filter(|node| is_up(node)).count() >= set.write_quorum;
    let unserved =
        ShardIndex::all().filter(|shard| !layout.write_sets(*shard).iter().all(has_quorum));
    (down.collect(), unserved.count() as u64)
}

/// Returns the nodes that have a role in `before` but not in `after`, and that are not connected. A
/// layout change waits for such nodes, because they cannot confirm that their requests have ended.
pub(super) fn leaving(admin: &Admin, before: &LayoutVersion, after: &LayoutVersion) -> Vec<NodeId> {
    let peers = admin.node.peers();
    let leaving = before
        .roles
        .keys()
        .filter(|node| !after.roles.contains_key(node));
    leaving
        .filter(|node| !liveness(admin, &peers, **node).is_up())
        .copied()
        .collect()
}

fn liveness(admin: &Admin, peers: &BTreeMap<NodeId, PeerInfo>, node: NodeId) -> PeerLiveness {
    match node == admin.identity.node {
        true => PeerLiveness::Up,
        false => peers
            .get(&node)
            .map_or(PeerLiveness::Down, |peer| peer.state),
    }
}

/// Returns the members of `nodes` that are down. A node that other nodes can reach is not down,
/// even if this node has no connection to it.
///
/// Waits up to [`DECISION_TIMEOUT`] while any of `nodes` is in that state, because the cluster
/// needs a few seconds to agree that a node has stopped.
pub(super) async fn among(admin: &Admin, nodes: &[NodeId]) -> Vec<NodeId> {
    let began = Instant::now();
    loop {
        let peers = admin.node.peers();
        let state = |node: &NodeId| liveness(admin, &peers, *node);
        let is_undecided = nodes
            .iter()
            .any(|node| state(node) == PeerLiveness::NotConnected);
        if !is_undecided || began.elapsed() >= DECISION_TIMEOUT {
            return nodes
                .iter()
                .filter(|node| state(node) == PeerLiveness::Down)
                .copied()
                .collect();
        }
        sleep(CHECK_INTERVAL).await;
    }
}
