//! Builds layout versions from lists of nodes.

use std::sync::Arc;
use troupe_base::ids::NodeId;
use troupe_control::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};

/// A layout in which each of `nodes` holds every shard. It takes long to compute, so call this once
/// and clone it.
pub fn held_by(nodes: &[NodeId]) -> Layout {
    let role = NodeRole {
        zone: "default".to_owned(),
        capacity_bytes: Some(1 << 30),
        tags: Vec::new(),
    };
    let role = StagedRole::Assign(role);
    let parameters =
        LayoutParameters::replicated(u8::try_from(nodes.len()).expect("at most 255 nodes"));
    let version = LayoutVersion::empty().next(nodes.iter().map(|node| (node, &role)), parameters);
    Layout::new(Arc::new(
        version.expect("there is one node for each replica"),
    ))
}

/// Versions 1, 2, … in each of which these nodes store everything, with three replicas. Each byte
/// of a node's id is its number.
pub fn versions(of_each: &[&[u8]]) -> Vec<Arc<LayoutVersion>> {
    let with_three: Vec<(u8, &[u8])> = of_each.iter().map(|nodes| (3, *nodes)).collect();
    versions_of(&with_three)
}

/// Like [`versions`], with a replication factor for each version.
pub fn versions_of(of_each: &[(u8, &[u8])]) -> Vec<Arc<LayoutVersion>> {
    let mut made = vec![Arc::new(LayoutVersion::empty())];
    for (replicas, nodes) in of_each {
        let before = &made[made.len() - 1];
        let role = NodeRole {
            zone: "z".to_owned(),
            capacity_bytes: Some(1_000_000),
            tags: Vec::new(),
        };
        let mut staged: Vec<(NodeId, StagedRole)> = before
            .roles
            .keys()
            .map(|node| (*node, StagedRole::Remove))
            .collect();
        staged.extend(
            nodes
                .iter()
                .map(|number| (NodeId([*number; 32]), StagedRole::Assign(role.clone()))),
        );
        let staged = staged.iter().map(|(node, change)| (node, change));
        let next = before
            .next(staged, LayoutParameters::replicated(*replicas))
            .expect("there are as many nodes as replicas");
        made.push(Arc::new(next));
    }
    made.split_off(1)
}
