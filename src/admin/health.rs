//! The health of a node and of its cluster.

use super::model::GetClusterHealthResponse;
use super::{Admin, ShardAvailability};
use std::collections::BTreeSet;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;
use troupe_base::process::cluster_time;
use troupe_control::layout::{LayoutParameters, LayoutVersion};
use troupe_transport::{DiskState, Goodbye};

/// Returns a warning for each of `replication_factor` and `consistency_mode` whose value in the
/// configuration file differs from the current layout. Returns no warnings before the first layout
/// is applied.
pub fn config_mismatches(layout: &LayoutVersion, configured: &LayoutParameters) -> Vec<String> {
    if layout.number == 0 {
        return Vec::new();
    }

    let differs = |key: &str, option: &str, file: &dyn ToString, cluster: &dyn ToString| {
        let file = file.to_string();
        let cluster = cluster.to_string();
        (file != cluster).then(|| {
            format!(
                "`{key}` is {file} in this node's configuration and {cluster} in the cluster's layout, which takes \
                 precedence: correct the configuration, or change the layout with `troupe layout config --{option} \
                 {file}`"
            )
        })
    };

    let LayoutParameters {
        replication_factor,
        consistency,
        ..
    } = layout.parameters;
    let copies = differs(
        "replication_factor",
        "replication-factor",
        &configured.replication_factor,
        &replication_factor,
    );
    copies
        .into_iter()
        .chain(differs(
            "consistency_mode",
            "consistency-mode",
            &configured.consistency,
            &consistency,
        ))
        .collect()
}

/// Returns the reason why a read through this node may fail now, or `None` if all shards are
/// readable.
pub(super) async fn not_readable(admin: &Admin) -> Option<String> {
    if let Some(reason) = not_open(admin) {
        return Some(reason);
    }
    let readable = admin.node.served().await.readable;
    (readable < SHARD_COUNT)
        .then(|| format!("{readable} of {SHARD_COUNT} shards have a read quorum"))
}

/// Returns a message if this node does not yet count as a replica of its shards, and `None` if it
/// has caught up. The readiness probe needs this because an orchestrator stops the next node as
/// soon as this node is ready.
///
/// An existing node that is only receiving additional shards stays ready, because one layout change
/// can give new shards to every node at once.
pub(super) fn not_caught_up(admin: &Admin) -> Option<String> {
    let node = admin.identity.node;
    let votes = admin.node.status().serving.votes;
    let layout = admin.control.snapshot().layout.clone();
    // Until the oldest layout version retires, requests need quorums in that version, and a joining
    // node does not contribute to them.
    let is_in_oldest = |shard| {
        layout
            .live_replicas(shard)
            .first()
            .is_some_and(|(_, nodes)| nodes.contains(&node))
    };
    let is_joining_node = !ShardIndex::all().any(is_in_oldest);
    let is_missing = |shard: &ShardIndex| match is_joining_node {
        true => layout.replicas(*shard).contains(&node),
        false => layout.read_set(*shard).nodes.contains(&node) && !votes.contains(*shard),
    };
    let missing = ShardIndex::all().filter(is_missing).count();
    (missing > 0).then(|| {
        format!("the node does not count as a replica of {missing} of its shards yet: `troupe status` shows its progress")
    })
}

/// Returns the reason why this node should not receive client requests even if all shards are
/// available, such as a stalled disk or a missing layout. Returns `None` if there is no such
/// reason.
fn not_open(admin: &Admin) -> Option<String> {
    let status = admin.node.status();
    if let Some(reason) = status.not_serving {
        return Some(reason.to_owned());
    }
    if status.disk == DiskState::Stuck {
        return Some("the node's disk has completed no write for seconds".to_owned());
    }
    let layout = admin.control.snapshot().layout.clone();
    // Two clusters behind one load balancer would take turns serving requests. Only the nodes of
    // the smaller cluster report that they are not ready.
    let foreign = status
        .turned_away
        .into_iter()
        .filter(|(_, why)| *why == Goodbye::ClusterIdMismatch);
    if foreign.count() > layout.nodes().len() {
        return Some("most of the node's peers belong to another cluster".to_owned());
    }
    (layout.version().number == 0).then(|| "no layout has been applied".to_owned())
}

/// Returns the cluster's health as a client of this node would experience it. The node is also
/// reported as not ready if it does not know the time.
pub(super) async fn of(admin: &Admin) -> GetClusterHealthResponse {
    let mut health = of_replicas(admin).await;
    if health.not_ready.is_none() && cluster_time().latest.is_err() {
        let reason = "the node does not know the time, and rejects requests that depend on it";
        health.not_ready = Some(reason.to_owned());
    }
    health
}

/// Returns the cluster's health, ignoring whether this node knows the time.
///
/// The readiness probe for load balancers uses this result, because an unknown time usually affects
/// all nodes, and they can still serve requests that do not depend on the time.
pub(super) async fn of_replicas(admin: &Admin) -> GetClusterHealthResponse {
    let ShardAvailability {
        by_quorum, by_all, ..
    } = admin.node.served().await;
    let snapshot = admin.control.snapshot();
    let roles = &snapshot.layout.version().roles;
    let storage = snapshot.layout.version().storage_nodes();
    let this = admin.identity.node;
    let peers = admin.node.peers();
    let is_up =
        |node: &NodeId| *node == this || peers.get(node).is_some_and(|peer| peer.state.is_up());
    let storage_nodes_up = storage.iter().filter(|node| is_up(node)).count();

    let status = match (by_quorum == SHARD_COUNT, by_all == SHARD_COUNT) {
        (true, true) => "healthy",
        (true, false) => "degraded",
        (false, _) => "unavailable",
    };
    let too_few = (by_quorum < SHARD_COUNT).then(|| {
        format!("{by_quorum} of {SHARD_COUNT} shards have both a read quorum and a write quorum")
    });

    // A node whose store files are missing still serves reads, so `not_open` does not report this
    // condition.
    let store_missing = (admin.node.status().disk == DiskState::StoreMissing).then(|| {
        "the store's files were removed or replaced: do not stop the node, and run `troupe status`".to_owned()
    });

    GetClusterHealthResponse {
        status: status.to_owned(),
        not_ready: not_open(admin).or(store_missing).or(too_few),
        known_nodes: roles
            .keys()
            .chain(peers.keys())
            .copied()
            .chain([this])
            .collect::<BTreeSet<_>>()
            .len(),
        connected_nodes: 1 + peers.values().filter(|peer| peer.state.is_up()).count(),
        storage_nodes: storage.len(),
        storage_nodes_ok: storage_nodes_up,
        storage_nodes_up,
        partitions: SHARD_COUNT,
        partitions_quorum: by_quorum,
        partitions_all_ok: by_all,
    }
}
