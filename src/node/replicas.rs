//! Starts this node's access to the replicas of all shards.

use std::sync::Arc;
use troupe_actors::control::Control;
use troupe_actors::ids::NodeId;
use troupe_actors::replication::ReplicaService;
use troupe_actors::replication::Replicas;
use troupe_actors::shard::Shards;
use troupe_actors::transport::Peers;

/// Starts replication for the gateway and for requests of other nodes.
pub(super) fn start(
    node: NodeId,
    shards: &Shards,
    control: &Control,
    peers: Peers,
) -> (Replicas, ReplicaService) {
    let control = control.clone();
    let layouts = Arc::new(move || control.snapshot().layout.clone());
    Replicas::new(node, shards.clone(), peers, layouts)
}
