//! The replicas that store a write.

use crate::ids::{NodeId, ShardIndex};
use crate::layout::Layout;
use crate::mutation::{Mutation, is_on};
use crate::shard::{PlannedBy, ReplicaSet, WritePlan};
use crate::transport::LinkState;
use std::collections::BTreeMap;

/// This node takes no write of a shard, and nothing happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// No layout version was applied yet.
    #[error(
        "the cluster has no layout yet, nothing was stored: give this node a role with `troupe layout assign`, \
         then `troupe layout apply`"
    )]
    NoLayout,
    /// Other nodes hold the shard, or are those who are read as long as this one is still receiving it.
    #[error(
        "this node does not hold the partition, nothing was stored: ask a node that the layout gives its shard"
    )]
    NotHere,
}

/// The plan of a write that `node` coordinates: the replicas of every live version store it, and a write quorum of each has
/// to be durable.
///
/// Only replicas that are read mint dots: everybody has acknowledged the layout version that names them. A replica that had not heard of it
/// would take their actors for those of nobody, compare with all replicas that it knows, close them, and take new values for dead.
///
/// # Errors
/// [`PlanError`].
pub fn write_plan(layout: &Layout, node: NodeId, shard: ShardIndex) -> Result<WritePlan, PlanError> {
    let sets = layout.write_sets(shard);
    if sets.is_empty() {
        return Err(PlanError::NoLayout);
    }
    let is_hasty = is_on(Mutation::ReceivingReplicaCoordinates) && layout.is_holder(node, shard);
    if !layout.read_set(shard).nodes.contains(&node) && !is_hasty {
        return Err(PlanError::NotHere);
    }
    let sets = sets.iter().map(|set| ReplicaSet { nodes: set.nodes.clone(), quorum: set.write_quorum });
    let version = layout.version().number;
    Ok(WritePlan { version, sets: sets.collect(), room: None, layout: PlannedBy::new(layout.hold()) })
}

/// Whether `node`, which is to coordinate a write, is linked with so many replicas that they can acknowledge it. Without them the
/// write would be refused after it was stored here, and reads that go on with fewer replicas would show it.
pub fn can_be_acknowledged(plan: &WritePlan, node: NodeId, links: &BTreeMap<NodeId, LinkState>) -> bool {
    let is_up = |replica: &&NodeId| **replica == node || links.get(replica).is_some_and(|link| link.is_up);
    plan.sets.iter().all(|set| set.nodes.iter().filter(is_up).count() >= set.quorum)
}
